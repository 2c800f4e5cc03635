//! Offers the messages of all queues: open rows that are due, and unread messages.

use std::collections::HashSet;
use std::ops::Range;

use waybill_protocol::blocked::Blocked;
use waybill_protocol::message::properties::SHARDING_KEY;
use waybill_schedule::{Policy, Rotation};

use super::oldest::{offer_due, offer_new};
use crate::core::ledger::Ledger;
use crate::core::ledger::admission::Candidate;
use crate::core::ledger::explain::WorkView;
use crate::core::ledger::pick::WorkSource;
use crate::core::ledger::picker::{Picker, Refusal};
use crate::core::ledger::queue::Queue;
use crate::core::ledger::survey::{ORDINARY_ROW, SAMPLE_ROWS, Survey};
use crate::core::ledger::types::{LaneId, MessageRef, NO_GROUP};

/// The source of a group without fair shares.
pub(super) struct QueueSource;

impl WorkSource for QueueSource {
    fn offer_suspect(
        &mut self,
        ledger: &mut Ledger,
        picker: &mut Picker<'_>,
        row: MessageRef,
    ) -> Result<(), Refusal> {
        let queue = ledger.queues.get_mut(&row.queue).ok_or(Refusal::Queue)?;
        picker.offer_row(row.queue, queue, row.offset)
    }

    fn offer(&mut self, ledger: &mut Ledger, picker: &mut Picker<'_>, queues: Range<u32>) {
        if queues.is_empty() {
            return;
        }
        let precedence = &picker.request.precedence;
        let has_levels = precedence.priority_factor.is_some();
        let has_rows = ledger.has_expired || ledger.ordered;
        let new_first = match precedence.new_first {
            _ if has_levels => false,
            Some(new_first) => new_first,
            None => has_rows && ledger.rotation.order(Policy::default()).new_first,
        };
        let mut begins_with_row = false;
        if has_rows {
            if new_first {
                offer_new(ledger, picker, queues.clone(), new_first);
            }
            let is_first = picker.granted() == 0;
            offer_due(ledger, picker, queues.clone(), new_first);
            begins_with_row = is_first && picker.granted() > 0;
        }
        // Unread messages always come last: dead letters may have lifted the in-flight limit.
        offer_new(ledger, picker, queues.clone(), new_first);
        if !has_levels && picker.granted() > 0 {
            if begins_with_row {
                ledger.rotation.advance();
            } else {
                // New messages have had their turn, so the next retry need not wait for one.
                ledger.rotation = Rotation::default();
            }
        }
        if ledger.ordered
            && picker.load.granted == 0
            && picker.batch.blocked.is_none()
            && ledger.range(queues).any(|(_, queue)| queue.has_blocked_rows())
        {
            picker.batch.note(Blocked::MessageGroup);
        }
    }
}

impl WorkView for QueueSource {
    fn survey(&self, ledger: &Ledger, survey: &mut Survey<'_>, id: u32, unread: u64) {
        let Some(queue) = ledger.queues.get(&id) else { return };
        // Lanes that are left from fair shares say nothing about message groups.
        let unread = unread + queue.unordered_lane_jobs();
        // Pulls know no message groups.
        let Some(order) = queue.order().filter(|_| !queue.is_claimed()) else {
            for (_, lease) in queue.due_rows().take(SAMPLE_ROWS) {
                survey.offer(queue, Candidate::Row(lease), 1);
            }
            survey.offer(queue, ORDINARY_ROW, queue.expired().saturating_sub(SAMPLE_ROWS) as u64);
            let count = queue.ordered_lane_jobs() + unread;
            return survey.offer(queue, Candidate::Unread, count);
        };
        // The messages of a group run one after the other, even if one pop delivers several.
        let mut successors = queue.expired() as u64 + queue.ordered_lane_jobs();
        let mut cursor = None;
        for _ in 0..SAMPLE_ROWS {
            let Some((since_ms, group)) = order.next_available(cursor) else { break };
            cursor = Some((since_ms, group));
            let first = order.next_row(group, None).and_then(|offset| queue.get(offset));
            if first.is_none()
                && queue.lanes.of_group(group).is_some_and(|lane| queue.lanes.jobs_in(lane) == 0)
            {
                continue;
            }
            survey.offer(queue, first.map_or(Candidate::Unread, Candidate::Row), 1);
            successors = successors.saturating_sub(1);
        }
        let others = (order.available_groups().saturating_sub(SAMPLE_ROWS) as u64).min(successors);
        survey.offer(queue, ORDINARY_ROW, others);
        survey.waiting.add(Blocked::MessageGroup, successors - others);
        let mut names = HashSet::new();
        survey.offer_by_sample(id, queue, unread, SHARDING_KEY, |survey, offset, name| {
            if !names.insert(name) {
                return Err(Blocked::MessageGroup);
            }
            let usual = survey.reader.message_group(id, offset).unwrap_or(NO_GROUP);
            if order.number_of(usual, name).is_some() {
                return Err(Blocked::MessageGroup);
            }
            survey.offer(queue, Candidate::Unread, 1);
            Ok(())
        });
    }

    fn survey_one(&self, ledger: &Ledger, survey: &mut Survey<'_>, message: MessageRef) {
        let MessageRef { queue: id, offset } = message;
        let Some(queue) = ledger.queues.get(&id) else { return };
        if !queue.is_unfinished(id, offset, survey.reader) {
            return;
        }
        if !queue.is_claimed() && has_predecessor(survey, queue, message) {
            survey.waiting.add(Blocked::MessageGroup, 1);
        } else {
            survey.offer(queue, queue.get(offset).map_or(Candidate::Unread, Candidate::Row), 1);
        }
    }
}

/// Returns whether a message is known to follow an unfinished one of its message group.
fn has_predecessor(survey: &mut Survey<'_>, queue: &Queue, message: MessageRef) -> bool {
    let MessageRef { queue: id, offset } = message;
    let Some(order) = queue.order() else { return false };
    if let Some(lease) = queue.get(offset) {
        return lease.order_group.is_some_and(|group| !order.is_next(group, offset));
    }
    let Some(name) = survey.reader.key(id, offset, SHARDING_KEY) else { return false };
    let usual = survey.reader.message_group(id, offset).unwrap_or(NO_GROUP);
    let Some(order_group) = order.number_of(usual, name) else {
        let earlier = survey.sample(id, queue, offset, SHARDING_KEY);
        return earlier.iter().any(|(_, other)| *other == name);
    };
    let lane = queue.lanes.get(LaneId { order_group, key: name });
    order.rows(order_group) > 0 || lane.is_some_and(|lane| lane.from < offset)
}
