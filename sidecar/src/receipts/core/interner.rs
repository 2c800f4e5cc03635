//! Interns names, so that entries store only numbers.

use std::{
    collections::BTreeMap,
    hash::{BuildHasher, Hash, RandomState},
    sync::Arc,
};

use hashbrown::HashTable;
use waybill_protocol::handle::TopicType;
use waybill_protocol::internal::sessions::Siblings;

use super::{
    completions::{CompletionLog, DeliveryOrder},
    entry::{NONE, Target},
};
use crate::batching::Cause;

/// A client in one group.
pub(super) struct Owner {
    pub(super) client: u32,
    pub(super) group: Arc<str>,
    /// First entry of its list.
    pub(super) head: u32,
    pub(super) entries: u32,
    /// The times at which it finished messages.
    pub(super) ends: CompletionLog,
    /// The latest delivery among those.
    pub(super) finished: DeliveryOrder,
}

impl Owner {
    pub(super) fn new(client: u32, group: &str) -> Self {
        Self {
            client,
            group: group.into(),
            head: NONE,
            entries: 0,
            ends: CompletionLog::default(),
            finished: DeliveryOrder::default(),
        }
    }
}

/// A client.
pub(super) struct Client {
    pub(super) id: Arc<str>,
    pub(super) entries: u32,
    /// One owner for each group in which it has leases.
    pub(super) owners: Vec<u32>,
    /// The client is lost for all groups.
    pub(super) gone: bool,
    /// The groups for which it is lost.
    pub(super) gone_from: Vec<Arc<str>>,
    /// The time at which these marks expire.
    pub(super) gone_until: i64,
    /// The cause for releasing its leases, if it is known to have died or stopped.
    pub(super) ended_by: Option<Cause>,
    /// It cannot return, so its released leases need not wait for that.
    pub(super) is_certainly_dead: bool,
}

impl Client {
    pub(super) fn new(id: &str) -> Self {
        Self {
            id: id.into(),
            entries: 0,
            owners: Vec::new(),
            gone: false,
            gone_from: Vec::new(),
            gone_until: i64::MIN,
            ended_by: None,
            is_certainly_dead: false,
        }
    }

    pub(super) fn is_gone_from(&self, group: &str) -> bool {
        self.gone || self.gone_from.iter().any(|gone| **gone == *group)
    }

    pub(super) fn is_marked(&self) -> bool {
        self.gone || !self.gone_from.is_empty()
    }
}

/// Maps named values to small ids, which are reused after removal.
pub(super) struct Interner<T> {
    table: HashTable<u32>,
    slots: Vec<Option<(u64, T)>>,
    free: Vec<u32>,
}

impl<T> Interner<T> {
    pub(super) fn new() -> Self {
        Self { table: HashTable::new(), slots: Vec::new(), free: Vec::new() }
    }

    pub(super) fn len(&self) -> usize {
        self.table.len()
    }

    pub(super) fn values(&self) -> impl Iterator<Item = &T> {
        self.slots.iter().flatten().map(|(_, value)| value)
    }

    pub(super) fn get(&self, number: u32) -> Option<&T> {
        self.slots.get(number as usize)?.as_ref().map(|(_, value)| value)
    }

    pub(super) fn get_mut(&mut self, number: u32) -> Option<&mut T> {
        self.slots.get_mut(number as usize)?.as_mut().map(|(_, value)| value)
    }

    pub(super) fn find(&self, hash: u64, is: impl Fn(&T) -> bool) -> Option<u32> {
        self.table.find(hash, |&number| self.get(number).is_some_and(&is)).copied()
    }

    pub(super) fn insert(&mut self, hash: u64, value: T) -> u32 {
        let number = self.free.pop().unwrap_or_else(|| {
            self.slots.push(None);
            u32::try_from(self.slots.len() - 1).unwrap_or(NONE)
        });
        if let Some(slot) = self.slots.get_mut(number as usize) {
            *slot = Some((hash, value));
        }
        let slots = &self.slots;
        let rehash = |&number: &u32| {
            slots.get(number as usize).and_then(Option::as_ref).map_or(0, |(hash, _)| *hash)
        };
        self.table.insert_unique(hash, number, rehash);
        number
    }

    pub(super) fn remove(&mut self, number: u32) {
        let Some((hash, _)) = self.slots.get_mut(number as usize).and_then(Option::take) else {
            return;
        };
        if let Ok(occupied) = self.table.find_entry(hash, |&other| other == number) {
            occupied.remove();
        }
        self.free.push(number);
    }
}

/// All names.
pub(super) struct Names {
    hashing: RandomState,
    pub(super) targets: Interner<Target>,
    pub(super) owners: Interner<Owner>,
    pub(super) clients: Interner<Client>,
    /// The clients that are one of a worker's several sessions.
    queue_sessions: BTreeMap<Arc<str>, u32>,
}

impl Names {
    pub(super) fn new() -> Self {
        Self {
            hashing: RandomState::new(),
            targets: Interner::new(),
            owners: Interner::new(),
            clients: Interner::new(),
            queue_sessions: BTreeMap::new(),
        }
    }

    pub(super) fn hash(&self, value: impl Hash) -> u64 {
        self.hashing.hash_one(value)
    }

    pub(super) fn find_client(&self, id: &str) -> Option<u32> {
        self.clients.find(self.hashing.hash_one(id), |client| *client.id == *id)
    }

    /// Returns a client's id, interning it if necessary.
    pub(super) fn client(&mut self, id: &str) -> u32 {
        if let Some(number) = self.find_client(id) {
            return number;
        }
        let number = self.clients.insert(self.hashing.hash_one(id), Client::new(id));
        if Siblings::of(id).is_some() {
            self.queue_sessions.insert(id.into(), number);
        }
        number
    }

    /// Returns a client, or all sessions of its worker if that has several queues.
    pub(super) fn clients_of_worker(&self, id: &str) -> Vec<&Client> {
        let numbers: Vec<u32> = match Siblings::of(id) {
            Some(siblings) => {
                siblings.among(&self.queue_sessions).map(|(_, number)| *number).collect()
            }
            None => self.find_client(id).into_iter().collect(),
        };
        numbers.into_iter().filter_map(|number| self.clients.get(number)).collect()
    }

    pub(super) fn find_owner(&self, client: u32, group: &str) -> Option<u32> {
        self.owners.find(self.hashing.hash_one((client, group)), |o| {
            o.client == client && *o.group == *group
        })
    }

    /// Returns the id of a client in a group, interning it if necessary.
    pub(super) fn owner(&mut self, client: u32, group: &str) -> u32 {
        if let Some(number) = self.find_owner(client, group) {
            return number;
        }
        let number =
            self.owners.insert(self.hashing.hash_one((client, group)), Owner::new(client, group));
        if let Some(client) = self.clients.get_mut(client) {
            client.owners.push(number);
        }
        number
    }

    /// Removes an owner without leases, and its client if that is now unused.
    pub(super) fn release_owner(&mut self, number: u32) {
        let Some(owner) = self.owners.get(number).filter(|owner| owner.entries == 0) else {
            return;
        };
        let client = owner.client;
        self.owners.remove(number);
        if let Some(client) = self.clients.get_mut(client) {
            client.owners.retain(|&other| other != number);
        }
        self.release_client(client);
    }

    /// Removes a client that has no leases and is not marked as lost.
    pub(super) fn release_client(&mut self, number: u32) {
        let Some(client) = self.clients.get(number) else { return };
        if client.owners.is_empty() && !client.is_marked() {
            self.queue_sessions.remove(&*client.id);
            self.clients.remove(number);
        }
    }

    pub(super) fn find_target(
        &self,
        group: &str,
        topic: &str,
        broker: &str,
        topic_type: TopicType,
    ) -> Option<u32> {
        self.targets.find(self.target_hash(group, topic, broker, topic_type), |target| {
            *target.group == *group
                && *target.topic == *topic
                && *target.broker == *broker
                && target.topic_type == topic_type
        })
    }

    pub(super) fn insert_target(&mut self, target: Target) -> u32 {
        let hash =
            self.target_hash(&target.group, &target.topic, &target.broker, target.topic_type);
        self.targets.insert(hash, target)
    }

    fn target_hash(&self, group: &str, topic: &str, broker: &str, topic_type: TopicType) -> u64 {
        self.hashing.hash_one((group, topic, broker, topic_type as u8))
    }
}
