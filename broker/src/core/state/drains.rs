//! The workers whose pod or node is about to go, as the operator has listed them.
//!
//! The lists are only in memory: the operator repeats them, and without it they must lapse. No
//! other lock is taken under this one. Times are steady times, as a pod's end waits for no broker.

use std::collections::{HashMap, HashSet};
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::RwLock;
use waybill_protocol::remoting::DrainList;
use waybill_store::KeyHash;

use super::State;
use crate::core::workers::host_of;
use crate::error::BrokerError;

/// How long after its pod has left the list the loss of a client may still be noticed.
const EVICTED_MS: i64 = 300_000;

/// One replica that gets no new job.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(in crate::core) struct Drain {
    /// The hash of its host.
    pub(in crate::core) replica: u64,
    pub(in crate::core) is_terminating: bool,
    ends_at_ms: Option<i64>,
}

#[derive(Default)]
struct GroupDrains {
    listed_ms: i64,
    /// By host or client id.
    workers: HashMap<String, Drain>,
    /// The names that were listed with an end, and the last time of that.
    evicted: HashMap<String, i64>,
}

/// The lists by group id.
#[derive(Default)]
pub(in crate::core) struct Drains {
    groups: RwLock<HashMap<u32, GroupDrains>>,
    /// Spares pops the lock.
    is_used: AtomicBool,
}

impl Drains {
    /// Returns the replica of a client that gets no new job.
    #[inline]
    pub(in crate::core) fn find(&self, group: u32, client: Option<&str>) -> Option<Drain> {
        if self.is_used.load(Ordering::Relaxed) { self.look_up(group, client?) } else { None }
    }

    #[cold]
    fn look_up(&self, group: u32, client: &str) -> Option<Drain> {
        by_client(&self.groups.read().get(&group)?.workers, client)
    }

    /// Returns a group's draining replicas, also those without a client.
    pub(in crate::core) fn replicas(&self, group: u32) -> HashSet<Drain> {
        let groups = self.groups.read();
        groups.get(&group).map(|it| it.workers.values().copied().collect()).unwrap_or_default()
    }

    /// Returns whether the end of a client was announced, so that none of its jobs has caused it.
    pub(in crate::core) fn is_evicted(&self, group: u32, client: &str) -> bool {
        self.groups.read().get(&group).is_some_and(|it| by_client(&it.evicted, client).is_some())
    }
}

fn by_client<T: Copy>(names: &HashMap<String, T>, client: &str) -> Option<T> {
    names.get(client).or_else(|| names.get(host_of(client))).copied()
}

impl State {
    /// Replaces a group's list. A group that this broker lacks has nothing to drain.
    pub(crate) fn drain_workers(&self, list: &DrainList) -> Result<(), BrokerError> {
        let now_ms = self.steady_ms();
        let workers = by_name(list, now_ms)?;
        let Some(group) = self.catalog.group(&list.group) else { return Ok(()) };
        let mut groups = self.drains.groups.write();
        let known = groups.entry(group.id).or_default();
        for (name, drain) in &workers {
            let fits =
                known.evicted.len() < DrainList::NAMES_MAX || known.evicted.contains_key(name);
            if fits && (drain.is_terminating || drain.ends_at_ms.is_some()) {
                known.evicted.insert(name.clone(), now_ms);
            }
        }
        let has_ends = workers.values().any(|drain| drain.ends_at_ms.is_some());
        known.workers = workers;
        known.listed_ms = now_ms;
        self.drains.is_used.store(true, Ordering::Relaxed);
        drop(groups);
        if has_ends {
            self.workers.lock().announce_to_all();
        }
        Ok(())
    }

    /// Forgets the lists and pools that were not repeated.
    pub(crate) fn expire_drains(&self) {
        let now_ms = self.steady_ms();
        self.pools.expire(now_ms);
        let mut groups = self.drains.groups.write();
        groups.retain(|_, known| {
            if now_ms - known.listed_ms >= DrainList::LAPSE_MS {
                known.workers.clear();
            }
            known.evicted.retain(|_, listed_ms| now_ms - *listed_ms < EVICTED_MS);
            !known.workers.is_empty() || !known.evicted.is_empty()
        });
        let is_used = groups.values().any(|known| !known.workers.is_empty());
        self.drains.is_used.store(is_used, Ordering::Relaxed);
    }

    /// Returns the time until a client is killed, if that was announced.
    pub(crate) fn client_ends_in_ms(&self, group: &str, client: &str) -> Option<i64> {
        let drain = self.drains.find(self.catalog.group(group)?.id, Some(client))?;
        Some(drain.ends_at_ms?.saturating_sub(self.steady_ms()).max(0))
    }
}

fn by_name(list: &DrainList, now_ms: i64) -> Result<HashMap<String, Drain>, BrokerError> {
    let (names_max, bytes_max) = (DrainList::NAMES_MAX, DrainList::NAME_BYTES_MAX);
    let mut workers = HashMap::new();
    for (host, worker) in &list.workers {
        let drain = Drain {
            replica: KeyHash::of(host).0,
            is_terminating: worker.is_terminating,
            ends_at_ms: worker.ends_in_ms.map(|ms| now_ms.saturating_add_unsigned(ms)),
        };
        // The empty id stands for all clients that the broker cannot tell apart.
        for name in worker.aliases.iter().chain([host]).filter(|name| !name.is_empty()) {
            if name.len() > bytes_max || workers.len() >= names_max {
                return Err(BrokerError::InvalidParameter(format!(
                    "a list of workers has at most {names_max} names of {bytes_max} bytes"
                )));
            }
            workers.insert(name.clone(), drain);
        }
    }
    Ok(workers)
}
