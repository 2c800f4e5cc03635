//! Moves stranded retries back to their topics.
//!
//! Only remoting push consumers read `%RETRY%<group>`. Once they have left a group that receives
//! under leases, each remaining retry returns to its original topic, for this group alone. One
//! batch appends the copy and commits the retry, so a crash leaves exactly one of them.

use std::sync::Arc;

use bytes::Bytes;
use tracing::warn;
use waybill_protocol::message::{StoredMessage, properties, sys_flag};
use waybill_protocol::names::RETRY_PREFIX;

use super::Manager;
use crate::core::append::deduplication::copies::leave_window;
use crate::core::append::send::{EncodedMessage, encode};
use crate::core::ledger::{MessageReader, PullArgs, PullOutcome, Puller};
use crate::core::settle::dead_letters::DeadLetter;
use crate::core::settle::origin;
use crate::core::state::candidates::LogCandidates;
use crate::core::state::filter::Filter;
use crate::core::state::group_topic::GroupTopic;
use crate::core::state::record::record_changes;
use crate::error::BrokerError;
use crate::limits;
use waybill_store::{Admit, Batch, QueueKey};

/// The queue that receives the copies: the only one that no change of a topic can remove.
const QUEUE: u32 = 0;

impl Manager {
    /// Moves a bounded number of retries that have no `reader(group, topic)`. Returns that number.
    pub(crate) async fn move_stranded_retries(
        &self,
        reader: impl Fn(&str, &str) -> bool,
    ) -> Result<usize, BrokerError> {
        let (mut moved, mut bytes) = (Vec::new(), 0);
        for topic in self.state.catalog.topics() {
            let name = &topic.config.topic_name;
            let Some(group) = name.strip_prefix(RETRY_PREFIX) else { continue };
            let retries = self.state.catalog.group(group).filter(|_| !reader(group, name));
            let retries = retries.and_then(|group| self.state.find_group_topic(group.id, topic.id));
            let Some(retries) = retries.filter(|retries| self.is_stranded(retries)) else {
                continue;
            };
            for queue in 0..topic.config.read_queue_nums.cast_unsigned() {
                while moved.len() < limits::REDRIVE_SCAN_MAX
                    && bytes < limits::REDRIVE_BYTES_MAX
                    && self.state.store.admit(Admit::Append).is_ok()
                    && let Some((destination, size)) = self.fetch_and_move(&retries, queue).await
                {
                    moved.push(destination);
                    bytes += size;
                }
            }
        }
        if !moved.is_empty() {
            self.state.store.barrier().await?;
        }
        for topic in moved.iter().flatten() {
            self.state.topic_queues(*topic).arrived(QUEUE);
        }
        Ok(moved.len())
    }

    /// Returns whether retries remain and the group pops other topics, but not the retry topic.
    fn is_stranded(&self, retries: &Arc<GroupTopic>) -> bool {
        let end = |queue| self.state.store.bounds(QueueKey { topic: retries.topic, queue }).1;
        let remain = retries.open_ledger().is_some_and(|ledger| {
            !ledger.is_popped() && ledger.progress().any(|(queue, read)| read.next < end(queue))
        });
        let is_popped = |one: &Arc<GroupTopic>| one.open_ledger().is_some_and(|it| it.is_popped());
        remain && self.state.group_topics_of(retries.group).iter().any(is_popped)
    }

    /// Runs [`Manager::move_retry`], a second time if the cache lacked the retry.
    async fn fetch_and_move(
        &self,
        retries: &GroupTopic,
        queue: u32,
    ) -> Option<(Option<u32>, usize)> {
        let mut away = None;
        if let Some(moved) = self.move_retry(retries, queue, &mut away) {
            return Some(moved);
        }
        if let Err(error) = self.state.fetch_body(away?).await {
            warn!(group = retries.group_name, %error, "cannot fetch a stranded retry, retrying");
            return None;
        }
        self.move_retry(retries, queue, &mut away)
    }

    /// Moves the next retry, if any. Returns the id of the topic that received it, and its size.
    fn move_retry(
        &self,
        retries: &GroupTopic,
        queue: u32,
        away: &mut Option<u64>,
    ) -> Option<(Option<u32>, usize)> {
        let (group, all) = (&retries.group_name, Filter::All);
        let mut source = LogCandidates::of_topic(&self.state, retries.topic, group, &all, 0);
        let mut ledger = retries.open_ledger()?;
        let offset = ledger.committed(queue).unwrap_or(0).max(source.bounds(queue).0);
        let (now_ms, mut changes) = (self.state.now(), Vec::new());
        let args =
            PullArgs { now_ms, queue, offset, max: 1, scan_max: 1, puller: Puller::Follower };
        if let PullOutcome::Read { next, .. } = ledger.pull(&args, &mut source, &mut changes) {
            ledger.commit(now_ms, queue, next, &mut changes);
        }
        if changes.is_empty() {
            *away = source.away();
            return None;
        }
        let mut batch = Batch::new();
        record_changes(&mut batch, retries.group, retries.topic, &changes);
        let Some((entry, payload)) = source.take(queue, offset) else {
            drop(self.state.store.submit(batch));
            return Some((None, 0));
        };
        let size = payload.len();
        if let Some((topic, copy)) = self.copy_for_origin(group, payload.clone()) {
            let counter = self.state.topic_queues(topic).next_offset(QUEUE, &self.state.store);
            let mut next = counter.lock();
            // Topics are deleted under this lock.
            if self.state.catalog.topic_by_id(topic).is_some() {
                batch.append(QueueKey { topic, queue: QUEUE }, *next, copy.meta, &copy.payload);
                self.state.group_copies.add(QueueKey { topic, queue: QUEUE }, *next, retries.group);
                *next += 1;
                drop(self.state.store.submit(batch));
                return Some((Some(topic), size));
            }
        }
        let letter = DeadLetter { payload, position: entry.position, ..DeadLetter::default() };
        drop(self.settle.submit_with_dead_letters(group, vec![letter], batch));
        Some((None, size))
    }

    /// Returns the id of a retry's original topic and the message to append, if the group reads it.
    fn copy_for_origin(&self, group: &str, mut payload: Bytes) -> Option<(u32, EncodedMessage)> {
        let mut message = StoredMessage::decode(&mut payload).ok()?;
        let origin = origin::of_retry(&message.properties)?;
        let topic =
            self.state.catalog.topic(origin).filter(|_| !origin.starts_with(RETRY_PREFIX))?;
        let readers = self.state.topic_queues(topic.id).group_topics();
        readers.iter().find(|reader| reader.group_name == group)?;
        leave_window(&mut message.properties);
        properties::set(&mut message.properties, properties::ORIGIN_GROUP, group);
        let copy = StoredMessage {
            topic: topic.config.topic_name.clone(),
            queue_id: QUEUE.cast_signed(),
            sys_flag: message.sys_flag | sys_flag::FOR_ONE_GROUP,
            store_timestamp: self.state.date(),
            ..message
        };
        Some((topic.id, encode(&copy).ok()?))
    }
}
