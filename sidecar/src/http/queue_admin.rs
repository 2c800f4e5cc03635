//! The calls that list, inspect and manage job queues, as `waybill queue` and `waybill top` do.

use std::collections::BTreeMap;

use hyper::StatusCode;
use serde::Deserialize;
use serde_json::{Map, Value};
use waybill_admin::queues::{BrokerView, Change, Edit, QueueError};
use waybill_protocol::blocked::Backlog;
use waybill_protocol::internal::job_queue::{Intent, check_held_name};

use super::audit;
use super::body::parse;
use super::call::Call;
use super::errors::{Failure, Reply, json};
use super::job_sets::missing;
use super::queues::{name, not_found, settings_of};
use super::routes::{QueueCall, decode};
use super::wire::{
    BrokerOverview, FoundTopic, ManagedQueue, Overview, Queue, QueueDeletion, QueueEdit, QueueHome,
    QueueList, QueueMove, QueuePause, QueueWorker,
};
use crate::backend::BackendError;
use crate::messaging::Problem;
use crate::messaging::overview::{BrokerFigures, Figures};
use crate::messaging::queue_admin::AdminError;

const LIST_DEFAULT: u64 = 100;
const LIST_MAX: u64 = 1_000;
const PARTS: [&str; 3] = ["workers", "reasons", "views"];
const TURNED_OFF: &str = "a sidecar without access control does not manage job queues; set \
    queueManagementEnabled, turn on access control, or give the command --cluster";

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct NoFields {}

pub(super) async fn answer(call: &Call<'_>, kind: QueueCall) -> Reply {
    match kind {
        QueueCall::List => list(call).await,
        QueueCall::Overview => overview(call).await,
        QueueCall::FindTopic => {
            let job_queue = call.core.find_topic(&call.caller(), &call.topic()?).await?;
            Ok(json(&FoundTopic { job_queue }))
        }
        QueueCall::Create => {
            let (edit, home) = edit(&call.body, Intent::Open)?;
            change(call, &Change::Create { edit, home }).await
        }
        QueueCall::Configure => match edit(&call.body, Intent::Update)? {
            (edit, None) => change(call, &Change::Update(edit)).await,
            _ => Err(Failure::invalid("this call cannot change the home; use /move")),
        },
        QueueCall::Pause => {
            let QueuePause { tenant } = parse(&call.body)?;
            tenant.as_deref().map_or(Ok(()), check_held_name).map_err(Failure::invalid)?;
            change(call, &tenant.map_or(Change::Pause, Change::Hold)).await
        }
        QueueCall::Resume => {
            let QueuePause { tenant } = parse(&call.body)?;
            change(call, &tenant.map_or(Change::Resume, Change::Release)).await
        }
        QueueCall::Move => begin_move(call).await,
        QueueCall::Delete => delete(call).await,
    }
}

/// Describes a job queue with the parts that `include` names.
pub(super) async fn inspect(call: &Call<'_>, include: &str) -> Reply {
    let parts = Vec::from_iter(include.split(','));
    if !parts.iter().all(|part| PARTS.contains(part)) {
        return Err(Failure::invalid(format!("include takes any of {}", PARTS.join(","))));
    }
    let name = name(call)?;
    let found = call.core.inspect_queue(&call.caller(), &name).await;
    let (counted, unavailable) = found.map_err(|error| failure(error, &name))?;
    let mut queue = Queue::from(counted);
    queue.name = decode(call.target.topic)?.into_owned();
    queue.unavailable = missing(unavailable);
    let views = queue.views.take().unwrap_or_default();
    if parts.contains(&"workers") {
        queue.workers = Some(workers(&views));
    }
    if parts.contains(&"reasons") {
        let backlogs = Vec::from_iter(views.iter().filter_map(|view| view.backlog.clone()));
        let backlog = Backlog::over_brokers(&backlogs);
        let reasons = backlog.topics.get(&name).map(|waiting| waiting.reasons().to_vec());
        queue.reasons = Some(reasons.unwrap_or_default());
    }
    if parts.contains(&"views") {
        queue.views = Some(views);
    }
    Ok(json(&queue))
}

fn workers(views: &[BrokerView]) -> Vec<QueueWorker> {
    let mut by_id = BTreeMap::<&String, QueueWorker>::new();
    for (id, client) in views.iter().flat_map(|view| &view.detail.clients) {
        let worker = by_id.entry(id).or_default();
        worker.id.clone_from(id);
        worker.connected |= client.member;
        worker.running = worker.running.saturating_add(client.leases);
        worker.concurrency = worker.concurrency.max(client.slots);
    }
    by_id.into_values().collect()
}

fn text<'a>(query: &'a Map<String, Value>, name: &str) -> &'a str {
    query.get(name).and_then(Value::as_str).unwrap_or_default()
}

async fn list(call: &Call<'_>) -> Reply {
    let query = call.query()?;
    let max = query.get("max").and_then(Value::as_u64).unwrap_or(LIST_DEFAULT);
    if !(1..=LIST_MAX).contains(&max) {
        return Err(Failure::invalid(format!("max must be from 1 to {LIST_MAX}")));
    }
    let namespace = call.namespace_prefix()?;
    let prefix = format!("{namespace}{}", text(&query, "prefix"));
    let after = text(&query, "cursor");
    let found = call.core.list_queues(&call.caller(), &prefix, after, max as usize).await;
    let found = found.map_err(|error| failure(error, ""))?;
    let mut queues = Vec::from_iter(found.queues.into_iter().map(Queue::from));
    for queue in &mut queues {
        queue.name = queue.name.strip_prefix(&namespace).unwrap_or(&queue.name).to_owned();
    }
    Ok(json(&QueueList { queues, next: found.next, unavailable: missing(found.unavailable) }))
}

async fn overview(call: &Call<'_>) -> Reply {
    let prefix = format!("{}{}", call.namespace_prefix()?, text(&call.query()?, "prefix"));
    let convert = |BrokerFigures { address, figures }| match figures {
        Ok(Figures { summary, explanation, fields }) => {
            BrokerOverview { address, error: None, summary: Some(summary), explanation, fields }
        }
        Err(error) => BrokerOverview { address, error: Some(error), ..BrokerOverview::default() },
    };
    let brokers = call.core.overview(&call.caller(), &prefix).await?;
    Ok(json(&Overview { brokers: brokers.into_iter().map(convert).collect() }))
}

fn edit(body: &[u8], intent: Intent) -> Result<(Edit, Option<String>), Failure> {
    let QueueEdit { settings, code_may_change, home } = parse(body)?;
    Ok((Edit { settings: settings_of(settings, intent)?, code_may_change }, home))
}

async fn change(call: &Call<'_>, change: &Change) -> Reply {
    let name = name(call)?;
    let changing = async {
        let changed = call.core.change_queue(&call.caller(), &name, change).await;
        changed.map_err(|error| failure(error, &name))
    };
    let changed = ManagedQueue::from(audit::record(call, changing, |_| true).await?);
    Ok(json(&ManagedQueue { name: decode(call.target.topic)?.into_owned(), ..changed }))
}

async fn begin_move(call: &Call<'_>) -> Reply {
    let name = name(call)?;
    let QueueMove { home } = parse(&call.body)?;
    let moving = async {
        let placement = call.core.move_queue(&call.caller(), &name, &home).await;
        placement.map_err(|error| failure(error, &name))
    };
    Ok(json(&QueueHome::from(audit::record(call, moving, |_| true).await?)))
}

async fn delete(call: &Call<'_>) -> Reply {
    let name = name(call)?;
    // A `dryRun` in the body must not be overlooked.
    let NoFields {} = parse(&call.body)?;
    let is_dry_run = call.query()?.get("dryRun") == Some(&Value::Bool(true));
    let deleting = async {
        let deletion = call.core.delete_queue(&call.caller(), &name, is_dry_run).await;
        deletion.map_err(|error| failure(error, &name))
    };
    let deletion =
        if is_dry_run { deleting.await? } else { audit::record(call, deleting, |_| true).await? };
    Ok(json(&QueueDeletion::from(&deletion)))
}

fn failure(error: AdminError, name: &str) -> Failure {
    match error {
        AdminError::TurnedOff => Failure::new(StatusCode::FORBIDDEN, "FORBIDDEN", TURNED_OFF),
        AdminError::Queue(error) => queue_failure(error, name),
        AdminError::Other(problem) => problem.into(),
    }
}

fn queue_failure(error: QueueError, name: &str) -> Failure {
    let text = error.to_string();
    let conflict = |code| Failure::new(StatusCode::CONFLICT, code, &text);
    match error {
        QueueError::Missing => not_found(name, &Default::default()),
        QueueError::NoBroker | QueueError::Silent { .. } | QueueError::Elsewhere { .. } => {
            Problem::Backend(BackendError::Unavailable(text)).into()
        }
        QueueError::Broker { error, .. } => {
            Problem::Backend(BackendError::of_queue(error, name)).into()
        }
        QueueError::Plain(_) => conflict("NOT_A_JOB_QUEUE"),
        QueueError::Conflict(_) | QueueError::Stays(_) | QueueError::Recreated(_) => {
            conflict("QUEUE_CONFLICT")
        }
        QueueError::Invalid(_) => Failure::new(StatusCode::BAD_REQUEST, "INVALID_SETTINGS", text),
        QueueError::Forbidden(_) => Failure::new(StatusCode::FORBIDDEN, "FORBIDDEN", text),
        QueueError::Partly { done, cause } => {
            queue_failure(*cause, name).after(&format!("{done}, so repeat the call"))
        }
    }
}
