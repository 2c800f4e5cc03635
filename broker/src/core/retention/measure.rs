//! Measures the store for the account of space, and passes its limits on.

use waybill_store::{Health, StoreError};

use super::pass::Retention;
use super::space::{DiskFacts, PinnedLog, Policy, SpaceFacts, send_limits};
use super::{Retainer, policy};
use crate::core::append::admission::LogSpace;
use crate::error::BrokerError;
use crate::rows::meta::Uptime;

impl Retention<'_> {
    pub(super) async fn measure(
        &self,
        policy: Policy,
        uptime: &Uptime,
    ) -> Result<SpaceFacts, BrokerError> {
        let retainer = &*self.retainer;
        let store = retainer.state.store();
        let disk = retainer.disk_facts()?;
        let rows_bytes = self.rows_bytes(&disk).await?;
        let mut segments = self.segments_to_judge(retainer, uptime).await?;
        if !disk.is_ample(rows_bytes) && policy.disk_max_percent >= 100 {
            // No ratio frees this disk, but these segments can go without the loss of a message.
            let first = retainer.first_unpinned()?;
            for segment in segments.iter_mut().filter(|segment| segment.end <= first) {
                segment.newest_ms = None;
            }
        }
        let stats = store.stats();
        Ok(SpaceFacts {
            disk,
            segments,
            log: stats.log_start..stats.log_end,
            rows_bytes,
            last_restated_bytes: self.state.lock().restated_bytes,
            unindexed_bytes: stats.overlay_bytes,
            batch_bytes_max: store.batch_bytes_max(),
        })
    }

    /// Reads the rows only if their size could matter.
    async fn rows_bytes(&self, disk: &DiskFacts) -> Result<u64, StoreError> {
        let store = self.retainer.state.store();
        let end = store.log_end();
        let (known, read_at) = self.state.lock().rows_at;
        // Every row comes through the log, which bounds their growth.
        let most = known + end.abs_diff(read_at);
        if disk.is_ample(most) || end == read_at {
            return Ok(most);
        }
        let bytes = store.restate_bytes().await?;
        self.state.lock().rows_at = (bytes, end);
        Ok(bytes)
    }

    /// Returns whether the log has grown so much that the next pass must not wait.
    pub(crate) fn is_urgent(&self) -> bool {
        self.retainer.append.wants_pass()
            || self.retainer.state.store.log_end() >= self.state.lock().urgent_at
    }

    /// While space is tight, makes checkpoints wait as soon as the next pass is due.
    pub(crate) fn pace_checkpoints(&self) {
        let state = self.state.lock();
        let limit = if state.is_tight { Some(state.urgent_at) } else { None };
        self.retainer.settle.pace.set_limit(limit);
    }
}

impl Retainer {
    pub(super) fn disk_facts(&self) -> Result<DiskFacts, StoreError> {
        let store = &self.state.store;
        let usage = if store.has_objects() { None } else { Some(store.disk_usage()?) };
        Ok(DiskFacts { usage, ..self.facts_without_usage() })
    }

    fn facts_without_usage(&self) -> DiskFacts {
        let store = &self.state.store;
        let is_full = store.health() == Health::DiskFull;
        DiskFacts { usage: None, reserved: store.reserved_space(), is_full }
    }

    /// Returns true if the log is on a volume, and that is full.
    pub(super) fn is_volume_full(&self) -> bool {
        !self.state.store.has_objects() && self.state.store.health() == Health::DiskFull
    }

    /// Sets the space for sends, with what a pass has found.
    pub(in crate::core) fn update_admission(&self, found: Option<PinnedLog>) {
        let store = &self.state.store;
        let segments = store.segments();
        let disk = self.disk_facts().unwrap_or_else(|_| self.facts_without_usage());
        if let Some(limits) = send_limits(&disk, policy(self), &segments, store.log_end(), found) {
            let space =
                LogSpace::new(limits.budget, limits.pinned, limits.allowance, limits.reserve);
            self.append.set_space(limits.full_at, space, limits.refuses_delayed);
        }
    }
}
