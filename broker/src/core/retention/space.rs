//! The disk as retention counts it, and whether optional writes would make it drop messages early.

use std::future::poll_fn;
use std::pin::pin;
use std::task::Poll;

use super::fit::TruncationSpace;
use super::pass::Retention;
use super::plan::{PinReason, Policy, Pressure, allowed_bytes, budget, plan};
use super::state::RetentionReport;
use super::{Retainer, policy};
use crate::core::append::admission::LogSpace;
use waybill_store::{DiskUsage, Health, ReservedSpace, StoreError, Truncation};

/// With so many segments free, and thrice the size of the rows, any truncation is taken to fit.
const AMPLE_SEGMENTS: u64 = 8;
/// The part of the reserve for smaller topics that a flood can take before it is refused.
const BURST_SEGMENTS: u64 = 3;

/// Returns the size of the rows that a truncation can restate whatever else fills the disk.
fn assured_bytes(reserved: ReservedSpace) -> u64 {
    // The rest is for its deletions, and for rows that have grown since they were measured.
    reserved.spare.saturating_sub(reserved.segment / 2)
}

impl Retention<'_> {
    /// Returns the space for truncations, unless it is ample.
    pub(super) async fn scarce_space(&self) -> Result<Option<TruncationSpace>, StoreError> {
        let store = &self.retainer.state.store;
        if store.has_objects() {
            return Ok(None);
        }
        let (disk, reserved, end) = (store.disk_usage()?, store.reserved_space(), store.log_end());
        let segment = reserved.segment;
        // Under a quota, a disk is full although it reports free space.
        let free =
            if self.retainer.is_volume_full() { 0 } else { disk.total.saturating_sub(disk.used) };
        self.state.lock().urgent_at = end.saturating_add(segment.max(free / 8));
        // Every row comes through the log, which bounds their growth.
        let (mut restated, read_at) = self.state.lock().rows_at;
        let is_ample = |rows: u64| free >= AMPLE_SEGMENTS * segment + 3 * rows;
        if is_ample(restated + end.abs_diff(read_at)) {
            return Ok(None);
        }
        if end != read_at {
            restated = store.restate_bytes().await?;
            self.state.lock().rows_at = (restated, end);
        }
        let mut writable = reserved.writable + free / segment * segment;
        if self.retainer.needs_free_space(restated) {
            // Where the last segment begins, such a truncation stops unless it is nearly done.
            writable =
                (writable + assured_bytes(reserved)).saturating_sub(reserved.spare + segment);
        }
        Ok((!is_ample(restated)).then_some(TruncationSpace { writable, restated, segment }))
    }

    /// Returns whether the log has grown so much that the next pass must not wait.
    pub(crate) fn is_urgent(&self) -> bool {
        self.retainer.append.wants_pass()
            || self.retainer.state.store.log_end() >= self.state.lock().urgent_at
    }

    pub(super) fn pressure(&self, policy: Policy, disk: Option<DiskUsage>) -> Pressure {
        let is_near =
            |disk: DiskUsage| disk.used > allowed_bytes(policy, disk).midpoint(disk.total);
        // Restated rows look like free space, so many of them would keep the messages moving.
        let few_rows = self.retainer.state.store.reserved_space().segment / Pressure::High as u64;
        if self.retainer.is_volume_full() {
            Pressure::Full
        } else if disk.is_some_and(is_near) && self.state.lock().restated_bytes < few_rows {
            Pressure::High
        } else {
            Pressure::Usual
        }
    }
}

impl Retainer {
    /// Returns whether rows of this size exceed the spares, so that others may take their space.
    pub(super) fn needs_free_space(&self, restated: u64) -> bool {
        let reserved = self.state.store.reserved_space();
        reserved.missing == 0 && restated > reserved.spare.max(reserved.segment)
    }

    /// Abandons a truncation if the disk fills while too much of its `rows_bytes` is left.
    ///
    /// It would use up the spares and the space for acks in vain, and no job could end after that.
    pub(super) async fn unless_disk_fills(
        &self,
        rows_bytes: u64,
        truncation: impl Future<Output = Result<Truncation, StoreError>>,
    ) -> Result<Truncation, StoreError> {
        let (store, mut truncation) = (&self.state.store, pin!(truncation));
        let at_risk = rows_bytes.saturating_sub(assured_bytes(store.reserved_space()));
        let safe_from = store.total_restated_bytes() + at_risk;
        let cannot_finish =
            || store.reserved_space().missing > 0 && store.total_restated_bytes() < safe_from;
        poll_fn(|context| match truncation.as_mut().poll(context) {
            Poll::Pending if cannot_finish() => Poll::Ready(Err(StoreError::DiskFull)),
            progress => progress,
        })
        .await
    }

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

    /// Sets the space for sends after a pass, which has found so many bytes pinned.
    ///
    /// Before the first pass, the whole log counts as pinned.
    pub(in crate::core) fn update_admission(&self, pass: Option<(&RetentionReport, u64)>) {
        let (policy, segments) = (policy(self), self.state.store.segments());
        let (Some(first), Some(last)) = (segments.first(), segments.last()) else { return };
        let disk = self.limited_disk(policy).ok().flatten();
        let log_bytes = last.end - first.base;
        let (on_disk, _) = budget(Policy { log_bytes_max: 0, ..policy }, log_bytes, disk);
        let pinned_by = pass.and_then(|(report, _)| report.pinned_by);
        let is_by_delays = matches!(pinned_by, Some(PinReason::Timer | PinReason::Arrival));
        let refuses_delayed = is_by_delays && log_bytes > on_disk;
        let (budget, _) = budget(policy, log_bytes, disk);
        let (limit, segment) = (first.base.saturating_add(budget), last.end - last.base);
        let (limit, allowance, pinned) = match pass {
            // A pass that only moves a flood must not let it grow.
            Some((report, pinned)) if report.pinned > 0 || pinned >= budget => (0, 0, pinned),
            Some((_, pinned)) => (limit, segment, pinned),
            None => (limit, 0, self.state.store.log_end() - first.base),
        };
        let beyond = disk.map_or(u64::MAX, |disk| disk.total - allowed_bytes(policy, disk));
        let reserve = BURST_SEGMENTS * segment + (budget / 4).min(beyond / 3);
        let space = LogSpace::new(budget, pinned, allowance, reserve);
        self.append.set_space(limit, space, refuses_delayed);
    }
}
