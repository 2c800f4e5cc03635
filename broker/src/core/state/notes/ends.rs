//! Reads, outdates and removes the rows that remain of jobs that have ended.

use waybill_store::{Admit, Batch, Keyspace, QueueKey, StoreError};

use crate::core::ends::{EndRecords, Job, JobNotes, Letter};
use crate::core::state::State;
use crate::core::state::group_topic::GroupTopic;
use crate::rows::end::{ENDS, ENDS_END};
use crate::rows::mark::Scope;
use crate::rows::note::JobKey;

/// Rows that are read at a time.
const PAGE: usize = 64;

impl State {
    /// Reads the records of a job's end. Its marks are only found with its `message`.
    pub(in crate::core) fn read_end(
        &self,
        notes: &JobNotes,
        job: Job,
        message: Option<&[u8]>,
    ) -> Result<EndRecords, StoreError> {
        notes.read_end(&self.store, job, message, |letter| self.has_letter(letter))
    }

    /// Outdates the ends of a queue's jobs from `first` on, which a reset delivers again.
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
                of.notes.replay_end(job, value, &mut batch);
            }
            // The next deliveries of these jobs follow in the log, and are awaited.
            drop(self.store.submit(batch));
        })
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
                    && Letter::open_in_row(value).is_none_or(|letter| !self.has_letter(letter))
                {
                    gone.push(key);
                }
            }
            self.store.clean_up(Keyspace::Meta, gone);
            tokio::task::yield_now().await;
        }
        Ok(())
    }

    fn has_letter(&self, letter: Letter) -> bool {
        self.is_queued(letter.queue, letter.offset)
    }

    fn is_queued(&self, queue: QueueKey, offset: u64) -> bool {
        offset >= self.store.bounds(queue).0 && self.catalog.topic_by_id(queue.topic).is_some()
    }
}
