//! The facts about single jobs that a lease has no space for.
//!
//! A job's note is a row that is read by key. Memory has a few bits for each, so that a job without
//! a note costs no read. A note changes under the lock of its ledger, so the log has the order of
//! its changes.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};

use parking_lot::{Mutex, MutexGuard, RwLock};
use tokio::sync::Notify;
use waybill_protocol::group_settings::{DELIVERY_TOKEN, RESULTS};
use waybill_protocol::job::Progress;
use waybill_protocol::remoting::SubscriptionGroupConfig;

use super::Job;
use super::job_set::JobSet;
use super::mark_table::MarkTable;
use crate::core::ledger::{DeliveryRef, Ledger};
use crate::limits::PROPERTIES_BYTES_MAX;
use crate::rows::group::GroupInfo;
use crate::rows::note::{JobKey, JobNote, NOTES};
use waybill_store::{Batch, Keyspace, QueueKey, Store, StoreError};

/// The most that a note adds to a batch: as a row, in a dead letter and in a result.
pub(in crate::core) const NOTE_BYTES_MAX: usize = 44 * 1024;
/// The most bytes of a result and its marks, without id, keys, error and body.
const RESULT_BYTES: usize = 1_960;

pub(in crate::core) fn keeps_results(group: &SubscriptionGroupConfig) -> bool {
    RESULTS.switch(&group.attributes) == Some(true)
}

/// The notes of all groups, by group and topic. They may be older than a ledger.
#[derive(Debug, Default)]
pub(in crate::core) struct AllNotes {
    by_ledger: RwLock<BTreeMap<(u32, u32), Arc<JobNotes>>>,
    /// Whether any was ever used, so that other brokers take no lock.
    is_used: Arc<AtomicBool>,
}

/// The notes of one group on one topic. No other lock is taken under this one.
#[derive(Debug, Default)]
pub(in crate::core) struct JobNotes {
    pub(in crate::core) group: u32,
    pub(in crate::core) topic: u32,
    table: Mutex<Table>,
    pub(super) marks: Mutex<MarkTable>,
    /// Whether a mark may be a skip, so that other groups take no lock to withdraw one.
    pub(super) has_skips: AtomicBool,
    /// No ack with a later pop time can withdraw a dead letter, so its repeat needs no read.
    late_pop_max_ms: AtomicI64,
    /// Whether the table or a setting may concern a request.
    is_used: AtomicBool,
    is_any_used: Arc<AtomicBool>,
    keeps_results: AtomicBool,
    has_tokens: AtomicBool,
}

#[derive(Debug, Default)]
struct Table {
    /// The cancelled and expired jobs, whose notes last as long as their messages.
    skipped: JobSet,
    /// The expired ones among them.
    expired: JobSet,
    /// All other jobs with a note.
    noted: JobSet,
    /// Those with a delivery that a report has put off.
    put_off: JobSet,
    /// Notes that the store may not show yet, each with the number of its write.
    unwritten: BTreeMap<Job, (u64, JobNote)>,
    writes: u64,
    progress: BTreeMap<Job, LastReport>,
    watchers: BTreeMap<Job, Arc<JobSignals>>,
}

/// Wakes the callers that wait for one job.
#[derive(Debug, Default)]
pub(in crate::core) struct JobSignals {
    pub(in crate::core) end: Notify,
    /// Signalled at a delivery, at a report and at the end.
    pub(in crate::core) change: Notify,
}

/// The latest progress or checkpoint of a delivery.
#[derive(Debug)]
struct LastReport {
    pop_time_ms: i64,
    at_ms: i64,
    progress: Option<Progress>,
}

impl Table {
    fn has(&self, job: Job) -> bool {
        self.noted.has(job) || self.skipped.has(job)
    }

    fn index(&mut self, job: Job, note: &JobNote) {
        self.skipped.set(job, note.cancelled_ms.is_some());
        self.expired.set(job, note.is_expired);
        self.noted.set(job, note.cancelled_ms.is_none() && *note != JobNote::default());
        self.put_off.set(job, !note.put_off_pops.is_empty());
    }
}

impl AllNotes {
    pub(in crate::core) fn is_used(&self) -> bool {
        self.is_used.load(Ordering::Relaxed)
    }

    pub(in crate::core) fn find(&self, group: u32, topic: u32) -> Option<Arc<JobNotes>> {
        self.by_ledger.read().get(&(group, topic)).cloned()
    }

    pub(in crate::core) fn open(&self, group: u32, topic: u32) -> Arc<JobNotes> {
        let is_any_used = Arc::clone(&self.is_used);
        let fresh = || Arc::new(JobNotes { group, topic, is_any_used, ..JobNotes::default() });
        Arc::clone(self.by_ledger.write().entry((group, topic)).or_insert_with(fresh))
    }

    /// Drops the tables that are empty and unused, and returns those that may have notes.
    pub(in crate::core) fn prune(&self) -> Vec<Arc<JobNotes>> {
        let mut by_ledger = self.by_ledger.write();
        by_ledger.retain(|_, notes| Arc::strong_count(notes) > 1 || notes.has_rows());
        by_ledger.values().filter(|notes| notes.is_used()).cloned().collect()
    }

    /// Returns the tables that have marks.
    pub(in crate::core) fn with_marks(&self) -> Vec<Arc<JobNotes>> {
        let mut all: Vec<_> = self.by_ledger.read().values().cloned().collect();
        all.retain(|notes| !notes.marks.lock().is_empty());
        all
    }

    /// Counts the messages among `offsets` that are cancelled or have expired for a group.
    #[inline]
    pub(in crate::core) fn cancelled(
        &self,
        group: u32,
        queue: QueueKey,
        offsets: Range<u64>,
    ) -> u64 {
        if !self.is_used() {
            return 0;
        }
        let notes = self.find(group, queue.topic);
        notes.map_or(0, |notes| notes.table.lock().skipped.count(queue.queue, offsets))
    }
}

impl JobNotes {
    pub(in crate::core) fn is_used(&self) -> bool {
        self.is_used.load(Ordering::Relaxed)
    }

    pub(in crate::core) fn keeps_results(&self) -> bool {
        self.keeps_results.load(Ordering::Relaxed)
    }

    pub(in crate::core) fn has_tokens(&self) -> bool {
        self.has_tokens.load(Ordering::Relaxed)
    }

    /// Notes that the acks of deliveries up to this pop time may find a dead letter to withdraw.
    pub(in crate::core) fn expect_late_acks(&self, pop_time_ms: i64) {
        self.late_pop_max_ms.fetch_max(pop_time_ms, Ordering::Relaxed);
    }

    pub(in crate::core) fn may_be_late(&self, delivery: DeliveryRef) -> bool {
        delivery.pop_time_ms <= self.late_pop_max_ms.load(Ordering::Relaxed)
    }

    /// Adopts a group's settings.
    pub(in crate::core) fn configure(&self, group: &GroupInfo) {
        for (flag, setting) in [(&self.keeps_results, RESULTS), (&self.has_tokens, DELIVERY_TOKEN)]
        {
            let is_on = setting.switch(&group.config.attributes) == Some(true);
            let _table = if is_on { Some(self.lock_for_use()) } else { None };
            flag.store(is_on, Ordering::Relaxed);
        }
    }

    fn lock_for_use(&self) -> MutexGuard<'_, Table> {
        let table = self.table.lock();
        self.is_used.store(true, Ordering::Relaxed);
        self.is_any_used.store(true, Ordering::Relaxed);
        table
    }

    pub(in crate::core) fn key(&self, (queue, offset): Job) -> JobKey {
        JobKey { group: self.group, queue: QueueKey { topic: self.topic, queue }, offset }
    }

    /// Returns whether a job is cancelled or has expired.
    pub(in crate::core) fn is_skipped(&self, queue: u32, offset: u64) -> bool {
        self.is_used() && self.table.lock().skipped.has((queue, offset))
    }

    /// Returns the first such job among `offsets`.
    pub(in crate::core) fn first_skipped(&self, queue: u32, offsets: Range<u64>) -> Option<u64> {
        self.table.lock().skipped.first(queue, offsets)
    }

    /// Returns the offsets of up to `max` such jobs, from `last` down to the start of its queue.
    pub(in crate::core) fn last_skipped(&self, last: Job, max: usize) -> Vec<u64> {
        self.table.lock().skipped.down_from(last).take(max).collect()
    }

    /// Counts the cancelled and the expired ones among `offsets`.
    pub(in crate::core) fn count_skipped(&self, queue: u32, offsets: Range<u64>) -> (u64, u64) {
        let table = self.table.lock();
        let expired = table.expired.count(queue, offsets.clone());
        (table.skipped.count(queue, offsets).saturating_sub(expired), expired)
    }

    /// Returns whether a job's note has the outcome of any delivery.
    pub(super) fn has_outcomes(&self, job: Job) -> bool {
        self.table.lock().put_off.has(job)
    }

    /// Returns the most that the end of a job adds to a batch, beside its message of `len` bytes.
    pub(in crate::core) fn extra_bytes(&self, job: Job, len: usize) -> usize {
        let has_note = self.is_used() && self.table.lock().noted.has(job);
        self.result_bytes(len) + usize::from(has_note) * NOTE_BYTES_MAX
    }

    /// Returns the part of that which its result has, without error and body.
    pub(in crate::core) fn result_bytes(&self, len: usize) -> usize {
        // The id is there twice.
        if self.keeps_results() { RESULT_BYTES + (2 * len).min(PROPERTIES_BYTES_MAX) } else { 0 }
    }

    /// Reads a job's note, which is empty if it has none.
    pub(in crate::core) fn read(&self, store: &Store, job: Job) -> Result<JobNote, StoreError> {
        {
            let table = self.table.lock();
            if !table.has(job) {
                return Ok(JobNote::default());
            }
            if let Some((_, note)) = table.unwritten.get(&job) {
                return Ok(note.clone());
            }
        }
        let row = store.get(Keyspace::Meta, &self.key(job).encode(NOTES))?;
        Ok(row.and_then(|row| JobNote::decode(&row)).unwrap_or_default())
    }

    /// Like [`Self::read`], where nothing can be rejected any more. Damage fails the store anyway.
    pub(in crate::core) fn get(&self, store: &Store, job: Job) -> JobNote {
        self.read(store, job).unwrap_or_else(|error| {
            tracing::error!(job = ?self.key(job), %error, "cannot read the note on a job");
            JobNote::default()
        })
    }

    /// Replaces a note, and adds its row to `batch`. An empty note has no row.
    pub(in crate::core) fn put(&self, job: Job, note: JobNote, batch: &mut Batch) {
        if note == JobNote::default() {
            return self.remove(job, batch);
        }
        batch.put(Keyspace::Meta, &self.key(job).encode(NOTES), &note.encode());
        if note.checkpoint.is_some() || !note.put_off_pops.is_empty() {
            batch.require_format();
        }
        let table = &mut *self.lock_for_use();
        table.index(job, &note);
        table.writes += 1;
        table.unwritten.insert(job, (table.writes, note));
    }

    /// Edits a note, and adds its row to `batch` if it has changed.
    pub(in crate::core) fn update(
        &self,
        store: &Store,
        job: Job,
        batch: &mut Batch,
        edit: impl FnOnce(&mut JobNote),
    ) {
        let before = self.get(store, job);
        let mut note = before.clone();
        edit(&mut note);
        if note != before {
            self.put(job, note, batch);
        }
    }

    pub(in crate::core) fn remove(&self, job: Job, batch: &mut Batch) {
        let mut table = self.table.lock();
        if table.has(job) {
            batch.delete(Keyspace::Meta, &self.key(job).encode(NOTES));
            table.index(job, &JobNote::default());
            table.unwritten.remove(&job);
        }
    }

    /// Returns a number for [`Self::settle`], which stands for all notes put so far.
    pub(in crate::core) fn writes(&self) -> u64 {
        self.table.lock().writes
    }

    /// Forgets the notes that the store has committed.
    pub(in crate::core) fn settle(&self, writes: u64) {
        self.table.lock().unwritten.retain(|_, (write, _)| *write > writes);
    }

    /// Records a progress or, with `None`, a checkpoint.
    pub(in crate::core) fn record_report(
        &self,
        DeliveryRef { queue, offset, pop_time_ms }: DeliveryRef,
        at_ms: i64,
        progress: Option<Progress>,
    ) {
        let job = (queue, offset);
        let progress = progress.or_else(|| self.progress(job, pop_time_ms));
        self.lock_for_use().progress.insert(job, LastReport { pop_time_ms, at_ms, progress });
    }

    pub(in crate::core) fn progress(&self, job: Job, pop_time_ms: i64) -> Option<Progress> {
        let table = self.table.lock();
        let last = table.progress.get(&job)?;
        if last.pop_time_ms == pop_time_ms { last.progress.clone() } else { None }
    }

    /// Returns the lease time of a delivery's last progress or checkpoint.
    pub(in crate::core) fn reported_ms(&self, delivery: DeliveryRef) -> Option<i64> {
        let table = self.table.lock();
        let last = table.progress.get(&(delivery.queue, delivery.offset))?;
        if last.pop_time_ms == delivery.pop_time_ms { Some(last.at_ms) } else { None }
    }

    /// Returns the signals of [`Self::announce_end`] and [`Self::announce_change`].
    pub(in crate::core) fn watch(&self, job: Job) -> Arc<JobSignals> {
        Arc::clone(self.lock_for_use().watchers.entry(job).or_default())
    }

    /// Wakes the callers that wait for a job, and forgets its progress.
    pub(super) fn announce_end(&self, job: Job) {
        let mut table = self.table.lock();
        table.progress.remove(&job);
        if let Some(signals) = table.watchers.remove(&job) {
            signals.end.notify_waiters();
            signals.change.notify_waiters();
        }
    }

    /// Wakes the callers that follow a job.
    pub(in crate::core) fn announce_change(&self, job: Job) {
        if let Some(signals) = self.table.lock().watchers.get(&job) {
            signals.change.notify_waiters();
        }
    }

    /// Sets the bits of a stored note.
    pub(in crate::core) fn restore(&self, job: Job, note: &JobNote) {
        self.lock_for_use().index(job, note);
    }

    /// Returns the jobs with a note that are neither cancelled nor expired.
    pub(in crate::core) fn noted_jobs(&self) -> JobSet {
        self.table.lock().noted.clone()
    }

    /// Returns the cancelled and the expired jobs.
    pub(in crate::core) fn skipped_jobs(&self) -> JobSet {
        self.table.lock().skipped.clone()
    }

    fn has_rows(&self) -> bool {
        let has_marks = !self.marks.lock().is_empty();
        let table = self.table.lock();
        has_marks || !table.noted.is_empty() || !table.skipped.is_empty()
    }

    /// Drops what is only in memory and of no more use. Returns [`JobNotes::writes`].
    pub(in crate::core) fn shrink(&self, ledger: Option<&Ledger>) -> u64 {
        let mut table = self.table.lock();
        table.watchers.retain(|_, signal| Arc::strong_count(signal) > 1);
        table.progress.retain(|&(queue, offset), last| {
            let lease = ledger.and_then(|ledger| ledger.get(queue, offset));
            lease.is_some_and(|lease| lease.pop_time_ms == last.pop_time_ms && !lease.is_released())
        });
        let is_empty = table.noted.is_empty()
            && table.skipped.is_empty()
            && table.progress.is_empty()
            && table.watchers.is_empty();
        let is_used = !is_empty || self.keeps_results() || self.has_tokens();
        self.is_used.store(is_used, Ordering::Relaxed);
        table.writes
    }
}
