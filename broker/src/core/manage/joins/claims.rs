//! Finds ids for the children of a join that no other job has.
//!
//! The plain ids name only the parent's id, which a job of another queue, or an earlier job, may
//! have too. So a join is stored first, and then looks for other joins and for jobs with its ids.
//! Of two that do so at the same time, at least one sees the other, and takes other ids.

use serde::{Deserialize, Serialize};
use waybill_protocol::internal::joins::SendObstacle;
use waybill_store::{Admit, Batch};

use super::children::{Child, child};
use crate::core::manage::Manager;
use crate::core::state::joins::{JoinKey, other_prefix_of};
use crate::error::BrokerError;

const SILENCE: &str = "a broker that may know the ids of the children does not respond";

/// The ids with one prefix in one job queue.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct ClaimedIds {
    pub(crate) queue: String,
    prefix: String,
}

/// What the brokers say about the ids that a join wants.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ClaimFinding {
    /// No other join has them, and no job has one of those before this index.
    FreeBefore(u32),
    Taken,
    /// A broker does not respond.
    Unknown,
}

impl Manager {
    /// Returns the ids that a join has to claim before it can send its children.
    pub(crate) fn unclaimed_ids(&self, key: &JoinKey) -> Option<ClaimedIds> {
        let table = self.state.joins.lock();
        let open = table.joins.get(key).filter(|open| open.has_begun() && open.row.is_unclaimed)?;
        Some(ClaimedIds { queue: open.row.queue.clone(), prefix: open.row.prefix.clone() })
    }

    /// Returns whether a join at this broker, other than `own`, has these ids or wants them.
    pub(crate) fn has_rival_join(&self, ids: &ClaimedIds, own: Option<&JoinKey>) -> bool {
        self.state.joins.lock().has_rival(&ids.queue, &ids.prefix, own)
    }

    /// Returns the next children, up to `max`, whose ids may be those of other jobs.
    pub(crate) fn unclaimed_children(&self, key: &JoinKey, max: usize) -> Vec<Child> {
        let table = self.state.joins.lock();
        let Some(open) = table.joins.get(key).filter(|open| open.row.is_unclaimed) else {
            return Vec::new();
        };
        (open.free_ids..open.row.count).take(max).map(|index| child(key, open, index)).collect()
    }

    /// Applies a finding at the broker with this name. A view with sends waits for the write.
    pub(crate) fn record_claim(
        &self,
        broker: &str,
        key: &JoinKey,
        finding: ClaimFinding,
    ) -> Result<(), BrokerError> {
        self.state.store.admit(Admit::State)?;
        let mut table = self.state.joins.lock();
        // Another request may have claimed the ids meanwhile, and have sent the jobs that were found.
        let Some(open) = table.joins.get_mut(key).filter(|open| open.row.is_unclaimed) else {
            return Ok(());
        };
        match finding {
            ClaimFinding::Unknown => {
                let obstacle = SendObstacle { text: SILENCE.to_owned(), is_full: false };
                open.advance(0, Some(obstacle), self.state.now());
                return Ok(());
            }
            ClaimFinding::FreeBefore(end) => open.free_ids = open.free_ids.max(end),
            ClaimFinding::Taken => open.free_ids = open.row.count,
        }
        open.stall = None;
        if open.free_ids < open.row.count {
            return Ok(());
        }
        open.row.is_unclaimed = false;
        if finding == ClaimFinding::Taken {
            let (number, name) = key;
            // A number may be used again after a restart, and so the date is part of it.
            let origin = format!("{broker} {number} {}", self.state.date());
            let parent_id = table.parents.get(number).map_or("", |parent| parent.row.id.as_str());
            let prefix = other_prefix_of(parent_id, name, &origin);
            table.set_prefix(key, prefix);
        }
        let mut batch = Batch::new();
        table.save_join(key, &mut batch);
        self.state.store.submit_lazily(batch);
        Ok(())
    }
}
