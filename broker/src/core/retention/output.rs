//! The space in the log that the output of jobs may take.

use waybill_store::StoreError;

use super::space::log_bytes;
use super::{Retainer, policy};

/// The output of all jobs may take this part of the log's space limit.
const SHARE_DIVISOR: u64 = 8;

/// The space for output, in bytes.
#[derive(Debug, Clone, Copy, Default)]
pub(in crate::core) struct OutputSpace {
    /// What all stored output may take.
    pub(in crate::core) share: u64,
    /// What may be added now.
    pub(in crate::core) room: u64,
}

impl Retainer {
    pub(in crate::core) fn output_space(&self) -> Result<OutputSpace, StoreError> {
        let store = &self.state.store;
        let disk = self.disk_facts()?;
        let bytes = log_bytes(&store.segments());
        let limit = disk.log_limit(policy(self), bytes).bytes;
        let disk_bytes = disk.usage.map_or(u64::MAX, |usage| usage.total);
        let share = limit.min(disk_bytes) / SHARE_DIVISOR;
        let room = if self.append.lacks_space() { 0 } else { share };
        Ok(OutputSpace { share, room })
    }
}
