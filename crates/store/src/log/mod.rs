//! The log: append-only segment files, which are written and read only here.

pub(super) mod batch;
pub(super) mod confirmed;
pub(super) mod flusher;
pub(super) mod outline;
pub(super) mod record;
pub(super) mod repair;
pub(super) mod scan;
pub(super) mod segment;
pub(super) mod segment_stats;
pub(super) mod segments;
pub(super) mod space;
pub(super) mod spares;
pub(super) mod writer;
