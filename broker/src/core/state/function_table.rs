//! The counters of each function of a job queue, within a bound on functions.

use std::sync::Arc;

use parking_lot::RwLock;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use waybill_protocol::internal::function_stats::{FunctionStats, OTHER_FUNCTIONS};

use super::counters::Counters;

/// The most functions of one job queue that have their own counters.
const QUEUE_FUNCTIONS_MAX: usize = 50;
/// The same for all job queues of a broker. Each function has about a hundred series.
const BROKER_FUNCTIONS_MAX: usize = 500;
/// A longer tag is no name of a function.
const NAME_BYTES_MAX: usize = 200;

/// The functions that a broker may still give their own counters.
#[derive(Debug)]
pub(in crate::core) struct FunctionBudget(Arc<Semaphore>);

impl Default for FunctionBudget {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(BROKER_FUNCTIONS_MAX)))
    }
}

#[derive(Debug)]
struct Function {
    tag_hash: u32,
    name: String,
    counters: Counters,
    _permit: OwnedSemaphorePermit,
}

/// The counters of one job queue by function.
#[derive(Debug, Default)]
pub(crate) struct FunctionTable {
    /// No other lock is taken under this one.
    named: RwLock<Vec<Function>>,
    pub(super) others: Counters,
}

impl FunctionTable {
    /// Returns the counters of the functions of which a job has begun or ended.
    pub(crate) fn snapshot(&self) -> Vec<FunctionStats> {
        let named = self.named.read();
        let mut all = Vec::from_iter(named.iter().map(|one| one.counters.snapshot(&one.name)));
        if self.others.has_times() || self.others.endings().any(|(_, count)| count > 0) {
            all.push(self.others.snapshot(OTHER_FUNCTIONS));
        }
        all
    }

    /// Returns the name of a function that has its own counters.
    pub(super) fn name(&self, tag_hash: u32) -> Option<String> {
        Some(self.named.read().iter().find(|known| known.tag_hash == tag_hash)?.name.clone())
    }

    /// Passes a function's counters to `count`. `name` is called only for a new function.
    pub(super) fn update(
        &self,
        budget: &FunctionBudget,
        tag_hash: u32,
        name: impl FnOnce() -> Option<String>,
        count: impl FnOnce(&Counters),
    ) {
        let named = self.named.read();
        if let Some(known) = named.iter().find(|known| known.tag_hash == tag_hash) {
            return count(&known.counters);
        }
        let has_room = named.len() < QUEUE_FUNCTIONS_MAX;
        drop(named);
        if has_room
            && let Ok(permit) = Arc::clone(&budget.0).try_acquire_owned()
            && let Some(name) = name()
            && name.len() <= NAME_BYTES_MAX
            && name != OTHER_FUNCTIONS
        {
            let mut named = self.named.write();
            let is_known = named.iter().any(|known| known.tag_hash == tag_hash);
            if !is_known && named.len() < QUEUE_FUNCTIONS_MAX {
                named.push(Function {
                    tag_hash,
                    name,
                    counters: Counters::default(),
                    _permit: permit,
                });
            }
        }
        let named = self.named.read();
        let own = named.iter().find(|known| known.tag_hash == tag_hash);
        count(own.map_or(&self.others, |own| &own.counters));
    }
}
