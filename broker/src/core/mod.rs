//! The core: store, catalog and ledgers put together. It knows messages, topics, groups and leases, and nothing of sockets.
//!
//! Memory is changed first, under the lock of what is changed, and the batch is submitted under that same lock; so the order
//! in the log is the order of the changes. An answer waits for its batch. If a batch fails, the whole core is thrown away and
//! built again from the store (see [`crate::Broker`]), so nothing ever has to be undone.

mod dead_letters;
pub mod delay;
pub mod delivery;
mod inspect;
mod open;
pub mod retention;
pub mod topics;
pub mod transactions;

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;

use parking_lot::{Mutex, RwLock};
use tokio_util::sync::CancellationToken;
use waybill_ops::clock::Clock;

pub use dead_letters::forward::Forward;
pub use dead_letters::redrive::Redrive;
pub use delay::deliver::DeliveryStep;
pub use delivery::ack::ChangeEntry;
pub use delivery::ledger::DeliveryRef;
pub use delivery::notification::Notice;
pub use delivery::pop::{DeliveredMessage, Pop, PopAnswer};
pub use delivery::reset::{Reset, ResetTo};
pub use delivery::send_back::SendBack;
pub use inspect::counts::QueueStats;
pub use inspect::leases::LeaseQuery;
pub use inspect::query::{Match, MessageSelector, Query, QueryAnswer};
pub(crate) use open::store_options;
pub use retention::unread::UnreadCount;
pub use topics::send::{OutgoingMessage, Send, SendOutcome};
pub use transactions::{EndTransaction, TransactionCheck};

use crate::config::EffectiveConfig;
use crate::error::BrokerError;
use crate::metrics::Metrics;
use crate::rows::group::GroupInfo;
use crate::rows::lease::CHANGE_BYTES_MAX;
use crate::rows::topic::TopicInfo;
use crate::store::Store;
use dead_letters::last_attempts::LastAttempts;
use dead_letters::marks::RedriveMarks;
use delay::deliver::Delays;
use delay::recall_key::RecallKey;
use delivery::group_topic::GroupTopic;
use delivery::holders::Holders;
use delivery::lease_clock::LeaseClock;
use delivery::ledger::Ledger;
use delivery::subscriptions::Subscriptions;
use delivery::suspects::Suspects;
use retention::floor::RetentionFloor;
use topics::catalog::Catalog;
use topics::queues::TopicQueues;
use transactions::state::Transactions;

/// Everything a broker knows, in memory and on disk.
pub struct Core {
    config: EffectiveConfig,
    clock: Arc<dyn Clock>,
    lease_clock: LeaseClock,
    metrics: Arc<Metrics>,
    store: Store,
    catalog: Catalog,
    topics: RwLock<HashMap<u32, Arc<TopicQueues>>>,
    ledgers: RwLock<HashMap<(u32, u32), Arc<GroupTopic>>>,
    /// By group; locked within `ledgers`.
    subscribed: Mutex<HashMap<u32, Arc<Subscriptions>>>,
    holders: Holders,
    delays: Delays,
    last_attempts: LastAttempts,
    suspects: Suspects,
    pub(crate) recall_key: RecallKey,
    redrive_marks: RedriveMarks,
    floor: RetentionFloor,
    /// Locked before the counters of queues and after the catalog's writer.
    transactions: Mutex<Transactions>,
    polls: Arc<AtomicUsize>,
    store_host: SocketAddr,
    stop: CancellationToken,
}

impl Core {
    /// The store below.
    pub fn store(&self) -> &Store {
        &self.store
    }

    /// The topics and groups.
    pub fn catalog(&self) -> &Catalog {
        &self.catalog
    }

    /// The address inside message ids.
    pub(crate) fn store_host(&self) -> SocketAddr {
        self.store_host
    }

    /// Lease time, by which everything is measured that lasts: it passes whatever becomes of the machine's date.
    pub(crate) fn now(&self) -> i64 {
        self.lease_clock.now()
    }

    /// The date, milliseconds since 1970: when messages are stored and due.
    pub(crate) fn date(&self) -> i64 {
        self.clock.wall_ms()
    }

    /// Rows of leases that one batch may change, where it has to be one.
    fn rows_max(&self) -> usize {
        usize::try_from(self.store.batch_bytes_max() / 2 / CHANGE_BYTES_MAX).unwrap_or(usize::MAX)
    }

    /// Rows of leases that go into one batch, where they need not be one: so many have room on a full disk, too.
    fn rows_at_once(&self) -> usize {
        let fit = self.store.batch_bytes_max() / 32 / CHANGE_BYTES_MAX;
        usize::try_from(fit).unwrap_or(usize::MAX).max(1)
    }

    /// Bytes of messages that one batch may have, which leaves room for what is said of them.
    fn payload_bytes_max(&self) -> usize {
        usize::try_from(self.store.batch_bytes_max() / 8 * 7).unwrap_or(usize::MAX)
    }

    /// Ends every waiting poll; later ones end at once.
    pub(crate) fn stop_polls(&self) {
        self.stop.cancel();
    }

    fn topic(&self, name: &str) -> Result<Arc<TopicInfo>, BrokerError> {
        self.catalog.topic(name).ok_or_else(|| BrokerError::TopicNotFound(name.to_owned()))
    }

    fn group(&self, name: &str) -> Result<Arc<GroupInfo>, BrokerError> {
        self.catalog.group(name).ok_or_else(|| BrokerError::GroupNotFound(name.to_owned()))
    }

    fn topic_queues(&self, id: u32) -> Arc<TopicQueues> {
        if let Some(queues) = self.topics.read().get(&id) {
            return Arc::clone(queues);
        }
        Arc::clone(self.topics.write().entry(id).or_insert_with(|| Arc::new(TopicQueues::new(id))))
    }

    /// The ledger of a group on a topic, if that group ever read it.
    fn find_group_topic(&self, group: u32, topic: u32) -> Option<Arc<GroupTopic>> {
        self.ledgers.read().get(&(group, topic)).cloned()
    }

    fn open_group_topic(
        &self,
        group: &GroupInfo,
        topic: &TopicInfo,
    ) -> Result<Arc<GroupTopic>, BrokerError> {
        if let Some(ledger) = self.find_group_topic(group.id, topic.id) {
            return Ok(ledger);
        }
        let mut ledgers = self.ledgers.write();
        if let Some(ledger) = ledgers.get(&(group.id, topic.id)) {
            return Ok(Arc::clone(ledger));
        }
        // Whoever deletes one of them takes it from the catalog first and then closes its ledgers. A new one would deliver everything again.
        if self.catalog.topic_by_id(topic.id).is_none() {
            return Err(BrokerError::TopicNotFound(topic.config.topic_name.clone()));
        }
        if self.catalog.group(&group.config.group_name).is_none_or(|now| now.id != group.id) {
            return Err(BrokerError::GroupNotFound(group.config.group_name.clone()));
        }
        if ledgers.len() >= crate::limits::LEDGERS_MAX {
            return Err(BrokerError::Busy(format!(
                "{} groups on topics are open, no more are taken",
                crate::limits::LEDGERS_MAX
            )));
        }
        let ordered = group.config.consume_message_orderly;
        let subscribed = self.subscribed_by(group.id);
        let fresh = Arc::new(GroupTopic::new(group, topic.id, Ledger::new(ordered), subscribed));
        ledgers.insert((group.id, topic.id), Arc::clone(&fresh));
        self.topic_queues(topic.id).add_group_topic(Arc::clone(&fresh));
        Ok(fresh)
    }

    /// The ledgers of a group, in the order of locks.
    fn group_topics_of(&self, group: u32) -> Vec<Arc<GroupTopic>> {
        let mut group_topics: Vec<_> = self
            .ledgers
            .read()
            .values()
            .filter(|group_topic| group_topic.group == group)
            .cloned()
            .collect();
        group_topics.sort_by_key(|group_topic| group_topic.topic);
        group_topics
    }
}
