//! Keeps the output of a job for as long as the job is unfinished or failed.
//!
//! The output of the jobs that have ended last is pinned too, within a small space that all queues
//! share evenly. So it survives another queue's flood, and a long job's end does not erase it.
//!
//! - `load`: finds the pinned chunks after a start
//! - `review`: follows their jobs
//! - `surplus`: the ended jobs that give way; pure

mod load;
mod review;
mod surplus;

use parking_lot::Mutex;
use tokio::sync::OnceCell;
use tokio::time::Instant;
use waybill_store::StoreError;

use super::space::log_bytes;
use super::{Retainer, policy};

/// The output of unfinished and failed jobs may take this part of the log's space limit.
const SPACE_DIVISOR: u64 = 8;

/// What this core has done about output so far.
#[derive(Default)]
pub(super) struct Progress {
    loaded: OnceCell<()>,
    review_at: Mutex<Option<Instant>>,
}

impl Retainer {
    /// Returns the bytes that the output of all unfinished and failed jobs may take.
    pub(in crate::core) fn output_space(&self) -> Result<u64, StoreError> {
        let disk = self.disk_facts()?;
        let bytes = log_bytes(&self.state.store.segments());
        let limit = disk.log_limit(policy(self), bytes).bytes;
        Ok(limit.min(disk.usage.map_or(u64::MAX, |usage| usage.total)) / SPACE_DIVISOR)
    }
}
