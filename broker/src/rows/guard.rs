//! One row in keyspace `Progress` that keeps releases up to 0.2.0 from opening a store.
//!
//! They would pass over a checkpoint, or the cancellation of a delayed job, but they reject a
//! progress of an unknown version. The row is written with each of those, and stays.

use waybill_store::{Batch, Keyspace};

/// No group has this id.
pub(crate) const KEY: &[u8] = &[0xFF; 12];
/// Version 2, without flags.
pub(crate) const VALUE: &[u8] = &[2 << 4];

pub(crate) fn add_to(batch: &mut Batch) {
    batch.put(Keyspace::Progress, KEY, VALUE);
}
