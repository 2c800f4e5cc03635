//! Decides whether a job is one of those that a list or a change selects.

use bytes::Bytes;
use waybill_ops::access::remoting::Reader;
use waybill_protocol::group_settings::FAIRNESS_KEY;
use waybill_protocol::internal::Envelope;
use waybill_protocol::internal::jobs::JobFilter;
use waybill_protocol::job::{JobState, JobStatus};
use waybill_protocol::message::{peek_properties, properties};
use waybill_protocol::remoting::JobSelection;
use waybill_store::{Location, Lookup, StoreError};

use super::Inspector;
use crate::core::ends::{self, Job, JobFacts};
use crate::core::state::filter::Filter;
use crate::core::state::job_message::is_job_of;
use crate::error::BrokerError;
use crate::rows::group::GroupInfo;

/// The most messages with one id or key that are taken from the index instead of a scan.
const NAMED_MAX: usize = 512;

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
        if selection.tenant.is_some() && fairness_key.is_empty() {
            return Err(BrokerError::InvalidParameter(format!(
                "{group} has no fairness key, and so no tenants; select by an SQL92 condition, \
                 such as tenant = 'acme'"
            )));
        }
        // A subscription reads a blank filter as all messages.
        if selection.tags.iter().chain(&selection.sql).any(|text| text.trim().is_empty()) {
            return Err(BrokerError::InvalidParameter("a filter is blank".into()));
        }
        let tags = Filter::parse(Some("TAG"), selection.tags.as_deref())?;
        let sql = Filter::parse(Some("SQL92"), selection.sql.as_deref())?;
        let reader = filter.reader.as_deref().map(Reader::decode);
        Ok(Self { filter, group, fairness_key, tags, sql, reader })
    }

    /// Checks the conditions on a job's own message.
    pub(in crate::core) fn matches(&self, payload: &Bytes) -> bool {
        let raw = peek_properties(payload).unwrap_or_default();
        let value = |name: &str| properties::get(raw, name).unwrap_or_default();
        is_job_of(self.group, payload)
            && self.matches_names(value(properties::UNIQ_KEY), value(properties::KEYS))
            && self.matches_properties(payload, raw, properties::TAGS)
    }

    /// Checks the other conditions.
    pub(in crate::core) fn matches_state(&self, state: JobState, error: Option<&str>) -> bool {
        self.filter.state.is_none_or(|wanted| wanted == state)
            && self
                .filter
                .error
                .as_deref()
                .is_none_or(|part| error.is_some_and(|it| it.contains(part)))
    }

    /// Checks all conditions on a status that was read from a message, a dead letter or a result.
    ///
    /// `tag_name` is the property of `payload` that has the job's tag.
    pub(in crate::core) fn matches_status(
        &self,
        job: &JobStatus,
        payload: &Bytes,
        tag_name: &str,
    ) -> bool {
        self.matches_state(job.state, job.error.as_deref())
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
        let shown = match &self.reader {
            Some(reader) => Envelope::of(payload)
                .map(|message| reader.view(message.topic, raw))
                .unwrap_or_default(),
            None => raw.into(),
        };
        let raw = &*shown;
        let own = || properties::get(raw, self.fairness_key).unwrap_or_default();
        self.filter.selection.tenant.as_deref().is_none_or(|tenant| tenant == own())
            && has_tag
            && self.sql.matches(raw)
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

    /// Returns the state of an unfinished job, if its state and its error meet the conditions.
    pub(in crate::core) fn selected_state(
        &self,
        conditions: &Conditions<'_>,
        (group, topic): (u32, u32),
        job: Job,
    ) -> Result<Option<JobState>, StoreError> {
        let Some(state) = self.open_state(group, topic, job) else { return Ok(None) };
        let notes =
            conditions.filter.error.as_ref().and_then(|_| self.state.notes.find(group, topic));
        let note = notes.map(|notes| notes.read(&self.state.store, job)).transpose()?;
        let error = note.and_then(|note| note.error);
        Ok(conditions.matches_state(state, error.as_deref()).then_some(state))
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
