//! Runs the ledger's picker under its lock, with the group's work source, and submits the leases.

use std::sync::atomic::Ordering;

use bytes::Bytes;
use tracing::warn;
use waybill_ops::budget::{Charge, MEMORY, SMALL_BYTES};
use waybill_protocol::internal::job_queue::is_queue_group;
use waybill_protocol::internal::sessions::Siblings;
use waybill_schedule::Shortfall;
use waybill_store::{Admit, Batch, Commit, Entry, StoreError};

use super::Receiver;
use super::lite::source::LiteSource;
use crate::core::ledger::{
    Allowance, HolderLoad, LITE_QUEUE, LeaseTerms, LeasedBatch, Mode, PickRequest, Precedence,
};
use crate::core::settle::dead_letters::{PendingCommit, letters};
use crate::core::settle::expiry::expired_letters;
use crate::core::state::candidates::{LogCandidates, ResolvedPop};
use crate::core::state::expired::ExpiredJobs;
use crate::core::state::fairness::fairness;
use crate::core::state::filter::Filter;
use crate::core::state::lite::is_bound;
use crate::core::state::record::record_changes;
use crate::error::BrokerError;

/// Maximum number of messages examined before a pick yields the ledger's lock.
const SCAN_MAX: usize = 800;
/// Interval between warnings about the in-flight limit, per group and topic.
const LIMIT_LOGGED_EVERY_MS: i64 = 60_000;

/// The caller's part of a [`PickRequest`].
#[derive(Clone, Copy)]
pub(in crate::core) struct Demand<'a> {
    pub(in crate::core) mode: Mode,
    pub(in crate::core) client: Option<&'a str>,
    pub(in crate::core) max: usize,
    pub(in crate::core) bytes_max: usize,
    /// The holder is filled in here.
    pub(in crate::core) terms: LeaseTerms,
    pub(in crate::core) precedence: Precedence,
    /// See [`PickRequest::has_waited`].
    pub(in crate::core) has_waited: bool,
    /// The epoch in which the sidecar has counted the client's leases.
    pub(in crate::core) slot_epoch: Option<u64>,
    /// Whether to read all lite topics, and not only those that the client subscribes to.
    pub(in crate::core) reads_all_lite: bool,
    /// Whether the caller sets a timer for [`Pick::next_deadline_ms`] if it gets nothing.
    pub(in crate::core) arms_timer: bool,
}

impl Demand<'_> {
    /// Asks whether any client could get a message.
    pub(in crate::core) fn question() -> Self {
        Self {
            mode: Mode::Notify,
            client: None,
            max: 1,
            bytes_max: 0,
            terms: LeaseTerms::default(),
            precedence: Precedence::default(),
            has_waited: false,
            slot_epoch: None,
            reads_all_lite: false,
            arms_timer: false,
        }
    }
}

/// The checkpoint of each leased message. Empty if the group uses no notes.
pub(super) type Checkpoints = Vec<Result<Option<String>, StoreError>>;

/// The outcome of one pick. Its leases count once it is [durable](Pick::wait_durable).
#[derive(Default)]
pub(in crate::core) struct Pick {
    pub(in crate::core) batch: LeasedBatch,
    /// Entry and payload of each leased message.
    pub(in crate::core) payloads: Vec<(Entry, Bytes)>,
    /// Read with the lease, since a job that ends during the commit loses its note.
    pub(in crate::core) checkpoints: Checkpoints,
    /// In a lite group, the offset of each in its lite topic.
    pub(super) lite_offsets: Vec<u64>,
    /// The position of a body to fetch before the next pick.
    pub(in crate::core) away: Option<u64>,
    pub(super) next_deadline_ms: Option<i64>,
    /// The ledger's time, which a first delivery has as its first pop time.
    pub(super) now_ms: i64,
    /// The reason for which a pop in a turn got nothing.
    pub(super) shortfall: Shortfall,
    /// Whether the client has to wait because it keeps failing.
    pub(super) is_backing_off: bool,
    /// Whether a suspect of another queue leaves the client's worker no room for a message.
    pub(super) is_worker_full: bool,
    /// Whether messages wait that only a member with another filter wants.
    pub(super) has_left_messages: bool,
    has_expired: bool,
    /// Covers the payloads and their copy in the answer, until a port charges that.
    _memory: Option<Charge>,
    commit: Option<PendingCommit>,
    /// The number of the last lite position in that commit.
    lite_writes: Option<u64>,
    /// The commit of what the leases take of a slow rate.
    pub(super) rates_commit: Option<Commit>,
}

impl Pick {
    /// Waits for the commit, unless it only records progress past filtered messages.
    pub(in crate::core) async fn wait_durable(
        &mut self,
        resolved: &ResolvedPop,
    ) -> Result<(), BrokerError> {
        let Some(commit) = self.commit.take() else { return Ok(()) };
        let has_outcome = !self.batch.messages.is_empty() || !self.batch.dead.is_empty();
        if has_outcome || self.has_expired || self.lite_writes.is_some() {
            commit.done().await?;
        }
        if let Some(commit) = self.rates_commit.take() {
            commit.await?;
        }
        if let Some(writes) = self.lite_writes {
            resolved.group_topic.lite_state().settle(writes);
        }
        Ok(())
    }
}

impl Receiver {
    /// Picks once within an allowance. No ledger may be locked.
    pub(in crate::core) fn pick(
        &self,
        resolved: &ResolvedPop,
        demand: &Demand<'_>,
        allowance: &Allowance,
    ) -> Result<Pick, BrokerError> {
        let ResolvedPop { group, topic, group_topic, .. } = resolved;
        let state = &*self.state;
        let is_lite = is_bound(group, &topic.config.topic_name);
        if demand.mode == Mode::Lease {
            state.store.admit(Admit::State)?;
        }
        if is_lite {
            state.announce_lite(topic.id);
        }
        let fairness = fairness(group, topic);
        let mut reader = LogCandidates::new(state, resolved, demand.bytes_max)
            .expecting(demand.max)
            .by_key(fairness.is_some() || is_lite);
        if group_topic.expires.load(Ordering::Relaxed) && demand.mode == Mode::Lease {
            reader.expired = ExpiredJobs::new(state, group, topic);
        }
        let holder_outside = state.load_outside(group_topic, demand.client);
        let mut ledger = resolved.open_ledger()?;
        // Checked under the ledger's lock, so that a count of leases sees this pop or stops it.
        if let (Some(epoch), Some(client)) = (demand.slot_epoch, demand.client) {
            self.limits.epochs.check(&group.config.group_name, client, epoch)?;
        }
        if !matches!(resolved.filter, Filter::All) {
            let now_ms = state.now();
            reader.other_filters = group_topic.filters.others(now_ms, &resolved.filter, |client| {
                let holder = state.holders.find(Some(client));
                holder != 0 && ledger.of_holder(holder).any(|(.., lease)| lease.is_leased(now_ms))
            });
            state.save_filters(group_topic);
        }
        let mut rows = Batch::new();
        let mut request = self.pick_request(resolved, demand, fairness.is_some());
        request.holder_outside = holder_outside;
        request.terms.holder = match (demand.mode, demand.client) {
            (Mode::Lease, Some(client)) => state.holders.number(client, &mut rows),
            _ => state.holders.find(demand.client),
        };
        let mut changes = Vec::new();
        let mut pick = Pick::default();
        let mut failure = None;
        // Positions must be submitted under this lock.
        let mut lite = is_lite.then(|| state.open_lite(group, group_topic));
        ledger.set_fairness(fairness.as_ref());
        if let Some(lite) = &mut lite {
            let mut source = LiteSource::open(state, resolved, lite, &mut ledger, &mut rows);
            if !demand.reads_all_lite {
                source.read_for(demand.client.unwrap_or_default());
            }
            pick.batch =
                ledger.pick_from(&mut source, &request, allowance, &mut reader, &mut changes);
            let outcome = source.close();
            pick.lite_offsets = outcome.offsets;
            pick.away = outcome.away;
            pick.lite_writes = Some(lite.writes());
            failure = outcome.failure;
        } else {
            pick.batch = ledger.pick(&request, allowance, &mut reader, &mut changes);
        }
        if !reader.filtered.is_empty() {
            state.mark_each_skipped(group_topic, &reader.filtered);
        }
        pick.has_left_messages = reader.has_left_messages();
        pick.now_ms = ledger.now_ms();
        if holder_outside.max < usize::MAX && demand.client.and_then(Siblings::of).is_some() {
            let max_attempts = group_topic.max_attempts.load(Ordering::Relaxed);
            let here = ledger.load_of(pick.now_ms, request.terms.holder, max_attempts);
            pick.is_worker_full = holder_outside.and(here).leased >= holder_outside.max;
        }
        pick.away = pick.away.or(reader.away());
        pick.payloads.reserve_exact(pick.batch.messages.len());
        for message in &pick.batch.messages {
            if let Some(payload) = reader.take(message.queue, message.offset) {
                pick.payloads.push(payload);
            }
        }
        if !pick.payloads.is_empty() && is_queue_group(&group.config.attributes) {
            let leased = (&pick.batch, pick.payloads.as_slice());
            self.settle.apply_own_settings(
                group_topic,
                &mut ledger,
                leased,
                &mut changes,
                &mut rows,
            );
        }
        let bytes: usize = pick.payloads.iter().map(|(_, payload)| payload.len()).sum();
        if bytes > SMALL_BYTES {
            pick._memory = Some(MEMORY.record_payload(&topic.config.topic_name, 2 * bytes));
        }
        if pick.batch.messages.is_empty() {
            pick.next_deadline_ms = ledger.next_deadline(request.now_ms, request.queues);
        } else if group_topic.notes.is_used() {
            self.settle.note_redeliveries(
                group_topic,
                &mut ledger,
                &reader.unacknowledged,
                &mut rows,
            );
            for message in &mut pick.batch.messages {
                let note = group_topic.notes.read(&state.store, (message.queue, message.offset));
                if let Some(earlier) = note.as_ref().ok().and_then(|note| note.earlier_attempts)
                    && demand.mode == Mode::Lease
                {
                    ledger.count_on_from(earlier, message, &mut changes);
                }
                group_topic.notes.announce_change((message.queue, message.offset));
                pick.checkpoints.push(note.map(|note| note.checkpoint));
            }
        }
        self.report(resolved, demand, request.terms.holder, &pick);
        // The number of a new holder must be stored even if nothing was delivered.
        if !changes.is_empty() || !rows.is_empty() {
            record_changes(&mut rows, group.id, topic.id, &changes);
            self.settle.note_last_attempts(group_topic, &changes);
            let mut dead = letters(&mut reader, &pick.batch.dead);
            if let Some(expired) = reader.expired.take().filter(|it| !it.jobs.is_empty()) {
                dead.extend(expired_letters(group_topic, &ledger, *expired));
                pick.has_expired = true;
                // Their bytes may have ended the scan.
                pick.batch.more = true;
            }
            let name = &group.config.group_name;
            pick.commit = Some(self.settle.submit_with_dead_letters(name, dead, rows));
        }
        match failure {
            Some(failure) if pick.payloads.is_empty() => Err(failure),
            _ => Ok(pick),
        }
    }

    pub(super) fn pick_request(
        &self,
        resolved: &ResolvedPop,
        demand: &Demand<'_>,
        is_fair: bool,
    ) -> PickRequest {
        let is_lite = is_bound(&resolved.group, &resolved.topic.config.topic_name);
        PickRequest {
            now_ms: self.state.now(),
            mode: demand.mode,
            queues: if is_lite { LITE_QUEUE..LITE_QUEUE + 1 } else { resolved.queues.clone() },
            max: demand.max,
            // Sorting by key may write a row for each message.
            scan_max: if is_fair { SCAN_MAX.min(self.state.rows_max()) } else { SCAN_MAX },
            terms: demand.terms,
            holder_outside: HolderLoad::ANY,
            precedence: demand.precedence,
            has_waited: demand.has_waited,
        }
    }

    /// Passes a pick on to the waiting polls, the metrics and the log, under the ledger's lock.
    fn report(&self, resolved: &ResolvedPop, demand: &Demand<'_>, holder: u32, pick: &Pick) {
        let group_topic = &resolved.group_topic;
        let batch = &pick.batch;
        let is_observer = demand.mode == Mode::Notify && !demand.arms_timer;
        if batch.messages.is_empty() && !batch.more && !is_observer {
            // Without a timer, every change of a deadline must wake the polls.
            let armed_ms = pick.next_deadline_ms.filter(|_| demand.arms_timer);
            group_topic.armed_ms.store(armed_ms.unwrap_or(i64::MAX), Ordering::Relaxed);
        }
        if demand.mode == Mode::Notify {
            return;
        }
        group_topic.waiters.line.add_leases(holder, batch.messages.len().cast_signed());
        let group = &resolved.group.config.group_name;
        let topic = &resolved.topic.config.topic_name;
        if batch.is_group_limited {
            self.state.metrics.group_limit_reached(topic, group);
        }
        if !batch.is_in_flight_limited {
            return;
        }
        self.state.metrics.in_flight_full(topic, group);
        let now_ms = self.state.now();
        let logged_ms = group_topic.limit_logged_ms.load(Ordering::Relaxed);
        if now_ms.saturating_sub(logged_ms) >= LIMIT_LOGGED_EVERY_MS {
            group_topic.limit_logged_ms.store(now_ms, Ordering::Relaxed);
            warn!(
                group,
                topic,
                limit = self.in_flight_max(),
                "a queue reached its in-flight limit; acknowledge messages sooner, add queues, \
                 or raise popInflightMessageThreshold"
            );
        }
    }
}
