//! Redrives dead letters to their original topics.
//!
//! One batch appends a copy to the original queue, visible only to the group that dead-lettered it,
//! and marks the dead letter. The copy keeps its id, keys, properties and body, and starts again at
//! the first attempt.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::sync::Arc;

use bytes::Bytes;
use tracing::info;
use waybill_protocol::internal::jobs::JobFilter;
use waybill_protocol::message::{StoredMessage, java_hash, properties, sys_flag};
use waybill_protocol::names::{DLQ_PREFIX, RETRY_PREFIX, dlq_topic};
use waybill_protocol::remoting::admin::{RedriveAnswer, RedrivenMessage};
use waybill_protocol::topic::perm;

use super::Manager;
use super::selection::queued_from;
use crate::core::append::deduplication::claims::Claim;
use crate::core::append::deduplication::copies::leave_window;
use crate::core::append::deduplication::{Digest, retake_key};
use crate::core::append::lite::Quota;
use crate::core::append::send::{EncodedMessage, check_queue, encode};
use crate::core::ends::{Job, LetterTable};
use crate::core::inspect::job_filter::Conditions;
use crate::core::settle::origin;
use crate::core::state::positions::Match;
use crate::core::state::queues::queues;
use crate::error::BrokerError;
use crate::limits;
use crate::rows::topic::TopicInfo;
use waybill_store::{Admit, Batch, Commit, Entry, QueueKey, StoreError};

/// Selects dead letters to redrive.
#[derive(Debug, Clone, Default)]
pub struct Redrive {
    /// The group that dead-lettered the messages.
    pub group: String,
    /// Message ids to redrive; an empty set selects all.
    pub ids: HashSet<String>,
    /// Queue and offset in the dead-letter topic at which to resume.
    pub from: (u32, u64),
    /// The [end of the dead letters](Manager::letters_end) at the first page. It keeps messages
    /// that fail again from looping. A time would not do, since the clock may have gone back.
    pub end: Option<u64>,
    /// Maximum number of messages.
    pub max: usize,
    /// Report the selection without moving anything.
    pub dry_run: bool,
    /// Only the jobs of this topic that meet these conditions.
    pub jobs: Option<(String, JobFilter)>,
}

/// The resolved form of [`Redrive::jobs`].
struct WantedJobs<'a> {
    topic: &'a str,
    conditions: Conditions<'a>,
    /// All dead letters that can be among them, in order, if the index knows those.
    named: Option<Vec<Job>>,
}

/// A dead letter that can be redriven.
struct RedriveCandidate {
    letter: RedrivenMessage,
    message: StoredMessage,
    topic: Arc<TopicInfo>,
    /// Its key, if those of the topic are unique.
    key: Option<Digest>,
}

/// The dead letters of one request, while their unique keys are checked.
#[derive(Default)]
pub(crate) struct RedrivePlan {
    dead: Option<Arc<TopicInfo>>,
    ready: Vec<RedriveCandidate>,
    answer: RedriveAnswer,
    claims: Vec<Claim>,
}

impl RedrivePlan {
    /// Returns the unique keys by topic, in an order in which two redrives can claim them.
    pub(crate) fn unique_keys(&self) -> Vec<(Arc<TopicInfo>, Vec<Option<Digest>>)> {
        let mut by_topic = BTreeMap::new();
        for RedriveCandidate { topic, key, .. } in self.ready.iter().filter(|it| it.key.is_some()) {
            by_topic
                .entry(topic.id)
                .or_insert_with(|| (Arc::clone(topic), Vec::new()))
                .1
                .push(*key);
        }
        by_topic.into_values().collect()
    }

    /// Leaves one dead letter for each free key of a topic. `refusals` has one entry for each key.
    pub(crate) fn apply_keys(&mut self, topic: u32, claim: Claim, refusals: Vec<Option<String>>) {
        self.claims.push(claim);
        let (mut refusals, mut firsts) = (refusals.into_iter(), HashMap::new());
        self.ready.retain(|RedriveCandidate { letter, key, topic: own, .. }| {
            let Some(key) = key.filter(|_| own.id == topic) else { return true };
            let twin = firsts.get(&key).map(|id: &String| key_taken_by(id));
            let Some(reason) = refusals.next().flatten().or(twin) else {
                firsts.insert(key, letter.message_id.clone());
                return true;
            };
            self.answer.refused.push(letter.clone().refuse(reason));
            false
        });
    }
}

/// Returns the reason why a dead letter stays while the job `id` is unfinished.
pub(crate) fn key_taken_by(id: &str) -> String {
    format!("the unfinished job {id} has its unique key; redrive it later, or dismiss it")
}

impl Manager {
    /// Returns the offset that a group's next dead letter will have.
    pub(crate) fn letters_end(&self, group: &str) -> u64 {
        let dead = self.state.catalog.topic(&dlq_topic(group));
        dead.map_or(0, |dead| self.state.store.bounds(QueueKey { topic: dead.id, queue: 0 }).1)
    }

    /// Selects the dead letters to redrive, up to the limits of one request.
    pub(crate) async fn plan_redrive(&self, redrive: &Redrive) -> Result<RedrivePlan, BrokerError> {
        let group = self.state.group(&redrive.group)?;
        let mut wanted = None;
        if let Some((topic, filter)) = &redrive.jobs {
            self.state.topic(topic)?;
            let conditions = Conditions::new(filter, &group)?;
            let mut named = None;
            if let Some(dead) = self.state.catalog.topic(&dlq_topic(&redrive.group)) {
                if let Some(found) = self.inspect.locate_named(dead.id, &filter.selection).await? {
                    let jobs = queued_from(&found, redrive.from);
                    named = Some(jobs.into_iter().map(|(job, _)| job).collect());
                } else if queues(&dead) == 1 {
                    let key = QueueKey { topic: dead.id, queue: 0 };
                    let found = self.inspect.locate_letters(key, &conditions)?;
                    named = found.map(|all| all.into_iter().map(|offset| (0, offset)).collect());
                }
            }
            wanted = Some(WantedJobs { topic, conditions, named });
        }
        let mut fetches = 0;
        loop {
            let mut plan = RedrivePlan::default();
            plan.answer.end = Some(self.letters_end(&redrive.group));
            plan.dead = self.state.catalog.topic(&dlq_topic(&redrive.group));
            let Some(dead) = &plan.dead else { return Ok(plan) };
            match self.dead_letters_for(redrive, wanted.as_ref(), dead, &mut plan.answer) {
                Err(StoreError::Away(position)) => {
                    self.state.refetch_body(position, &mut fetches).await?
                }
                ready => return Ok(RedrivePlan { ready: ready?, ..plan }),
            }
        }
    }

    /// Durably redrives the dead letters of a plan.
    pub(crate) async fn redrive(
        &self,
        redrive: &Redrive,
        RedrivePlan { dead, mut ready, mut answer, mut claims }: RedrivePlan,
    ) -> Result<RedriveAnswer, BrokerError> {
        let group = self.state.group(&redrive.group)?;
        let Some(dead) = dead.filter(|_| !redrive.dry_run && !ready.is_empty()) else {
            answer.moved = ready.into_iter().map(|ready| ready.letter).collect();
            return Ok(answer);
        };
        for queue in 0..queues(&dead) {
            self.check_front(QueueKey { topic: dead.id, queue })?;
        }
        self.state.store.admit(Admit::Append)?;
        claims.iter_mut().for_each(|claim| claim.pending_in = Some(self.state.store.clone()));
        let (commit, arrivals) = {
            // Keep the lock until the batch is submitted, so that two redrives cannot move the same
            // message.
            let mut marks = self.state.redrive_marks.edit();
            ready.retain(|RedriveCandidate { letter, .. }| {
                !marks.has(QueueKey { topic: dead.id, queue: letter.queue_id }, letter.offset)
            });
            self.submit_redrive(group.id, ready, &dead, &mut marks, &mut answer)
        };
        commit.await?;
        claims.into_iter().for_each(Claim::end);
        for (topic, queue) in arrivals {
            self.state.announce_lite(topic);
            self.state.topic_queues(topic).arrived(queue);
        }
        self.state.metrics.redriven(&redrive.group, answer.moved.len() as u64);
        info!(group = redrive.group, messages = answer.moved.len(), "redrove dead letters");
        Ok(answer)
    }

    /// Collects candidates up to the request limits, and records rejected ones in `answer`.
    fn dead_letters_for(
        &self,
        redrive: &Redrive,
        wanted: Option<&WantedJobs<'_>>,
        dead: &TopicInfo,
        answer: &mut RedriveAnswer,
    ) -> Result<Vec<RedriveCandidate>, StoreError> {
        let (mut ready, mut bytes) = (Vec::new(), 0);
        let most = self.state.payload_bytes_max().min(limits::REDRIVE_BYTES_MAX);
        let queues = u32::try_from(dead.config.read_queue_nums.max(dead.config.write_queue_nums))
            .unwrap_or(0);
        for queue in redrive.from.0..queues {
            let key = QueueKey { topic: dead.id, queue };
            let (mut min, mut end) = self.state.store.bounds(key);
            if let Some(wanted) = wanted {
                let period = wanted.conditions.offsets_in_time(&self.state, key)?;
                min = min.max(period.start);
                end = end.min(period.end);
            }
            let mut at = if queue == redrive.from.0 { redrive.from.1.max(min) } else { min };
            while at < end {
                let mut count = limits::REDRIVE_SCAN_MAX;
                if let Some(named) = wanted.and_then(|it| it.named.as_ref()) {
                    let next = named.get(named.partition_point(|job| *job < (queue, at)));
                    let Some(&(_, offset)) = next.filter(|job| job.0 == queue) else { break };
                    (at, count) = (offset, 1);
                }
                let entries = self.state.store.entries(key, at, count)?;
                if entries.is_empty() {
                    break;
                }
                for entry in entries {
                    let full =
                        ready.len() >= redrive.max || answer.looked_at >= limits::REDRIVE_SCAN_MAX;
                    if full || bytes > 0 && bytes + entry.len as usize > most {
                        answer.next = Some((queue, entry.offset));
                        return Ok(ready);
                    }
                    at = entry.offset + 1;
                    answer.looked_at += 1;
                    let too_young = redrive.is_too_young(queue, entry.offset);
                    let is_timely =
                        wanted.is_none_or(|jobs| jobs.conditions.matches_time(entry.store_time_ms));
                    if too_young || !is_timely || self.state.redrive_marks.has(key, entry.offset) {
                        continue;
                    }
                    let payload = match self.state.store.read(entry.position) {
                        Err(gone @ (StoreError::NotFound(_) | StoreError::Corrupt { .. })) => {
                            let gone = self.state.report_damage(gone);
                            let letter = RedrivenMessage {
                                queue_id: queue,
                                offset: entry.offset,
                                ..RedrivenMessage::default()
                            };
                            let letter = letter.refuse(format!("it cannot be read: {gone}"));
                            if redrive.wants(&letter) {
                                answer.refused.push(letter);
                            }
                            continue;
                        }
                        // The dead letters of one request need not fit into the cache together.
                        Err(StoreError::Away(_)) if bytes > 0 => {
                            answer.looked_at -= 1;
                            answer.next = Some((queue, entry.offset));
                            return Ok(ready);
                        }
                        payload => payload?,
                    };
                    bytes += payload.len();
                    if let Some(WantedJobs { topic, conditions, .. }) = wanted {
                        let found = Match { queue, entry, payload: payload.clone() };
                        let job = self.inspect.letter_status(&redrive.group, &found);
                        if !job.is_some_and(|it| {
                            it.topic == *topic
                                && conditions.matches_status(&it, &payload, properties::TAGS)
                        }) {
                            continue;
                        }
                    }
                    match self.check_letter(&redrive.group, queue, &entry, payload) {
                        Ok(letter) if redrive.wants(&letter.letter) => ready.push(letter),
                        Err(letter) if redrive.wants(&letter) => answer.refused.push(letter),
                        _other => {}
                    }
                }
            }
        }
        Ok(ready)
    }

    /// Checks that a dead letter can be redriven, and finds its original topic.
    fn check_letter(
        &self,
        group: &str,
        queue: u32,
        entry: &Entry,
        mut payload: Bytes,
    ) -> Result<RedriveCandidate, RedrivenMessage> {
        let mut letter = RedrivenMessage {
            queue_id: queue,
            offset: entry.offset,
            died_at: entry.store_time_ms,
            ..RedrivenMessage::default()
        };
        let mut message = match StoredMessage::decode(&mut payload) {
            Ok(message) => message,
            Err(error) => return Err(letter.refuse(format!("it is damaged: {error}"))),
        };
        let property = |name: &str| properties::get(&message.properties, name).map(str::to_owned);
        letter.message_id = property(properties::UNIQ_KEY).unwrap_or_default();
        let Some(origin) = origin::of_dead_letter(&message.properties, group) else {
            return Err(letter.refuse("its original topic is unknown".to_owned()));
        };
        // The recorded queue may be that of the retry topic.
        if property(properties::REAL_TOPIC).is_some_and(|last| last != origin) {
            properties::remove(&mut message.properties, properties::REAL_QID);
        }
        letter.topic.clone_from(&origin);
        if let Some(other) = origin.strip_prefix(DLQ_PREFIX) {
            return Err(letter.refuse(format!(
                "it was dead-lettered from {origin} and is still there: redrive group {other}"
            )));
        }
        match self.state.catalog.topic(&origin) {
            None => Err(letter.refuse(format!("there is no topic {origin} any more"))),
            Some(topic) if topic.config.perm & perm::WRITE == 0 => {
                Err(letter.refuse(format!("topic {origin} is not writable")))
            }
            Some(topic) => {
                let mut message = restore_message(message, group, &topic);
                let key = retake_key(&topic, &mut message.properties);
                Ok(RedriveCandidate { letter, message, topic, key })
            }
        }
    }

    /// Submits the copies and their marks. Returns the commit and the destination queues.
    fn submit_redrive(
        &self,
        group: u32,
        ready: Vec<RedriveCandidate>,
        dead: &TopicInfo,
        marks: &mut LetterTable,
        answer: &mut RedriveAnswer,
    ) -> (Commit, BTreeSet<(u32, u32)>) {
        let now = self.state.date();
        let mut by_queue: BTreeMap<(u32, u32), Vec<(RedrivenMessage, EncodedMessage)>> =
            BTreeMap::new();
        let mut topics: HashMap<u32, Arc<TopicInfo>> = HashMap::new();
        for RedriveCandidate { letter, mut message, topic, .. } in ready {
            let queue = self.queue_for(&message, &topic);
            message.queue_id = queue.cast_signed();
            message.store_timestamp = now;
            message.store_host = self.state.store_host();
            match encode(&message) {
                Ok(encoded) => {
                    by_queue.entry((topic.id, queue)).or_default().push((letter, encoded))
                }
                Err(error) => answer.refused.push(letter.refuse(error.to_string())),
            }
            topics.insert(topic.id, topic);
        }
        let counters: Vec<_> = by_queue
            .keys()
            .map(|(topic, queue)| {
                self.state.topic_queues(*topic).next_offset(*queue, &self.state.store)
            })
            .collect();
        let mut batch = Batch::new();
        let mut arrivals = BTreeSet::new();
        let mut moved: BTreeMap<u32, Vec<u64>> = BTreeMap::new();
        // Keep all counters locked until the batch is submitted. `by_queue` is in lock order.
        let mut guards = Vec::with_capacity(counters.len());
        for (counter, ((topic, queue), letters)) in counters.iter().zip(by_queue) {
            let mut next = counter.lock();
            // The topic may have been replaced or shrunk since the check.
            let name = topics
                .get(&topic)
                .map(|topic| topic.config.topic_name.as_str())
                .unwrap_or_default();
            let now = self.state.catalog.topic(name).filter(|now| now.id == topic);
            for (letter, encoded) in letters {
                let refusal = match &now {
                    None => Some(format!("there is no topic {name} any more")),
                    Some(now) => {
                        let (at, payloads) = ((queue, *next), [&encoded.payload[..]]);
                        let join = |()| {
                            self.append.join_lite_topics(
                                now,
                                at,
                                payloads,
                                Quota::Waived,
                                &mut batch,
                            )
                        };
                        check_queue(now, queue).and_then(join).err().map(|error| error.to_string())
                    }
                };
                if let Some(refusal) = refusal {
                    answer.refused.push(letter.refuse(refusal));
                    continue;
                }
                batch.append(QueueKey { topic, queue }, *next, encoded.meta, &encoded.payload);
                self.state.group_copies.add(QueueKey { topic, queue }, *next, group);
                *next += 1;
                arrivals.insert((topic, queue));
                moved.entry(letter.queue_id).or_default().push(letter.offset);
                answer.moved.push(letter);
            }
            guards.push(next);
        }
        for (queue, offsets) in moved {
            let key = QueueKey { topic: dead.id, queue };
            marks.mark(key, self.state.store.bounds(key).0, &offsets, &mut batch);
        }
        (self.state.store.submit(batch), arrivals)
    }

    /// Picks the original queue if it still exists, otherwise by message group or round-robin.
    fn queue_for(&self, message: &StoredMessage, topic: &TopicInfo) -> u32 {
        let queues = u32::try_from(topic.config.write_queue_nums).unwrap_or(0).max(1);
        let was = properties::get(&message.properties, properties::REAL_QID)
            .and_then(|queue| queue.parse().ok());
        let group = properties::get(&message.properties, properties::SHARDING_KEY);
        match (was.filter(|queue| *queue < queues), group) {
            (Some(queue), _) => queue,
            (None, Some(group)) => java_hash(group).cast_unsigned() % queues,
            (None, None) => self.state.topic_queues(topic.id).next_round_robin(queues),
        }
    }
}

impl Redrive {
    /// The broker writes all dead letters to the first queue of their topic.
    pub(super) fn is_too_young(&self, queue: u32, offset: u64) -> bool {
        queue == 0 && self.end.is_some_and(|end| offset >= end)
    }

    fn wants(&self, letter: &RedrivenMessage) -> bool {
        self.ids.is_empty() || self.ids.contains(&letter.message_id)
    }
}

/// Turns a dead letter back into the original message, restricted to `group`.
fn restore_message(mut message: StoredMessage, group: &str, topic: &TopicInfo) -> StoredMessage {
    let origin = topic.config.topic_name.as_str();
    origin.clone_into(&mut message.topic);
    for name in [
        properties::REAL_TOPIC,
        properties::DLQ_ORIGIN_TOPIC,
        properties::DLQ_ORIGIN_MESSAGE_ID,
        properties::HOLDER_DEATHS,
        waybill_protocol::expiry::DEADLINE,
        waybill_protocol::expiry::EARLIER_DEADLINE,
        properties::LAST_ERROR,
        waybill_protocol::job::CAUSE,
        properties::ORIGIN_MESSAGE_ID,
        properties::MAX_RECONSUME_TIMES,
        properties::FIRST_STORED,
    ] {
        properties::remove(&mut message.properties, name);
    }
    // A client or an older version may have written the dead letter.
    leave_window(&mut message.properties);
    if !origin.starts_with(RETRY_PREFIX) {
        properties::remove(&mut message.properties, properties::RETRY_TOPIC);
    }
    properties::set(&mut message.properties, properties::ORIGIN_GROUP, group);
    message.sys_flag |= sys_flag::FOR_ONE_GROUP;
    message.reconsume_times = 0;
    message
}
