//! Maps the client ids of lease holders to numbers.
//!
//! Leases are small and numerous, while a client id takes about forty bytes. Each id is therefore
//! stored once, in the batch of the first lease that refers to it.

use std::collections::{HashMap, HashSet, VecDeque};
use std::sync::Arc;

use parking_lot::Mutex;

use crate::rows::holder;
use waybill_store::{Batch, Keyspace, Store, StoreError};

/// Limits on the length of a client id (longer ids are truncated) and on the number of ids.
const NAME_BYTES_MAX: usize = 255;
const NAMES_MAX: usize = 1_000_000;
const IDLE_MAX: usize = 10_000;

#[derive(Debug, Default)]
struct Table {
    by_name: HashMap<Arc<str>, u32>,
    by_number: HashMap<u32, Arc<str>>,
    next: u32,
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
                    table.by_name.insert(Arc::clone(&name), number);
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
        if let Some(number) = table.by_name.get(name) {
            return *number;
        }
        if table.by_name.len() >= NAMES_MAX || table.next == u32::MAX {
            return 0;
        }
        let number = table.next;
        table.next += 1;
        let name: Arc<str> = name.into();
        batch.put(Keyspace::Holder, &holder::key(number), name.as_bytes());
        table.by_name.insert(Arc::clone(&name), number);
        table.by_number.insert(number, name);
        number
    }

    /// Returns a client's number, or 0 if it has none.
    pub(crate) fn find(&self, name: Option<&str>) -> u32 {
        name.and_then(|name| self.table.lock().by_name.get(truncated(name)).copied()).unwrap_or(0)
    }

    /// Returns the numbers of the known clients among `names`.
    pub(crate) fn numbers(&self, names: &[Arc<str>]) -> HashSet<u32> {
        let table = self.table.lock();
        names.iter().filter_map(|name| table.by_name.get(truncated(name)).copied()).collect()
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

fn truncated(name: &str) -> &str {
    let mut end = name.len().min(NAME_BYTES_MAX);
    while !name.is_char_boundary(end) {
        end -= 1;
    }
    name.get(..end).unwrap_or_default()
}
