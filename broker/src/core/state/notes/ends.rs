//! The end of a job that has failed, which lasts as long as its message.
//!
//! Its dead letter and its result may go sooner. Memory has nothing of these rows, so the other
//! jobs do not pay for them, and a reader first waits for the commits before it.

use waybill_store::{Admit, Batch, Keyspace, QueueKey, StoreError};

use crate::core::ends::{Job, JobNotes};
use crate::core::state::State;
use crate::core::state::group_topic::GroupTopic;
use crate::rows::end::{ENDS, ENDS_END, JobEnd};
use crate::rows::mark::Scope;
use crate::rows::note::JobKey;

/// Rows that are read at a time.
const PAGE: usize = 64;

impl State {
    pub(in crate::core) fn job_end(&self, job: JobKey) -> Result<Option<JobEnd>, StoreError> {
        Ok(self.store.get(Keyspace::Meta, &job.encode(ENDS))?.and_then(|row| JobEnd::decode(&row)))
    }

    /// Outdates the ends of a queue's jobs from `first` on, which a reset delivers again.
    ///
    /// With results, an end stands until the next. Without them, a success would not replace it.
    pub(in crate::core) fn replay_ends(
        &self,
        of: &GroupTopic,
        first: Job,
    ) -> Result<(), StoreError> {
        self.mark_replayed(of, Scope::queue(first.0), first.1);
        let first = of.notes.key(first);
        let until = JobKey { offset: u64::MAX, ..first }.encode(ENDS);
        self.for_each_page(&first.encode(ENDS)[..]..&until[..], PAGE, |page| {
            let mut batch = Batch::new();
            for (key, value) in page {
                let Some(job) = JobKey::decode(ENDS, key) else { continue };
                let end = JobEnd::decode(value).filter(|_| of.notes.keeps_results());
                let mut end = end.unwrap_or_default();
                (end.note.late_pops, end.earlier_pops) = (Vec::new(), 0..0);
                end.put(job, &mut batch);
            }
            // The next deliveries of these jobs follow in the log, and are awaited.
            drop(self.store.submit(batch));
        })
    }

    /// Saves the attempts from the note of a job that was skipped. An earlier end stays.
    pub(super) fn keep_skipped_attempts(&self, notes: &JobNotes, job: Job, batch: &mut Batch) {
        let earlier = || self.job_end(notes.key(job)).map(|end| end.and_then(|it| it.state));
        if notes.marks(job, &[]).was_skipped
            // A reset may be the way out of a full disk.
            && self.store.admit(Admit::Append).is_ok()
            && matches!(earlier(), Ok(None))
        {
            let mut end = JobEnd::default();
            end.note.history = notes.get(&self.store, job).history;
            end.put(notes.key(job), batch);
        }
    }

    /// Removes the ends of jobs whose message or group is gone.
    pub(crate) async fn forget_ends(&self) -> Result<(), StoreError> {
        let mut from = ENDS.to_vec();
        while self.store.admit(Admit::State).is_ok() {
            let page = self.store.range(Keyspace::Meta, &from, ENDS_END, PAGE)?;
            if page.is_empty() {
                break;
            }
            let mut gone = Vec::new();
            for (key, value) in &page {
                from = [key.as_ref(), &[0]].concat();
                let Some(job) = JobKey::decode(ENDS, key) else { continue };
                if self.find_group_topic(job.group, job.queue.topic).is_none() {
                    gone.push(key);
                } else if self.is_queued(job.queue, job.offset) {
                    // So are the later jobs of this queue.
                    from = JobKey { offset: u64::MAX, ..job }.encode(ENDS);
                } else if self.entry_at(job.queue, job.offset)?.is_none()
                    && JobEnd::decode(value).and_then(|end| self.open_letter(&end)).is_none()
                {
                    gone.push(key);
                }
            }
            self.store.clean_up(Keyspace::Meta, gone);
            tokio::task::yield_now().await;
        }
        Ok(())
    }

    /// Returns the dead letter of an end, if it is stored and a late success may withdraw it.
    pub(in crate::core) fn open_letter(&self, end: &JobEnd) -> Option<(QueueKey, u64)> {
        let (topic, offset) = end.note.dead_letter.filter(|_| end.is_open())?;
        let queue = QueueKey { topic, queue: 0 };
        self.is_queued(queue, offset).then_some((queue, offset))
    }

    fn is_queued(&self, queue: QueueKey, offset: u64) -> bool {
        offset >= self.store.bounds(queue).0 && self.catalog.topic_by_id(queue.topic).is_some()
    }
}
