//! INSPECT, a Waybill request used by `waybill console` and `waybill top`.

use std::future::poll_fn;
use std::hash::{BuildHasher, RandomState};
use std::pin::pin;
use std::sync::LazyLock;

use rustix::time::{ClockId, clock_gettime};
use waybill_ops::access::Operation;
use waybill_protocol::internal::job_queue::{JOB_QUEUES, is_queue_group};
use waybill_protocol::internal::logs::LOG_LOSS;
use waybill_protocol::remoting::Command;
use waybill_protocol::remoting::inspect::{
    COST_MICROS, CheckAnswer, CheckQuery, GroupDetail, GroupQuery, GroupsQuery, IdQuery, LeaseRow,
    LeasesQuery, MessageQuery, MessagesQuery, PAYLOAD_VIEW, ResetQuery, Summary, SummaryQuery,
    TopicQuery, TopicsQuery, VIEW, View,
};

use super::explain;
use crate::Broker;
use crate::clients::registry::is_broadcasting;
use crate::error::BrokerError;
use crate::limits;
use crate::server::access::visibility;
use crate::server::{HandlerResult, ok, ok_json};

/// The busy groups whose members a summary lists, and the members after which it lists no more.
const SUMMARY_GROUPS_MAX: usize = 256;
const SUMMARY_CLIENTS_MAX: usize = 2_048;
/// The jobs listed for one group, and for each of the first busy groups of a summary.
const GROUP_JOBS_MAX: usize = 200;
const SUMMARY_JOBS_MAX: usize = 20;
const SUMMARY_GROUPS_WITH_JOBS: usize = 16;
/// The job queues that a summary names.
const JOB_QUEUES_MAX: usize = 10_000;
/// The client ids that a summary reports as shared.
const SHARED_IDS_MAX: usize = 64;
/// The lite topics that the view of a group lists.
const LITE_TOPICS_MAX: usize = 50;

/// Returns a view with its CPU time, which unlike wall time does not grow on a busy machine.
pub(crate) async fn inspect(broker: &Broker, command: &Command) -> HandlerResult {
    with_cost(view(broker, command)).await
}

/// Adds a handler's CPU time to its response, by which the console paces itself.
pub(crate) async fn with_cost(view: impl Future<Output = HandlerResult>) -> HandlerResult {
    let (mut view, mut cost) = (pin!(view), 0);
    let measured = poll_fn(|context| {
        let before = thread_micros();
        let polled = view.as_mut().poll(context);
        cost += thread_micros() - before;
        polled
    });
    let mut answer = measured.await?;
    answer.ext.set_number(COST_MICROS, cost);
    Ok(answer)
}

fn thread_micros() -> i64 {
    let time = clock_gettime(ClockId::ThreadCPUTime);
    time.tv_sec * 1_000_000 + time.tv_nsec / 1_000
}

async fn view(broker: &Broker, command: &Command) -> HandlerResult {
    if command.body.len() > limits::BATCH_BODY_BYTES_MAX {
        let max = limits::BATCH_BODY_BYTES_MAX;
        return Err(BrokerError::InvalidParameter(format!("the query exceeds {max} bytes")));
    }
    let core = broker.core();
    Ok(match command.ext.get(VIEW).unwrap_or_default() {
        SummaryQuery::NAME => {
            let mut answer = explain::summary(broker, command, &summary(broker)?);
            answer.ext.set(JOB_QUEUES, job_queues(broker));
            if let Some(loss) = broker.loss() {
                answer.ext.set(LOG_LOSS, &loss);
            }
            answer
        }
        TopicsQuery::NAME => ok_json(&core.inspect.topic_page(&command.json()?)),
        GroupsQuery::NAME => ok_json(&core.inspect.group_page(&command.json()?)),
        TopicQuery::NAME => {
            ok_json(&core.inspect.topic_detail(&command.json::<TopicQuery>()?.topic).await?)
        }
        GroupQuery::NAME => {
            let name = command.json::<GroupQuery>()?.group;
            let may_read = visibility(broker, command, Operation::ReadTopic);
            let (fairness, examples) = core.receive.fairness_keys(&name, may_read).await?.unzip();
            let config = core.state.catalog().group(&name).map(|group| group.config.clone());
            let detail = GroupDetail { config, fairness, ..group(broker, &name)? };
            explain::group(broker, command, &name, &detail, examples.unwrap_or_default())
        }
        LeasesQuery::NAME => {
            let mut page = core.inspect.lease_page(&command.json()?)?;
            add_work_limits(broker, &mut page.leases);
            ok_json(&page)
        }
        CheckQuery::NAME => {
            let checked =
                Box::pin(core.manage.check_change(command.json::<CheckQuery>()?.change)).await;
            ok_json(&CheckAnswer { refusal: checked.err().map(|error| error.to_string()) })
        }
        ResetQuery::NAME => ok_json(&core.inspect.preview_reset(&command.json()?)?),
        MessagesQuery::NAME => ok_json(&core.inspect.message_page(&command.json()?).await?),
        MessageQuery::NAME => {
            let mut history = core.inspect.message_history(&command.json()?).await?;
            for row in history.copies.iter_mut().chain([&mut history.message]) {
                add_work_limits(broker, &mut row.leases);
            }
            let rows = history.copies.iter().chain([&history.message]);
            explain::messages(broker, command, &history, rows.map(|row| &row.description))
        }
        IdQuery::NAME => ok_json(&Box::pin(core.inspect.find_id(&command.json()?)).await?),
        PAYLOAD_VIEW => ok().with_body(core.inspect.payload(&command.json()?).await?.0),
        other => return Err(BrokerError::InvalidParameter(format!("unknown view {other:?}"))),
    })
}

fn job_queues(broker: &Broker) -> String {
    let groups = broker.core().state.catalog().groups();
    let queues = groups.iter().filter(|group| is_queue_group(&group.config.attributes));
    let names = queues.map(|group| group.config.group_name.as_str());
    names.take(JOB_QUEUES_MAX).collect::<Vec<_>>().join(" ")
}

/// Fills in the sidecar's job timeout where the group has none.
fn add_work_limits(broker: &Broker, rows: &mut [LeaseRow]) {
    for row in rows {
        row.work_limit = row.work_limit.or_else(|| broker.worker(&row.lease.holder)?.work_limit_ms);
    }
}

fn summary(broker: &Broker) -> Result<Summary, BrokerError> {
    static PROCESS: LazyLock<RandomState> = LazyLock::new(RandomState::new);
    let core = broker.core();
    let mut summary = core.inspect.summary()?;
    summary.instance = format!("{:x}", PROCESS.hash_one(&broker.config().store_path_root_dir));
    summary.wrong_key_users = waybill_ops::access::users_with_wrong_keys();
    summary.wrong_keys_at_sidecars = broker.clients().wrong_keys.recent(broker.now());
    let owned = |(group, id): (&str, &str)| (group.to_owned(), id.to_owned());
    summary.shared_client_ids =
        broker.clients().shared_ids().take(SHARED_IDS_MAX).map(owned).collect();
    let (mut groups_left, mut clients_left) = (SUMMARY_GROUPS_MAX, SUMMARY_CLIENTS_MAX);
    for group in &mut summary.groups {
        group.members = core.inspect.count_members(&group.group, broker);
        if groups_left > 0
            && clients_left > 0
            && group.topics.iter().any(|row| row.counts.in_flight > 0)
            && let Ok(mut detail) = core.inspect.group_detail(&group.group)
        {
            if SUMMARY_GROUPS_MAX - groups_left < SUMMARY_GROUPS_WITH_JOBS {
                detail.jobs = core.inspect.oldest_jobs(&group.group, SUMMARY_JOBS_MAX);
            }
            groups_left -= 1;
            clients_left = clients_left.saturating_sub(detail.clients.len());
            group.detail = Some(detail);
        }
    }
    Ok(summary)
}

fn group(broker: &Broker, name: &str) -> Result<GroupDetail, BrokerError> {
    let mut detail = broker.core().inspect.group_detail(name)?;
    detail.jobs = broker.core().inspect.oldest_jobs(name, GROUP_JOBS_MAX);
    add_work_limits(broker, &mut detail.jobs);
    detail.lite = broker.core().inspect.lite_group(name, None).ok().map(|mut lite| {
        lite.lags.truncate(LITE_TOPICS_MAX);
        lite
    });
    for (member, settings) in broker.clients().members(name) {
        let client = detail.clients.entry(member.id.clone()).or_default();
        client.member = true;
        client.namesake =
            client.address.replace(member.address).filter(|_| !is_broadcasting(settings));
    }
    for (id, client) in &mut detail.clients {
        let Some(worker) = broker.worker(id) else { continue };
        client.last_seen = client.last_seen.max(Some(worker.last_ms));
        if worker.address.is_some() {
            client.address = worker.address;
            client.sidecar = worker.sidecar;
        }
    }
    let work_limit_ms =
        detail.clients.keys().filter_map(|id| broker.worker(id)?.work_limit_ms).min();
    Ok(detail.with_sidecar_work_limit_ms(work_limit_ms))
}
