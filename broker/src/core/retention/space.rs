//! The disk as retention counts it, and whether optional writes would make it drop messages early.

use super::pass::policy;
use super::plan::{Policy, allowed_bytes, plan};
use super::room::Room;
use crate::core::Core;
use waybill_store::{DiskUsage, Health, StoreError};

/// With so many segments free, any truncation is taken to fit.
const AMPLE_SEGMENTS: u64 = 8;

impl Core {
    /// Returns the usage that `diskMaxUsedSpaceRatio` limits, or `None` if that has no effect.
    pub(in crate::core) fn limited_disk(
        &self,
        policy: Policy,
    ) -> Result<Option<DiskUsage>, StoreError> {
        if policy.disk_max_percent >= 100 {
            return Ok(None);
        }
        let (disk, reserved) = (self.store.disk_usage()?, self.store.reserved_space());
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
    pub(in crate::core) fn is_volume_full(&self) -> bool {
        !self.store.has_objects() && self.store.health() == Health::DiskFull
    }

    /// Returns the space for truncations, unless it is ample.
    pub(in crate::core) async fn scarce_room(&self) -> Result<Option<Room>, StoreError> {
        if self.store.has_objects() {
            return Ok(None);
        }
        let (disk, reserved) = (self.store.disk_usage()?, self.store.reserved_space());
        let segment = reserved.segment;
        // Under a quota, a disk is full although it reports free space.
        let free = if self.is_volume_full() { 0 } else { disk.total.saturating_sub(disk.used) };
        if free >= AMPLE_SEGMENTS * segment {
            return Ok(None);
        }
        let writable = reserved.writable + free / segment * segment;
        Ok(Some(Room { writable, restated: self.store.restate_bytes().await?, segment }))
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
        Ok(plan(self.date(), lower, &self.store.segments(), disk).excess_now > 0)
    }
}
