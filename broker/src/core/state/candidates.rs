//! Supplies a ledger with candidate messages from the store.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use parking_lot::MappedMutexGuard;
use tracing::error;
use waybill_protocol::message::{java_hash, peek_properties, peek_sys_flag, properties, sys_flag};

use super::State;
use super::expired::{END_BYTES, ExpiredJobs};
use super::filter::Filter;
use super::floor::RetentionFloor;
use super::group_topic::GroupTopic;
use super::job_message::is_job_of;
use super::journal::EndCause;
use super::queues::queues;
use crate::core::ends::{Job, JobNotes};
use crate::core::ledger::{
    Arrival, Ending, Lane, Lease, Ledger, MessageReader, NextOfKey, Verdict,
};
use crate::error::BrokerError;
use crate::limits;
use crate::metrics::Metrics;
use crate::rows::group::GroupInfo;
use crate::rows::note::JobKey;
use crate::rows::topic::TopicInfo;
use waybill_store::{Entry, KeyHash, QueueKey, ReadAhead, Store, StoreError};

/// Number of index entries fetched at a time, enough for a full pop.
const CHUNK: usize = limits::POP_MAX_MESSAGES;
/// Reading the messages between two that are this many offsets apart is cheaper than another read.
const NEAR: u64 = 4;
/// The messages of other members that one scan passes, since every scan meets them again.
const LEFT_MAX: usize = 8_192;
/// Such a message counts this many times if it must be read.
const LEFT_READ_COST: usize = 8;

/// A pop whose names are resolved.
pub(in crate::core) struct ResolvedPop {
    pub(in crate::core) group: Arc<GroupInfo>,
    pub(in crate::core) topic: Arc<TopicInfo>,
    pub(in crate::core) queues: Range<u32>,
    pub(in crate::core) filter: Filter,
    pub(in crate::core) group_topic: Arc<GroupTopic>,
}

impl ResolvedPop {
    /// Reads every message of all readable queues.
    pub(in crate::core) fn unfiltered(
        group: &Arc<GroupInfo>,
        topic: &Arc<TopicInfo>,
        group_topic: &Arc<GroupTopic>,
    ) -> Self {
        Self {
            group: Arc::clone(group),
            topic: Arc::clone(topic),
            queues: 0..queues(topic),
            filter: Filter::All,
            group_topic: Arc::clone(group_topic),
        }
    }

    pub(in crate::core) fn open_ledger(&self) -> Result<MappedMutexGuard<'_, Ledger>, BrokerError> {
        let gone = || BrokerError::TopicNotFound(self.topic.config.topic_name.clone());
        self.group_topic.open_ledger().ok_or_else(gone)
    }
}

/// Messages of one topic as one pop sees them.
pub(in crate::core) struct LogCandidates<'a> {
    state: &'a State,
    store: &'a Store,
    floor: &'a RetentionFloor,
    metrics: &'a Metrics,
    topic: u32,
    group: &'a str,
    group_id: OnceLock<Option<u32>>,
    notes: OnceLock<Option<Arc<JobNotes>>>,
    filter: &'a Filter,
    /// The filters of the group's other members, whose messages the scan leaves to them.
    pub(in crate::core) other_filters: Vec<Arc<Filter>>,
    /// The messages that it has left, as [`LEFT_MAX`] counts them.
    left: usize,
    /// The queue that was examined last, and some of its entries.
    chunk: (u32, Vec<Entry>),
    /// Offsets of that queue that have no messages, since a repair has skipped them.
    gap: Range<u64>,
    reader: ReadAhead,
    /// The number of messages that the request is likely to take.
    wanted: usize,
    /// Whether the request goes from key to key, and so may not want a message's neighbours.
    is_by_key: bool,
    /// Deliverable messages with their queues. Most are taken in this order.
    found: VecDeque<(u32, Entry, Bytes)>,
    bytes: usize,
    /// At most [`limits::POP_MAX_BYTES`], and small enough for one batch of dead letters.
    bytes_max: usize,
    /// The position of a body that the cache lacks. It ends the scan.
    away: Option<u64>,
    /// If set, expired messages are passed, and collected here for the caller to end.
    pub(in crate::core) expired: Option<Box<ExpiredJobs>>,
    /// The deliveries that this scan has replaced with another, or with a dead letter.
    pub(in crate::core) unacknowledged: Vec<(Job, Lease)>,
    /// The jobs that no filter wants.
    pub(in crate::core) filtered: Vec<Job>,
}

impl<'a> LogCandidates<'a> {
    pub(in crate::core) fn new(
        state: &'a State,
        resolved: &'a ResolvedPop,
        bytes_max: usize,
    ) -> Self {
        let ResolvedPop { group, topic, filter, .. } = resolved;
        Self::of_topic(state, topic.id, &group.config.group_name, filter, bytes_max)
    }

    pub(in crate::core) fn of_topic(
        state: &'a State,
        topic: u32,
        group: &'a str,
        filter: &'a Filter,
        bytes_max: usize,
    ) -> Self {
        let State { store, floor, metrics, .. } = state;
        Self {
            state,
            store,
            floor,
            metrics,
            topic,
            group,
            group_id: OnceLock::new(),
            notes: OnceLock::new(),
            filter,
            other_filters: Vec::new(),
            left: 0,
            chunk: (0, Vec::new()),
            gap: 0..0,
            reader: ReadAhead::default(),
            wanted: 1,
            is_by_key: false,
            found: VecDeque::new(),
            bytes: 0,
            bytes_max,
            away: None,
            expired: None,
            unacknowledged: Vec::new(),
            filtered: Vec::new(),
        }
    }

    /// Reads ahead for a request that wants up to `count` messages.
    pub(in crate::core) fn expecting(self, count: usize) -> Self {
        Self { wanted: count, ..self }
    }

    /// Reads ahead only while the messages are close together, if `is_by_key`.
    pub(in crate::core) fn by_key(self, is_by_key: bool) -> Self {
        Self { is_by_key, ..self }
    }

    fn is_near_previous(&self, queue: u32, offset: u64) -> bool {
        self.found.back().is_some_and(|(of, previous, _)| {
            *of == queue && (previous.offset..=previous.offset + NEAR).contains(&offset)
        })
    }

    /// Returns the position to fetch, outside the ledger's lock, before the next scan.
    pub(in crate::core) fn away(&self) -> Option<u64> {
        self.away
    }

    #[cold]
    fn note_away(&mut self, position: u64) {
        // The request may end with the messages so far, and the next one then need not wait.
        self.store.prefetch(position);
        self.away = Some(position);
    }

    /// Lets the reader see a message that the store has yet to commit.
    pub(in crate::core) fn preload(&mut self, queue: u32, offset: u64, payload: Bytes) {
        let entry = Entry { offset, position: 0, len: 0, tag_hash: 0, store_time_ms: 0 };
        self.found.push_back((queue, entry, payload));
    }

    /// Takes the entry and payload of a message that was examined and found deliverable.
    pub(in crate::core) fn take(&mut self, queue: u32, offset: u64) -> Option<(Entry, Bytes)> {
        let at =
            self.found.iter().position(|found| (found.0, found.1.offset) == (queue, offset))?;
        self.found.remove(at).map(|(_, entry, payload)| (entry, payload))
    }

    /// Names a message of this topic in this group, if the group exists.
    pub(in crate::core) fn job(&self, queue: u32, offset: u64) -> Option<JobKey> {
        let group = *self.group_id.get_or_init(|| Some(self.state.catalog.group(self.group)?.id));
        Some(JobKey { group: group?, queue: QueueKey { topic: self.topic, queue }, offset })
    }

    fn notes(&self) -> Option<&JobNotes> {
        let find = || self.state.notes.find(self.job(0, 0)?.group, self.topic);
        self.notes.get_or_init(find).as_deref()
    }

    #[cold]
    fn is_cancelled(&self, queue: u32, offset: u64) -> bool {
        self.notes().is_some_and(|notes| notes.is_skipped(queue, offset))
    }

    #[cold]
    fn resumes(&self, job: Job, row: &Lease) -> bool {
        self.notes().is_some_and(|notes| notes.get(self.store, job).resumes(row))
    }

    /// Returns the bytes that a job's note and result may add to an answer or a batch.
    #[cold]
    fn extra_bytes(&self, queue: u32, entry: &Entry) -> usize {
        self.notes().map_or(0, |notes| notes.extra_bytes((queue, entry.offset), entry.len as usize))
    }

    /// Returns the entry at `offset` and the index of the next one in the chunk.
    fn entry(&mut self, queue: u32, offset: u64) -> Result<Option<(Entry, usize)>, StoreError> {
        if self.chunk.0 == queue
            && let Some(found) = find(&self.chunk.1, offset)
        {
            return Ok(Some(found));
        }
        if self.chunk.0 == queue && self.gap.contains(&offset) {
            return Ok(None);
        }
        let key = QueueKey { topic: self.topic, queue };
        self.chunk = (queue, self.store.entries(key, offset, CHUNK)?);
        let found = find(&self.chunk.1, offset);
        self.gap = if found.is_some() { 0..0 } else { self.gap_at(key, offset)? };
        Ok(found)
    }

    #[cold]
    fn gap_at(&self, queue: QueueKey, offset: u64) -> Result<Range<u64>, StoreError> {
        // The end is read first, so that a message that arrives meanwhile lies beyond it.
        let (_, end) = self.store.bounds(queue);
        Ok(offset..self.store.entries(queue, offset, 1)?.first().map_or(end, |next| next.offset))
    }

    /// Converts a property's value, which is empty if the message lacks it, is gone or is damaged.
    fn with_property<T>(
        &mut self,
        queue: u32,
        offset: u64,
        name: &str,
        convert: impl FnOnce(&str) -> T,
    ) -> Option<T> {
        let payload = match self.payload(queue, offset) {
            Ok(payload) => payload.unwrap_or_default(),
            Err(StoreError::NotFound(_) | StoreError::Corrupt { .. }) => Bytes::new(),
            Err(error) => return self.give_up(queue, error),
        };
        let value = peek_properties(&payload).ok().and_then(|raw| properties::get(raw, name));
        Some(convert(value.unwrap_or_default()))
    }

    fn payload(&mut self, queue: u32, offset: u64) -> Result<Option<Bytes>, StoreError> {
        let is_it = |found: &&(u32, Entry, Bytes)| (found.0, found.1.offset) == (queue, offset);
        if let Some((_, _, payload)) = self.found.iter().rfind(is_it) {
            return Ok(Some(payload.clone()));
        }
        let Some((entry, next)) = self.entry(queue, offset)? else { return Ok(None) };
        self.reader.read(self.store, &entry, self.chunk.1.get(next..).unwrap_or_default()).map(Some)
    }

    /// Notes a body to fetch, or logs any other reason why a key is unknown.
    #[cold]
    fn give_up<T>(&mut self, queue: u32, error: StoreError) -> Option<T> {
        match error {
            StoreError::Away(position) => self.note_away(position),
            error => error!(topic = self.topic, queue, %error, "cannot read the keys of messages"),
        }
        None
    }

    pub(in crate::core) fn has_left_messages(&self) -> bool {
        self.left > 0
    }

    /// Decides about a message that the filter rejects. `payload` is absent if its tag's hash did.
    fn reject(
        &mut self,
        queue: u32,
        entry: &Entry,
        mut payload: Option<Bytes>,
    ) -> Result<Verdict, StoreError> {
        let is_condition =
            |filter: &Arc<Filter>| matches!(**filter, Filter::Sql(_) | Filter::LimitedSql(_));
        if payload.is_none() && self.other_filters.iter().any(is_condition) {
            payload = self.payload(queue, entry.offset)?;
        }
        let wants = |filter: &Arc<Filter>| match &payload {
            Some(payload) => peek_properties(payload).is_ok_and(|raw| filter.matches(raw)),
            None => filter.by_hash(entry.tag_hash) != Some(false),
        };
        if !self.other_filters.iter().any(wants) {
            self.filtered.push((queue, entry.offset));
            return Ok(Verdict::Filtered);
        }
        self.left += if payload.is_some() { LEFT_READ_COST } else { 1 };
        Ok(if self.left > LEFT_MAX { Verdict::Stop } else { Verdict::Left })
    }

    fn judge(&mut self, queue: u32, offset: u64) -> Result<Verdict, StoreError> {
        let Some((entry, next)) = self.entry(queue, offset)? else {
            // A job that arrives with its delay has its row before its message is committed.
            let is_gone = self.gap.contains(&offset);
            return Ok(if is_gone { Verdict::Gone } else { Verdict::Stop });
        };
        let by_hash = self.filter.by_hash(entry.tag_hash);
        if by_hash == Some(false) {
            return self.reject(queue, &entry, None);
        }
        let mut len = entry.len as usize;
        if self.state.notes.is_used() {
            if self.is_cancelled(queue, offset) {
                return Ok(Verdict::Filtered);
            }
            len += self.extra_bytes(queue, &entry);
        }
        if self.bytes > 0 && self.bytes + len > self.bytes_max {
            return Ok(Verdict::Stop);
        }
        // Read before the ledger decides, so that it leases only intact messages.
        let following = self.chunk.1.get(next..).unwrap_or_default();
        let more = match self.is_by_key && !self.is_near_previous(queue, offset) {
            true => 0,
            false => self.wanted.saturating_sub(self.found.len() + 1).min(following.len()),
        };
        let payload =
            self.reader.read(self.store, &entry, following.get(..more).unwrap_or_default())?;
        if by_hash.is_none() && !peek_properties(&payload).is_ok_and(|raw| self.filter.matches(raw))
        {
            return self.reject(queue, &entry, Some(payload));
        }
        if peek_sys_flag(&payload) & sys_flag::FOR_ONE_GROUP != 0
            && !is_job_of(self.group, &payload)
        {
            return Ok(Verdict::Filtered);
        }
        self.bytes += len;
        if let Some(expired) = &self.expired
            && expired.is_expired(&entry, &payload)
            && !self.resumes((queue, offset), &expired.row)
            && let Some(expired) = &mut self.expired
        {
            if !expired.has_space {
                return Ok(Verdict::Stop);
            }
            self.bytes += END_BYTES;
            expired.add(queue, entry, payload);
            return Ok(Verdict::Filtered);
        }
        self.found.push_back((queue, entry, payload));
        Ok(Verdict::Deliver)
    }
}

fn find(chunk: &[Entry], offset: u64) -> Option<(Entry, usize)> {
    let index = chunk.binary_search_by_key(&offset, |entry| entry.offset).ok()?;
    Some((*chunk.get(index)?, index + 1))
}

impl MessageReader for LogCandidates<'_> {
    fn renumbered(&mut self) {
        self.store.require_format();
    }

    fn bounds(&self, queue: u32) -> (u64, u64) {
        self.floor.bounds(QueueKey { topic: self.topic, queue }, self.store)
    }

    /// A new group starts at the oldest retained message, so it misses none regardless of timing.
    fn start(&mut self, queue: u32) -> u64 {
        self.bounds(queue).0
    }

    fn examine(&mut self, queue: u32, offset: u64) -> Verdict {
        if self.is_waiting() {
            return Verdict::Stop;
        }
        match self.judge(queue, offset) {
            Ok(verdict) => verdict,
            Err(StoreError::NotFound(_)) => Verdict::Gone,
            Err(StoreError::Away(position)) => {
                self.note_away(position);
                Verdict::Stop
            }
            Err(damage @ StoreError::Corrupt { .. }) => {
                // The queue would be stuck otherwise. The metric and the log report the loss.
                self.metrics.damaged_message();
                error!(
                    topic = self.topic,
                    queue,
                    offset,
                    error = %damage,
                    "skipping a damaged stored message; run waybill store check"
                );
                Verdict::Gone
            }
            Err(error) => {
                error!(topic = self.topic, queue, offset, %error, "a message could not be read");
                Verdict::Stop
            }
        }
    }

    fn examine_row(&mut self, queue: u32, offset: u64, lease: &Lease) -> Verdict {
        self.expired.iter_mut().for_each(|expired| expired.row = *lease);
        let verdict = self.examine(queue, offset);
        self.expired.iter_mut().for_each(|expired| expired.row = Lease::DEFERRED);
        if verdict == Verdict::Deliver && !lease.is_deferred() {
            self.bytes += END_BYTES;
        }
        verdict
    }

    fn failed(&mut self, now_ms: i64, queue: u32, offset: u64, lease: &Lease) {
        self.unacknowledged.push(((queue, offset), *lease));
        let Some(group) = self.state.catalog.group(self.group) else { return };
        let (end_ms, outcome) = match lease.is_live(now_ms) {
            true => (now_ms, EndCause::Repeated),
            false => (lease.deadline_ms(), EndCause::Deadline(lease.changed_by)),
        };
        if !lease.is_live(now_ms)
            && !lease.is_released()
            && let Some(reader) = self.state.find_group_topic(group.id, self.topic)
        {
            reader.stats.count(Ending::TimedOut, 1);
            self.state.count_function_ending(&reader, (queue, offset), Ending::TimedOut, None);
        }
        let at = (QueueKey { topic: self.topic, queue }, offset);
        self.state.journal.failures.lock().record(group.id, at, lease, end_ms, outcome);
    }

    fn dropped(&mut self, queue: u32, offset: u64, lease: &Lease) {
        if let Some(job) = self.expired.as_mut().and_then(|all| all.find(queue, offset)) {
            job.lease = *lease;
        }
    }

    fn message_group(&mut self, queue: u32, offset: u64) -> Option<u32> {
        let group_of = |payload: &Bytes| {
            let raw = peek_properties(payload).ok()?;
            properties::get(raw, properties::SHARDING_KEY)
                .map(|group| java_hash(group).cast_unsigned())
        };
        let is_it = |found: &&(u32, Entry, Bytes)| (found.0, found.1.offset) == (queue, offset);
        if let Some((_, _, payload)) = self.found.iter().rfind(is_it) {
            return group_of(payload);
        }
        let (entry, _) = self.entry(queue, offset).ok().flatten()?;
        let read = self.store.read_expecting(entry.position, entry.len);
        if let Err(StoreError::Away(position)) = read {
            self.note_away(position);
        }
        group_of(&read.ok()?)
    }

    fn discard(&mut self, queue: u32, offset: u64) {
        if let Some((entry, _)) = self.take(queue, offset) {
            let extra =
                if self.state.notes.is_used() { self.extra_bytes(queue, &entry) } else { 0 };
            self.bytes = self.bytes.saturating_sub(entry.len as usize + extra);
        }
    }

    fn key(&mut self, queue: u32, offset: u64, property: &str) -> Option<u64> {
        self.with_property(queue, offset, property, |value| KeyHash::of(value).0)
    }

    fn property(&mut self, queue: u32, offset: u64, name: &str) -> Option<String> {
        self.with_property(queue, offset, name, str::to_owned)
    }

    fn size(&mut self, queue: u32, offset: u64) -> Option<usize> {
        if self.state.notes.is_used() && self.is_cancelled(queue, offset) {
            return None;
        }
        let (entry, _) = self.entry(queue, offset).ok()??;
        Some(entry.len as usize)
    }

    /// Leaves the chunk alone, which belongs to the queue that is being read.
    fn arrival(&mut self, queue: u32, offset: u64) -> Arrival {
        let entry = match find(&self.chunk.1, offset) {
            Some((entry, _)) if self.chunk.0 == queue => Some(entry),
            _ => {
                let entries = self.store.entries(QueueKey { topic: self.topic, queue }, offset, 1);
                entries.unwrap_or_default().pop()
            }
        };
        entry
            .map(|it| Arrival { stored_ms: it.store_time_ms, position: it.position })
            .unwrap_or_default()
    }

    fn date_ms(&self) -> i64 {
        self.state.date()
    }

    fn index(&mut self, queue: u32, property: &str) {
        self.store.index_property(QueueKey { topic: self.topic, queue }, property);
    }

    fn next_of_key(
        &mut self,
        queue: u32,
        property: &str,
        key: u64,
        offsets: Range<u64>,
        max: usize,
    ) -> NextOfKey {
        let (of_topic, from) = (QueueKey { topic: self.topic, queue }, offsets.start);
        match self.store.key_offsets(of_topic, property, KeyHash(key), offsets, max) {
            Ok((found, end)) if found.is_empty() => NextOfKey::NotBefore(end),
            Ok((mut found, _)) => NextOfKey::At(found.remove(0), found),
            Err(error) => self.give_up(queue, error).unwrap_or(NextOfKey::NotBefore(from)),
        }
    }

    fn count_keys(
        &mut self,
        queue: u32,
        property: &str,
        offsets: Range<u64>,
        max: usize,
    ) -> Option<(Vec<(u64, Lane)>, u64)> {
        let queue = QueueKey { topic: self.topic, queue };
        // The caller reads the messages instead, and meets the same error.
        let counts = self.store.key_counts(queue, property, offsets, KeyHash(0), max + 1).ok()?;
        let lanes = counts
            .keys
            .iter()
            .map(|it| (it.key.0, Lane { from: it.first, last: it.last, count: it.count }));
        (counts.keys.len() <= max).then(|| (lanes.collect(), counts.end))
    }

    fn is_waiting(&self) -> bool {
        self.away.is_some()
    }
}
