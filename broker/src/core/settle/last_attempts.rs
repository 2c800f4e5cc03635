//! Dead-letters a message as soon as its last attempt ends, even if no consumer polls.
//!
//! Writing a lease for a last attempt schedules a scan of its ledger at the deadline. The scan
//! moves exhausted messages and finds the next deadline. Groups without failures cost nothing,
//! however many there are.

use std::collections::{BTreeSet, HashMap};
use std::iter::once;
use std::sync::atomic::Ordering;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;

use super::Settler;
use super::dead_letters::{DeadLetter, letters};
use super::outcome::Outcome;
use crate::core::append::delay::deliver::DeliveryStep;
use crate::core::ledger::{Ledger, LedgerChange};
use crate::core::state::candidates::LogCandidates;
use crate::core::state::filter::Filter;
use crate::core::state::group_topic::{GroupTopic, max_attempts};
use crate::error::BrokerError;
use crate::rows::group::GroupInfo;
use waybill_store::Admit;

/// Deadlines within this many milliseconds share one scan.
const COALESCE_MS: i64 = 200;
/// Retry delay while the store cannot accept dead letters.
const DISK_FULL_RETRY_MS: i64 = 1_000;
/// Maximum number of dead letters per batch.
const LETTERS_MAX: usize = 256;

/// Group id and topic id.
type LedgerKey = (u32, u32);

#[derive(Debug, Default)]
struct Deadlines {
    by_time: BTreeSet<(i64, LedgerKey)>,
    of: HashMap<LedgerKey, i64>,
}

/// The schedule of ledger scans.
#[derive(Debug, Default)]
pub(in crate::core) struct LastAttempts {
    times: Mutex<Deadlines>,
    /// Signalled when a new scan is due before all others.
    sooner: Notify,
}

impl LastAttempts {
    /// Schedules a scan for `end_ms`, unless an earlier one is scheduled.
    fn note(&self, key: LedgerKey, end_ms: i64) {
        let mut times = self.times.lock();
        let known = times.of.get(&key).copied();
        if known.is_some_and(|known| known <= end_ms) {
            return;
        }
        if let Some(known) = known {
            times.by_time.remove(&(known, key));
        }
        times.of.insert(key, end_ms);
        times.by_time.insert((end_ms, key));
        let is_first = times.by_time.first() == Some(&(end_ms, key));
        drop(times);
        if is_first {
            self.sooner.notify_one();
        }
    }

    /// Takes the next ledger that is due at `now_ms`, or returns the next due time as `Err`.
    fn take(&self, now_ms: i64) -> Result<LedgerKey, Option<i64>> {
        let mut times = self.times.lock();
        match times.by_time.first().copied() {
            Some((end_ms, key)) if end_ms <= now_ms => {
                times.by_time.remove(&(end_ms, key));
                times.of.remove(&key);
                Ok(key)
            }
            first => Err(first.map(|(end_ms, _)| end_ms)),
        }
    }
}

impl Settler {
    /// Schedules a scan for the earliest last attempt among these changes.
    pub(in crate::core) fn note_last_attempts(
        &self,
        group_topic: &GroupTopic,
        changes: &[LedgerChange],
    ) {
        let max_attempts = group_topic.max_attempts.load(Ordering::Relaxed);
        let ends = changes.iter().filter_map(|change| match change {
            LedgerChange::Put(_, _, lease) if lease.is_exhausted(max_attempts) => {
                Some(lease.deadline_ms())
            }
            _ => None,
        });
        if let Some(end_ms) = ends.min() {
            self.last_attempts.note((group_topic.group, group_topic.topic), end_ms);
        }
    }

    /// Schedules an immediate scan after a restore or a change of the attempt limit.
    pub(in crate::core) fn reschedule_last_attempts(
        &self,
        group_topic: &GroupTopic,
        group: &GroupInfo,
    ) {
        group_topic.set_attempts(group);
        self.last_attempts.note((group_topic.group, group_topic.topic), self.state.now());
    }

    /// Durably dead-letters the exhausted messages of the next ledger that is due.
    ///
    /// # Errors
    /// The store rejects writes.
    pub async fn end_last_attempts(&self) -> Result<DeliveryStep, BrokerError> {
        let now = self.state.now();
        let wait = |until: Option<i64>| {
            DeliveryStep::Wait(until.map(|until| u64::try_from(until).unwrap_or(0)))
        };
        if self.state.store.admit(Admit::Append).is_err() {
            return Ok(wait(Some(now.saturating_add(DISK_FULL_RETRY_MS))));
        }
        let (group, topic) = match self.last_attempts.take(now) {
            Ok(key) => key,
            Err(until) => return Ok(wait(until)),
        };
        let Some(group_topic) = self.state.find_group_topic(group, topic) else {
            return Ok(DeliveryStep::Moved(0));
        };
        let catalog = &self.state.catalog;
        let has_group = catalog.group(&group_topic.group_name).is_some_and(|it| it.id == group);
        if !has_group || catalog.topic_by_id(topic).is_none() {
            return Ok(DeliveryStep::Moved(0));
        }
        let bytes_max = self.state.payload_bytes_max();
        // These messages were already delivered, so current filters do not apply.
        let filter = Filter::All;
        let mut source = LogCandidates::of_topic(
            &self.state,
            topic,
            &group_topic.group_name,
            &filter,
            bytes_max,
        );
        let exhausted = once(Outcome::Exhausted(&mut source));
        let mut settlement = match group_topic.open_ledger() {
            Some(ledger) => self.apply(&group_topic, ledger, self.state.now(), exhausted),
            None => return Ok(DeliveryStep::Moved(0)),
        };
        if settlement.applied == 0 {
            if let Some(position) = source.away() {
                // If this fails, the ledger's own retry is already scheduled.
                self.state.fetch_body(position).await?;
                self.last_attempts.note((group_topic.group, group_topic.topic), self.state.now());
            }
            return Ok(DeliveryStep::Moved(0));
        }
        self.complete(&group_topic, &mut settlement).await?;
        // This may unblock message groups and free capacity under the in-flight limit.
        group_topic.waiters.wake_each_queue();
        Ok(DeliveryStep::Moved(settlement.effects.len()))
    }

    /// Ends the rows of [`Outcome::Exhausted`], schedules the next scan and returns the letters.
    pub(super) fn end_exhausted(
        &self,
        group_topic: &GroupTopic,
        ledger: &mut Ledger,
        now: i64,
        source: &mut LogCandidates<'_>,
        changes: &mut Vec<LedgerChange>,
    ) -> Vec<DeadLetter> {
        // The catalog has a raised limit before the ledger does.
        let Some(group) = self.state.catalog.group(&group_topic.group_name) else {
            return Vec::new();
        };
        let ended = ledger.end_exhausted(now, max_attempts(&group), LETTERS_MAX, source, changes);
        if let Some(next_ms) = ended.next_ms {
            let together =
                if next_ms > now { next_ms.saturating_add(COALESCE_MS) } else { next_ms };
            self.last_attempts.note((group_topic.group, group_topic.topic), together);
        }
        letters(source, &ended.dead)
    }

    /// Waits until a new last attempt ends before all others, or for at most `limit`.
    pub(crate) async fn wait_for_earlier_last_attempt(&self, limit: Duration) {
        let _over = tokio::time::timeout(limit, self.last_attempts.sooner.notified()).await;
    }
}
