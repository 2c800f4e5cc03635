//! Merges a topic's queues by age: due rows by their deadline, unread messages by their arrival.

use std::cmp::Reverse;
use std::collections::{BTreeSet, BinaryHeap};
use std::ops::Range;

use waybill_schedule::{Age, NO_KEY, OVERTAKING_MS};

use super::one_queue::{offer_group, offer_unread};
use crate::core::ledger::Ledger;
use crate::core::ledger::admission::Candidate;
use crate::core::ledger::picker::{Mode, Picker, Refusal};
use crate::core::ledger::queue::Queue;
use crate::core::ledger::reader::Arrival;

/// A larger pop reads runs of one queue, within [`OVERTAKING_MS`], which saves reads and rows.
const EXACT_POP_MAX: usize = 8;
/// The length of a run once a pop has met a message that it skips.
const SKIPPING_RUN: u64 = 32;

/// Offers the rows or message groups that are due, longest-waiting first.
pub(super) fn offer_due(
    ledger: &mut Ledger,
    picker: &mut Picker<'_>,
    queues: Range<u32>,
    new_first: bool,
) {
    let mut heads = BinaryHeap::new();
    for (id, queue) in ledger.range(queues) {
        heads.extend(next_due(queue, None).map(|(due_ms, name)| Reverse((due_ms, *id, name))));
    }
    let cutoff = picker.cutoff(NO_KEY);
    let wall_offset_ms = picker.reader.date_ms().saturating_sub(picker.now_ms);
    while picker.wants_more()
        && let Some(Reverse((due_ms, id, name))) = heads.pop()
        && let Some(queue) = ledger.queues.get_mut(&id)
    {
        let age = of_retry(due_ms, name, wall_offset_ms);
        if cutoff.is_some_and(|cutoff| age.must_follow(cutoff, new_first)) {
            return;
        }
        let offered = if queue.order().is_some() {
            offer_group(picker, id, queue, name as u32)
        } else {
            picker.offer_row(id, queue, name)
        };
        if picker.batch.available_level.is_some() {
            picker.batch.oldest = Some(age);
        } else if offered != Err(Refusal::Queue)
            && let Some((due_ms, name)) = next_due(queue, Some((due_ms, name)))
        {
            heads.push(Reverse((due_ms, id, name)));
        }
    }
}

/// Returns the age of a row that has been due since `due_ms` of lease time.
pub(in crate::core::ledger) fn of_retry(due_ms: i64, name: u64, wall_offset_ms: i64) -> Age {
    let position = due_ms.unsigned_abs().wrapping_add(name);
    Age { is_retry: true, since_ms: due_ms.saturating_add(wall_offset_ms), position }
}

/// Returns the time and offset of the next due row, or the time and number of a message group.
fn next_due(queue: &Queue, cursor: Option<(i64, u64)>) -> Option<(i64, u64)> {
    let Some(order) = queue.order() else { return queue.next_expired(cursor) };
    let cursor = cursor.map(|(since_ms, group)| (since_ms, group as u32));
    order.next_available(cursor).map(|(since_ms, group)| (since_ms, group.into()))
}

/// Offers unread messages, oldest first.
pub(super) fn offer_new(
    ledger: &mut Ledger,
    picker: &mut Picker<'_>,
    queues: Range<u32>,
    new_first: bool,
) {
    let cutoff = picker.cutoff(NO_KEY);
    let date_ms = picker.reader.date_ms();
    let mut refused = BTreeSet::new();
    let mut has_skipped = false;
    while picker.wants_more()
        && let Some(OldestQueue { id, queue, runner_up_ms }) =
            oldest_queue(ledger, picker, queues.clone(), &refused, date_ms)
    {
        let mut age = None;
        if cutoff.is_some() || picker.request.mode == Mode::Notify {
            let own = head(picker, id, queue, date_ms).age();
            if cutoff.is_some_and(|cutoff| own.must_follow(cutoff, new_first)) {
                return;
            }
            age = Some(own);
        }
        let is_exact = picker.request.max <= EXACT_POP_MAX && !has_skipped;
        let cutoff_ms = cutoff.filter(|it| !it.is_retry).map_or(i64::MAX, |it| it.since_ms);
        let limit_ms =
            runner_up_ms.unwrap_or(i64::MAX).min(cutoff_ms).saturating_add(OVERTAKING_MS);
        let run = if is_exact && runner_up_ms.is_some() {
            1
        } else if limit_ms >= date_ms {
            u64::MAX
        } else {
            let wanted = if has_skipped { SKIPPING_RUN } else { picker.wanted() as u64 };
            run_until(picker, id, queue, wanted, limit_ms)
        };
        let granted = picker.granted();
        let offered = offer_unread(picker, id, queue, run);
        has_skipped |= picker.granted() == granted;
        if picker.batch.available_level.is_some() {
            picker.batch.oldest = age;
        } else if offered.is_err() && picker.wants_more() {
            // One look at all queues, rather than one search for each that is full.
            refused.insert(id);
            for (id, queue) in ledger.queues.range_mut(queues.clone()) {
                if has_unread(queue) && picker.check(queue, Candidate::Unread).is_err() {
                    refused.insert(*id);
                }
            }
        }
    }
}

/// The queue with the oldest unread message.
struct OldestQueue<'a> {
    id: u32,
    queue: &'a mut Queue,
    /// The arrival of the oldest one in the other queues.
    runner_up_ms: Option<i64>,
}

/// Looks up no arrival while only one queue has messages.
fn oldest_queue<'a>(
    ledger: &'a mut Ledger,
    picker: &mut Picker<'_>,
    queues: Range<u32>,
    refused: &BTreeSet<u32>,
    date_ms: i64,
) -> Option<OldestQueue<'a>> {
    let mut oldest: Option<OldestQueue<'a>> = None;
    for (&id, queue) in ledger.queues.range_mut(queues) {
        if !has_unread(queue) || (!refused.is_empty() && refused.contains(&id)) {
            continue;
        }
        let Some(best) = &mut oldest else {
            oldest = Some(OldestQueue { id, queue, runner_up_ms: None });
            continue;
        };
        let first = head(picker, best.id, best.queue, date_ms);
        let own = head(picker, id, queue, date_ms);
        if own < first {
            *best = OldestQueue { id, queue, runner_up_ms: Some(first.stored_ms) };
        } else if own.stored_ms < best.runner_up_ms.unwrap_or(i64::MAX) {
            best.runner_up_ms = Some(own.stored_ms);
        }
    }
    oldest
}

fn has_unread(queue: &Queue) -> bool {
    queue.progress.next < queue.end || queue.unordered_lane_messages() > 0
}

/// Returns the arrival of a queue's next message.
fn head(picker: &mut Picker<'_>, id: u32, queue: &mut Queue, date_ms: i64) -> Arrival {
    let mut offset = queue.progress.next;
    if queue.lanes.messages > 0 && queue.unordered_lane_messages() > 0 {
        offset = queue.lanes.lowest().map_or(offset, |(from, _)| from);
    }
    let arrival = match queue.known_arrival {
        Some((known, arrival)) if known == offset => arrival,
        _ => queue.known_arrival.insert((offset, picker.reader.arrival(id, offset))).1,
    };
    arrival.as_of(date_ms)
}

/// Returns a number of unread messages, from 1 to `wanted`, that arrived by `limit_ms`.
fn run_until(
    picker: &mut Picker<'_>,
    id: u32,
    queue: &mut Queue,
    wanted: u64,
    limit_ms: i64,
) -> u64 {
    let mut run = wanted.min(queue.end.saturating_sub(queue.progress.next));
    while run > 1 {
        // The message after the run is the next head, so one lookup serves both.
        let offset = (queue.progress.next + run).min(queue.end - 1);
        let arrival = picker.reader.arrival(id, offset);
        if arrival.stored_ms <= limit_ms {
            queue.known_arrival = Some((offset, arrival));
            return run;
        }
        run /= 2;
    }
    1
}
