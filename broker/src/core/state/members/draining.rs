//! The workers that have said that they take no more jobs. Pure.
//!
//! A worker with a free slot shows its drain by no longer asking for jobs. A full one does not ask
//! anyway, so only its own notice tells it from a busy one.

use std::collections::{HashSet, VecDeque};

use waybill_protocol::internal::members::MEMBERS_MAX;
use waybill_protocol::internal::sessions::worker_of;
use waybill_store::KeyHash;

/// The hashes of a job queue and of a worker's name.
type Key = (u64, u64);

/// The latest notices. A worker's name is new for each process, so old ones do no harm.
#[derive(Debug, Default)]
pub(crate) struct DrainingWorkers {
    keys: HashSet<Key>,
    /// Oldest first.
    order: VecDeque<Key>,
}

impl DrainingWorkers {
    /// Records whether a worker of a job queue drains.
    pub(crate) fn record(&mut self, queue: &str, worker: &str, is_draining: bool) {
        let key = key(queue, worker);
        if !is_draining {
            self.keys.remove(&key);
        } else if self.keys.insert(key) {
            self.order.push_back(key);
            if self.order.len() > MEMBERS_MAX
                && let Some(oldest) = self.order.pop_front()
            {
                self.keys.remove(&oldest);
            }
        }
    }

    pub(super) fn contains(&self, queue: &str, client: &str) -> bool {
        !self.keys.is_empty() && self.keys.contains(&key(queue, worker_name(client)))
    }
}

/// Returns the name by which the worker with this client id calls itself.
pub(in crate::core) fn worker_name(client: &str) -> &str {
    let worker = worker_of(client);
    worker.split_once("@session").map_or(worker, |(name, _)| name)
}

fn key(queue: &str, worker: &str) -> Key {
    (KeyHash::of(queue).0, KeyHash::of(worker).0)
}
