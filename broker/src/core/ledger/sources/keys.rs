//! Offers messages key by key, in the order of their fair shares.
//!
//! Within a key, retries come first, and the oldest of each kind.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use waybill_protocol::blocked::Blocked;
use waybill_schedule::share_of;

use super::oldest::of_retry;
use super::sorting::has_unsorted;
use crate::core::ledger::Ledger;
use crate::core::ledger::admission::Candidate;
use crate::core::ledger::explain::WorkView;
use crate::core::ledger::pick::WorkSource;
use crate::core::ledger::picker::{Mode, Picker, Refusal};
use crate::core::ledger::queue::Queue;
use crate::core::ledger::shares::Shares;
use crate::core::ledger::survey::{KeyLeases, ORDINARY_ROW, SAMPLE_ROWS, Survey};
use crate::core::ledger::types::{LaneId, MessageRef, NO_GROUP};

/// The due rows of a key that a pick passes because their queues refuse them.
const REFUSED_ROWS_MAX: usize = 10_000;

/// The source of a group with fair shares.
pub(super) struct KeySource;

/// A key that may lease, with its share in the whole group.
#[derive(Clone, Copy)]
struct NextKey {
    key: u64,
    share: u64,
}

impl WorkSource for KeySource {
    fn prepare(&mut self, ledger: &mut Ledger, picker: &mut Picker<'_>) {
        if ledger.follow_shares(picker.reader) {
            picker.scan_on();
        }
        let request = picker.request;
        let Some(shares) = &ledger.shares else { return };
        if request.mode == Mode::Notify {
            // Only a pop finds out whether the keys of unsorted messages may lease.
            for (id, queue) in &mut ledger.queues {
                if request.queues.contains(id)
                    && has_unsorted(queue, shares)
                    && picker.check(queue, Candidate::Unread).is_ok()
                {
                    picker.batch.available_level = Some(0);
                }
            }
            return;
        }
        let is_hurried = request.precedence.is_hurried;
        if is_hurried && shares.has_ready_key() {
            return;
        }
        let has_more = ledger.sort_by_key(request, picker.allowance, picker.reader, picker.changes);
        if has_more {
            picker.scan_on();
        }
        if picker.reader.is_waiting() || (has_more && !is_hurried) {
            picker.stop();
        }
    }

    fn offer_suspect(
        &mut self,
        ledger: &mut Ledger,
        picker: &mut Picker<'_>,
        row: MessageRef,
    ) -> Result<(), Refusal> {
        let shares = ledger.shares.as_deref_mut().ok_or(Refusal::Queue)?;
        let queue = ledger.queues.get_mut(&row.queue).ok_or(Refusal::Queue)?;
        let key = shares.key_of(row.queue, row.offset).ok_or(Refusal::Message)?;
        picker.load.key = Some(picker.allowance.leases_of_key(key, shares.leases(key)));
        if let Err(reason) = picker.permits_key_delivery(key) {
            picker.batch.note(reason);
            return Err(Refusal::Message);
        }
        let granted = picker.granted();
        picker.offer_row(row.queue, queue, row.offset)?;
        if picker.granted() > granted {
            picker.charge_key(key);
        }
        shares.follow(row.queue, queue, Some(&mut *picker.reader));
        Ok(())
    }

    fn offer(&mut self, ledger: &mut Ledger, picker: &mut Picker<'_>, _queues: Range<u32>) {
        let Some(shares) = ledger.shares.as_deref_mut() else { return };
        let offered = picker.allowance.before.oldest.keys();
        let mut current: BTreeMap<_, _> =
            offered.filter_map(|key| offered_share(shares, picker, *key)).collect();
        let mut passed = BTreeSet::new();
        while picker.wants_more()
            && passed.len() < picker.request.scan_max
            && let Some(NextKey { key, share }) = next_key(shares, picker, &passed)
        {
            if picker.load.granted > 0
                && picker.allowance.before.ends_batch(picker.level, share, &current)
            {
                picker.stop();
            } else if !offer_key(&mut ledger.queues, shares, picker, key) {
                passed.insert(key);
            } else {
                current.extend(offered_share(shares, picker, key));
            }
        }
        // The ranking leaves out the keys that have reached their limit in this ledger alone.
        if picker.wants_more()
            && let Some(leases) = shares.leases_of_a_full_key()
            && let Err(reason) = picker.allowance.permits_key(leases)
        {
            picker.batch.note(reason);
        }
    }
}

/// Returns a key with its share, if this ledger knows it and another broker offers it at this level.
fn offered_share(shares: &Shares, picker: &Picker<'_>, key: u64) -> Option<(u64, u64)> {
    picker.cutoff(key)?;
    let here = shares.get(key)?;
    Some((key, share_of(picker.allowance.leases_of_key(key, here.leases), here.weight)))
}

impl WorkView for KeySource {
    fn survey(&self, ledger: &Ledger, survey: &mut Survey<'_>, id: u32, unread: u64) {
        let (Some(shares), Some(queue)) = (&ledger.shares, ledger.queues.get(&id)) else { return };
        let with_leases = |key| KeyLeases { key, here: shares.leases(key) };
        let mut sampled = BTreeMap::<_, u64>::new();
        for (offset, lease) in queue.due_rows().take(SAMPLE_ROWS) {
            let key = shares.key_of(id, offset);
            *sampled.entry(key).or_default() += 1;
            survey.offer_of_key(queue, Candidate::Row(lease), key.map(with_leases), 1);
        }
        let mut others = queue.expired().saturating_sub(SAMPLE_ROWS) as u64;
        if others > 0 {
            for (key, idle) in shares.idle_keys(id) {
                let count =
                    idle.due.saturating_sub(sampled.remove(&Some(key)).unwrap_or(0)).min(others);
                survey.offer_of_key(queue, ORDINARY_ROW, Some(with_leases(key)), count);
                others -= count;
            }
            survey.offer(queue, ORDINARY_ROW, others);
        }
        if !survey.allowance.tells_keys_apart() || queue.is_claimed() {
            // Keys make no difference, so their number need not cost anything.
            let count = queue.lanes.jobs() + unread;
            return survey.offer(queue, Candidate::Unread, count);
        }
        let property = shares.settings.property.as_str();
        if queue.lanes.are_by(property) {
            survey.offer_lanes(queue, with_leases);
        } else {
            survey.offer(queue, Candidate::Unread, queue.lanes.jobs());
        }
        survey.offer_by_sample(id, queue, unread, property, |survey, _, key| {
            let key = with_leases(key);
            let is_closed = survey.allowance.facts.closed.is_some();
            if !is_closed {
                survey.allowance.permits_tenant(key.key)?;
                survey.allowance.permits_key(survey.leases_of(key))?;
                if survey.credit_of(key.key) == 0 {
                    return Err(Blocked::KeyRate);
                }
            }
            survey.offer_of_key(queue, Candidate::Unread, Some(key), 1);
            Ok(())
        });
    }

    fn survey_one(&self, ledger: &Ledger, survey: &mut Survey<'_>, message: MessageRef) {
        let MessageRef { queue: id, offset } = message;
        let (Some(shares), Some(queue)) = (&ledger.shares, ledger.queues.get(&id)) else { return };
        if queue.is_unfinished(id, offset, survey.reader) {
            let key = survey.reader.key(id, offset, shares.settings.property.as_str());
            let key = key.map(|key| KeyLeases { key, here: shares.leases(key) });
            let candidate = queue.get(offset).map_or(Candidate::Unread, Candidate::Row);
            survey.offer_of_key(queue, candidate, key, 1);
        }
    }
}

/// Returns the key that is next at the picker's level, counting its leases in the whole group.
fn next_key(shares: &Shares, picker: &mut Picker<'_>, passed: &BTreeSet<u64>) -> Option<NextKey> {
    let mut best: Option<NextKey> = None;
    let mut refusal = None;
    for (share_here, key) in shares.ready(picker.level) {
        // Leases outside this ledger only add to a share.
        if best.is_some_and(|best| best.share <= share_here) {
            break;
        }
        let Some(here) = shares.get(key).filter(|_| !passed.contains(&key)) else { continue };
        let leases = picker.allowance.leases_of_key(key, here.leases);
        let share = share_of(leases, here.weight);
        if let Err(reason) =
            picker.allowance.permits_key(leases).and(picker.permits_key_delivery(key))
        {
            refusal = Some(reason);
        } else if best.is_none_or(|best| share < best.share) {
            best = Some(NextKey { key, share });
        }
    }
    if let (None, Some(reason)) = (best, refusal) {
        picker.batch.note(reason);
    }
    best
}

/// Delivers or ends one message of a key. Returns `false` if none is possible.
fn offer_key(
    queues: &mut BTreeMap<u32, Queue>,
    shares: &mut Shares,
    picker: &mut Picker<'_>,
    key: u64,
) -> bool {
    let Some(share) = shares.get(key) else { return false };
    picker.load.key = Some(picker.allowance.leases_of_key(key, share.leases));
    let cutoff = picker.cutoff(key);
    let date_ms = picker.reader.date_ms();
    let (mut cursor, mut refused) = (None, 0);
    while picker.wants_more()
        && refused < REFUSED_ROWS_MAX
        && let Some(row) = shares.next_row(key, picker.level, cursor)
    {
        cursor = Some(row);
        let own = of_retry(row.deadline_ms, row.offset, date_ms.saturating_sub(picker.now_ms));
        if cutoff.is_some_and(|cutoff| own.must_follow(cutoff, false)) {
            return false;
        }
        if offer_one(queues, shares, picker, key, row.queue, Some(row.offset)) {
            return true;
        }
        refused += 1;
    }
    let mut lanes = shares.lanes_at(key, picker.level);
    lanes.sort_by_cached_key(|id| {
        shares.lane_arrival(queues, *id, key, picker.reader).as_of(date_ms)
    });
    for id in lanes {
        if let Some(cutoff) = cutoff {
            let own = shares.lane_arrival(queues, id, key, picker.reader).as_of(date_ms);
            if own.age().must_follow(cutoff, false) {
                return false;
            }
        }
        if offer_one(queues, shares, picker, key, id, None) {
            return true;
        }
    }
    false
}

/// Delivers or ends a key's row, or else the head of its lane. Returns `false` after a refusal.
fn offer_one(
    queues: &mut BTreeMap<u32, Queue>,
    shares: &mut Shares,
    picker: &mut Picker<'_>,
    key: u64,
    id: u32,
    row: Option<u64>,
) -> bool {
    let is_read = picker.request.queues.contains(&id);
    let Some(queue) = queues.get_mut(&id).filter(|_| is_read) else { return false };
    let granted = picker.load.granted;
    let offered = match row {
        Some(offset) => picker.offer_row(id, queue, offset),
        None => picker.offer_lane(id, queue, LaneId { order_group: NO_GROUP, key }),
    };
    if offered.is_err() {
        return false;
    }
    if picker.load.granted > granted {
        shares.record_delivery(key);
        picker.charge_key(key);
    }
    shares.follow(id, queue, Some(&mut *picker.reader));
    true
}
