//! Restores the core from the store.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use tracing::{info, warn};
use waybill_ops::clock::Clock;

use super::Core;
use super::append::Appender;
use super::inspect::Inspector;
use super::ledger::{LaneRow, Lease, Ledger, QueuePosition};
use super::manage::Manager;
use super::manage::transfer::TRANSFER_HOLDER;
use super::receive::Receiver;
use super::retention::Retainer;
use super::schedules::Schedules;
use super::settle::Settler;
use super::state::group_topic::GroupTopic;
use super::state::workers::WorkerTable;
use super::state::{State, StoredLeases};
use crate::config::{BrokerConfig, EffectiveConfig, FlushDiskType};
use crate::error::BrokerError;
use crate::metrics::Metrics;
use crate::rows::format;
use crate::rows::lane::read_lane;
use crate::rows::lease::{
    LeaseRow, lease_key, progress_key, read_lease, read_progress, write_lease,
};
use crate::rows::stranded::{STRANDED, StrandedLease};
use waybill_store::{Batch, Flush, FormatVersion, Keyspace, Options, Store};

/// More than a pop time from before the start can be ahead of the clock.
const POP_AHEAD_MS: i64 = 60_000;
/// Leases are read in pages, so that a start needs little more memory than they do.
const LEASES_PER_PAGE: usize = 16_384;
/// So many rows fit into the smallest segment.
const LEASES_PER_BATCH: usize = 1_024;

#[derive(Default)]
struct LedgerRows {
    progress: Vec<(u32, QueuePosition)>,
    leases: Vec<(u32, u64, Lease)>,
    lanes: Vec<(u32, LaneRow)>,
    /// Queues with an interrupted reset.
    being_reset: Vec<(u32, QueuePosition)>,
    /// Remaining leases that those resets voided.
    void: Vec<(u32, u64)>,
}

impl Core {
    /// Opens the store and restores all state. `port` is embedded in message ids.
    ///
    /// # Errors
    /// The store is locked, damaged or unreadable, or has rows of a newer version.
    pub(crate) fn open(
        config: EffectiveConfig,
        clock: Arc<dyn Clock>,
        metrics: Arc<Metrics>,
        workers: Arc<WorkerTable>,
        port: u16,
        options: Options,
    ) -> Result<Self, BrokerError> {
        let store = Store::open(options)?;
        let version = store.stated_format()?;
        let is_from_backup = store.is_just_restored();
        let mut rows: HashMap<(u32, u32), LedgerRows> = HashMap::new();
        for (key, value) in store.scan(Keyspace::Progress, &[])? {
            if key == FormatVersion::ROW_KEY {
                continue;
            }
            let row = read_progress(&key, &value)
                .map_err(|error| BrokerError::Internal(error.to_string()))?;
            let of_ledger = rows.entry((row.group, row.topic)).or_default();
            of_ledger.progress.push((row.queue, row.progress));
            if row.being_reset {
                of_ledger.being_reset.push((row.queue, row.progress));
            }
        }
        let mut holders = HashSet::new();
        let mut in_doubt = Vec::new();
        for page in store.pages(Keyspace::Lease, LEASES_PER_PAGE) {
            for (key, value) in page? {
                let mut row = read_lease(&key, &value)
                    .map_err(|error| BrokerError::Internal(error.to_string()))?;
                if is_from_backup && let Some(lease) = row.lease.after_restore() {
                    row.lease = lease;
                    in_doubt.push(row);
                }
                let of_ledger = rows.entry((row.group, row.topic)).or_default();
                if of_ledger.being_reset.iter().any(|(queue, _)| *queue == row.queue) {
                    of_ledger.void.push((row.queue, row.offset));
                    continue;
                }
                holders.insert(row.lease.holder);
                of_ledger.leases.push((row.queue, row.offset, Lease::restore(row.lease)));
            }
        }
        save_leases(&store, &in_doubt);
        for (key, value) in store.scan(Keyspace::Lane, &[])? {
            let ([group, topic, queue], row) = read_lane(&key, &value)
                .map_err(|error| BrokerError::Internal(error.to_string()))?;
            rows.entry((group, topic)).or_default().lanes.push((queue, row));
        }
        let mut stranded = Vec::new();
        for (key, value) in store.scan(Keyspace::Meta, STRANDED)? {
            stranded.extend(StrandedLease::decode(&key, &value));
        }
        holders.extend(stranded.iter().map(|it| it.lease.holder));
        let leases = StoredLeases { holders, latest_ms: latest_ms(&rows) };
        let state = Arc::new(State::new(config, clock, metrics, workers, port, store, &leases)?);
        let append = Arc::new(Appender::new(&state)?);
        let settle = Arc::new(Settler::new(&state, &append));
        let receive = Arc::new(Receiver::new(&state, &settle)?);
        let inspect = Arc::new(Inspector::new(&state, &append, &receive));
        let retention = Arc::new(Retainer::new(&state, &append, &settle));
        let manage =
            Arc::new(Manager::new(&state, &append, &settle, &receive, &inspect, &retention));
        let schedules = Schedules::load(&state)?;
        let core = Self { state, append, settle, receive, inspect, retention, manage, schedules };
        core.retention.update_admission(None);
        core.adopt(rows);
        // A repair can save a setting and lose the row with the version.
        if version < FormatVersion::NEWEST && core.has_newer_settings() {
            core.state.store.require_format();
        }
        core.state.restore_notes()?;
        core.state.restore_marks()?;
        core.state.restore_cancelled_delays()?;
        core.state.restore_joins()?;
        core.state.count_retry_backlog();
        core.state.open_named_topics();
        core.state.restore_lite()?;
        core.state.restore_filters()?;
        core.settle.prolong_restored_leases();
        core.manage.restore_doubts()?;
        for copy in &mut stranded {
            copy.lease.own_attempts = core.state.own_attempts(copy.job);
        }
        // The death of a transfer would be blamed on its messages.
        core.settle.restore_workers(stranded, TRANSFER_HOLDER);
        core.settle.restore_timed_attempts();
        core.state.save_lease_clock(false);
        Ok(core)
    }

    fn has_newer_settings(&self) -> bool {
        let catalog = &self.state.catalog;
        catalog.topics().iter().any(|topic| format::is_raised_by(&topic.config.attributes))
            || catalog.groups().iter().any(|group| format::is_raised_by(&group.config.attributes))
    }

    fn adopt(&self, rows: HashMap<(u32, u32), LedgerRows>) {
        let groups: HashMap<u32, _> =
            self.state.catalog.groups().into_iter().map(|group| (group.id, group)).collect();
        let topics: HashSet<u32> =
            self.state.catalog.topics().iter().map(|topic| topic.id).collect();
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
                drop(self.manage.end_reset(group, topic, rows.void.into_iter(), &rows.being_reset));
            }
            let mut ledger =
                Ledger::restore(info.config.consume_message_orderly, rows.progress, rows.leases);
            let void_lanes = ledger.restore_lanes(rows.lanes);
            if ledger.has_suspects() {
                self.state.suspects.add(group);
            }
            let notes = self.state.notes.open(group, topic);
            notes.expect_late_acks(self.state.now() + POP_AHEAD_MS);
            let group_topic = Arc::new(GroupTopic::new(
                info,
                topic,
                ledger,
                self.state.subscribed_by(group),
                notes,
            ));
            drop(self.settle.submit_if_any(&group_topic, &void_lanes));
            self.settle.reschedule_last_attempts(&group_topic, info);
            self.state.topic_queues(topic).add_group_topic(Arc::clone(&group_topic));
            self.state.ledgers.write().insert((group, topic), group_topic);
        }
        info!(topics = topics.len(), groups = groups.len(), ledgers, leases, "state restored");
    }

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
        self.state.store.clean_up(Keyspace::Progress, progress);
        self.state.store.clean_up(Keyspace::Lease, leases);
        let lanes = rows.lanes.iter().map(|(queue, row)| row.key(group, topic, *queue));
        self.state.store.clean_up(Keyspace::Lane, lanes);
    }
}

fn save_leases(store: &Store, rows: &[LeaseRow]) {
    for rows in rows.chunks(LEASES_PER_BATCH) {
        let mut batch = Batch::new();
        for row in rows {
            let mut value = Vec::new();
            write_lease(&row.lease, &mut value);
            let key = lease_key(row.group, row.topic, row.queue, row.offset);
            batch.put(Keyspace::Lease, &key, &value);
        }
        // No need to wait: every later write follows it in the log.
        drop(store.submit(batch));
    }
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
