//! Every margin of retention, with the case that it covers.
//!
//! What one truncation writes is no margin: [`waybill_store::TruncationNeed`] has that formula. How
//! topics share the reserve of a full log is in `append/admission/log_space.rs`.

/// The log may always use this part of the disk. If other files exceed the ratio on their own,
/// dropping every message would not help.
pub(super) const OWN_DISK_DIVISOR: u64 = 20;

/// With so many segments free beside [`ROWS_FACTOR`] times the rows, any truncation is taken to
/// fit, and a pass need not read the rows to learn their size.
pub(super) const AMPLE_SEGMENTS: u64 = 8;

/// The free space that rows need, as a multiple of their size. A truncation writes them to the log
/// again, and meanwhile the index stores them too, and may then rewrite itself.
pub(super) const ROWS_FACTOR: u64 = 3;

/// A truncation that cannot wait aims to drop this multiple of the rows, so that the next one has
/// room again.
pub(super) const EARLY_DROP_FACTOR: u64 = 2;

/// It leaves the log at least so many segments.
pub(super) const EARLY_LOG_SEGMENTS: u64 = 2;

/// This part of a segment stays free in the spares, for a truncation's deletions and for rows that
/// have grown since they were measured.
pub(super) const SPARE_MARGIN_DIVISOR: u64 = 2;

/// The next pass is due once the log has taken this part of the free disk. A flood could otherwise
/// fill the disk between two passes.
pub(super) const PASS_DIVISOR: u64 = 8;

/// A truncation must free this multiple of the rows that it writes, or the log could grow from it.
pub(super) const GAIN_FACTOR: u64 = 2;

/// On a scarce disk, truncations must gain this part of what they move, or else half a segment.
/// They would otherwise move the same messages for ever.
pub(super) const SCARCE_GAIN_DIVISOR: u64 = 4;

/// One truncation moves at most so many segments' worth, which bounds the space that it needs.
pub(super) const MOVE_SEGMENTS: u64 = 4;

/// On a scarce disk it moves fewer, since sends compete for the space.
pub(super) const SCARCE_MOVE_SEGMENTS: u64 = 2;

/// With a full bucket or cache, which have no spares, it moves only this part of a segment.
pub(super) const FULL_BUCKET_MOVE_DIVISOR: u64 = 4;

/// The segments that a flood can add to a full log before a pass notices it.
pub(super) const BURST_SEGMENTS: u64 = 3;

/// Beyond that, smaller topics may add this part of the log's limit to a full log.
pub(super) const RESERVE_LOG_DIVISOR: u64 = 4;

/// They take at most this part of what the ratio keeps free, and leave the rest to truncations.
pub(super) const RESERVE_DISK_DIVISOR: u64 = 3;

/// The ids of results that were dropped early may pin this part of the log. Without a bound, a
/// steady sender of ids would fill a small log, and then be refused for days.
pub(super) const IDS_DIVISOR: u64 = 8;

/// How short the disk is of space. Dropping segments must free one part in this many of their
/// size, or moving their pinned messages would cost too much.
#[derive(Debug, Clone, Copy)]
pub(super) enum Pressure {
    Usual = 4,
    /// Behind a pinned flood, the disk would be full before a quarter of the log is free.
    High = 16,
    /// The broker can do nothing better.
    Full = 1024,
}
