//! Maps the client ids of lease holders to numbers.
//!
//! Leases are small and numerous, while a client id takes about forty bytes. Each id is therefore
//! stored once, in the batch of the first lease that refers to it. An id that nothing refers to is
//! forgotten, and its client gets a new number if it returns.

use std::collections::{HashMap, HashSet, VecDeque};
use std::sync::Arc;

use parking_lot::Mutex;
use waybill_protocol::internal::loopback;

use super::State;
use crate::rows::holder;
use waybill_store::{Batch, Keyspace, Store, StoreError};

/// Limits on the length of a client id (longer ids are truncated) and on the number of ids.
const NAME_BYTES_MAX: usize = 255;
const NAMES_MAX: usize = 1_000_000;
const IDLE_MAX: usize = 10_000;
/// A smaller table is not worth a walk over all leases.
const SWEEP_FROM: usize = 1_000;
/// A sweep is due after this time, or after this many new ids.
const SWEEP_INTERVAL_MS: i64 = 30_000;
const SWEEP_AFTER_NAMES: u32 = 50_000;
/// A sweep can miss a lease that moves between two tables, so one alone forgets no id.
const IDLE_SWEEPS_MAX: u8 = 2;

#[derive(Debug)]
struct Holder {
    number: u32,
    /// The sweeps since its last use.
    idle_sweeps: u8,
    /// Whether it also has the [name of a loopback address](loopback).
    is_on_loopback: bool,
}

#[derive(Debug, Default)]
struct Table {
    by_name: HashMap<Arc<str>, Holder>,
    by_number: HashMap<u32, Arc<str>>,
    next: u32,
    /// The lease time of the last sweep, and `next` at that time.
    swept: (i64, u32),
    /// The newest clients that had no lease at the start.
    idle: VecDeque<Arc<str>>,
}

/// The table of holders. Number 0 is "unknown".
#[derive(Debug, Default)]
pub(crate) struct Holders {
    table: Mutex<Table>,
}

impl Holders {
    /// Loads the table and drops holders that no lease refers to.
    pub(crate) fn load(store: &Store, in_use: &HashSet<u32>) -> Result<Self, StoreError> {
        let mut table = Table {
            next: in_use.iter().max().copied().unwrap_or(0).saturating_add(1),
            ..Table::default()
        };
        let mut forgotten = Vec::new();
        for (key, value) in store.scan(Keyspace::Holder, &[])? {
            let Some(number) = holder::read_key(&key) else {
                continue;
            };
            table.next = table.next.max(number.saturating_add(1));
            match std::str::from_utf8(&value) {
                Ok(name) if in_use.contains(&number) => {
                    let name: Arc<str> = name.into();
                    table.by_name.insert(
                        Arc::clone(&name),
                        Holder { number, idle_sweeps: 0, is_on_loopback: false },
                    );
                    table.by_number.insert(number, name);
                }
                name => {
                    table.idle.truncate(IDLE_MAX - 1);
                    table.idle.push_front(name.unwrap_or_default().into());
                    forgotten.push(key);
                }
            }
        }
        store.clean_up(Keyspace::Holder, forgotten);
        Ok(Self { table: Mutex::new(table) })
    }

    /// Returns a client's number, adding a new one to `batch`; 0 for an empty id or a full table.
    pub(crate) fn number(&self, name: &str, batch: &mut Batch) -> u32 {
        let name = truncated(name);
        if name.is_empty() {
            return 0;
        }
        let mut table = self.table.lock();
        if let Some(holder) = table.by_name.get_mut(name) {
            holder.idle_sweeps = 0;
            return holder.number;
        }
        if table.by_name.len() >= NAMES_MAX || table.next == u32::MAX {
            return 0;
        }
        let number = table.next;
        table.next += 1;
        let name: Arc<str> = name.into();
        batch.put(Keyspace::Holder, &holder::key(number), name.as_bytes());
        table
            .by_name
            .insert(Arc::clone(&name), Holder { number, idle_sweeps: 0, is_on_loopback: false });
        table.by_number.insert(number, name);
        number
    }

    /// Returns a client's number, or 0 if it has none.
    pub(crate) fn find(&self, name: Option<&str>) -> u32 {
        name.and_then(|name| self.table.lock().by_name.get(truncated(name)).map(|it| it.number))
            .unwrap_or(0)
    }

    /// Returns the numbers of the known clients among `names`.
    pub(crate) fn numbers(&self, names: &[Arc<str>]) -> HashSet<u32> {
        let table = self.table.lock();
        names
            .iter()
            .filter_map(|name| table.by_name.get(truncated(name)).map(|it| it.number))
            .collect()
    }

    /// Returns the numbers of the workers that `name` stands for, if it has a loopback address.
    pub(crate) fn on_loopback(&self, name: &str) -> Vec<u32> {
        let Some(wanted) = loopback::loopback_suffix(name) else { return Vec::new() };
        let table = self.table.lock();
        let workers = table.by_name.iter().filter(|(id, holder)| {
            holder.is_on_loopback
                && loopback::split_http(id).is_some_and(|(_, suffix)| suffix == wanted)
        });
        workers.map(|(_, holder)| holder.number).collect()
    }

    /// Takes the ids of the clients from before the start that had no lease.
    pub(crate) fn take_idle(&self) -> VecDeque<Arc<str>> {
        std::mem::take(&mut self.table.lock().idle)
    }

    /// Returns all known client ids.
    pub(crate) fn names(&self) -> Vec<Arc<str>> {
        self.table.lock().by_name.keys().cloned().collect()
    }

    /// Returns the client id for a number, if known.
    pub(crate) fn name(&self, number: u32) -> Option<Arc<str>> {
        self.table.lock().by_number.get(&number).cloned()
    }
}

impl Table {
    fn is_sweep_due(&self, now_ms: i64) -> bool {
        let (swept_ms, next) = self.swept;
        self.by_name.len() >= SWEEP_FROM
            && (now_ms - swept_ms >= SWEEP_INTERVAL_MS || self.next - next >= SWEEP_AFTER_NAMES)
    }

    /// Returns the numbers that it has forgotten.
    fn sweep(&mut self, now_ms: i64, in_use: &HashSet<u32>) -> Vec<u32> {
        self.swept = (now_ms, self.next);
        let mut forgotten = Vec::new();
        self.by_name.retain(|_, Holder { number, idle_sweeps, .. }| {
            *idle_sweeps = if in_use.contains(number) { 0 } else { *idle_sweeps + 1 };
            let stays = *idle_sweeps <= IDLE_SWEEPS_MAX;
            if !stays {
                self.by_number.remove(number);
                forgotten.push(*number);
            }
            stays
        });
        self.by_name.shrink_to(2 * self.by_name.len());
        self.by_number.shrink_to(2 * self.by_number.len());
        forgotten
    }
}

impl State {
    /// Records that a holder is an unnamed HTTP worker on its sidecar's loopback.
    pub(crate) fn record_loopback(&self, client: &str) {
        if let Some(holder) = self.holders.table.lock().by_name.get_mut(truncated(client)) {
            holder.is_on_loopback = true;
        }
    }

    /// Forgets the ids of clients that are gone, if a sweep is due. No lock may be held.
    pub fn forget_idle_holders(&self) {
        let now_ms = self.now();
        if self.holders.table.lock().is_sweep_due(now_ms) {
            let in_use = self.holders_in_use();
            let forgotten = self.holders.table.lock().sweep(now_ms, &in_use);
            if !forgotten.is_empty() {
                self.store.clean_up(Keyspace::Holder, forgotten.into_iter().map(holder::key));
            }
        }
    }

    /// Returns the holders of leases and of remembered deliveries, and the members of groups.
    fn holders_in_use(&self) -> HashSet<u32> {
        let mut in_use = self.journal.holders();
        in_use.extend(self.workers.lock().stranded.holders());
        let group_topics: Vec<_> = self.ledgers.read().values().cloned().collect();
        for of in group_topics {
            let Some(ledger) = of.open_ledger() else { continue };
            // Hashing can wait until the ledger is free again.
            let mut holders: Vec<u32> = ledger.iter().map(|(.., lease)| lease.holder).collect();
            drop(ledger);
            holders.dedup();
            in_use.extend(holders);
        }
        for group in self.catalog.groups() {
            let members = self.members.lock().reported.heard_ms(&group.config.group_name);
            in_use.extend(members.keys().map(|id| self.holders.find(Some(id))));
        }
        in_use
    }
}

fn truncated(name: &str) -> &str {
    let mut end = name.len().min(NAME_BYTES_MAX);
    while !name.is_char_boundary(end) {
        end -= 1;
    }
    name.get(..end).unwrap_or_default()
}
