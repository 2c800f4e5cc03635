//! Counts the selected jobs of a group, by state and by function, tenant or cause.
//!
//! Memory and the entries say which jobs are in a state, and the index says the rest. A message is
//! read only if the index lacks it or cannot decide a condition, and once for each group's name.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::ops::Range;

use waybill_protocol::internal::facets;
use waybill_protocol::internal::jobs::{JobCounts, ListPoint};
use waybill_protocol::internal::tallies::{GROUPS_MAX, Grouping, JobGroup, Tally, TallyQuery};
use waybill_protocol::job::JobState;
use waybill_protocol::message::peek_properties;
use waybill_store::{KeyHash, Location, QueueKey};

use super::Inspector;
use super::job_columns::{Column, Matches};
use super::job_filter::Conditions;
use super::job_scan::Scan;
use super::job_sources::Source;
use super::job_states::{CHUNK, StateReader};
use crate::error::BrokerError;
use crate::limits::QUERY_BYTES_MAX;
use crate::rows::group::GroupInfo;
use crate::rows::topic::TopicInfo;

/// The newest messages of a message queue that are counted. Each takes a few bytes meanwhile.
const MESSAGES_MAX: u64 = 4 * 1024 * 1024;
/// A read counts as at least this many bytes, which bounds the number of reads too.
const READ_BYTES_MIN: usize = 2 * 1024;
/// The most steps through the sources that have no index.
const STEPS_MAX: usize = 8_192;
/// The most bytes of the names of all groups.
const NAMES_BYTES_MAX: usize = 1024 * 1024;

/// A group's name, or the message and the property that have it.
enum Name<'a> {
    Text(String),
    Stored { queue: QueueKey, offset: u64, property: &'a str },
}

struct Tallying<'a> {
    inspector: &'a Inspector,
    group: &'a GroupInfo,
    topic: &'a TopicInfo,
    conditions: &'a Conditions<'a>,
    by: Option<Grouping>,
    tally: Tally,
    groups: HashMap<KeyHash, (JobCounts, Name<'a>)>,
    bytes: usize,
}

impl Inspector {
    /// Counts the selected jobs on one topic.
    pub(crate) async fn tally_jobs(
        &self,
        (group, topic): (&str, &str),
        query: &TallyQuery,
    ) -> Result<Tally, BrokerError> {
        let group = self.state.group(group)?;
        let topic = self.state.topic(topic)?;
        let conditions = Conditions::new(&query.filter, &group)?;
        if query.by == Some(Grouping::Tenant) {
            conditions.check_tenants()?;
        }
        let _turn = self.tally_turn.lock().await;
        let mut tallying = Tallying {
            inspector: self,
            group: &group,
            topic: &topic,
            conditions: &conditions,
            by: query.by,
            tally: Tally::default(),
            groups: HashMap::new(),
            bytes: 0,
        };
        let needs_cause = query.filter.cause.is_some() || query.by == Some(Grouping::Cause);
        let mut states = Vec::from(JobState::ALL);
        states.retain(|state| {
            *state != JobState::Finished
                && query.filter.state.is_none_or(|wanted| wanted == *state)
                && (!needs_cause || Conditions::may_have_cause(*state))
        });
        // The sources that need reads come last, so that they cannot use up those of the others.
        for source in
            [Source::DeadLetters, Source::Ledger, Source::Results, Source::Notes, Source::Timer]
        {
            let mut own = states.clone();
            own.retain(|state| Source::of(*state, &group) == source);
            tallying.count_source(source, &own).await?;
        }
        tallying.finish(query.max.min(GROUPS_MAX)).await
    }
}

impl<'a> Tallying<'a> {
    fn scan(&self, source: Source, state: JobState) -> Scan<'a> {
        let Self { inspector, group, conditions, .. } = *self;
        Scan { inspector, group, conditions, state, source }
    }

    async fn count_source(
        &mut self,
        source: Source,
        states: &[JobState],
    ) -> Result<(), BrokerError> {
        let topic = match source {
            _ if states.is_empty() => None,
            Source::DeadLetters | Source::Results => {
                self.inspector.end_topic(&self.group.config.group_name, source)
            }
            _ => self.inspector.state.catalog.topic_by_id(self.topic.id),
        };
        let Some(topic) = topic else { return Ok(()) };
        for queue in 0..source.queues(&topic) {
            let key = QueueKey { topic: topic.id, queue };
            if matches!(source, Source::Timer | Source::Notes) {
                for state in states {
                    self.count_by_steps(self.scan(source, *state), key).await?;
                }
            } else {
                self.count_queue(source, key, states).await?;
            }
        }
        Ok(())
    }

    async fn count_by_steps(&mut self, scan: Scan<'_>, key: QueueKey) -> Result<(), BrokerError> {
        let mut from = ListPoint::default();
        for _step in 0..STEPS_MAX {
            tokio::task::yield_now().await;
            let (found, next) = scan.step(key, from)?;
            for location in found.into_iter().filter(|location| scan.may_want(key, location)) {
                if !self.may_read() {
                    return Ok(());
                }
                self.count_by_reading(scan, location, &[scan.state]).await?;
            }
            let Some(next) = next else { return Ok(()) };
            from = next;
        }
        self.tally.approximate = true;
        Ok(())
    }

    /// Returns whether the bound allows another read. If not, a job stays uncounted.
    fn may_read(&mut self) -> bool {
        let is_within_bound = self.bytes < QUERY_BYTES_MAX;
        self.tally.approximate |= !is_within_bound;
        is_within_bound
    }

    async fn count_by_reading(
        &mut self,
        scan: Scan<'_>,
        location: Location,
        states: &[JobState],
    ) -> Result<(), BrokerError> {
        let before = self.bytes;
        let topic = self.topic.config.topic_name.as_str();
        let found = scan.read(Some(topic), location, &mut self.bytes).await?;
        self.bytes = self.bytes.max(before + READ_BYTES_MIN);
        let Some((job, payload)) = found.filter(|(job, _)| states.contains(&job.status.state))
        else {
            return Ok(());
        };
        let name = match self.by {
            None => None,
            Some(Grouping::Function) => Some(job.tag.unwrap_or_default()),
            Some(Grouping::Tenant) => Some(job.tenant.unwrap_or_default()),
            Some(Grouping::Cause) => Conditions::cause_of(&job.status, &payload),
        };
        if self.by.is_none() || name.is_some() {
            let mut counts = JobCounts::default();
            counts.add_one(job.status.state);
            self.add_named(name, counts);
        }
        Ok(())
    }

    fn add_named(&mut self, name: Option<String>, counts: JobCounts) {
        self.tally.counts.add(&counts);
        if let Some(name) = name {
            let group = self.groups.entry(KeyHash::of(&name));
            group.or_insert((JobCounts::default(), Name::Text(name))).0.add(&counts);
        }
    }

    /// Returns whether the index can decide all conditions and the group of a source's jobs.
    fn is_indexable(&self, source: Source) -> bool {
        let Self { inspector, group, topic, conditions, by, .. } = *self;
        // Only their messages say to which topic the ends of a group belong.
        let has_one_topic =
            inspector.state.group_topics_of(group.id).iter().all(|of| of.topic == topic.id);
        conditions.is_decided_by_index(source)
            && (source == Source::Ledger || has_one_topic)
            && by.is_none_or(|by| conditions.property(source, by).is_some())
    }

    async fn count_queue(
        &mut self,
        source: Source,
        key: QueueKey,
        states: &[JobState],
    ) -> Result<(), BrokerError> {
        let inspector = self.inspector;
        let min = inspector.state.store.bounds(key).0;
        let period = self.conditions.offsets_in_time(&inspector.state, key)?;
        let mut reader = StateReader::new(inspector, self.group, source, key, states);
        let mut offsets = reader.offsets();
        offsets = offsets.start.max(period.start)..offsets.end.min(period.end);
        if offsets.is_empty() {
            return Ok(());
        }
        let indexed = offsets.start.max(offsets.end.saturating_sub(MESSAGES_MAX))..offsets.end;
        let is_cut = reader.limit_to(&indexed)?;
        self.tally.approximate |= is_cut && indexed.start > offsets.start;
        let mut index = None;
        if self.is_indexable(source) {
            index = Some(QueueIndex::load(self, source, key, &indexed)?);
        }
        let mut from = offsets.start;
        let mut jobs = Vec::with_capacity(CHUNK);
        while from < offsets.end {
            tokio::task::yield_now().await;
            jobs.clear();
            from = reader.read(from..offsets.end, &mut jobs)?;
            // The search by time stops at the queue's bounds, below which leases may lie.
            let first_dated = if self.conditions.has_times() { min } else { 0 };
            for &(offset, state) in &jobs {
                let is_counted = offset >= first_dated
                    && index
                        .as_mut()
                        .is_some_and(|index| index.count(offset, state, states).is_some());
                if is_counted || !self.may_read() {
                    continue;
                }
                let Some(entry) = inspector.state.entry_at(key, offset)? else { continue };
                let location = Location::Queued(key, entry);
                self.count_by_reading(self.scan(source, state), location, states).await?;
            }
        }
        if let Some(index) = index {
            self.add_indexed(key, index);
        }
        Ok(())
    }

    fn add_indexed(&mut self, queue: QueueKey, index: QueueIndex<'a>) {
        let Some((property, column)) = index.grouping else {
            return index.groups.iter().for_each(|(counts, _)| self.tally.counts.add(counts));
        };
        for (value, (counts, offset)) in column.values().iter().zip(index.groups) {
            if counts.total() == 0 {
                continue;
            }
            if property == facets::CAUSE && *value == KeyHash::of(facets::EXPIRY) {
                self.add_named(Some(facets::EXPIRED.to_owned()), counts);
                continue;
            }
            self.tally.counts.add(&counts);
            let name = Name::Stored { queue, offset, property };
            self.groups.entry(*value).or_insert((JobCounts::default(), name)).0.add(&counts);
        }
    }

    /// Names the largest groups.
    async fn finish(self, max: usize) -> Result<Tally, BrokerError> {
        let Self { inspector, groups, mut tally, .. } = self;
        let mut groups = Vec::from_iter(groups);
        groups.sort_by_cached_key(|(value, (counts, _))| (Reverse(counts.total()), *value));
        let all = groups.len();
        let mut read_bytes = 0;
        let mut name_bytes = 0;
        for (_, (counts, name)) in groups.into_iter().take(max) {
            if read_bytes >= QUERY_BYTES_MAX || name_bytes >= NAMES_BYTES_MAX {
                break;
            }
            let name = match name {
                Name::Text(text) => text,
                Name::Stored { queue, offset, property } => {
                    let Some(entry) = inspector.state.entry_at(queue, offset)? else { continue };
                    let read = inspector.state.search_body(entry.position, &mut read_bytes).await?;
                    let Some(payload) = read else { continue };
                    read_bytes += payload.len();
                    let raw = peek_properties(&payload).unwrap_or_default();
                    facets::value(raw, property).into_owned()
                }
            };
            name_bytes += name.len();
            tally.groups.push(JobGroup { name, counts });
        }
        tally.has_more_groups = tally.groups.len() < all;
        Ok(tally)
    }
}

/// What the index knows of one message queue, and the jobs that were counted by it.
struct QueueIndex<'a> {
    conditions: Vec<Matches>,
    /// Present for dead letters, of which some are expired jobs.
    expired: Option<Matches>,
    grouping: Option<(&'a str, Column)>,
    /// For each value of the column, or else once: the counts, and the offset of the newest job.
    groups: Vec<(JobCounts, u64)>,
}

impl<'a> QueueIndex<'a> {
    fn load(
        tallying: &Tallying<'a>,
        source: Source,
        key: QueueKey,
        offsets: &Range<u64>,
    ) -> Result<Self, BrokerError> {
        let store = &tallying.inspector.state.store;
        let mut conditions = Vec::new();
        for wanted in tallying.conditions.indexed_values(source) {
            conditions.push(Matches::load(store, key, wanted, offsets)?);
        }
        let mut expired = None;
        if source == Source::DeadLetters {
            let wanted = (facets::CAUSE, KeyHash::of(facets::EXPIRY));
            expired = Some(Matches::load(store, key, wanted, offsets)?);
        }
        let mut grouping = None;
        if let Some(property) = tallying.by.and_then(|by| tallying.conditions.property(source, by))
        {
            grouping = Some((property, Column::load(store, key, property, offsets)?));
        }
        let count = grouping.as_ref().map_or(1, |(_, column)| column.values().len());
        Ok(Self { conditions, expired, grouping, groups: vec![Default::default(); count] })
    }

    /// Counts a job if it is selected. Returns `None` if only its message can tell.
    fn count(&mut self, offset: u64, mut state: JobState, states: &[JobState]) -> Option<()> {
        let mut is_known = true;
        for condition in &self.conditions {
            match condition.has(offset) {
                Some(false) => return Some(()),
                verdict => is_known &= verdict.is_some(),
            }
        }
        if let Some(expired) = &self.expired
            && expired.has(offset)?
        {
            state = JobState::Expired;
        }
        if !states.contains(&state) {
            return Some(());
        }
        if !is_known {
            return None;
        }
        let number = self.grouping.as_ref().map_or(Some(0), |(_, column)| column.number(offset))?;
        let (counts, newest) = self.groups.get_mut(number)?;
        counts.add_one(state);
        *newest = offset;
        Some(())
    }
}
