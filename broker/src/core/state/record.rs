//! Turns a ledger's changes into rows of a batch.

use crate::core::ledger::LedgerChange;
use crate::rows::lane::{lane_key, write_lane, write_property};
use crate::rows::lease::{
    LEASE_VALUE_MAX, QueuePosition, lease_key, progress_key, write_lease, write_progress,
    write_reset,
};
use waybill_store::{Batch, Keyspace};

/// Adds a ledger's changes to a batch, in order.
pub(in crate::core) fn record_changes(
    batch: &mut Batch,
    group: u32,
    topic: u32,
    changes: &[LedgerChange],
) {
    // Acks only delete, and need no buffer.
    let is_ack = matches!(changes, [LedgerChange::Delete(..), ..]);
    let mut value = if is_ack { Vec::new() } else { Vec::with_capacity(LEASE_VALUE_MAX) };
    for change in changes {
        value.clear();
        match change {
            LedgerChange::Put(queue, offset, lease) => {
                write_lease(lease, &mut value);
                batch.put(Keyspace::Lease, &lease_key(group, topic, *queue, *offset), &value);
            }
            LedgerChange::Delete(queue, offset) => {
                batch.delete(Keyspace::Lease, &lease_key(group, topic, *queue, *offset))
            }
            LedgerChange::Progress(queue, progress) => {
                write_progress(progress, &mut value);
                batch.put(Keyspace::Progress, &progress_key(group, topic, *queue), &value);
            }
            LedgerChange::Lane(queue, id, lane) => {
                lane.inspect(|lane| write_lane(lane, &mut value));
                record_lane_row(batch, &lane_key(group, topic, *queue, *id), &value);
            }
            LedgerChange::LaneProperty(queue, property) => {
                property.inspect(|property| write_property(property, &mut value));
                record_lane_row(batch, &progress_key(group, topic, *queue), &value);
            }
        }
    }
}

/// Writes a row, or deletes it if `value` is empty.
#[inline(never)]
fn record_lane_row(batch: &mut Batch, key: &[u8], value: &[u8]) {
    match value {
        [] => batch.delete(Keyspace::Lane, key),
        value => batch.put(Keyspace::Lane, key, value),
    }
}

/// Marks a queue's reset as begun. The next progress from [`record_changes`] completes it.
pub(in crate::core) fn record_reset(
    batch: &mut Batch,
    group: u32,
    topic: u32,
    queue: u32,
    progress: &QueuePosition,
) {
    let mut value = Vec::new();
    write_reset(progress, &mut value);
    batch.put(Keyspace::Progress, &progress_key(group, topic, queue), &value);
}
