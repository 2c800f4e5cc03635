//! The disk as retention counts it: the size that the log may have, and the room for truncations.

use waybill_store::{DiskUsage, ReservedSpace};

use super::fit::TruncationSpace;
use super::margins::{AMPLE_SEGMENTS, OWN_DISK_DIVISOR, ROWS_FACTOR, SPARE_MARGIN_DIVISOR};

/// The configured retention limits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Policy {
    /// Maximum message age in milliseconds.
    pub age_ms: i64,
    /// Maximum disk usage in percent; 100 disables the limit.
    pub disk_max_percent: u64,
    /// Maximum log size in bytes; 0 disables the limit.
    pub log_bytes_max: u64,
}

/// The size that the log may have.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LogLimit {
    /// By both limits, or `u64::MAX`.
    pub bytes: u64,
    /// By the disk's ratio alone, or `u64::MAX`.
    pub on_disk: u64,
    /// Whether the disk would exceed its ratio even without the log.
    pub filled_by_others: bool,
}

/// What the store reports of its disk.
#[derive(Debug, Clone, Copy)]
pub struct DiskFacts {
    /// `None` for a log in an object store.
    pub usage: Option<DiskUsage>,
    /// The files that the log has set aside.
    pub reserved: ReservedSpace,
    /// Whether the store refuses new messages for lack of space.
    pub is_full: bool,
}

impl DiskFacts {
    /// Returns whether the log is on a volume, and that is full.
    #[must_use]
    pub fn is_volume_full(&self) -> bool {
        self.is_full && self.usage.is_some()
    }

    pub(super) fn free_bytes(&self) -> u64 {
        match self.usage {
            // Under a quota, a disk is full although it reports free space.
            Some(_) if self.is_full => 0,
            Some(usage) => usage.total.saturating_sub(usage.used),
            None => u64::MAX,
        }
    }

    /// Returns whether any truncation fits, with rows of up to this size.
    #[must_use]
    pub fn is_ample(&self, rows_bytes: u64) -> bool {
        let for_rows = rows_bytes.saturating_mul(ROWS_FACTOR);
        self.free_bytes() >= for_rows.saturating_add(AMPLE_SEGMENTS * self.reserved.segment)
    }

    /// Returns the space for truncations, unless it is ample.
    pub(super) fn scarce_space(&self, rows_bytes: u64) -> Option<TruncationSpace> {
        if self.is_ample(rows_bytes) {
            return None;
        }
        let ReservedSpace { segment, spare, .. } = self.reserved;
        let mut writable = self.reserved.writable + self.free_bytes() / segment * segment;
        if self.needs_free_space(rows_bytes) {
            // Where the last segment begins, such a truncation stops unless it is nearly done.
            writable = (writable + self.assured_bytes()).saturating_sub(spare + segment);
        }
        Some(TruncationSpace { writable, restated: rows_bytes, segment })
    }

    /// Returns whether rows of this size exceed the spares, so that others may take their space.
    pub(super) fn needs_free_space(&self, rows_bytes: u64) -> bool {
        self.reserved.missing == 0 && rows_bytes > self.reserved.spare.max(self.reserved.segment)
    }

    /// Returns the size of the rows that a truncation can write whatever else fills the disk.
    pub(super) fn assured_bytes(&self) -> u64 {
        self.reserved.spare.saturating_sub(self.reserved.segment / SPARE_MARGIN_DIVISOR)
    }

    /// Returns the usage that `diskMaxUsedSpaceRatio` limits, or `None` if that has no effect.
    pub(super) fn limited(&self, policy: Policy) -> Option<DiskUsage> {
        let usage = self.usage?;
        if policy.disk_max_percent >= 100 {
            return None;
        }
        // The spares are part of the space that the ratio keeps free.
        let mut used = usage.used.saturating_sub(self.reserved.spare);
        // A small disk can be full below its ratio.
        let shortage = self.reserved.missing.saturating_sub(usage.total.saturating_sub(usage.used));
        if shortage > 0 {
            used = used.max(allowed_bytes(policy.disk_max_percent, usage) + shortage);
        }
        Some(DiskUsage { used, ..usage })
    }

    /// Returns the size up to which a log of now `log_bytes` stays within the limits.
    #[must_use]
    pub fn log_limit(&self, policy: Policy, log_bytes: u64) -> LogLimit {
        let most = if policy.log_bytes_max == 0 { u64::MAX } else { policy.log_bytes_max };
        let Some(usage) = self.limited(policy) else {
            return LogLimit { bytes: most, on_disk: u64::MAX, filled_by_others: false };
        };
        let allowed = allowed_bytes(policy.disk_max_percent, usage);
        let others = usage.used.saturating_sub(log_bytes);
        let on_disk = allowed.saturating_sub(others).max(usage.total / OWN_DISK_DIVISOR);
        LogLimit { bytes: most.min(on_disk), on_disk, filled_by_others: others > allowed }
    }
}

/// Returns the most bytes that all files on the disk may use.
pub(super) fn allowed_bytes(percent: u64, usage: DiskUsage) -> u64 {
    (u128::from(usage.total) * u128::from(percent) / 100) as u64
}
