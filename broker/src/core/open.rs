//! Restores the core from the store.

use std::collections::{HashMap, HashSet};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;

use parking_lot::{Mutex, RwLock};
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};
use waybill_ops::address::without_brackets;
use waybill_ops::clock::Clock;

use super::Core;
use super::append::delay::deliver::Delays;
use super::append::delay::recall_key::RecallKey;
use super::inspect::job_names::JobNames;
use super::ledger::{LaneRow, Lease, Ledger, Progress};
use super::receive::limits::Limits;
use super::settle::last_attempts::LastAttempts;
use super::state::catalog::Catalog;
use super::state::floor::RetentionFloor;
use super::state::group_copies::GroupCopies;
use super::state::group_topic::GroupTopic;
use super::state::holders::Holders;
use super::state::journal::Journal;
use super::state::lease_clock::LeaseClock;
use super::state::notes::JobNotes;
use super::state::redrive_marks::RedriveMarks;
use super::state::suspects::Suspects;
use crate::config::{BrokerConfig, EffectiveConfig, FlushDiskType};
use crate::error::BrokerError;
use crate::metrics::Metrics;
use crate::rows::lane::read_lane;
use crate::rows::lease::{lease_key, progress_key, read_lease, read_progress};
use waybill_store::{Flush, Keyspace, Options, Store};

#[derive(Default)]
struct LedgerRows {
    progress: Vec<(u32, Progress)>,
    leases: Vec<(u32, u64, Lease)>,
    lanes: Vec<(u32, LaneRow)>,
    /// Queues with an interrupted reset.
    being_reset: Vec<(u32, Progress)>,
    /// Remaining leases that those resets voided.
    void: Vec<(u32, u64)>,
}

impl Core {
    /// Opens the store and restores all state. `port` is embedded in message ids.
    ///
    /// # Errors
    /// The store is locked, damaged or unreadable, or has rows of a newer version.
    pub fn open(
        effective_config: EffectiveConfig,
        clock: Arc<dyn Clock>,
        metrics: Arc<Metrics>,
        port: u16,
        options: Options,
    ) -> Result<Self, BrokerError> {
        let config = effective_config.load_full();
        let store = Store::open(options)?;
        let catalog = Catalog::load(&store)?;
        let mut rows: HashMap<(u32, u32), LedgerRows> = HashMap::new();
        for (key, value) in store.scan(Keyspace::Progress, &[])? {
            let row = read_progress(&key, &value)
                .map_err(|error| BrokerError::Internal(error.to_string()))?;
            let of_ledger = rows.entry((row.group, row.topic)).or_default();
            of_ledger.progress.push((row.queue, row.progress));
            if row.being_reset {
                of_ledger.being_reset.push((row.queue, row.progress));
            }
        }
        let mut holders = HashSet::new();
        for (key, value) in store.scan(Keyspace::Lease, &[])? {
            let row = read_lease(&key, &value)
                .map_err(|error| BrokerError::Internal(error.to_string()))?;
            let of_ledger = rows.entry((row.group, row.topic)).or_default();
            if of_ledger.being_reset.iter().any(|(queue, _)| *queue == row.queue) {
                of_ledger.void.push((row.queue, row.offset));
                continue;
            }
            holders.insert(row.lease.holder);
            of_ledger.leases.push((row.queue, row.offset, row.lease));
        }
        for (key, value) in store.scan(Keyspace::Lane, &[])? {
            let ([group, topic, queue], row) = read_lane(&key, &value)
                .map_err(|error| BrokerError::Internal(error.to_string()))?;
            rows.entry((group, topic)).or_default().lanes.push((queue, row));
        }
        let lease_clock =
            LeaseClock::restore(Arc::clone(&clock), &store, latest_ms(&rows), holders.is_empty())?;
        let holders = Holders::load(&store, &holders)?;
        let recall_key = RecallKey::load(&store)?;
        let delays = Delays::new(config.timer_precision_ms);
        let redrive_marks =
            RedriveMarks::load(&store, &catalog.topics().iter().map(|topic| topic.id).collect())?;
        let transactions = Mutex::new(super::append::transactions::restore(&config, &store)?);
        let has_legacy_offsets = !store.range(Keyspace::Offset, &[], &[], 1)?.is_empty();
        let core = Self {
            store_host: RwLock::new(store_host(&config, port)),
            config: effective_config,
            clock,
            journal: Journal::new(lease_clock.now()),
            notes: JobNotes::load(&store)?,
            job_names: JobNames::default(),
            lease_clock,
            metrics,
            store,
            catalog,
            topics: RwLock::default(),
            ledgers: RwLock::default(),
            subscribed: Mutex::default(),
            holders,
            delays,
            last_attempts: LastAttempts::default(),
            suspects: Suspects::default(),
            limits: Limits::default(),
            recall_key,
            redrive_marks,
            group_copies: GroupCopies::default(),
            floor: RetentionFloor::default(),
            claims: Arc::default(),
            admission: Default::default(),
            transactions,
            transferring: tokio::sync::Mutex::default(),
            polls: Arc::new(AtomicUsize::new(0)),
            has_legacy_offsets,
            stop: CancellationToken::new(),
        };
        core.update_admission(None);
        core.adopt(rows);
        core.restore_late_acks();
        core.open_named_topics();
        core.restore_lite()?;
        core.prolong_restored_leases();
        core.save_lease_clock(false);
        Ok(core)
    }

    fn adopt(&self, rows: HashMap<(u32, u32), LedgerRows>) {
        let groups: HashMap<u32, _> =
            self.catalog.groups().into_iter().map(|group| (group.id, group)).collect();
        let topics: HashSet<u32> = self.catalog.topics().iter().map(|topic| topic.id).collect();
        let (mut ledgers, mut leases) = (0, 0);
        for ((group, topic), rows) in rows {
            let (Some(info), true) = (groups.get(&group), topics.contains(&topic)) else {
                self.sweep(group, topic, &rows);
                continue;
            };
            ledgers += 1;
            leases += rows.leases.len();
            if !rows.being_reset.is_empty() {
                info!(
                    group,
                    topic,
                    leases = rows.void.len(),
                    "completing an interrupted offset reset"
                );
                // No need to wait: every later write to this ledger follows it in the log.
                drop(self.end_reset(group, topic, rows.void.into_iter(), &rows.being_reset));
            }
            let mut ledger =
                Ledger::restore(info.config.consume_message_orderly, rows.progress, rows.leases);
            let void_lanes = ledger.restore_lanes(rows.lanes);
            if ledger.has_suspects() {
                self.suspects.add(group);
            }
            let group_topic =
                Arc::new(GroupTopic::new(info, topic, ledger, self.subscribed_by(group)));
            drop(self.submit_if_any(&group_topic, &void_lanes));
            self.reschedule_last_attempts(&group_topic, info);
            self.topic_queues(topic).add_group_topic(Arc::clone(&group_topic));
            self.ledgers.write().insert((group, topic), group_topic);
        }
        info!(topics = topics.len(), groups = groups.len(), ledgers, leases, "state restored");
    }
}

impl Core {
    /// Deletes rows left by a pop that raced with a deletion. This is safe as ids are never reused.
    fn sweep(&self, group: u32, topic: u32, rows: &LedgerRows) {
        let progress = rows.progress.iter().map(|(queue, _)| progress_key(group, topic, *queue));
        let leases = rows
            .leases
            .iter()
            .map(|(queue, offset, _)| (*queue, *offset))
            .chain(rows.void.iter().copied());
        let leases: Vec<_> =
            leases.map(|(queue, offset)| lease_key(group, topic, queue, offset)).collect();
        warn!(group, topic, leases = leases.len(), "removing rows of a deleted group or topic");
        self.store.clean_up(Keyspace::Progress, progress);
        self.store.clean_up(Keyspace::Lease, leases);
        let lanes = rows.lanes.iter().map(|(queue, row)| row.key(group, topic, *queue));
        self.store.clean_up(Keyspace::Lane, lanes);
    }
}

/// Returns the address for message ids, which have no space for a host name.
pub(super) fn store_host(config: &BrokerConfig, bound_port: u16) -> SocketAddr {
    let ip = without_brackets(&config.broker_host).parse();
    let ip = ip.unwrap_or(IpAddr::V4(Ipv4Addr::LOCALHOST));
    SocketAddr::new(ip, config.port_to_announce(bound_port))
}

/// Returns the latest lease time in these rows.
fn latest_ms(rows: &HashMap<(u32, u32), LedgerRows>) -> i64 {
    let leases = rows.values().flat_map(|rows| &rows.leases).map(|(_, _, lease)| lease.pop_time_ms);
    let floors =
        rows.values().flat_map(|rows| &rows.progress).map(|(_, progress)| progress.pop_floor_ms);
    leases.chain(floors).max().unwrap_or(0)
}

/// Derives the store's options from the broker's configuration.
pub(crate) fn store_options(config: &BrokerConfig) -> Options {
    Options {
        flush: match config.flush_disk_type {
            FlushDiskType::Sync => Flush::Sync,
            FlushDiskType::Async => Flush::Async,
        },
        segment_bytes: config.mapped_file_size_commit_log,
        index_checkpoint_bytes: config.index_checkpoint_bytes,
        verify_bytes: config.verify_log_bytes_at_start,
        refused_is_fatal: true,
        ..Options::new(&config.store_path_root_dir)
    }
}
