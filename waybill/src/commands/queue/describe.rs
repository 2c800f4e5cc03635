//! `waybill queue describe`.

use std::collections::BTreeMap;

use serde::Serialize;
use waybill_ops::text::printable;
use waybill_protocol::blocked::{Backlog, Explanation, ReasonCount};
use waybill_protocol::group_settings::RENEW_MAX_TIME;
use waybill_protocol::internal::job_queue::{PULL_WARNING, held_tenants};
use waybill_protocol::internal::jobs::JobCounts;
use waybill_protocol::remoting::SubscriptionGroupConfig;
use waybill_protocol::remoting::codes::response;
use waybill_protocol::remoting::inspect::{GroupDetail, GroupQuery};

use super::show::{CountedQueue, counted, join};
use super::{NameArgs, find, missing, setting_rows};
use crate::broker::{Broker, body};
use crate::commands::group::WorkLimit;
use crate::failure::Failure;
use crate::monitor::{Member, Members, queue_count_text, request};
use crate::output::{self, Format};

/// More workers would push the counts off the screen.
const WORKERS_SHOWN: usize = 20;

#[derive(Serialize)]
struct Description<'a> {
    #[serde(flatten)]
    queue: &'a CountedQueue,
    /// Why jobs wait.
    reasons: &'a [ReasonCount],
    workers: &'a BTreeMap<String, Member>,
    #[serde(skip_serializing_if = "<[_]>::is_empty")]
    warnings: &'a [&'a str],
}

pub(super) async fn run(args: &NameArgs, format: Format) -> Result<(), Failure> {
    let name = &args.name;
    let results = args.address.each(async |broker| ask(broker, name).await).await?;
    let (mut parts, mut members, mut backlogs) = (Vec::new(), Members::default(), Vec::new());
    let mut warnings: &[&str] = &[];
    for (_, (part, detail, backlog)) in results.found {
        if !detail.bypassed.is_empty() {
            warnings = &[PULL_WARNING];
        }
        parts.push(part);
        members.add(&detail);
        backlogs.extend(backlog);
    }
    let backlog = Backlog::over_brokers(&backlogs);
    let reasons = backlog.topics.get(name).map(|it| it.reasons()).unwrap_or_default();
    // A home has the whole queue, so no other broker is missed.
    let is_whole = parts.iter().any(|part| part.placement.only_broker().is_some());
    for queue in &join(parts.into_iter()) {
        let description = Description { queue, reasons, workers: &members.by_id, warnings };
        output::print(format, &description, |_| {
            let mut blocks = vec![counts(queue)];
            blocks.extend(warnings.iter().map(|warning| format!("warning: {warning}")));
            blocks.extend(reasons.iter().map(|jobs| queue_count_text(jobs, name)));
            blocks.extend([workers(&members, &backlog), settings(&queue.group, &members)]);
            blocks.join("\n\n")
        })?;
    }
    if is_whole { Ok(()) } else { results.outcome }
}

/// Returns one broker's counts, workers and waiting jobs.
async fn ask(
    broker: &Broker,
    name: &str,
) -> Result<(CountedQueue, GroupDetail, Option<Backlog>), Failure> {
    let parts = find(broker, name).await?;
    let group = parts.group.ok_or_else(|| missing(name))?;
    let queue = counted(broker, group, parts.placement).await?;
    let query = Explanation::request(request(&GroupQuery { group: name.to_owned() }));
    let answer = broker.call(query).await?;
    if answer.code != response::SUCCESS {
        return Err(broker.refused(&answer));
    }
    let backlog = Explanation::of(&answer).and_then(|mut it| it.groups.remove(name));
    Ok((queue, body(&answer)?, backlog))
}

fn counts(CountedQueue { counts, approximate, group, placement, .. }: &CountedQueue) -> String {
    let JobCounts { scheduled, waiting, running, retrying, succeeded, failed, cancelled, expired } =
        counts;
    let about = if *approximate { "about " } else { "" };
    let paused = if group.consume_enable { "" } else { ", paused" };
    let home = placement.describe().map(|home| format!("\n  home: {home}")).unwrap_or_default();
    let held = Vec::from_iter(held_tenants(&group.attributes).map(printable)).join(", ");
    let held = if held.is_empty() { held } else { format!("\n  held tenants: {held}") };
    format!(
        "job queue {}{paused}{home}{held}\n  \
         unfinished: {scheduled} scheduled, {waiting} waiting, {running} running, \
         {retrying} retrying\n  \
         ended: {about}{succeeded} succeeded, {failed} failed, {cancelled} cancelled, \
         {expired} expired",
        group.group_name
    )
}

fn workers(members: &Members, backlog: &Backlog) -> String {
    if members.by_id.is_empty() {
        return "no worker is connected".to_owned();
    }
    let rows = members.by_id.iter().take(WORKERS_SHOWN).map(|(id, worker)| {
        let share = crate::monitor::slot_share(backlog, id);
        let state = match backlog.failing.get(id) {
            _ if !worker.is_connected => "disconnected".to_owned(),
            _ if share.stuck > 0 => {
                format!("{} of {} slots stuck", share.stuck, worker.slots_text())
            }
            Some(jobs) => format!("failed {jobs} jobs in a row"),
            None if share.elsewhere > 0 => {
                format!("connected, {} running in other queues", share.elsewhere)
            }
            None => "connected".to_owned(),
        };
        [id.clone(), worker.jobs.to_string(), worker.slots_text(), worker.oldest_text(), state]
    });
    let table = output::table(["WORKER", "RUNNING", "CONCURRENCY", "OLDEST JOB", "STATE"], rows);
    match members.by_id.len().saturating_sub(WORKERS_SHOWN) {
        0 => table.trim_end().to_owned(),
        more => format!("{table}and {more} more; --output json lists them"),
    }
}

/// Lists the settings, beginning with the job timeout that is in effect.
fn settings(group: &SubscriptionGroupConfig, members: &Members) -> String {
    let timeout = WorkLimit::of(group).with_members(members).labelled();
    let mut others = group.clone();
    others.attributes.remove(RENEW_MAX_TIME.key);
    let mut lines = vec!["settings".to_owned(), format!("job timeout: {timeout}")];
    lines.extend(setting_rows(&others).iter().map(|(label, value)| format!("{label}: {value}")));
    lines.join("\n  ")
}
