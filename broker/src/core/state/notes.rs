//! Notes on single jobs: a cancellation, the last error, and deliveries whose ack may be late.
//!
//! A note changes only under the lock of its ledger, so the log has the order of its changes.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::Mutex;

use super::State;
use super::group_topic::GroupTopic;
use crate::core::ledger::{DeliveryRef, Ledger};
use crate::error::BrokerError;
use crate::rows::note::{JobKey, JobNote, NOTES};
use waybill_store::{Admit, Batch, Keyspace, QueueKey, Store};

/// The most notes of a broker.
pub(in crate::core) const NOTES_MAX: usize = 100_000;
/// Beyond this many notes, only the error of a last attempt is stored.
const ERRORS_MAX: usize = 8_192;
/// The most bytes of an error. Its end is kept.
const ERROR_BYTES_MAX: usize = 2_560;

/// All notes of a broker. No other lock is taken under this one.
#[derive(Debug, Default)]
pub(in crate::core) struct JobNotes {
    table: Mutex<BTreeMap<JobKey, JobNote>>,
    /// The size of the table, so that brokers without notes take no lock.
    len: AtomicUsize,
}

impl JobNotes {
    pub(in crate::core) fn load(store: &Store) -> Result<Self, BrokerError> {
        let read = |(key, value): (bytes::Bytes, bytes::Bytes)| {
            JobKey::decode(&key).zip(serde_json::from_slice(&value).ok())
        };
        let table: BTreeMap<_, _> =
            store.scan(Keyspace::Meta, NOTES)?.into_iter().filter_map(read).collect();
        Ok(Self { len: table.len().into(), table: Mutex::new(table) })
    }

    #[inline(always)]
    pub(in crate::core) fn len(&self) -> usize {
        self.len.load(Ordering::Relaxed)
    }

    pub(in crate::core) fn get(&self, key: JobKey) -> Option<JobNote> {
        self.table.lock().get(&key).cloned()
    }

    /// Changes a note, and adds its row to `batch`. Returns false if the table is full.
    pub(in crate::core) fn change(
        &self,
        key: JobKey,
        batch: &mut Batch,
        change: impl FnOnce(&mut JobNote),
    ) -> bool {
        let mut table = self.table.lock();
        if table.len() >= NOTES_MAX && !table.contains_key(&key) {
            return false;
        }
        let note = table.entry(key).or_default();
        change(note);
        if *note == JobNote::default() {
            table.remove(&key);
            batch.delete(Keyspace::Meta, &key.encode());
        } else {
            batch.put(Keyspace::Meta, &key.encode(), &serde_json::to_vec(note).unwrap_or_default());
        }
        self.len.store(table.len(), Ordering::Relaxed);
        true
    }

    /// Counts the messages among `offsets` that are cancelled for a group.
    #[inline]
    pub(in crate::core) fn cancelled(
        &self,
        group: u32,
        queue: QueueKey,
        offsets: Range<u64>,
    ) -> u64 {
        if self.len() == 0 || offsets.is_empty() {
            return 0;
        }
        let [from, to] = [offsets.start, offsets.end].map(|offset| JobKey { group, queue, offset });
        let table = self.table.lock();
        table.range(from..to).filter(|(_, note)| note.cancelled_ms.is_some()).count() as u64
    }
}

impl GroupTopic {
    pub(in crate::core) fn job(&self, queue: u32, offset: u64) -> JobKey {
        JobKey { group: self.group, queue: QueueKey { topic: self.topic, queue }, offset }
    }
}

impl State {
    /// Durably stores the error of a delivery, for the console and the dead letter.
    ///
    /// # Errors
    /// [`BrokerError::StaleHandle`] unless it is the message's latest delivery,
    /// [`BrokerError::Busy`] if too many jobs have errors, and those of `Settler::ack`.
    pub(crate) async fn note_error(
        &self,
        (group, topic): (&str, &str),
        delivery: DeliveryRef,
        error: &str,
    ) -> Result<(), BrokerError> {
        let stale = || BrokerError::StaleHandle("the message is finished or redelivered".into());
        let group_topic = self.group_topic_by_name(group, topic)?.ok_or_else(stale)?;
        self.store.admit(Admit::State)?;
        let commit = {
            let ledger = group_topic.open_ledger().ok_or_else(stale)?;
            let lease = ledger.get(delivery.queue, delivery.offset);
            let lease =
                lease.filter(|it| it.pop_time_ms == delivery.pop_time_ms).ok_or_else(stale)?;
            let key = group_topic.job(delivery.queue, delivery.offset);
            let has_space = self.notes.len() < ERRORS_MAX
                || lease.is_exhausted(group_topic.max_attempts.load(Ordering::Relaxed))
                || self.notes.get(key).is_some();
            let mut batch = Batch::new();
            let set = |note: &mut JobNote| note.error = Some(storable(error));
            if !has_space || !self.notes.change(key, &mut batch, set) {
                return Err(BrokerError::Busy("too many jobs have errors to store another".into()));
            }
            self.store.submit(batch)
        };
        commit.await?;
        Ok(())
    }

    /// Returns those permissions to the ledgers, after a start.
    pub(in crate::core) fn restore_late_acks(&self) {
        let notes = self.notes.table.lock().clone();
        for (JobKey { group, queue, offset }, note) in notes {
            let Some(group_topic) = self.find_group_topic(group, queue.topic) else { continue };
            let Some(mut ledger) = group_topic.open_ledger() else { continue };
            for pop_time_ms in note.late_pops {
                ledger.allow_late_ack(DeliveryRef { queue: queue.queue, offset, pop_time_ms });
            }
        }
    }

    /// Removes the notes that no longer matter.
    pub(crate) async fn forget_notes(&self) {
        let keys: Vec<JobKey> = self.notes.table.lock().keys().copied().collect();
        let is_crowded = keys.len() > NOTES_MAX / 2;
        let same_ledger =
            |a: &JobKey, b: &JobKey| (a.group, a.queue.topic) == (b.group, b.queue.topic);
        for keys in keys.chunk_by(same_ledger).flat_map(|keys| keys.chunks(256)) {
            if self.store.admit(Admit::State).is_err() {
                return;
            }
            self.forget_among(keys, is_crowded);
            tokio::task::yield_now().await;
        }
    }

    fn forget_among(&self, keys: &[JobKey], is_crowded: bool) {
        let of = keys.first().and_then(|key| self.find_group_topic(key.group, key.queue.topic));
        let ledger = of.as_ref().and_then(|of| of.open_ledger());
        let matters = |key: JobKey, note: JobNote, ledger: &Ledger| {
            let JobKey { queue, offset, .. } = key;
            let is_unread = offset >= ledger.first_unread(queue.queue);
            let is_stored = |queue, offset| {
                let (min, end) = self.store.bounds(queue);
                (min..end).contains(&offset)
            };
            let is_cancelled = note.cancelled_ms.is_some() && (is_unread || !is_crowded);
            let has_letter = note.dead_letter.filter(|_| !is_crowded).is_some_and(|(topic, at)| {
                at >= self.store.bounds(QueueKey { topic, queue: 0 }).0
                    && self.catalog.topic_by_id(topic).is_some()
            });
            ledger.get(queue.queue, offset).is_some()
                || (is_cancelled && is_stored(queue, offset))
                || has_letter
        };
        let mut batch = Batch::new();
        for key in keys {
            let Some(note) = self.notes.get(*key) else { continue };
            if !ledger.as_ref().is_some_and(|ledger| matters(*key, note, ledger)) {
                self.notes.change(*key, &mut batch, |note| *note = JobNote::default());
            }
        }
        // No need to wait: a failed commit fails the whole store.
        drop(self.store.submit(batch));
    }
}

/// Returns the end of an error, without the control characters that delimit properties.
fn storable(error: &str) -> String {
    let end =
        (error.len().saturating_sub(ERROR_BYTES_MAX)..error.len()).find_map(|at| error.get(at..));
    let is_unwanted = |c: char| c.is_control() && c != '\n' && c != '\t';
    end.unwrap_or_default().replace(is_unwanted, " ")
}
