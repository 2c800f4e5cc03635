//! The space in the log that the output of jobs may take.

use waybill_store::StoreError;

use super::space::{Level, log_bytes};
use super::{Retainer, policy};

/// The output of all jobs may take this part of the log's space limit.
const SHARE_DIVISOR: u64 = 8;

/// The space for output, in bytes.
#[derive(Debug, Clone, Copy, Default)]
pub(in crate::core) struct OutputSpace {
    /// What all stored output may take.
    pub(in crate::core) share: u64,
    /// What may be added before retention would drop an unfinished message for it.
    pub(in crate::core) room: u64,
}

impl Retainer {
    pub(in crate::core) fn output_space(&self) -> Result<OutputSpace, StoreError> {
        let store = &self.state.store;
        let disk = self.disk_facts()?;
        let bytes = log_bytes(&store.segments());
        let limit = |level| disk.log_limit(policy(self), bytes, level).bytes;
        let disk_bytes = disk.usage.map_or(u64::MAX, |usage| usage.total);
        let share = limit(Level::Limit).min(disk_bytes) / SHARE_DIVISOR;
        // The log grows by whole segments.
        let mut room = limit(Level::Transfers).saturating_sub(bytes + disk.reserved.segment);
        if self.append.lacks_space() {
            room = 0;
        } else if room < share && self.has_only_job_queues()? {
            // A busy log is always at its limit. With only job queues, it then drops ended jobs.
            room = share;
        }
        Ok(OutputSpace { share, room })
    }

    /// Returns whether a truncation can drop no message of a plain topic.
    pub(super) fn has_only_job_queues(&self) -> Result<bool, StoreError> {
        let end = self.state.store.log_end();
        Ok(self.first_to_keep()? >= end)
    }
}
