//! The copies that this broker keeps of job queues with another home.
//!
//! Memory has only their digests. That lock comes after those of the placements.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use waybill_store::{Admit, Batch, Keyspace, Store};

use crate::core::state::State;
use crate::error::BrokerError;
use crate::rows::home::{self, QueueCopy};

/// By the name of the queue.
#[derive(Debug, Default)]
pub(super) struct CopyDigests(Mutex<BTreeMap<String, u64>>);

impl CopyDigests {
    pub(super) fn load(&self, store: &Store) -> Result<(), BrokerError> {
        for (_key, value) in store.scan(Keyspace::Meta, home::COPY_PREFIX)? {
            // The home replaces a copy that is unreadable.
            if let Some(copy) = home::read_copy(&value) {
                self.0.lock().insert(copy.definition.group.group_name.clone(), copy.digest());
            }
        }
        Ok(())
    }

    pub(super) fn remove(&self, store: &Store, name: &str) {
        let mut digests = self.0.lock();
        if digests.remove(name).is_some() {
            let mut batch = Batch::new();
            batch.delete(Keyspace::Meta, &home::copy_key(name));
            drop(store.submit(batch));
        }
    }
}

impl State {
    /// Returns the digests of the copies of one home's queues, by name.
    pub(crate) fn copy_digests(&self, home: &str) -> BTreeMap<String, u64> {
        let homes = &self.catalog.homes;
        let queues = homes.select(|placement| placement.home.as_deref() == Some(home));
        let digests = homes.copies.0.lock();
        let with_digest = |name: String| digests.get(&name).map(|digest| (name, *digest));
        queues.into_keys().filter_map(with_digest).collect()
    }

    pub(crate) fn stored_copy(&self, name: &str) -> Result<Option<QueueCopy>, BrokerError> {
        let value = self.store.get(Keyspace::Meta, &home::copy_key(name))?;
        Ok(value.and_then(|value| home::read_copy(&value)))
    }

    /// Takes a copy, and returns whether that is a change. The next barrier makes it durable.
    ///
    /// A copy for another placement than the known one may be that of a former home.
    pub(crate) fn store_copy(&self, copy: &QueueCopy) -> Result<bool, BrokerError> {
        let homes = &self.catalog.homes;
        let name = &copy.definition.group.group_name;
        if homes.with(name, |placement| placement.version) != Some(copy.placement) {
            return Ok(false);
        }
        let digest = copy.digest();
        let mut digests = homes.copies.0.lock();
        if digests.get(name) == Some(&digest) {
            return Ok(false);
        }
        self.store.admit(Admit::State)?;
        let mut batch = Batch::new();
        let value = serde_json::to_vec(copy).unwrap_or_default();
        batch.put(Keyspace::Meta, &home::copy_key(name), &value);
        drop(self.store.submit(batch));
        digests.insert(name.clone(), digest);
        Ok(true)
    }

    /// Has the other brokers' copies renewed, if this broker is the home of such a queue.
    pub(in crate::core) fn renew_copies(&self, name: &str) {
        if self.catalog.homes.has_home(name) && self.other_home(name).is_none() {
            self.exchanges.due.notify_one();
        }
    }
}
