//! The placements of all job queues, and what they allow at this broker.
//!
//! These locks may be taken under any other of the core.

mod copies;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::{Mutex, RwLock};
use tokio::sync::Notify;
use waybill_protocol::internal::job_queue::{Placement, is_queue_topic};
use waybill_protocol::internal::shell::quote;
use waybill_protocol::topic::MessageType;
use waybill_store::{Admit, Batch, Keyspace, Store};

use self::copies::CopyDigests;
use super::{State, validate};
use crate::error::BrokerError;
use crate::rows::home::{self, HomeRow};
use crate::rows::topic::TopicInfo;

/// The most names with a placement, so that all of them fit into one frame.
const NAMES_MAX: usize = 50_000;

/// The rows of all names that have ever been placed.
#[derive(Debug, Default)]
pub(crate) struct Homes {
    rows: RwLock<BTreeMap<String, HomeRow>>,
    /// Spares the lock to a cluster without homes.
    is_used: AtomicBool,
    is_informed: AtomicBool,
    /// The queue whose part this broker is deleting. Its placement must not change meanwhile, or a
    /// move back could store jobs in that part. This lock comes before that of the rows.
    removing: Mutex<Option<String>>,
    /// Signals a new placement to the task that moves queues.
    pub(crate) changed: Notify,
    /// The queues that are moving, or may still hold jobs after a move. It is locked after the rows.
    holding: RwLock<BTreeSet<String>>,
    /// The moving queues whose leaving brokers are all known to take no more jobs.
    announced: RwLock<BTreeSet<String>>,
    /// Signals a new placement to the task that releases those jobs.
    pub(crate) may_release: Notify,
    /// By queue, why the last try to hand it over to its home has failed.
    obstacles: Mutex<BTreeMap<String, String>>,
    copies: CopyDigests,
    /// Locked for the whole of a proposal, so that one broker never uses a ballot twice.
    pub(crate) proposing: tokio::sync::Mutex<()>,
}

/// Keeps the placement of a queue as it is, until it is dropped.
pub(in crate::core) struct Removal<'a>(&'a Homes);

impl Drop for Removal<'_> {
    fn drop(&mut self) {
        *self.0.removing.lock() = None;
    }
}

fn is_moving(row: Option<&HomeRow>) -> bool {
    row.and_then(|row| row.agreed.as_ref()).is_some_and(|placement| !placement.leaving.is_empty())
}

impl Homes {
    /// Returns `None` if the placement no longer has this version.
    pub(in crate::core) fn begin_removal(&self, name: &str, version: u64) -> Option<Removal<'_>> {
        let mut removing = self.removing.lock();
        if self.with(name, |placement| placement.version) != Some(version) {
            return None;
        }
        *removing = Some(name.to_owned());
        Some(Removal(self))
    }

    pub(super) fn load(&self, store: &Store) -> Result<(), BrokerError> {
        for (key, value) in store.scan(Keyspace::Meta, home::PREFIX)? {
            let Some(name) = home::read_key(&key) else { continue };
            if name.is_empty() {
                self.is_informed.store(true, Ordering::SeqCst);
                continue;
            }
            let row = serde_json::from_slice(&value).map_err(|error| {
                BrokerError::Internal(format!("cannot read the home of {name}: {error}"))
            })?;
            self.rows.write().insert(name.to_owned(), row);
            self.holding.write().insert(name.to_owned());
            self.is_used.store(true, Ordering::SeqCst);
        }
        self.copies.load(store)
    }

    #[inline]
    pub(crate) fn is_used(&self) -> bool {
        self.is_used.load(Ordering::SeqCst)
    }

    /// Returns whether this broker has once heard the placements of all others.
    pub(crate) fn is_informed(&self) -> bool {
        self.is_informed.load(Ordering::SeqCst)
    }

    /// Applies `read` to the placement of a job queue, if it has one.
    #[inline]
    pub(crate) fn with<T>(&self, name: &str, read: impl FnOnce(&Placement) -> T) -> Option<T> {
        if !self.is_used() {
            return None;
        }
        self.rows.read().get(name)?.agreed.as_ref().map(read)
    }

    pub(crate) fn placement(&self, name: &str) -> Option<Placement> {
        self.with(name, Placement::clone)
    }

    pub(crate) fn has_home(&self, name: &str) -> bool {
        self.with(name, |placement| placement.home.is_some()) == Some(true)
    }

    /// Returns the placements that `is_wanted` selects, by name.
    pub(crate) fn select(
        &self,
        is_wanted: impl Fn(&Placement) -> bool,
    ) -> BTreeMap<String, Placement> {
        let mut selected = BTreeMap::new();
        for (name, row) in self.rows.read().iter() {
            if let Some(placement) = &row.agreed
                && is_wanted(placement)
            {
                selected.insert(name.clone(), placement.clone());
            }
        }
        selected
    }

    /// Returns the queues whose move has ended, and that may still hold jobs.
    pub(crate) fn moved_and_holding(&self) -> Vec<String> {
        let rows = self.rows.read();
        let holding = self.holding.read();
        holding.iter().filter(|name| !is_moving(rows.get(*name))).cloned().collect()
    }

    /// Lets the jobs of a queue pass again, unless another move has begun.
    pub(in crate::core) fn end_hold(&self, name: &str) {
        let rows = self.rows.read();
        if !is_moving(rows.get(name)) {
            self.holding.write().remove(name);
        }
    }

    /// Records that all brokers of this placement know it.
    pub(crate) fn set_announced(&self, name: &str, placement: &Placement) {
        let rows = self.rows.read();
        if rows.get(name).and_then(|row| row.agreed.as_ref()) == Some(placement) {
            self.announced.write().insert(name.to_owned());
        }
    }

    /// Replaces the reasons why queues cannot leave this broker.
    pub(crate) fn set_obstacles(&self, obstacles: BTreeMap<String, String>) {
        *self.obstacles.lock() = obstacles;
    }

    pub(crate) fn obstacle(&self, name: &str) -> Option<String> {
        self.obstacles.lock().get(name).cloned()
    }

    /// Returns whether a broker that a queue is leaving may still take its jobs.
    pub(crate) fn awaits_announcement(&self, name: &str) -> bool {
        self.is_moving(name) && !self.announced.read().contains(name)
    }

    pub(in crate::core) fn is_moving(&self, name: &str) -> bool {
        is_moving(self.rows.read().get(name))
    }

    /// Returns whether this broker has voted for a placement of which it has not heard since.
    pub(crate) fn is_changing(&self, name: &str) -> bool {
        self.rows.read().get(name).is_some_and(|row| {
            let accepted = row.accepted.as_ref().map(|proposal| proposal.placement.version);
            accepted > row.agreed.as_ref().map(|placement| placement.version)
        })
    }

    pub(crate) fn promised_round(&self, name: &str) -> u64 {
        self.rows.read().get(name).map_or(0, |row| row.promised.round)
    }

    /// Changes a row, and returns it. The change is durable after the store's next barrier.
    pub(crate) fn edit(
        &self,
        store: &Store,
        name: &str,
        change: impl FnOnce(&mut HomeRow),
    ) -> Result<HomeRow, BrokerError> {
        let mut rows = self.rows.write();
        let before = rows.get(name).cloned().unwrap_or_default();
        let mut row = before.clone();
        change(&mut row);
        if row == before {
            return Ok(row);
        }
        if !rows.contains_key(name) {
            validate::count("job queues with a home", rows.len(), NAMES_MAX)?;
        }
        store.admit(Admit::State)?;
        let value =
            serde_json::to_vec(&row).map_err(|error| BrokerError::Internal(error.to_string()))?;
        let mut batch = Batch::new();
        batch.put(Keyspace::Meta, &home::key(name), &value);
        drop(store.submit(batch));
        let home_of = |row: &HomeRow| row.agreed.as_ref()?.home.clone();
        if home_of(&row) != home_of(&before) {
            self.announced.write().remove(name);
        }
        if is_moving(Some(&row)) {
            self.holding.write().insert(name.to_owned());
        }
        rows.insert(name.to_owned(), row.clone());
        self.is_used.store(true, Ordering::SeqCst);
        Ok(row)
    }

    pub(crate) async fn set_informed(&self, store: &Store) -> Result<(), BrokerError> {
        if !self.is_informed() {
            store.admit(Admit::State)?;
            let mut batch = Batch::new();
            batch.put(Keyspace::Meta, home::PREFIX, &[]);
            store.submit(batch).await?;
            self.is_informed.store(true, Ordering::SeqCst);
        }
        Ok(())
    }
}

impl State {
    /// Takes an agreed placement, unless a newer one is known. The next barrier makes it durable.
    pub(crate) fn learn_placement(&self, name: &str, new: &Placement) -> Result<(), BrokerError> {
        let homes = &self.catalog.homes;
        {
            let removing = homes.removing.lock();
            if homes.with(name, |known| known.version) >= Some(new.version) {
                return Ok(());
            }
            if removing.as_deref() == Some(name) {
                return Err(BrokerError::Busy(format!(
                    "{name} is just leaving this broker; retry"
                )));
            }
            homes.edit(&self.store, name, |row| row.agreed = Some(new.clone()))?;
        }
        if new.home.is_none() {
            homes.copies.remove(&self.store, name);
        }
        self.renew_copies(name);
        homes.changed.notify_one();
        homes.may_release.notify_one();
        // A poll that waits here must find out that the jobs now go elsewhere.
        if let Some(topic) = self.catalog.topic(name) {
            for group_topic in self.topic_queues(topic.id).group_topics() {
                group_topic.waiters.wake_all();
            }
        }
        Ok(())
    }

    /// Returns the home of a job queue, if that is another broker.
    #[inline]
    pub(crate) fn other_home(&self, name: &str) -> Option<String> {
        let read = |placement: &Placement| {
            let is_here = placement.is_served_by(&self.config.load().broker_name);
            if is_here { None } else { placement.home.clone() }
        };
        self.catalog.homes.with(name, read)?
    }

    /// Returns whether this broker has all of a job queue, and so need not ask any other.
    pub(crate) fn is_only_broker(&self, name: &str) -> bool {
        let read = |placement: &Placement| {
            placement.only_broker() == Some(self.config.load().broker_name.as_str())
        };
        self.catalog.homes.with(name, read) == Some(true)
    }

    /// Rejects the creation of a topic or group, or new messages, for a queue with another home.
    #[inline]
    pub(in crate::core) fn check_home(&self, name: &str) -> Result<(), BrokerError> {
        match self.other_home(name) {
            None => Ok(()),
            Some(home) => Err(BrokerError::NoPermission(format!(
                "the job queue {name} has its home at the broker {home}; see `waybill queue \
                 describe {}`",
                quote(name)
            ))),
        }
    }

    /// Returns whether a topic is that of an ordered job queue whose new jobs wait behind a move.
    ///
    /// They would overtake those of their order key that have yet to arrive.
    #[inline]
    pub(crate) fn holds_jobs_of(&self, topic: &TopicInfo) -> bool {
        let homes = &self.catalog.homes;
        let attributes = &topic.config.attributes;
        homes.is_used()
            && homes.holding.read().contains(&topic.config.topic_name)
            && is_queue_topic(attributes)
            && MessageType::of(attributes) != MessageType::Priority
    }
}
