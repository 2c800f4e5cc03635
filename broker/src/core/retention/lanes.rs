//! Lets the few jobs that wait in lanes pin only themselves.
//!
//! A lane is a range of offsets, so a topic that keeps unfinished messages is pinned from the start
//! of its lowest lane on. Three jobs of a tenant at its rate limit would then keep every job that
//! other tenants have finished since. With rows of their own, they move like running jobs.

use waybill_store::{Admit, Batch, Commit, QueueKey, StoreError};

use super::Retainer;
use crate::core::state::candidates::LogCandidates;
use crate::core::state::filter::Filter;
use crate::core::state::group_topic::GroupTopic;
use crate::core::state::queues::queues;
use crate::core::state::record::record_changes;

/// The jobs that get their rows under one lock of a ledger.
const STEP: usize = 256;

/// The outcome of one step.
#[derive(Default)]
struct Step {
    commit: Option<Commit>,
    /// A message that the next step needs from the object store.
    away: Option<u64>,
}

impl Retainer {
    /// Gives rows to the jobs of the lanes that begin before `expire`, and are mostly finished.
    pub(super) async fn unpin_lanes(&self, expire: u64) -> Result<(), StoreError> {
        let topics = self.state.catalog.topics();
        for topic in topics.iter().filter(|topic| topic.config.keeps_unfinished()) {
            for of in self.state.topic_queues(topic.id).group_topics() {
                for queue in 0..queues(topic) {
                    self.unpin_lanes_of(&of, QueueKey { topic: topic.id, queue }, expire).await?;
                }
            }
        }
        Ok(())
    }

    async fn unpin_lanes_of(
        &self,
        of: &GroupTopic,
        key: QueueKey,
        expire: u64,
    ) -> Result<(), StoreError> {
        let lowest = of.open_ledger().and_then(|ledger| ledger.sparse_lanes_from(key.queue));
        let Some(lowest) = lowest else { return Ok(()) };
        if self.state.entry(key, lowest)?.is_some_and(|entry| entry.position >= expire) {
            return Ok(());
        }
        while self.state.store.admit(Admit::State).is_ok() {
            let Step { commit, away } = self.unpin_step(of, key.queue);
            if commit.is_none() && away.is_none() {
                break;
            }
            if let Some(commit) = commit {
                commit.await?;
            }
            if let Some(position) = away {
                self.state.fetch_body(position).await?;
            }
        }
        Ok(())
    }

    fn unpin_step(&self, of: &GroupTopic, queue: u32) -> Step {
        let state = &*self.state;
        let in_flight_max = state.config.load().pop_inflight_message_threshold;
        let mut reader = LogCandidates::of_topic(state, of.topic, &of.group_name, &Filter::All, 0);
        let Some(mut ledger) = of.open_ledger() else { return Step::default() };
        let is_skipped = |offset| of.notes.is_skipped(queue, offset);
        let changes =
            ledger.defer_sparse_lanes(queue, STEP, in_flight_max, is_skipped, &mut reader);
        // A lane must never pass a job whose row is not stored, so this is one batch.
        let mut batch = Batch::new();
        record_changes(&mut batch, of.group, of.topic, &changes);
        Step { commit: state.submit_if_changed(batch), away: reader.away() }
    }
}
