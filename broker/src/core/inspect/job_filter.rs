//! Decides whether a job is one of those that a list or a change selects.

use std::borrow::Cow;
use std::ops::Range;

use bytes::Bytes;
use waybill_ops::access::remoting::Reader;
use waybill_protocol::group_settings::FAIRNESS_KEY;
use waybill_protocol::internal::jobs::JobFilter;
use waybill_protocol::internal::tallies::Grouping;
use waybill_protocol::internal::{Envelope, facets};
use waybill_protocol::job::{JobState, JobStatus};
use waybill_protocol::message::{peek_properties, properties};
use waybill_protocol::remoting::JobSelection;
use waybill_store::{Direction, KeyHash, Location, Lookup, QueueKey, StoreError};

use super::Inspector;
use super::job_sources::Source;
use crate::core::ends::{self, Job, JobFacts};
use crate::core::state::State;
use crate::core::state::filter::Filter;
use crate::core::state::job_message::is_job_of;
use crate::error::BrokerError;
use crate::rows::group::GroupInfo;

/// The most messages with one id or key that are taken from the index instead of a scan.
const NAMED_MAX: usize = 512;
/// The same for the dead letters of one tenant, function or cause.
const LETTERS_MAX: usize = 16_384;

/// The conditions of a [`JobFilter`].
pub(in crate::core) struct Conditions<'a> {
    filter: &'a JobFilter,
    group: &'a str,
    fairness_key: &'a str,
    tags: Filter,
    sql: Filter,
    reader: Option<Reader>,
}

impl<'a> Conditions<'a> {
    pub(in crate::core) fn new(
        filter: &'a JobFilter,
        group: &'a GroupInfo,
    ) -> Result<Self, BrokerError> {
        let selection = &filter.selection;
        let fairness_key = FAIRNESS_KEY.text(&group.config.attributes).unwrap_or_default();
        let group = group.config.group_name.as_str();
        if filter.since_ms.zip(filter.until_ms).is_some_and(|(since, until)| since > until) {
            let reason = "the range of time ends before it begins; swap since and until";
            return Err(BrokerError::InvalidParameter(reason.into()));
        }
        // A subscription reads a blank filter as all messages.
        if selection.tags.iter().chain(&selection.sql).any(|text| text.trim().is_empty()) {
            return Err(BrokerError::InvalidParameter("a filter is blank".into()));
        }
        let tags = Filter::parse(Some("TAG"), selection.tags.as_deref())?;
        let sql = Filter::parse(Some("SQL92"), selection.sql.as_deref())?;
        let reader = filter.reader.as_deref().map(Reader::decode);
        let conditions = Self { filter, group, fairness_key, tags, sql, reader };
        if selection.tenant.is_some() {
            conditions.check_tenants()?;
        }
        Ok(conditions)
    }

    /// Rejects a question about the tenants of a group that has none.
    pub(super) fn check_tenants(&self) -> Result<(), BrokerError> {
        if !self.fairness_key.is_empty() {
            return Ok(());
        }
        Err(BrokerError::InvalidParameter(format!(
            "{} has no fairness key, and so no tenants; select by an SQL92 condition, such as \
             tenant = 'acme'",
            self.group
        )))
    }

    /// Returns whether jobs in a state can have a cause of failure.
    pub(super) fn may_have_cause(state: JobState) -> bool {
        matches!(state, JobState::Failed | JobState::Expired | JobState::Retrying)
    }

    /// Returns the cause of a job's failure. The `payload` of a failed job is its dead letter.
    pub(super) fn cause_of(job: &JobStatus, payload: &[u8]) -> Option<String> {
        if job.state == JobState::Failed {
            let raw = peek_properties(payload).unwrap_or_default();
            return Some(facets::value(raw, facets::CAUSE).into_owned());
        }
        cause_without_letter(job.state, job.error.as_deref())
    }

    /// Returns the tenant of a message, if it has one that the reader may see.
    pub(super) fn tenant_of(&self, payload: &Bytes) -> Option<String> {
        let shown = self.shown(payload, peek_properties(payload).ok()?);
        let tenant = properties::get(&shown, self.fairness_key)?;
        if tenant.is_empty() || self.fairness_key.is_empty() {
            None
        } else {
            Some(tenant.to_owned())
        }
    }

    /// Returns the name under which the index has a fact of a source's messages, if it may.
    pub(super) fn property(&self, source: Source, fact: Grouping) -> Option<&'a str> {
        match fact {
            Grouping::Function => Some(source.tag_name()),
            // The index would reveal what is withheld from the reader.
            Grouping::Tenant if self.reader.is_some() => None,
            Grouping::Tenant => Some(self.fairness_key),
            Grouping::Cause if source == Source::DeadLetters => Some(facets::CAUSE),
            Grouping::Cause => None,
        }
    }

    /// Returns the properties and values that the index has for every selected job of a source.
    pub(super) fn indexed_values(&self, source: Source) -> Vec<(&'a str, KeyHash)> {
        let function = match &self.tags {
            Filter::Tags(tags) if tags.len() == 1 => tags.first().map(|(_, tag)| tag.as_str()),
            _ => None,
        };
        let mut cause = self.filter.cause.as_deref();
        if cause == Some(facets::EXPIRED) || self.filter.state == Some(JobState::Expired) {
            cause = Some(facets::EXPIRY);
        }
        let wanted = [
            (Grouping::Tenant, self.filter.selection.tenant.as_deref()),
            (Grouping::Cause, cause),
            (Grouping::Function, function),
        ];
        let indexed = |(fact, value): (Grouping, Option<&str>)| {
            Some((self.property(source, fact)?, KeyHash::of(value?)))
        };
        wanted.into_iter().filter_map(indexed).collect()
    }

    /// Returns whether those values, the state and the time are all that selects a source's jobs.
    pub(super) fn is_decided_by_index(&self, source: Source) -> bool {
        let JobFilter { selection, state, error, cause, .. } = self.filter;
        let has_indexed_cause = source == Source::DeadLetters
            && (*state != Some(JobState::Expired) || cause.as_deref() == Some(facets::EXPIRED));
        [&selection.id, &selection.key, &selection.sql, error].iter().all(|text| text.is_none())
            && !matches!(&self.tags, Filter::Tags(tags) if tags.len() > 1)
            && (selection.tenant.is_none() || self.reader.is_none())
            && (cause.is_none() || has_indexed_cause)
    }

    /// Returns whether the conditions include a range of time.
    pub(in crate::core) fn has_times(&self) -> bool {
        self.filter.since_ms.is_some() || self.filter.until_ms.is_some()
    }

    /// Checks the time of a job.
    pub(in crate::core) fn matches_time(&self, time_ms: i64) -> bool {
        self.filter.since_ms.is_none_or(|since_ms| since_ms <= time_ms)
            && self.filter.until_ms.is_none_or(|until_ms| time_ms < until_ms)
    }

    /// Returns the offsets of the messages that have arrived in a queue within the range of time.
    pub(in crate::core) fn offsets_in_time(
        &self,
        state: &State,
        key: QueueKey,
    ) -> Result<Range<u64>, StoreError> {
        let mut offsets = 0..u64::MAX;
        if let Some(since_ms) = self.filter.since_ms {
            offsets.start = state.offset_at(key, since_ms)?;
            // Unfinished jobs may lie below the bounds, which the search does not pass.
            if offsets.start == state.store.bounds(key).0 {
                offsets.start = 0;
            }
        }
        if let Some(until_ms) = self.filter.until_ms {
            offsets.end = state.offset_at(key, until_ms)?;
        }
        Ok(offsets)
    }

    /// Checks the conditions on a job's own message.
    pub(in crate::core) fn matches(&self, payload: &Bytes) -> bool {
        let raw = peek_properties(payload).unwrap_or_default();
        let value = |name: &str| properties::get(raw, name).unwrap_or_default();
        is_job_of(self.group, payload)
            && self.matches_names(value(properties::UNIQ_KEY), value(properties::KEYS))
            && self.matches_properties(payload, raw, properties::TAGS)
    }

    /// Checks the conditions on the state and the error of a job that has no dead letter.
    pub(in crate::core) fn matches_state(&self, state: JobState, error: Option<&str>) -> bool {
        self.matches_outcome(state, error)
            && (self.filter.cause.is_none()
                || self.filter.cause == cause_without_letter(state, error))
    }

    fn matches_outcome(&self, state: JobState, error: Option<&str>) -> bool {
        self.filter.state.is_none_or(|wanted| wanted == state)
            && self
                .filter
                .error
                .as_deref()
                .is_none_or(|part| error.is_some_and(|it| it.contains(part)))
    }

    /// Checks all conditions but the time on a status from a message, a dead letter or a result.
    ///
    /// `tag_name` is the property of `payload` that has the job's tag.
    pub(in crate::core) fn matches_status(
        &self,
        job: &JobStatus,
        payload: &Bytes,
        tag_name: &str,
    ) -> bool {
        self.matches_outcome(job.state, job.error.as_deref())
            && (self.filter.cause.is_none() || self.filter.cause == Self::cause_of(job, payload))
            && self.matches_names(&job.message_id, &job.keys.join(" "))
            && self.matches_properties(
                payload,
                peek_properties(payload).unwrap_or_default(),
                tag_name,
            )
    }

    fn matches_names(&self, own_id: &str, keys: &str) -> bool {
        let JobSelection { id, key, .. } = &self.filter.selection;
        let has_key = |key: &str| keys == key || keys.split(' ').any(|one| one == key);
        id.as_deref().is_none_or(|id| id == own_id) && key.as_deref().is_none_or(has_key)
    }

    fn matches_properties(&self, payload: &Bytes, raw: &str, tag_name: &str) -> bool {
        let has_tag = match &self.tags {
            Filter::Tags(tags) => properties::get(raw, tag_name)
                .is_some_and(|own| tags.iter().any(|(_, tag)| tag == own)),
            _ => true,
        };
        let shown = self.shown(payload, raw);
        let raw = &*shown;
        let own = || properties::get(raw, self.fairness_key).unwrap_or_default();
        self.filter.selection.tenant.as_deref().is_none_or(|tenant| tenant == own())
            && has_tag
            && self.sql.matches(raw)
    }

    /// Returns the properties that the reader may see.
    fn shown<'raw>(&self, payload: &Bytes, raw: &'raw str) -> Cow<'raw, str> {
        match &self.reader {
            Some(reader) => Envelope::of(payload)
                .map(|message| reader.view(message.topic, raw))
                .unwrap_or_default(),
            None => raw.into(),
        }
    }
}

fn cause_without_letter(state: JobState, error: Option<&str>) -> Option<String> {
    match state {
        JobState::Expired => Some(facets::EXPIRED.to_owned()),
        // A snooze leaves no error.
        JobState::Retrying if error.is_some() => Some(facets::cause_of(error)),
        _ => None,
    }
}

impl Inspector {
    /// Returns the state of a queued job, unless the group has finished it.
    pub(super) fn open_state(&self, group: u32, topic: u32, job: Job) -> Option<JobState> {
        let of = self.state.find_group_topic(group, topic);
        let lease = of.and_then(|of| of.open_ledger()?.get(job.0, job.1).copied());
        let state = ends::state(&JobFacts::unfinished(lease.as_ref()), self.state.now());
        self.is_open(group, topic, job).then_some(state)
    }

    /// Returns the state of an unfinished job, if its state, time and error meet the conditions.
    pub(in crate::core) fn selected_state(
        &self,
        conditions: &Conditions<'_>,
        (group, topic): (u32, u32),
        job: Job,
    ) -> Result<Option<JobState>, StoreError> {
        let Some(state) = self.open_state(group, topic, job) else { return Ok(None) };
        if conditions.has_times() {
            let entry = self.state.entry_at(QueueKey { topic, queue: job.0 }, job.1)?;
            if !entry.is_some_and(|entry| conditions.matches_time(entry.store_time_ms)) {
                return Ok(None);
            }
        }
        let needs_error = conditions.filter.error.is_some() || conditions.filter.cause.is_some();
        let notes = if needs_error { self.state.notes.find(group, topic) } else { None };
        let note = notes.map(|notes| notes.read(&self.state.store, job)).transpose()?;
        let error = note.and_then(|note| note.error);
        Ok(conditions.matches_state(state, error.as_deref()).then_some(state))
    }

    /// Returns all dead letters that may be selected, in order, if the index finds only a few.
    pub(in crate::core) fn locate_letters(
        &self,
        key: QueueKey,
        conditions: &Conditions<'_>,
    ) -> Result<Option<Vec<u64>>, StoreError> {
        let store = &self.state.store;
        let (min, end) = store.bounds(key);
        for wanted in conditions.indexed_values(Source::DeadLetters) {
            let (offsets, searched) =
                store.nearest_offsets(key, wanted, min..end, Direction::Ascending, LETTERS_MAX)?;
            if searched == (min..end) {
                return Ok(Some(offsets));
            }
        }
        Ok(None)
    }

    /// Returns all messages of a topic that may have the selection's id or key, newest first.
    ///
    /// Returns `None` if only a scan finds them all.
    pub(in crate::core) async fn locate_named(
        &self,
        topic: u32,
        selection: &JobSelection,
    ) -> Result<Option<Vec<Location>>, BrokerError> {
        match (&selection.id, &selection.key) {
            (Some(id), _) => self.locate_all(topic, Lookup::Id(id)).await,
            (None, Some(key)) if !key.is_empty() && !key.contains(' ') => {
                self.locate_all(topic, Lookup::Key { topic, key }).await
            }
            _ => Ok(None),
        }
    }

    pub(super) async fn locate_all(
        &self,
        topic: u32,
        lookup: Lookup<'_>,
    ) -> Result<Option<Vec<Location>>, BrokerError> {
        let store = &self.state.store;
        let is_indexed = store.is_indexed(Some(topic));
        let positions = store.find(lookup, 0..u64::MAX, NAMED_MAX)?;
        if !is_indexed || positions.len() == NAMED_MAX {
            return Ok(None);
        }
        let mut found = Vec::new();
        for position in positions {
            tokio::task::coop::consume_budget().await;
            let location = match store.locate(position) {
                Err(StoreError::Away(_) | StoreError::Corrupt { .. }) => {
                    self.state.located(position).await?.and_then(|(_, location)| location)
                }
                location => location?,
            };
            found.extend(location.filter(|it| it.queue().topic == topic));
        }
        Ok(Some(found))
    }
}
