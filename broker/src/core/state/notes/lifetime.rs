//! Loads the bits of the notes, and removes those whose jobs have ended without a settlement.

use std::collections::HashSet;
use std::ops::Range;

use bytes::Bytes;
use waybill_protocol::message::properties;

use crate::core::ends::{Job, JobNotes, NOTE_BYTES_MAX};
use crate::core::ledger::{Ledger, MessageReader};
use crate::core::state::State;
use crate::core::state::candidates::LogCandidates;
use crate::core::state::filter::Filter;
use crate::core::state::group_topic::GroupTopic;
use crate::core::state::lite::is_bound;
use crate::rows::note::{JobKey, JobNote, NOTES, NOTES_END};
use waybill_store::{Admit, Batch, Keyspace, QueueKey, StoreError};

/// Notes that are read or removed at a time.
const PAGE: usize = 256;

impl State {
    /// Takes a job without a row out of the counts of its lane, if it is in one.
    pub(in crate::core) fn note_skipped(
        &self,
        of: &GroupTopic,
        ledger: &mut Ledger,
        queue: u32,
        offset: u64,
    ) {
        let mut reader = LogCandidates::of_topic(self, of.topic, &of.group_name, &Filter::All, 0);
        ledger.note_skipped(queue, offset, &mut reader);
    }

    /// Does the same for jobs that were skipped before they entered a lane, or before the start.
    pub(in crate::core) fn find_skipped(&self, ledger: &mut Ledger, group: u32, topic: u32) {
        if let Some(notes) = self.notes.find(group, topic).filter(|notes| notes.is_used()) {
            let mut reader = LogCandidates::of_topic(self, topic, "", &Filter::All, 0);
            ledger.find_skipped(&mut reader, |queue, offsets| notes.first_skipped(queue, offsets));
        }
    }

    /// Reads all notes once, after the ledgers were restored.
    pub(in crate::core) fn restore_notes(&self) -> Result<(), StoreError> {
        self.for_each_page(NOTES..NOTES_END, PAGE, |page| {
            let mut orphans = Vec::new();
            for (row_key, value) in page {
                if let Some((key, note)) =
                    JobKey::decode(NOTES, row_key).zip(JobNote::decode(value))
                    && !self.restore_note(key, &note)
                {
                    orphans.push(row_key);
                }
            }
            self.store.clean_up(Keyspace::Meta, orphans);
        })
    }

    /// Reads a range of `Meta`, `size` rows at a time.
    pub(in crate::core::state) fn for_each_page(
        &self,
        keys: Range<&[u8]>,
        size: usize,
        mut visit: impl FnMut(&[(Bytes, Bytes)]),
    ) -> Result<(), StoreError> {
        let mut from = keys.start.to_vec();
        loop {
            let page = self.store.range(Keyspace::Meta, &from, keys.end, size)?;
            let Some((last, _)) = page.last() else { return Ok(()) };
            from = [last.as_ref(), &[0]].concat();
            visit(&page);
        }
    }

    /// Returns `false` for a note that has outlived its lease, as in an interrupted reset.
    fn restore_note(&self, JobKey { group, queue, offset }: JobKey, note: &JobNote) -> bool {
        let mut matters =
            note.cancelled_ms.is_some() || note.dead_letter.is_some() || note.is_transferred;
        if let Some(of) = self.find_group_topic(group, queue.topic)
            && let Some(mut ledger) = of.open_ledger()
        {
            matters |= ledger.get(queue.queue, offset).is_some();
            ledger.set_own_attempts(queue.queue, offset, note.own.max_attempts());
            note.restore_late_acks((queue.queue, offset), &mut ledger);
        }
        if matters {
            self.notes.open(group, queue.topic).restore((queue.queue, offset), note);
        }
        matters
    }

    /// Returns the limit on attempts in a job's note, or 0 if it has none.
    pub(in crate::core) fn own_attempts(&self, job: JobKey) -> u32 {
        let Some(notes) = self.notes.find(job.group, job.queue.topic) else { return 0 };
        notes.get(&self.store, (job.queue.queue, job.offset)).own.max_attempts().unwrap_or(0)
    }

    /// Returns whether a group still has to finish a stored message.
    pub(in crate::core) fn is_unfinished(
        &self,
        of: &GroupTopic,
        ledger: &Ledger,
        queue: u32,
        offset: u64,
    ) -> bool {
        if ledger.get(queue, offset).is_some() {
            return !of.notes.is_skipped(queue, offset);
        }
        let key = QueueKey { topic: of.topic, queue };
        if of.notes.is_skipped(queue, offset)
            || offset < self.floor.bounds(key, &self.store).0
            || self.group_copies.foreign(key, offset..offset.saturating_add(1), of.group) > 0
        {
            return false;
        }
        let mut source = LogCandidates::of_topic(self, of.topic, &of.group_name, &Filter::All, 0);
        if self.reads_lite_topics(of) {
            let Some(name) = source.property(queue, offset, properties::LITE_TOPIC) else {
                return true;
            };
            let standing = self.standing(of, &of.lite_state(), &name);
            return standing.ok().flatten().is_some_and(|it| offset >= it.position.next.parent);
        }
        ledger.next(queue).is_none_or(|next| offset >= next)
            || ledger.is_in_lane(queue, offset, &mut source)
    }

    /// Returns whether the positions in lite topics, and not the ledger, say what is unread.
    pub(in crate::core) fn reads_lite_topics(&self, of: &GroupTopic) -> bool {
        let both = self.catalog.group(&of.group_name).zip(self.catalog.topic_by_id(of.topic));
        both.is_some_and(|(group, topic)| is_bound(&group, &topic.config.topic_name))
    }

    /// Returns whether the end of a job lets the next of its message group or lite topic begin.
    pub(in crate::core) fn keeps_order(&self, of: &GroupTopic) -> bool {
        self.catalog.group(&of.group_name).is_some_and(|it| it.config.consume_message_orderly)
            || self.reads_lite_topics(of)
    }

    /// Removes the notes whose leases a reset has dropped. Cancellations stay.
    pub(in crate::core) fn forget_reset_notes(&self, of: &GroupTopic, ledger: &Ledger) {
        let jobs: Vec<Job> = of.notes.noted_jobs().iter().collect();
        for jobs in jobs.chunks(PAGE) {
            self.forget_among(&of.notes, jobs, |job| self.matters(&of.notes, Some(ledger), job));
        }
    }

    /// Removes the notes that no longer matter.
    pub(crate) async fn forget_notes(&self) {
        let all = self.notes.prune();
        if all.is_empty() {
            return;
        }
        let groups: HashSet<u32> = self.catalog.groups().iter().map(|group| group.id).collect();
        let mut written = Vec::with_capacity(all.len());
        for notes in &all {
            let exists =
                groups.contains(&notes.group) && self.catalog.topic_by_id(notes.topic).is_some();
            for jobs in self.doubtful_jobs(notes, exists).chunks(PAGE) {
                if self.store.admit(Admit::State).is_err() {
                    return;
                }
                self.with_ledger(notes, |ledger| {
                    self.forget_among(notes, jobs, |job| {
                        exists && self.matters(notes, ledger, job)
                    });
                });
                tokio::task::yield_now().await;
            }
            written.push(self.with_ledger(notes, |ledger| notes.shrink(ledger)));
        }
        // A request that was abandoned has left its notes in memory.
        if self.store.barrier().await.is_ok() {
            all.iter().zip(written).for_each(|(notes, writes)| notes.settle(writes));
        }
    }

    pub(super) fn with_ledger<T>(
        &self,
        notes: &JobNotes,
        work: impl FnOnce(Option<&Ledger>) -> T,
    ) -> T {
        let of = self.find_group_topic(notes.group, notes.topic);
        let ledger = of.as_ref().and_then(|of| of.open_ledger());
        work(ledger.as_deref())
    }

    /// Returns the jobs with notes, except the skipped ones that are still stored.
    fn doubtful_jobs(&self, notes: &JobNotes, exists: bool) -> Vec<Job> {
        let mut stored_queue = None;
        let mut jobs: Vec<Job> = notes.noted_jobs().iter().collect();
        for job @ (queue, offset) in notes.skipped_jobs().iter() {
            let is_queued = || offset >= self.store.bounds(notes.key(job).queue).0;
            if stored_queue == Some(queue) || (exists && is_queued()) {
                stored_queue = Some(queue);
            } else {
                jobs.push(job);
            }
        }
        jobs
    }

    fn matters(&self, notes: &JobNotes, ledger: Option<&Ledger>, (queue, offset): Job) -> bool {
        let is_stored = |topic, queue, offset| {
            offset >= self.store.bounds(QueueKey { topic, queue }).0
                && self.catalog.topic_by_id(topic).is_some()
        };
        if ledger.is_some_and(|ledger| ledger.get(queue, offset).is_some()) {
            true
        } else if notes.is_skipped(queue, offset) {
            // Another group may pin the message below the bounds of its queue.
            let entry = self.entry_at(QueueKey { topic: notes.topic, queue }, offset);
            is_stored(notes.topic, queue, offset) || !matches!(entry, Ok(None))
        } else {
            let note = notes.get(&self.store, (queue, offset));
            let waits = || {
                let of = self.find_group_topic(notes.group, notes.topic).zip(ledger);
                of.is_some_and(|(of, ledger)| self.is_unfinished(&of, ledger, queue, offset))
            };
            // A checkpoint in the note shows that the job had a lease, which a reset has dropped.
            (note.is_transferred && note.checkpoint.is_none() && waits())
                || note.dead_letter.is_some_and(|(topic, offset)| is_stored(topic, 0, offset))
        }
    }

    fn forget_among(&self, notes: &JobNotes, jobs: &[Job], matters: impl Fn(Job) -> bool) {
        for jobs in jobs.chunks((self.payload_bytes_max() / NOTE_BYTES_MAX).max(1)) {
            let mut batch = Batch::new();
            for job in jobs.iter().filter(|job| !matters(**job)) {
                notes.forget(&self.store, *job, &mut batch);
            }
            // No need to wait: a failed commit fails the whole store.
            drop(self.submit_if_changed(batch));
        }
    }
}
