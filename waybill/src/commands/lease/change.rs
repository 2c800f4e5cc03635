//! `waybill lease release` and `extend`: batched changes with one result per lease.

use std::collections::BTreeMap;

use serde::Serialize;
use waybill_admin::{code_name as name, leases};
use waybill_protocol::handle::{ReceiptHandle, TopicType};
use waybill_protocol::internal::loopback::loopback_suffix;
use waybill_protocol::remoting::admin::{LeaseList, LeaseView};
use waybill_protocol::remoting::codes::response;
use waybill_protocol::remoting::{BatchChangeInvisibleEntry, ChangedBy};

use super::ChangeArgs;
use crate::broker::Broker;
use crate::failure::Failure;
use crate::output::{self, Format};

/// Maximum entries per request even if the broker allows more, to stay well below its size limit.
const BATCH_MAX: usize = 1_024;

/// The change to make to each lease. Durations are in milliseconds.
#[derive(Debug, Clone, Copy)]
pub(super) enum LeaseChange {
    /// End the lease now.
    Release,
    /// Postpone the deadline by this much.
    ExtendBy(i64),
    /// Set the deadline this far from now.
    ExpireIn(i64),
}

impl LeaseChange {
    /// Returns the invisible duration, counted from now, that gives the requested deadline.
    fn invisible_ms(self, lease: &LeaseView, now_ms: i64) -> i64 {
        match self {
            Self::Release => 0,
            Self::ExtendBy(ms) => lease.deadline.saturating_sub(now_ms).saturating_add(ms),
            Self::ExpireIn(ms) => ms,
        }
    }

    fn past_tense(self) -> &'static str {
        match self {
            Self::Release => "released",
            Self::ExtendBy(_) | Self::ExpireIn(_) => "extended",
        }
    }
}

/// Numbers of leases by result.
#[derive(Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
struct ChangeOutcome {
    /// Live leases that matched the filters.
    found: usize,
    changed: usize,
    /// Leases that were acknowledged, redelivered or expired before the change arrived.
    ended: usize,
    /// Failures by the name of the response code.
    failed: BTreeMap<String, usize>,
    dry_run: bool,
}

pub(super) async fn run(
    args: ChangeArgs,
    requested: LeaseChange,
    format: Format,
) -> Result<(), Failure> {
    if args.filters.queue.is_some() {
        args.address.needs_one("--queue")?;
    }
    let changed =
        args.address.each(async |broker| change_all(broker, &args, requested, format).await);
    let changed = changed.await?;
    changed.print(format, &["found", "changed", "ended", "failed"], |it| text(it, requested))?;
    let has_found = changed.found.iter().any(|(_, outcome)| outcome.found > 0);
    if !has_found && let Some(suffix) = args.filters.client.as_deref().and_then(loopback_suffix) {
        let hint = format!("such a worker may be listed as HOST@{suffix}");
        output::progress(format, &format!("{hint}; `waybill lease list` shows the names"));
    }
    let failed = changed.found.iter().flat_map(|(_, outcome)| outcome.failed.values());
    check(failed.sum(), requested)
}

/// Changes the leases without printing. Returns the report, as a failure if any change failed.
pub(super) async fn report(
    broker: &Broker,
    args: &ChangeArgs,
    requested: LeaseChange,
) -> Result<String, Failure> {
    let outcome = change_all(broker, args, requested, Format::Json).await?;
    let report = text(&outcome, requested);
    if outcome.failed.is_empty() { Ok(report) } else { Err(Failure::failed(report)) }
}

async fn change_all(
    broker: &Broker,
    args: &ChangeArgs,
    requested: LeaseChange,
    format: Format,
) -> Result<ChangeOutcome, Failure> {
    let mut outcome = ChangeOutcome { dry_run: args.dry_run, ..ChangeOutcome::default() };
    let mut after = None;
    loop {
        let listed = broker.leases(&args.filters, after.as_ref()).await?;
        let live: Vec<&LeaseView> =
            listed.leases.iter().filter(|lease| lease.deadline > listed.now).collect();
        outcome.found += live.len();
        if !args.dry_run {
            apply(broker, &listed, &live, requested, &mut outcome).await?;
        }
        if !listed.truncated {
            break;
        }
        output::progress(
            format,
            &format!("{} {} so far …", leases(outcome.changed), requested.past_tense()),
        );
        after = listed.leases.last().cloned();
    }
    Ok(outcome)
}

fn check(failed: usize, requested: LeaseChange) -> Result<(), Failure> {
    match failed {
        0 => Ok(()),
        1 => Err(Failure::failed(format!("1 lease was not {}", requested.past_tense()))),
        failed => {
            Err(Failure::failed(format!("{failed} leases were not {}", requested.past_tense())))
        }
    }
}

/// Sends one request per group and topic, or several if the leases exceed the batch limit.
async fn apply(
    broker: &Broker,
    listed: &LeaseList,
    live: &[&LeaseView],
    requested: LeaseChange,
    outcome: &mut ChangeOutcome,
) -> Result<(), Failure> {
    let most = listed.batch_max_entries.clamp(1, BATCH_MAX);
    for same in live.chunk_by(|a, b| (&a.group, &a.topic) == (&b.group, &b.topic)) {
        for chunk in same.chunks(most) {
            let Some(first) = chunk.first() else { continue };
            let entries = chunk.iter().map(|lease| entry(lease, listed, requested)).collect();
            let request = leases::change(&first.group, &first.topic, entries);
            let answer = broker.call(request.command()).await?;
            if answer.code != response::SUCCESS {
                *outcome.failed.entry(name(answer.code)).or_default() += chunk.len();
                continue;
            }
            let result = broker.read(&request, answer)?;
            outcome.count(chunk.len(), result.entries.iter().map(|entry| entry.code));
        }
    }
    Ok(())
}

/// Builds a batch entry from the lease's latest handle and the new duration.
fn entry(
    lease: &LeaseView,
    listed: &LeaseList,
    requested: LeaseChange,
) -> BatchChangeInvisibleEntry {
    let handle = ReceiptHandle {
        start_offset: lease.offset.cast_signed(),
        pop_time: lease.pop_time,
        invisible_time: lease.invisible_time,
        revive_queue_id: 0,
        topic_type: TopicType::of(&lease.topic),
        broker_name: listed.broker_name.clone(),
        queue_id: lease.queue_id.cast_signed(),
        offset: lease.offset.cast_signed(),
        commit_log_offset: None,
    };
    BatchChangeInvisibleEntry {
        consumer_group: lease.group.clone(),
        topic: lease.topic.clone(),
        queue_id: lease.queue_id.cast_signed(),
        offset: lease.offset.cast_signed(),
        extra_info: handle.to_string(),
        invisible_time: requested.invisible_ms(lease, listed.now),
        changed_by: ChangedBy::Operator.word().map(str::to_owned),
        ..Default::default()
    }
}

impl ChangeOutcome {
    /// Counts the result code of each lease in a request. A missing code is a failure.
    fn count(&mut self, asked: usize, codes: impl Iterator<Item = i32>) {
        for code in codes.map(Some).chain(std::iter::repeat(None)).take(asked) {
            match code {
                Some(response::SUCCESS) => self.changed += 1,
                Some(response::NO_MESSAGE) => self.ended += 1,
                Some(code) => *self.failed.entry(name(code)).or_default() += 1,
                None => *self.failed.entry("no answer".to_owned()).or_default() += 1,
            }
        }
    }
}

fn leases(count: usize) -> String {
    output::counted(count as u64, "lease", "leases")
}

fn text(outcome: &ChangeOutcome, requested: LeaseChange) -> String {
    if outcome.dry_run {
        let warning = match requested {
            LeaseChange::Release if outcome.found > 0 => {
                "a message on its last attempt would be dead-lettered\n"
            }
            _other => "",
        };
        return format!("{} would be {}\n{warning}", leases(outcome.found), requested.past_tense());
    }
    let mut text =
        format!("{} of {} {}\n", outcome.changed, leases(outcome.found), requested.past_tense());
    if outcome.ended > 0 {
        text.push_str(&format!(
            "{} already over\n",
            output::counted(outcome.ended as u64, "was", "were")
        ));
    }
    for (reason, count) in &outcome.failed {
        text.push_str(&format!("{count} failed: {reason}\n"));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_lease_is_counted_once() {
        let mut outcome = ChangeOutcome::default();
        let codes =
            [response::SUCCESS, response::NO_MESSAGE, response::SYSTEM_BUSY, response::SUCCESS];
        outcome.count(5, codes.into_iter());
        outcome.count(1, [response::SUCCESS; 3].into_iter());
        assert_eq!((outcome.changed, outcome.ended), (3, 1));
        let failed = [("SYSTEM_BUSY".to_owned(), 1), ("no answer".to_owned(), 1)];
        assert_eq!(outcome.failed, failed.into());
        outcome.found = 6;
        let wanted = "3 of 6 leases released\n1 was already over\n1 failed: SYSTEM_BUSY\n1 failed: no answer\n";
        assert_eq!(text(&outcome, LeaseChange::Release), wanted);
    }

    #[test]
    fn durations_count_from_now_or_from_the_end() {
        let lease = LeaseView { pop_time: 1_000, deadline: 11_000, ..LeaseView::default() };
        let ms = |requested: LeaseChange| requested.invisible_ms(&lease, 4_000);
        assert_eq!(
            (
                ms(LeaseChange::Release),
                ms(LeaseChange::ExtendBy(5_000)),
                ms(LeaseChange::ExpireIn(5_000))
            ),
            (0, 12_000, 5_000)
        );
        assert_eq!(ms(LeaseChange::ExtendBy(i64::MAX)), i64::MAX);
    }
}
