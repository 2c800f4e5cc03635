//! The disk as retention counts it, and whether optional writes would make it drop messages early.

use super::fit::TruncationSpace;
use super::plan::{PinReason, Policy, allowed_bytes, budget, plan};
use super::state::RetentionReport;
use super::{Retainer, policy};
use waybill_store::{DiskUsage, Health, StoreError};

/// With so many segments free, any truncation is taken to fit.
const AMPLE_SEGMENTS: u64 = 8;

impl Retainer {
    /// Returns the usage that `diskMaxUsedSpaceRatio` limits, or `None` if that has no effect.
    pub(super) fn limited_disk(&self, policy: Policy) -> Result<Option<DiskUsage>, StoreError> {
        if policy.disk_max_percent >= 100 {
            return Ok(None);
        }
        let (disk, reserved) = (self.state.store.disk_usage()?, self.state.store.reserved_space());
        // The spares are part of the space that the ratio keeps free.
        let mut used = disk.used.saturating_sub(reserved.spare);
        // A small disk can be full below its ratio.
        let shortage = reserved.missing.saturating_sub(disk.total.saturating_sub(disk.used));
        if shortage > 0 {
            used = used.max(allowed_bytes(policy, disk) + shortage);
        }
        Ok(Some(DiskUsage { used, ..disk }))
    }

    /// Returns true if the log is on a volume, and that is full.
    pub(super) fn is_volume_full(&self) -> bool {
        !self.state.store.has_objects() && self.state.store.health() == Health::DiskFull
    }

    /// Returns the space for truncations, unless it is ample.
    pub(super) async fn scarce_space(&self) -> Result<Option<TruncationSpace>, StoreError> {
        if self.state.store.has_objects() {
            return Ok(None);
        }
        let (disk, reserved) = (self.state.store.disk_usage()?, self.state.store.reserved_space());
        let segment = reserved.segment;
        // Under a quota, a disk is full although it reports free space.
        let free = if self.is_volume_full() { 0 } else { disk.total.saturating_sub(disk.used) };
        if free >= AMPLE_SEGMENTS * segment {
            return Ok(None);
        }
        let writable = reserved.writable + free / segment * segment;
        Ok(Some(TruncationSpace {
            writable,
            restated: self.state.store.restate_bytes().await?,
            segment,
        }))
    }

    /// Returns whether the log exceeds nine tenths of a limit on its size.
    pub(in crate::core) fn is_near_retention_limit(&self) -> Result<bool, StoreError> {
        let policy = policy(self);
        let disk = self.limited_disk(policy)?;
        let lower = Policy {
            disk_max_percent: policy.disk_max_percent * 9 / 10,
            log_bytes_max: policy.log_bytes_max / 10 * 9,
            ..policy
        };
        Ok(plan(self.state.date(), lower, &self.state.store.segments(), disk).excess_now > 0)
    }

    /// Sets limit and allowance after a pass. Before the first one, there is no allowance.
    pub(in crate::core) fn update_admission(&self, report: Option<&RetentionReport>) {
        let (policy, segments) = (policy(self), self.state.store.segments());
        let (Some(first), Some(last)) = (segments.first(), segments.last()) else { return };
        let disk = self.limited_disk(policy).ok().flatten();
        let log_bytes = last.end - first.base;
        let (on_disk, _) = budget(Policy { log_bytes_max: 0, ..policy }, log_bytes, disk);
        let pinned_by = report.and_then(|report| report.pinned_by);
        let is_by_delays = matches!(pinned_by, Some(PinReason::Timer | PinReason::Arrival));
        let refuses_delayed = is_by_delays && log_bytes > on_disk;
        let (budget, _) = budget(policy, log_bytes, disk);
        let (limit, allowance) = match report {
            Some(report) if report.pinned > 0 => (0, 0),
            Some(_) => (first.base.saturating_add(budget), last.end - last.base),
            None => (first.base.saturating_add(budget), 0),
        };
        self.append.set_space(limit, allowance, refuses_delayed);
    }
}
