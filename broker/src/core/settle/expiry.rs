//! Ends expired jobs: those that a pop has passed, and by a sweep those that nobody asks for.
//!
//! The sweep also passes cancelled jobs, which pin the log until their group is past them.

use std::sync::atomic::Ordering;

use waybill_protocol::message::peek_properties;
use waybill_store::{Admit, Batch};

use super::Settler;
use super::dead_letters::DeadLetter;
use crate::core::ends::LetterCause;
use crate::core::ledger::{Ledger, SweepArgs};
use crate::core::state::candidates::LogCandidates;
use crate::core::state::expired::{ExpiredJob, ExpiredJobs};
use crate::core::state::filter::Filter;
use crate::core::state::group_topic::GroupTopic;
use crate::core::state::lite::is_bound;
use crate::core::state::queues::queues;
use crate::core::state::record::record_changes;
use crate::error::BrokerError;
use crate::limits;
use crate::rows::topic::TopicInfo;

/// Messages examined under one lock of a ledger.
const SCAN_MAX: usize = 256;
/// Steps in one queue that end or fetch jobs, after which other groups get their turn.
const STEPS_MAX: usize = 512;

/// Returns the ends of expired jobs, for the batch that moves the ledger past them.
#[cold]
pub(in crate::core) fn expired_letters(
    of: &GroupTopic,
    ledger: &Ledger,
    expired: ExpiredJobs,
) -> Vec<DeadLetter> {
    let max_attempts = of.max_attempts.load(Ordering::Relaxed);
    let mut letters = Vec::new();
    for ExpiredJob { queue, entry, payload, lease } in expired.jobs {
        // A repeated receive leaves its live lease alone.
        if ledger.get(queue, entry.offset).is_some() {
            continue;
        }
        let cause = if lease.is_exhausted(max_attempts) {
            LetterCause::Attempts
        } else if expired.expiry.dead_letters {
            LetterCause::Expired
        } else {
            LetterCause::ExpiredAndDropped
        };
        letters.push(DeadLetter {
            payload,
            position: entry.position,
            attempts: lease.attempts,
            lease: Some(lease),
            job: Some(of.job(queue, entry.offset)),
            cause,
            ..DeadLetter::default()
        });
    }
    letters
}

impl Settler {
    /// Durably ends the expired jobs of all groups, and returns their number.
    ///
    /// # Errors
    /// The store cannot be read or written. The other queues are swept all the same.
    pub async fn expire_jobs(&self) -> Result<usize, BrokerError> {
        let lacks_space = self.append.lacks_space();
        let expires = |of: &GroupTopic| of.expires.load(Ordering::Relaxed);
        let swept: Vec<_> = {
            let all = self.state.ledgers.read();
            all.values()
                .filter(|of| expires(of) || (lacks_space && of.notes.is_used()))
                .cloned()
                .collect()
        };
        let mut ended = 0;
        let mut failure = None;
        for of in swept {
            let Some(topic) = self.state.catalog.topic_by_id(of.topic) else { continue };
            if !expires(&of) && !topic.config.keeps_unfinished() {
                continue;
            }
            for queue in 0..queues(&topic) {
                match self.sweep_queue(&of, &topic, queue).await {
                    Ok(count) => ended += count,
                    Err(error) => failure = Some(error),
                }
            }
        }
        failure.map_or(Ok(ended), Err)
    }

    async fn sweep_queue(
        &self,
        of: &GroupTopic,
        topic: &TopicInfo,
        queue: u32,
    ) -> Result<usize, BrokerError> {
        let state = &*self.state;
        let bytes_max = state.payload_bytes_max().min(limits::POP_MAX_BYTES);
        let all = Filter::All;
        let (mut from, mut ended) = (0, 0);
        let mut steps = 0;
        while steps < STEPS_MAX {
            tokio::task::yield_now().await;
            let Some(group) = state.catalog.group(&of.group_name) else { break };
            let mut reader =
                LogCandidates::of_topic(state, of.topic, &of.group_name, &all, bytes_max);
            if state.store.admit(Admit::State).is_ok() {
                reader.expired = ExpiredJobs::new(state, &group, topic);
            }
            if reader.expired.is_none() {
                if !topic.config.keeps_unfinished() || state.store.admit(Admit::Deletion).is_err() {
                    break;
                }
                // A cancelled job has no row.
                from = u64::MAX;
            }
            let (next, commit) = {
                let Some(mut ledger) = of.open_ledger() else { break };
                let args = SweepArgs {
                    now_ms: state.now(),
                    queue,
                    from,
                    scan_max: SCAN_MAX.min(state.rows_at_once()),
                    rows_only: is_bound(&group, &topic.config.topic_name),
                };
                let mut changes = Vec::new();
                let next = ledger.sweep(args, &mut reader, &mut changes);
                let expired = reader.expired.take();
                let mut dead =
                    expired.map_or_else(Vec::new, |it| expired_letters(of, &ledger, *it));
                // A message that the group's filters reject was never its job.
                let filtered = dead.extract_if(.., |it| {
                    it.attempts == 0
                        && !of.filters.wants(peek_properties(&it.payload).unwrap_or(""))
                });
                let filtered = filtered.filter_map(|it| it.job).map(|it| (queue, it.offset));
                state.mark_each_skipped(of, &Vec::from_iter(filtered));
                ended += dead.len();
                let commit = (!changes.is_empty()).then(|| {
                    let mut batch = Batch::new();
                    record_changes(&mut batch, of.group, of.topic, &changes);
                    self.submit_with_dead_letters(&of.group_name, dead, batch)
                });
                (next, commit)
            };
            // Each sweep begins anew, and must get past any number of snoozed jobs.
            steps += usize::from(commit.is_some() || reader.away().is_some());
            if let Some(commit) = commit {
                commit.done().await?;
                // The ends may have unblocked message groups.
                of.waiters.wake_each_queue();
            } else if let Some(position) = reader.away() {
                state.fetch_body(position).await?;
            } else if next == Some(from) {
                break;
            }
            let Some(next) = next else { break };
            from = next;
        }
        Ok(ended)
    }
}
