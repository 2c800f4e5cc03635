//! Follows the jobs that have output, and unpins the output of those that are gone.

use std::collections::{BTreeSet, HashMap};
use std::time::Duration;

use tokio::task::coop::consume_budget;
use tokio::time::Instant;
use tracing::debug;
use waybill_protocol::group_settings::KEEP_RESULTS;
use waybill_protocol::message::StoredMessage;
use waybill_protocol::names::dlq_topic;
use waybill_store::{Admit, Batch, Keyspace, Location, Lookup};

use super::surplus::{EndedOutput, surplus};
use crate::core::retention::{Retainer, policy};
use crate::core::state::output::{JobOutput, Standing};
use crate::error::BrokerError;
use crate::rows::group::GroupInfo;
use crate::rows::meta::Uptime;
use crate::rows::output::OutputKey;

/// The most output of ended jobs that is pinned, and so may be copied by a truncation.
const ENDED_BYTES_MAX: u64 = 256 << 20;
/// A review of so many jobs needs no pause after it.
const FREE_JOBS: u32 = 256;
const PAUSE_PER_JOB: Duration = Duration::from_micros(200);
const PAUSE_MAX: Duration = Duration::from_secs(60);
/// The most messages with a job's id that are read, the newest first. Each redrive adds two.
const MESSAGES_MAX: usize = 64;
/// So many rows fit into a batch of the smallest log.
const ROWS_AT_ONCE: usize = 256;

impl Retainer {
    /// Brings the pins of output up to date. In a log that `is_full`, ended jobs keep none.
    pub(in crate::core::retention) async fn review_output(
        &self,
        uptime: &Uptime,
        is_full: bool,
    ) -> Result<(), BrokerError> {
        self.load_output().await?;
        let is_early = self.output.review_at.lock().is_some_and(|due| Instant::now() < due);
        if is_early || self.state.output.lock().jobs().is_empty() {
            return Ok(());
        }
        let groups = self.state.catalog.groups();
        let groups = HashMap::from_iter(groups.iter().map(|group| (group.id, &**group)));
        let (mut gone, ended) = self.follow_jobs(&groups, uptime).await?;
        let space = if is_full { 0 } else { self.output_space()?.min(ENDED_BYTES_MAX) };
        gone.extend(surplus(ended, space));
        if !gone.is_empty() {
            // For the last search of those that are missing.
            self.state.store.barrier().await?;
        }
        for keys in gone.chunks(ROWS_AT_ONCE) {
            self.unpin_output(keys, &groups).await;
        }
        self.save_output_rows();
        let jobs = u32::try_from(self.state.output.lock().jobs().len()).unwrap_or(u32::MAX);
        let pause = (PAUSE_PER_JOB * jobs.saturating_sub(FREE_JOBS)).min(PAUSE_MAX);
        *self.output.review_at.lock() = Some(Instant::now() + pause);
        Ok(())
    }

    /// Returns the jobs that are gone for their age or with their queue, and the other ended ones.
    async fn follow_jobs(
        &self,
        groups: &HashMap<u32, &GroupInfo>,
        uptime: &Uptime,
    ) -> Result<(Vec<OutputKey>, Vec<EndedOutput>), BrokerError> {
        let mut gone = Vec::new();
        let mut ended = Vec::new();
        let age_ms = policy(self).age_ms;
        let jobs: Vec<_> = {
            let table = self.state.output.lock();
            table.jobs().iter().map(|(key, job)| (*key, job.standing, job.bytes)).collect()
        };
        let mut changed = BTreeSet::new();
        for &(key, standing, _) in &jobs {
            consume_budget().await;
            if standing.ended_ms().is_none() && !self.is_unchanged(key, standing) {
                changed.insert(key);
            }
        }
        if !changed.is_empty() {
            // A failure or a redrive is in memory before the index has its message. With one wait
            // for each job, a busy broker would end jobs faster than a review follows them.
            self.state.store.barrier().await?;
        }
        for (key, mut standing, bytes) in jobs {
            consume_budget().await;
            let Some(group) = self.group_of_output(key, groups) else {
                gone.push(key);
                continue;
            };
            if changed.contains(&key) {
                standing = self.look_again(key, group, standing).await;
            }
            let Some(ended_ms) = standing.ended_ms() else { continue };
            let keep_ms = KEEP_RESULTS.number(&group.config.attributes).unwrap_or(0);
            if uptime.age_ms(ended_ms) > age_ms.max(keep_ms) {
                gone.push(key);
            } else {
                ended.push(EndedOutput { key, ended_ms, bytes });
            }
        }
        Ok((gone, ended))
    }

    /// Returns `None` if the job's group or topic was deleted.
    fn group_of_output<'a>(
        &self,
        key: OutputKey,
        groups: &HashMap<u32, &'a GroupInfo>,
    ) -> Option<&'a GroupInfo> {
        self.state.catalog.topic_by_id(key.topic).and(groups.get(&key.group).copied())
    }

    async fn unpin_output(&self, keys: &[OutputKey], groups: &HashMap<u32, &GroupInfo>) {
        let standing_of = |key| self.state.output.lock().jobs().get(&key).map(|job| job.standing);
        for &key in keys {
            // The job may have arrived since, or a redrive has hidden it from the first search.
            if let Some(missing @ Standing::Missing(_)) = standing_of(key)
                && let Some(group) = self.group_of_output(key, groups)
            {
                self.look_again(key, group, missing).await;
            }
            consume_budget().await;
        }
        let owners = Vec::from_iter(keys.iter().map(|key| self.group_of_output(*key, groups)));
        let mut table = self.state.output.lock();
        let mut rows = Vec::new();
        for (key, group) in keys.iter().zip(owners) {
            let has_ended = table.jobs().get(key).and_then(|job| job.standing.ended_ms()).is_some();
            if has_ended || group.is_none() {
                table.remove(*key);
                rows.push(key.encode());
            }
        }
        self.state.store.clean_up(Keyspace::Meta, rows);
    }

    /// Saves the ends of jobs, so that a restart does not make their output younger.
    pub(super) fn save_output_rows(&self) {
        let keys = Vec::from_iter(self.state.output.lock().jobs().keys().copied());
        for keys in keys.chunks(ROWS_AT_ONCE) {
            if self.state.store.admit(Admit::Append).is_err() {
                return;
            }
            let mut table = self.state.output.lock();
            let mut batch = Batch::new();
            for key in keys {
                if let Some(row) = table.edit(*key, JobOutput::take_new_row) {
                    row.put(*key, &mut batch);
                }
            }
            if !batch.is_empty() {
                // No need to wait: a failed commit fails the whole store.
                drop(self.state.store.submit(batch));
            }
        }
    }

    /// Returns whether a job is still where it was seen. This reads no message.
    fn is_unchanged(&self, key: OutputKey, standing: Standing) -> bool {
        let state = &*self.state;
        match standing {
            // A group that has never read the topic has finished nothing.
            Standing::Unfinished((queue, offset)) => {
                state.find_group_topic(key.group, key.topic).is_none_or(|of| {
                    let ledger = of.open_ledger();
                    ledger.is_some_and(|ledger| state.is_unfinished(&of, &ledger, queue, offset))
                })
            }
            Standing::Failed(letters, offset) => {
                offset >= state.store.bounds(letters).0 && !state.redrive_marks.has(letters, offset)
            }
            _ => false,
        }
    }

    /// Searches for a job that had this standing, and notes and returns the new one.
    async fn look_again(&self, key: OutputKey, group: &GroupInfo, before: Standing) -> Standing {
        let found = self.find_standing(key, group).await.unwrap_or_else(|error| {
            // Neither may the output be lost for that, nor the log stop being truncated.
            debug!(%error, "cannot find a job that has output, retrying");
            Some(Standing::Unknown)
        });
        let missing = Standing::Missing(before.ended_ms().unwrap_or_else(|| self.state.date()));
        self.state.output.lock().edit(key, |job| {
            // A write or a result in the meantime knows better.
            if job.standing == before {
                job.standing = found.unwrap_or(missing);
            }
            job.standing
        })
    }

    /// Returns `None` for a job that is neither unfinished nor failed, by what is committed.
    async fn find_standing(
        &self,
        key: OutputKey,
        group: &GroupInfo,
    ) -> Result<Option<Standing>, BrokerError> {
        let state = &*self.state;
        let letters = dlq_topic(&group.config.group_name);
        for position in state.store.find(Lookup::HashedId(key.id), 0..u64::MAX, MESSAGES_MAX)? {
            let Some((topic, location, mut payload)) = state.stored_at(position).await? else {
                continue;
            };
            let born = StoredMessage::decode(&mut payload).map(|message| message.born_timestamp);
            if !born.is_ok_and(|born_ms| key.born_ms == born_ms || key.born_ms == 0) {
                continue;
            }
            let standing = match location {
                Location::Parked(..) if topic.id == key.topic => {
                    return Ok(Some(Standing::Unknown));
                }
                Location::Queued(queue, entry) if topic.id == key.topic => {
                    Standing::Unfinished((queue.queue, entry.offset))
                }
                Location::Queued(queue, entry) if topic.config.topic_name == letters => {
                    Standing::Failed(queue, entry.offset)
                }
                _ => continue,
            };
            if self.is_unchanged(key, standing) {
                return Ok(Some(standing));
            }
        }
        Ok(None)
    }
}
