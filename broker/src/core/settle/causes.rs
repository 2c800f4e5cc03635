//! Fails the jobs that no worker knows, and those that keep getting stuck.
//!
//! A worker sees only its own delivery, so it names the cause, and the job's note does the counting.

use waybill_protocol::internal::jobs::NackCause;
use waybill_protocol::job::JobOutcome;

use super::Settler;
use super::apply::Edit;
use super::dead_letters::DeadLetter;
use super::outcome::{Effect, Statement, WorkerReport};
use crate::core::ledger::{DeliveryRef, Ending, Lease};
use crate::core::state::journal::EndCause;
use crate::core::state::positions::Match;
use crate::error::BrokerError;

/// The time for which a job waits for a worker that knows it. A rollout is over by then.
const ROLLOUT_MS: i64 = 600_000;
const UNKNOWN: &str = "no worker has known it for ten minutes; deploy one, and redrive the job";

/// One hang may be bad luck, such as a lost connection. But each costs a worker a slot for good, so
/// the job must not use up its retries in that way.
const STUCK_DELIVERIES: u32 = 2;
const POISON: &str = "it is a poison job: two attempts have ignored their stop and got stuck";

impl Settler {
    /// Turns the nacks whose cause has lasted too long into failures.
    ///
    /// # Errors
    /// The topic does not exist.
    #[cold]
    pub(crate) fn fail_hopeless(
        &self,
        group: &str,
        topic: &str,
        reports: &mut [WorkerReport],
    ) -> Result<(), BrokerError> {
        let Some(of) = self.state.group_topic_by_name(group, topic)? else { return Ok(()) };
        for said in reports.iter_mut().filter(|said| !said.cause.is_plain()) {
            let DeliveryRef { queue, offset, pop_time_ms } = said.delivery;
            let note = of.notes.get(&self.state.store, (queue, offset));
            let is_overdue = |since_ms: i64| self.state.date() - since_ms >= ROLLOUT_MS;
            let verdict = match said.cause {
                NackCause::Unknown if note.unknown_since.is_some_and(is_overdue) => UNKNOWN,
                NackCause::Stuck if note.stuck_pop.is_some_and(|pop| pop != pop_time_ms) => POISON,
                _ => continue,
            };
            said.report.outcome = JobOutcome::Fail;
            said.report.error = Some(match &said.report.error {
                Some(error) => format!("{error}; {verdict}"),
                None => verdict.to_owned(),
            });
        }
        Ok(())
    }
}

impl Edit<'_> {
    /// Counts a stuck delivery. Returns `None` if its report is to be judged like any other.
    ///
    /// A function is found stuck long after its timeout, when the job has usually been delivered
    /// again. The report is no outcome of such a delivery, whose late success still counts.
    #[cold]
    pub(super) fn record_stuck(&mut self, statement: &Statement<'_>) -> Option<Effect> {
        let Self { settler, group_topic: of, now_ms, .. } = *self;
        let DeliveryRef { queue, offset, pop_time_ms } = statement.delivery;
        let lease = *self.ledger.get(queue, offset)?;
        if lease.is_deferred() || !(lease.first_pop_ms..=lease.pop_time_ms).contains(&pop_time_ms) {
            return None;
        }
        let is_poison = statement.report.outcome == JobOutcome::Fail;
        of.notes.update(&settler.state.store, (queue, offset), &mut self.ends().rows, |note| {
            note.stuck_pop.get_or_insert(pop_time_ms);
            if is_poison && let Some(error) = &statement.report.error {
                note.set_error(pop_time_ms, error);
            }
        });
        if is_poison && let Some(message) = &statement.message {
            let latest = DeliveryRef { queue, offset, pop_time_ms: lease.pop_time_ms };
            return Some(self.fail_as_poison(latest, lease, message));
        }
        if lease.pop_time_ms == pop_time_ms && lease.is_leased(now_ms) {
            return None;
        }
        Some(Effect::Repeat)
    }

    /// Ends a job as if no attempt were left. A running one is stopped, but may still succeed.
    fn fail_as_poison(&mut self, latest: DeliveryRef, lease: Lease, message: &Match) -> Effect {
        let ending = if lease.is_leased(self.now_ms) { Some(Ending::Failed) } else { None };
        self.note_revoked(latest);
        let effect = self.end(latest, Some(EndCause::Forwarded), ending);
        if effect == Effect::Ended {
            let letter = DeadLetter {
                payload: message.payload.clone(),
                position: message.entry.position,
                attempts: lease.delivered_attempt(),
                deaths: STUCK_DELIVERIES,
                job: Some(self.group_topic.job(latest.queue, latest.offset)),
                lease: Some(lease),
                ..DeadLetter::default()
            };
            self.ends().dead.push(letter);
        }
        effect
    }
}
