//! Sends the jobs of the schedules that are due, many with one write.
//!
//! The jobs are stored first, and the schedules move on afterwards. After a crash in between, the
//! same ids are sent again, and are recognised as repeats.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::future::join_all;
use tracing::warn;
use waybill_protocol::internal::schedules::LastJob;
use waybill_protocol::job::JobState;
use waybill_store::Admit;

use super::jobs::{self, Destination, Router};
use super::targets::Targets;
use super::{Queue, old_ticks};
use crate::core::OutgoingMessage;
use crate::core::schedules::calendar::{Calendars, time_text};
use crate::core::schedules::plan::{self, Firing};
use crate::core::schedules::template;
use crate::error::BrokerError;
use crate::server::send_once::planned::SentJob;

/// Why a schedule in code sends no more jobs, until it is replaced or deleted.
pub(super) const ABANDONED: &str = "the queue's workers no longer have this schedule in their code";
/// The schedules, or jobs, and the bytes of their rows after which a round ends.
const ROUND_JOBS: usize = 1_000;
const ROUND_BYTES: usize = 1024 * 1024;

/// The schedules of a round whose jobs share a send, and those jobs in the same order.
#[derive(Default)]
struct Bundle {
    firings: Vec<(Arc<str>, Firing)>,
    jobs: Vec<OutgoingMessage>,
}

/// The work that a round has found so far.
#[derive(Default)]
struct Round {
    calendars: Calendars,
    router: Router,
    targets: Targets,
    bundles: BTreeMap<Destination, Bundle>,
    /// The ids of the jobs that give way, by job queue.
    withdrawn: BTreeMap<String, Vec<String>>,
    jobs: usize,
    bytes: usize,
}

/// Does the work of the most overdue schedules. The caller is the writer.
pub(super) async fn round(queue: &Queue<'_>) {
    let now_ms = queue.date();
    let names = queue.table.index().due(now_ms, ROUND_JOBS);
    let bytes_max = queue.table.bytes_max().min(ROUND_BYTES);
    let mut round = Round::default();
    for name in names {
        if round.jobs >= ROUND_JOBS || round.bytes >= bytes_max {
            break;
        }
        if let Err(error) = round.add(queue, &name, bytes_max, now_ms).await {
            put_off(queue, [&name], &error);
        }
        tokio::task::coop::consume_budget().await;
    }
    // These come first, because a job that gives way may have the unique key of the next one.
    for (target, ids) in round.withdrawn {
        let states = jobs::find(queue.broker, &target, ids, true).await;
        let cancelled = states.values().filter(|state| **state == JobState::Cancelled).count();
        queue.table.index().outcomes.missed += cancelled as u64;
    }
    let sends = round.bundles.into_iter().map(|(destination, bundle)| async move {
        let names = Vec::from_iter(bundle.firings.iter().map(|(name, _)| Arc::clone(name)));
        if let Err(error) = send(queue, &destination, bundle).await {
            put_off(queue, &names, &error);
        }
    });
    join_all(sends).await;
}

impl Round {
    async fn add(
        &mut self,
        queue: &Queue<'_>,
        name: &Arc<str>,
        bytes_max: usize,
        now_ms: i64,
    ) -> Result<(), BrokerError> {
        // The time stays due, and gets its job if a worker confirms the schedule after all.
        if queue.table.index().is_abandoned(name, queue.broker.now()) {
            return Err(BrokerError::Illegal(ABANDONED.to_owned()));
        }
        let missing = || BrokerError::Internal("the row of the schedule is missing".into());
        let mut row = queue.table.read(name).await?.ok_or_else(missing)?;
        let bytes = queue.table.index().get(name).map_or(1, |entry| entry.bytes);
        let calendar = self.calendars.get(&row.definition.cron, &row.definition.timezone);
        let calendar = calendar.map_err(BrokerError::Illegal)?;
        let destination = self.router.route(queue, &row.definition).await?;
        let target = jobs::target(queue, &row.definition).to_owned();
        if target != queue.name() {
            let until_ms =
                Box::pin(old_ticks::plain_until_ms(queue, name, &row, &calendar, now_ms)).await;
            row.plain_until_ms = row.plain_until_ms.max(until_ms);
        }
        let mut room_ms = self.targets.room_ms(queue, &row.definition).await?;
        if self.targets.find(queue, &row.definition).await?.has_worker {
            room_ms = i64::MAX;
        }
        let firing = plan::fire(row, &calendar, room_ms, (bytes_max / bytes).max(1), now_ms);
        let mut jobs = Vec::new();
        for time in &firing.times {
            let id = template::current_id(queue.name(), name, &firing.row, *time);
            let name_in_job = template::name_in_job(queue.name(), name, &firing.row, *time);
            let job = template::job(&name_in_job, &firing.row.definition, &id, *time, now_ms);
            jobs.push(job.map_err(BrokerError::Illegal)?);
        }
        for time in &firing.withdrawn {
            let id = template::current_id(queue.name(), name, &firing.row, *time);
            self.withdrawn.entry(target.clone()).or_default().push(id);
        }
        self.jobs += jobs.len().max(firing.withdrawn.len());
        self.bytes += bytes * jobs.len().max(1);
        let bundle = self.bundles.entry(destination).or_default();
        bundle.jobs.extend(jobs);
        bundle.firings.push((Arc::clone(name), firing));
        Ok(())
    }
}

async fn send(queue: &Queue<'_>, to: &Destination, bundle: Bundle) -> Result<(), BrokerError> {
    let mut sent = Vec::new();
    if !bundle.jobs.is_empty() {
        sent = jobs::send(queue.broker, to, bundle.jobs).await?;
    }
    let mut results = sent.into_iter();
    let mut changes = Vec::new();
    let mut late = Vec::new();
    for (name, Firing { times, skipped_from, mut row, .. }) in bundle.firings {
        let mut index = queue.table.index();
        for (tick, SentJob { id }) in times.into_iter().zip(results.by_ref()) {
            if id == template::current_id(queue.name(), &name, &row, tick) {
                index.outcomes.sent += 1;
                row.last_job = Some(LastJob { message_id: id, tick, state: None });
            } else {
                index.outcomes.overlapped += 1;
            }
        }
        if let Some(time_ms) = skipped_from {
            index.outcomes.missed += 1;
            late.push((Arc::clone(&name), time_ms));
        }
        changes.push((name, Some(row)));
    }
    if let Some((name, time_ms)) = late.first() {
        warn!(
            queue = queue.name(),
            schedule = &**name,
            from = time_text(*time_ms),
            schedules = late.len(),
            "a late schedule skips planned times, as its option missed says"
        );
    }
    queue.table.write(&changes, Admit::State)
}

/// Keeps schedules due, with the reason, until their next try.
fn put_off<'a>(
    queue: &Queue<'_>,
    names: impl IntoIterator<Item = &'a Arc<str>>,
    error: &BrokerError,
) {
    let text = Arc::from(error.to_string());
    let now_ms = queue.date();
    let mut newly_late = Vec::from_iter(names);
    newly_late.retain(|name| queue.table.index().fail(name, &text, now_ms));
    if let Some(name) = newly_late.first()
        && !queue.broker.is_stopping()
    {
        warn!(
            queue = queue.name(),
            schedule = &***name,
            schedules = newly_late.len(),
            %error,
            "cannot send the job of a schedule, retrying"
        );
    }
}
