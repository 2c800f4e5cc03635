//! Messages, topics, groups and leases on top of the store, with one folder per feature.
//!
//! Every change updates memory first and submits its batch under the same lock, so the log has the
//! order of the changes. A response waits for its batch. If a batch fails, [`crate::Broker`]
//! discards the core and rebuilds it from the store, so no change ever needs undoing.

pub mod append;
pub(crate) mod inspect;
pub mod ledger;
pub(crate) mod manage;
mod open;
pub(crate) mod receive;
pub mod retention;
pub(crate) mod settle;
pub mod state;

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;

use parking_lot::{Mutex, RwLock};
use tokio_util::sync::CancellationToken;
use waybill_ops::clock::Clock;

pub(crate) use append::deduplication::claims::Claim;
pub use append::delay::deliver::DeliveryStep;
pub use append::send::{OutgoingMessage, Send, SendOutcome};
pub use append::transactions::{EndTransaction, TransactionCheck};
pub use inspect::counts::QueueStats;
pub use inspect::leases::LeaseQuery;
pub use inspect::lookup::ParkedMatch;
pub use inspect::query::{Match, MessageSelector, Query, QueryAnswer};
pub use ledger::DeliveryRef;
pub(crate) use manage::cancel::JobSelector;
pub use manage::redrive::Redrive;
pub use manage::reset::{Reset, ResetTo};
pub(crate) use manage::transfer::TRANSFER_HOLDER;
pub(crate) use open::store_options;
pub use receive::pop::notification::Notice;
pub use receive::pop::{DeliveredMessage, Pop, PopAnswer};
pub(crate) use receive::pull::{Pull, PullMode, PullStatus};
pub use retention::unread::UnreadCount;
pub use settle::forward::Forward;
pub use settle::send_back::SendBack;
pub(crate) use state::filter::Filter;

use crate::config::EffectiveConfig;
use crate::error::BrokerError;
use crate::metrics::Metrics;
use crate::rows::group::GroupInfo;
use crate::rows::lease::CHANGE_BYTES_MAX;
use crate::rows::topic::TopicInfo;
use append::delay::deliver::Delays;
use append::delay::recall_key::RecallKey;
use append::transactions::state::Transactions;
use ledger::Ledger;
use receive::limits::Limits;
use settle::last_attempts::LastAttempts;
use state::catalog::Catalog;
use state::floor::RetentionFloor;
use state::group_copies::GroupCopies;
use state::group_topic::GroupTopic;
use state::holders::Holders;
use state::journal::Journal;
use state::lease_clock::LeaseClock;
use state::queues::TopicQueues;
use state::redrive_marks::RedriveMarks;
use state::subscriptions::Subscriptions;
use state::suspects::Suspects;
use waybill_store::Store;

/// The state of a broker, in memory and on disk.
///
/// # Lock order
///
/// Code that needs several locks takes them in this order:
///
/// 1. the limits of a group, then the set of groups with suspects
/// 2. ledgers, by group id and then topic id
/// 3. the catalog writer
/// 4. transactions
/// 5. redrive marks
/// 6. queue counters, by topic id and then queue
/// 7. the lite topics of a parent, then the state of one lite group
///
/// The timer's lock is never combined with any of these. The lookup maps are locked only briefly;
/// among them, `ledgers` comes before `subscribed` and `topics`. The broker's table of liveness may
/// be locked under any of these, and its holder takes none of them.
pub struct Core {
    config: EffectiveConfig,
    clock: Arc<dyn Clock>,
    lease_clock: LeaseClock,
    metrics: Arc<Metrics>,
    store: Store,
    catalog: Catalog,
    topics: RwLock<HashMap<u32, Arc<TopicQueues>>>,
    ledgers: RwLock<HashMap<(u32, u32), Arc<GroupTopic>>>,
    /// Subscribed topics by group id.
    subscribed: Mutex<HashMap<u32, Arc<Subscriptions>>>,
    holders: Holders,
    journal: Journal,
    notes: state::notes::JobNotes,
    job_names: inspect::job_names::JobNames,
    delays: Delays,
    last_attempts: LastAttempts,
    suspects: Suspects,
    pub(crate) limits: Limits,
    pub(crate) recall_key: RecallKey,
    redrive_marks: RedriveMarks,
    group_copies: GroupCopies,
    floor: RetentionFloor,
    claims: Arc<append::deduplication::claims::Claims>,
    admission: append::admission::Admission,
    /// Open transactions and recent decisions.
    transactions: Mutex<Transactions>,
    /// Locked for the whole of a transfer, before any other lock.
    transferring: tokio::sync::Mutex<()>,
    polls: Arc<AtomicUsize>,
    /// Whether the store had rows of [`crate::rows::offset`] at the start. None is ever added.
    has_legacy_offsets: bool,
    store_host: RwLock<SocketAddr>,
    stop: CancellationToken,
}

impl Core {
    /// Returns the store.
    pub fn store(&self) -> &Store {
        &self.store
    }

    /// Returns the catalog of topics and groups.
    pub fn catalog(&self) -> &Catalog {
        &self.catalog
    }

    /// Returns the address embedded in message ids.
    pub(crate) fn store_host(&self) -> SocketAddr {
        *self.store_host.read()
    }

    /// Derives that address anew from the configuration and the port that the broker listens on.
    pub(crate) fn set_port(&self, port: u16) {
        *self.store_host.write() = open::store_host(&self.config.load(), port);
    }

    /// Returns the lease time, which measures all durations and ignores wall-clock jumps.
    pub fn now(&self) -> i64 {
        self.lease_clock.now()
    }

    /// Returns the wall time in milliseconds since 1970, used for store times and due times.
    pub(crate) fn date(&self) -> i64 {
        self.clock.wall_ms()
    }

    /// Returns the most lease rows that one atomic batch can change.
    fn rows_max(&self) -> usize {
        usize::try_from(self.store.batch_bytes_max() / 2 / CHANGE_BYTES_MAX).unwrap_or(usize::MAX)
    }

    /// Returns the lease rows per batch for splittable changes: few enough to fit on a full disk.
    fn rows_at_once(&self) -> usize {
        let fit = self.store.batch_bytes_max() / 32 / CHANGE_BYTES_MAX;
        usize::try_from(fit).unwrap_or(usize::MAX).max(1)
    }

    /// Returns the payload bytes allowed per batch, leaving space for metadata.
    fn payload_bytes_max(&self) -> usize {
        usize::try_from(self.store.batch_bytes_max() / 8 * 7).unwrap_or(usize::MAX)
    }

    /// Ends all waiting polls and makes later ones return immediately.
    pub(crate) fn stop_polls(&self) {
        self.stop.cancel();
    }

    /// Resolves once [`Core::stop_polls`] has been called.
    pub(crate) async fn polls_stopped(&self) {
        self.stop.cancelled().await;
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

    /// Returns a group's state on a topic, if the group has ever read the topic or names it.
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
        // Deletion removes the catalog entry first and closes ledgers afterwards. A ledger opened
        // in between would redeliver everything.
        if self.catalog.topic_by_id(topic.id).is_none() {
            return Err(BrokerError::TopicNotFound(topic.config.topic_name.clone()));
        }
        if self.catalog.group(&group.config.group_name).is_none_or(|now| now.id != group.id) {
            return Err(BrokerError::GroupNotFound(group.config.group_name.clone()));
        }
        if ledgers.len() >= crate::limits::LEDGERS_MAX {
            return Err(BrokerError::Busy(format!(
                "{} group subscriptions are open, which is the limit; delete unused groups",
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

    /// Returns a group's state on each topic, in lock order.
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
