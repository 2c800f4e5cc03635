//! Offers the messages of one queue: those of a message group, or unread ones.

use waybill_protocol::message::properties::SHARDING_KEY;

use crate::core::ledger::admission::{Candidate, Successor};
use crate::core::ledger::picker::{Permit, Picker, Refusal};
use crate::core::ledger::queue::Queue;
use crate::core::ledger::queue::lanes::LANES_MAX;
use crate::core::ledger::reader::Verdict;
use crate::core::ledger::types::{Lane, LaneId, Lease, PropertyName};

/// Beyond this many open rows, the blocked messages of a message group wait in a lane.
const GROUP_ROWS_MAX: usize = 64;

/// Offers the rows of a message group from the first on, and then its lanes.
pub(super) fn offer_group(
    picker: &mut Picker<'_>,
    id: u32,
    queue: &mut Queue,
    group: u32,
) -> Result<(), Refusal> {
    let mut cursor = None;
    while let Some(offset) = queue.order().and_then(|order| order.next_row(group, cursor)) {
        cursor = Some(offset);
        picker.offer_row(id, queue, offset)?;
    }
    if queue.ordered_lane_messages() > 0
        && picker.is_in_order(queue, Some(group), Successor::FirstDelivery)
    {
        while let Some(lane) = queue.lanes.of_group(group) {
            // A queue that is too full for unread messages may still deliver other groups' rows.
            if picker.offer_lane(id, queue, lane).is_err() {
                break;
            }
        }
    }
    Ok(())
}

/// Offers up to `count` unread messages of one queue.
pub(super) fn offer_unread(
    picker: &mut Picker<'_>,
    id: u32,
    queue: &mut Queue,
    count: u64,
) -> Result<(), Refusal> {
    if queue.unordered_lane_messages() > 0 {
        return drain_lane(picker, id, queue);
    }
    let end = queue.end.min(queue.progress.next.saturating_add(count));
    while queue.progress.next < end {
        let Ok(permit) = picker.admit(queue, Candidate::Unread) else { return Err(Refusal::Queue) };
        let offset = queue.progress.next;
        match picker.examine(id, offset) {
            Verdict::Stop => return Err(Refusal::Queue),
            Verdict::Filtered | Verdict::Gone => {}
            Verdict::Left => lease_or_defer(picker, None, id, queue, offset),
            Verdict::Deliver => lease_or_defer(picker, Some(permit), id, queue, offset),
        }
        queue.progress.next += 1;
        queue.dirty = true;
    }
    Ok(())
}

/// Without a permit, the message is for another member, and waits in any case.
fn lease_or_defer(
    picker: &mut Picker<'_>,
    permit: Option<Permit>,
    id: u32,
    queue: &mut Queue,
    offset: u64,
) {
    let mut row = Lease::DEFERRED;
    if queue.order().is_some() {
        let group = queue.order_group_of(id, offset, picker.reader);
        row = row.with_order_group(Some(group));
        if !picker.is_in_order(queue, row.order_group, Successor::Unread) {
            if !add_to_lane(picker, id, queue, offset, group) {
                picker.defer(id, queue, offset, row);
            }
            return picker.reader.discard(id, offset);
        }
    }
    match permit {
        Some(permit) => picker.lease(permit, id, queue, offset, &row),
        None => picker.defer(id, queue, offset, row),
    }
}

/// Leaves a blocked message to its group's lane. Returns `false` if it should get a row.
fn add_to_lane(
    picker: &mut Picker<'_>,
    id: u32,
    queue: &mut Queue,
    offset: u64,
    order_group: u32,
) -> bool {
    let is_long = queue.order().is_some_and(|order| order.rows(order_group) >= GROUP_ROWS_MAX);
    let may_begin = (is_long || queue.has_many_deferred(picker.allowance.facts.in_flight_max))
        && queue.lanes.len() < LANES_MAX;
    if !may_begin && queue.lanes.of_group(order_group).is_none() {
        return false;
    }
    let key = picker.reader.key(id, offset, SHARDING_KEY);
    let Some((key, property)) = key.zip(PropertyName::new(SHARDING_KEY)) else { return false };
    let lane = Lane { from: offset, last: offset, count: 1 };
    queue.extend_lane(property, LaneId { order_group, key }, lane);
    true
}

/// Offers the oldest message of lanes that no longer serve a purpose.
#[cold]
fn drain_lane(picker: &mut Picker<'_>, id: u32, queue: &mut Queue) -> Result<(), Refusal> {
    picker.admit(queue, Candidate::Unread)?;
    let Some(offset) = queue.defer_from_lanes(id, picker.reader, picker.changes) else {
        picker.scan_on();
        picker.stop();
        return Err(Refusal::Queue);
    };
    let group = queue.get(offset).and_then(|lease| lease.order_group);
    let is_next = queue.order().zip(group).is_none_or(|(it, group)| it.is_next(group, offset));
    if !is_next || picker.offer_row(id, queue, offset) == Err(Refusal::Message) {
        picker.spend_step();
    }
    Ok(())
}
