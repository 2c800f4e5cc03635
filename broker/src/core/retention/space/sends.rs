//! The space that is left for sends.

use waybill_store::SegmentInfo;

use super::choice::{PinReason, log_bytes};
use super::disk::{DiskFacts, Policy, allowed_bytes};
use super::margins::{BURST_SEGMENTS, RESERVE_DISK_DIVISOR, RESERVE_LOG_DIVISOR};

/// What a pass has found pinned.
#[derive(Debug, Clone, Copy)]
pub struct PinnedLog {
    /// In the segments that it has examined.
    pub bytes: u64,
    /// What keeps the log above its limit, if anything does.
    pub beyond_limit_by: Option<PinReason>,
}

/// The limits for topics that keep unfinished messages, and for delayed messages, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SendLimits {
    /// The end of the log from which those topics share what is left.
    pub full_at: u64,
    /// The size that the log may have.
    pub budget: u64,
    /// What the log cannot drop.
    pub pinned: u64,
    /// What any of them may send beyond `full_at`, until the next pass.
    pub allowance: u64,
    /// What the smaller ones may send after that.
    pub reserve: u64,
    /// Whether delayed messages fill the disk up to its ratio.
    pub refuses_delayed: bool,
}

/// Returns the limits for sends to a log that ends at `log_end`, or `None` without segments.
///
/// Before the first pass, nothing was `found`, and the whole log counts as pinned.
#[must_use]
pub fn send_limits(
    disk: &DiskFacts,
    policy: Policy,
    segments: &[SegmentInfo],
    log_end: u64,
    found: Option<PinnedLog>,
) -> Option<SendLimits> {
    let start = segments.first()?.base;
    let segment = segments.last().map(|active| active.end - active.base)?;
    let log_bytes = log_bytes(segments);
    let limit = disk.log_limit(policy, log_bytes);
    let kept_free = disk
        .limited(policy)
        .map_or(u64::MAX, |usage| usage.total - allowed_bytes(policy.disk_max_percent, usage));
    let for_smaller = (limit.bytes / RESERVE_LOG_DIVISOR).min(kept_free / RESERVE_DISK_DIVISOR);
    let mut limits = SendLimits {
        full_at: start.saturating_add(limit.bytes),
        budget: limit.bytes,
        pinned: log_end - start,
        allowance: 0,
        reserve: BURST_SEGMENTS * segment + for_smaller,
        refuses_delayed: false,
    };
    let Some(found) = found else { return Some(limits) };
    limits.pinned = found.bytes;
    let is_by_delays = matches!(found.beyond_limit_by, Some(PinReason::Timer | PinReason::Arrival));
    limits.refuses_delayed = is_by_delays && log_bytes > limit.on_disk;
    if found.beyond_limit_by.is_some() || found.bytes >= limit.bytes {
        // A pass that only moves a flood must not let it grow.
        limits.full_at = 0;
    } else {
        limits.allowance = segment;
    }
    Some(limits)
}
