//! The tables that all layers share, creation on first use, and reading the log.
//!
//! It may use only `ends`, `workers` and `ledger`. It stores no message, and changes no lease.
//!
//! - `catalog`, `attributes`, `validate`: the settings of topics and groups
//! - `homes`, `exchanges`: the brokers at which job queues live, and news from the other brokers
//! - `create`, `implicit`, `named`: topics, groups and ledgers that appear on first use
//! - `tables`, `queues`, `group_topic`, `lite`: the state of a topic, and of a group on it
//! - `waiters`, `line`, `watchers`, `limit_waiters`: waiting polls, and their wake-ups
//! - `fairness`, `readmission`: a group's use of its limits
//! - `retry_backlog`: the bound on snoozed and retrying jobs
//! - `holders`, `suspects`, `siblings`, `subscriptions`, `members`, `member_filters`,
//!   `stored_filters`, `workers`, `drains`: consumers
//! - `pools`, `exits`: the Deployments in which they run, and their containers that have failed
//! - `health`, `backoff`: those that keep failing
//! - `job_stats`, `function_stats`, `function_table`, `counters`: outcomes and times
//! - `job_index`: the index of jobs by tenant, function and cause
//! - `notes`, `undue`, `journal`, `group_copies`, `first_stored`: facts about single messages
//! - `keeping`: the messages that stay until they are finished
//! - `joins`: the jobs that wait for their children
//! - `output`: the jobs whose output is pinned
//! - `candidates`, `filter`, `positions`, `job_message`, `objects`, `floor`: reading messages
//! - `lease_clock`, `record`: a ledger's time, and its rows

pub(crate) mod attributes;
mod backoff;
pub(crate) mod candidates;
pub mod catalog;
pub(crate) mod counters;
pub(crate) mod create;
pub(crate) mod drains;
mod exchanges;
mod exits;
pub(crate) mod expired;
pub(crate) mod fairness;
pub(crate) mod filter;
pub(crate) mod first_stored;
pub(crate) mod floor;
mod function_stats;
pub(crate) mod function_table;
pub(crate) mod group_copies;
pub(crate) mod group_topic;
mod health;
pub(crate) mod holders;
pub(crate) mod homes;
mod implicit;
mod imported;
mod job_index;
pub(crate) mod job_message;
pub(crate) mod job_stats;
pub(crate) mod joins;
pub(crate) mod journal;
mod keeping;
pub(crate) mod lease_clock;
pub(crate) mod limit_waiters;
pub(crate) mod line;
pub(crate) mod lite;
pub(crate) mod member_filters;
pub(crate) mod members;
pub(crate) mod named;
pub(crate) mod notes;
pub(crate) mod objects;
pub(crate) mod output;
mod pools;
pub(crate) mod positions;
pub(crate) mod queues;
pub(crate) mod readmission;
pub(crate) mod record;
mod retry_backlog;
mod siblings;
mod stored_filters;
pub(crate) mod subscriptions;
pub(crate) mod suspects;
mod tables;
pub(crate) mod undue;
pub(crate) mod validate;
pub(crate) mod waiters;
pub(crate) mod watchers;
pub(crate) mod workers;

use std::collections::{BTreeMap, HashMap, HashSet};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::AtomicU32;

use parking_lot::{Mutex, RwLock};
use waybill_ops::address::without_brackets;
use waybill_ops::clock::Clock;
use waybill_protocol::topic::perm;

use crate::config::{BrokerConfig, EffectiveConfig};
use crate::core::ends::{AllNotes, RedriveMarks};
use crate::error::BrokerError;
use crate::metrics::Metrics;
use crate::rows::lease::CHANGE_BYTES_MAX;
use catalog::Catalog;
use drains::Drains;
use floor::RetentionFloor;
use group_copies::GroupCopies;
use group_topic::GroupTopic;
use holders::Holders;
use journal::Journal;
use lease_clock::LeaseClock;
use limit_waiters::LimitWaiters;
use members::MemberTable;
use queues::TopicQueues;
use subscriptions::Subscriptions;
use suspects::Suspects;
use waybill_store::Store;
use workers::WorkerTable;

/// The store, and the tables that all layers share.
pub struct State {
    pub(super) config: EffectiveConfig,
    clock: Arc<dyn Clock>,
    pub(super) lease_clock: LeaseClock,
    pub(super) metrics: Arc<Metrics>,
    pub(super) store: Store,
    pub(super) catalog: Catalog,
    pub(super) topics: RwLock<HashMap<u32, Arc<TopicQueues>>>,
    /// By group and topic.
    pub(super) ledgers: RwLock<BTreeMap<(u32, u32), Arc<GroupTopic>>>,
    /// Subscribed topics by group id.
    pub(super) subscribed: Mutex<HashMap<u32, Arc<Subscriptions>>>,
    pub(crate) members: Mutex<MemberTable>,
    pub(super) holders: Holders,
    pub(super) journal: Journal,
    function_budget: function_table::FunctionBudget,
    pub(super) notes: AllNotes,
    pub(super) cancelled_delays: undue::CancelledDelays,
    pub(super) joins: joins::Joins,
    pub(super) output: Mutex<output::OutputTable>,
    pub(super) suspects: Suspects,
    /// `maxRetryingMessages` while it is reached, and otherwise 0.
    retry_backlog: AtomicU32,
    pub(super) workers: Arc<WorkerTable>,
    pub(super) drains: Drains,
    pub(crate) exchanges: exchanges::Exchanges,
    pub(super) exits: exits::Exits,
    pub(super) pools: pools::Pools,
    pub(super) redrive_marks: RedriveMarks,
    pub(super) group_copies: GroupCopies,
    pub(super) floor: RetentionFloor,
    store_host: RwLock<SocketAddr>,
    pub(super) limit_waiters: LimitWaiters,
}

/// The facts about the stored leases that the tables are loaded with.
pub(super) struct StoredLeases {
    pub(super) holders: HashSet<u32>,
    /// The latest lease time in any row.
    pub(super) latest_ms: i64,
}

impl State {
    /// Loads the tables, without ledgers. `port` is embedded in message ids.
    pub(super) fn new(
        config: EffectiveConfig,
        clock: Arc<dyn Clock>,
        metrics: Arc<Metrics>,
        workers: Arc<WorkerTable>,
        port: u16,
        store: Store,
        leases: &StoredLeases,
    ) -> Result<Self, BrokerError> {
        let catalog = Catalog::load(&store)?;
        let lease_clock = LeaseClock::restore(
            Arc::clone(&clock),
            &store,
            leases.latest_ms,
            leases.holders.is_empty(),
        )?;
        let holders = Holders::load(&store, &leases.holders)?;
        let topic_ids = catalog.topics().iter().map(|topic| topic.id).collect();
        let store_host = RwLock::new(store_host(&config.load(), port));
        Ok(Self {
            journal: Journal::new(lease_clock.now()),
            function_budget: function_table::FunctionBudget::default(),
            redrive_marks: RedriveMarks::load(&store, &topic_ids)?,
            output: Mutex::new(output::OutputTable::load(&store)?),
            notes: AllNotes::default(),
            cancelled_delays: undue::CancelledDelays::default(),
            joins: joins::Joins::default(),
            config,
            clock,
            lease_clock,
            metrics,
            store,
            catalog,
            holders,
            store_host,
            topics: RwLock::default(),
            ledgers: RwLock::default(),
            subscribed: Mutex::default(),
            members: Mutex::default(),
            suspects: Suspects::default(),
            retry_backlog: AtomicU32::new(0),
            workers,
            drains: Drains::default(),
            exits: exits::Exits::default(),
            pools: pools::Pools::default(),
            group_copies: GroupCopies::default(),
            floor: RetentionFloor::default(),
            limit_waiters: LimitWaiters::default(),
            exchanges: exchanges::Exchanges::default(),
        })
    }

    /// Returns the state of every group on every topic.
    pub(super) fn all_group_topics(&self) -> Vec<Arc<GroupTopic>> {
        self.ledgers.read().values().cloned().collect()
    }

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
        *self.store_host.write() = store_host(&self.config.load(), port);
    }

    /// Returns the lease time, which measures all durations and ignores wall-clock jumps.
    pub fn now(&self) -> i64 {
        self.lease_clock.now()
    }

    /// Returns a time that, unlike lease time, goes on while the process is frozen.
    pub(in crate::core) fn steady_ms(&self) -> i64 {
        self.clock.steady_ms()
    }

    /// Returns the wall time in milliseconds since 1970, used for store times and due times.
    pub(crate) fn date(&self) -> i64 {
        self.clock.wall_ms()
    }

    /// Returns the most lease rows that one atomic batch can change.
    pub(super) fn rows_max(&self) -> usize {
        usize::try_from(self.store.batch_bytes_max() / 2 / CHANGE_BYTES_MAX).unwrap_or(usize::MAX)
    }

    /// Returns the lease rows per batch for splittable changes: few enough to fit on a full disk.
    pub(super) fn rows_at_once(&self) -> usize {
        let fit = self.store.batch_bytes_max() / 32 / CHANGE_BYTES_MAX;
        usize::try_from(fit).unwrap_or(usize::MAX).max(1)
    }

    /// Returns the payload bytes allowed per batch, leaving space for metadata.
    pub(super) fn payload_bytes_max(&self) -> usize {
        usize::try_from(self.store.batch_bytes_max() / 8 * 7).unwrap_or(usize::MAX)
    }

    /// Checks that the broker accepts messages, and returns the maximum body size in bytes.
    pub(super) fn may_send(&self) -> Result<usize, BrokerError> {
        let config = self.config.load();
        if config.permission() & perm::WRITE != 0 {
            return Ok(config.max_message_size);
        }
        Err(BrokerError::NoPermission(format!(
            "the broker[{}] sending message is forbidden",
            config.broker_name
        )))
    }
}

/// Returns the address for message ids, which have no space for a host name.
fn store_host(config: &BrokerConfig, bound_port: u16) -> SocketAddr {
    let ip = without_brackets(&config.broker_host).parse();
    let ip = ip.unwrap_or(IpAddr::V4(Ipv4Addr::LOCALHOST));
    SocketAddr::new(ip, config.port_to_announce(bound_port))
}
