//! Turns the end of a job into a message of its group's result topic.

use std::collections::BTreeMap;

use bytes::Bytes;
use smallvec::SmallVec;
use waybill_protocol::internal::Envelope;
use waybill_protocol::internal::inherited::{FIRST_TOPIC, Sources, name_in_result};
use waybill_protocol::internal::joins::PARENT;
use waybill_protocol::job::{JobJoins, JobState, results};
use waybill_protocol::message::{StoredMessage, peek_sys_flag, properties, sys_flag};
use waybill_protocol::names::validate_topic;
use waybill_protocol::remoting::SubscriptionGroupConfig;
use waybill_protocol::topic::MessageType;

use super::Settler;
use crate::core::append::send::{EncodedMessage, encode, own_message};
use crate::core::ends::{OUTCOMES_PROPERTY, keeps_results};
use crate::core::state::create::topic_config;
use crate::core::state::first_stored;
use crate::core::state::job_message::add_if_it_fits;
use crate::core::state::joins::Hint;
use crate::error::BrokerError;
use crate::rows::cancellations::{CANCELLATION, key_text};
use crate::rows::group::GroupInfo;
use crate::rows::note::JobNote;
use crate::rows::output::FIRST_OUTPUT;
use waybill_store::KeyHash;

/// The end of a job.
#[derive(Default)]
pub(super) struct JobResult {
    pub(super) state: JobState,
    /// The job's message, and its position in the log.
    pub(super) payload: Bytes,
    pub(super) position: u64,
    pub(super) attempts: u32,
    /// The pop time of the delivery that has ended the job.
    pub(super) pop_time_ms: Option<i64>,
    pub(super) body: Bytes,
    /// Has the error and the attempts.
    pub(super) note: JobNote,
    /// The key of the row that cancels the job, from which a repair can restore that row.
    pub(super) cancellation: Vec<u8>,
    pub(super) joins: Option<JobJoins>,
}

/// Returns the key under which the results of a job are found. Spaces separate keys.
pub(in crate::core) fn key_of_id(id: &str) -> String {
    id.replace(' ', "_")
}

impl Settler {
    /// Rejects results for a group that cannot have their topic.
    pub(in crate::core) fn check_results(
        &self,
        group: &SubscriptionGroupConfig,
    ) -> Result<(), BrokerError> {
        if !keeps_results(group) {
            return Ok(());
        }
        let name = results::topic(&group.group_name);
        let kind = self.state.catalog.topic(&name).map(|it| MessageType::of(&it.config.attributes));
        let problem = if let Err(error) = validate_topic(&name) {
            format!("{error}; use a group with a shorter name")
        } else if kind == Some(MessageType::Lite) {
            "it is a parent of lite topics; delete it".to_owned()
        } else {
            return Ok(());
        };
        Err(BrokerError::InvalidParameter(format!("results cannot go to {name}: {problem}")))
    }

    /// Adopts a group's settings for jobs. Its result topic can be subscribed to from then on.
    pub(in crate::core) async fn configure_jobs(
        &self,
        group: &GroupInfo,
    ) -> Result<(), BrokerError> {
        let name = &group.config.group_name;
        for of in self.state.group_topics_of(group.id) {
            // Of two concurrent updates, the later one must win.
            let _ledger = of.open_ledger();
            of.notes.configure(self.state.catalog.group(name).as_deref().unwrap_or(group));
        }
        if keeps_results(&group.config) {
            let name = results::topic(name);
            self.state.create_topic(topic_config(&name, 1, BTreeMap::new())).await?;
            if let Some(topic) = self.state.catalog.topic(&name) {
                self.state.index_ends(&name, topic.id);
            }
        }
        Ok(())
    }

    /// Returns `None` for a damaged job, and for one that is itself a result of the group.
    ///
    /// `now` is the date, and `shift` turns lease times into dates. The child of a join is added to
    /// `children`.
    pub(super) fn encode_result(
        &self,
        topic: &str,
        end: JobResult,
        (now, shift): (i64, i64),
        children: &mut Vec<Hint>,
    ) -> Option<EncodedMessage> {
        let job = Envelope::of(&end.payload)?;
        if job.topic == topic {
            return None;
        }
        let job_id = self.state.job_id(&job.properties, end.position);
        let state = end.state.word();
        let started_ms = end.pop_time_ms.map(|ms| ms + shift);
        let mut raw = String::with_capacity(768);
        let (mut number, mut started) = (itoa::Buffer::new(), itoa::Buffer::new());
        let started = started_ms.map_or("", |ms| started.format(ms));
        raw.extend([topic, " ", &job_id, " ", state, " ", started]);
        let own_id = result_id(KeyHash::of(&raw), now, end.position);
        raw.clear();
        properties::add(&mut raw, properties::UNIQ_KEY, &own_id);
        properties::add(&mut raw, properties::TAGS, state);
        properties::add(&mut raw, results::JOB_TOPIC, job.topic);
        if let Some(sources) = Sources::of(job.topic, |name| properties::get(&job.properties, name))
        {
            properties::add(&mut raw, FIRST_TOPIC, sources.first);
        }
        properties::add(&mut raw, results::ATTEMPTS, number.format(end.attempts));
        let stored_ms = first_stored::of(&job.properties, job.store_timestamp);
        properties::add(&mut raw, results::STORED_AT, number.format(stored_ms));
        // The output of a copy's earlier runs has another time of storing.
        if peek_sys_flag(&end.payload) & sys_flag::FOR_ONE_GROUP != 0
            && let Ok(copy) = StoredMessage::decode(&mut end.payload.clone())
        {
            properties::add(&mut raw, results::BORN_AT, number.format(copy.born_timestamp));
        }
        // A result can outlive the output, whose readers must then see a gap.
        if let Some(pop_time_ms) = self.state.end_output(topic, (&job_id, &end.payload), end.state)
        {
            properties::add(&mut raw, FIRST_OUTPUT, number.format(pop_time_ms));
        }
        add_if_it_fits(&mut raw, results::STARTED_AT, started);
        add_if_it_fits(&mut raw, CANCELLATION, &key_text(&end.cancellation));
        let mut keys = key_of_id(&job_id);
        if let Some(own) = properties::get(&job.properties, properties::KEYS) {
            keys.extend([" ", own]);
        }
        add_if_it_fits(&mut raw, results::JOB_ID, &job_id);
        add_if_it_fits(&mut raw, properties::KEYS, &keys);
        add_if_it_fits(
            &mut raw,
            properties::LAST_ERROR,
            end.note.error.as_deref().unwrap_or_default(),
        );
        add_if_it_fits(&mut raw, OUTCOMES_PROPERTY, &end.note.outcomes_json());
        let mut once = peek_sys_flag(&end.payload) & sys_flag::SENT_ONCE;
        for (name, value) in properties::iter(&job.properties) {
            if let Some(name) = name_in_result(name) {
                add_if_it_fits(&mut raw, name, value);
                if name == PARENT {
                    children.push((job.topic.to_owned(), job_id.clone()));
                    // A join sends a child again if its result is lost, so the id must go with it.
                    once = 0;
                }
            }
        }
        let attempts: SmallVec<_, 2> = end.note.history.iter().map(|it| &it.facts).collect();
        let history = serde_json::to_string(attempts.as_slice()).unwrap_or_default();
        add_if_it_fits(&mut raw, results::HISTORY, &history);
        if let Some(joins) = &end.joins {
            let joins = serde_json::to_string(joins).unwrap_or_default();
            add_if_it_fits(&mut raw, results::JOINS, &joins);
        }
        let mut message = own_message(topic, self.state.store_host(), now, end.body, raw);
        message.sys_flag = once;
        encode(&message).ok()
    }
}

/// Joins three numbers in hexadecimal digits. The padding of `format!` takes several times as long.
fn result_id(hash: KeyHash, date_ms: i64, position: u64) -> String {
    let mut id = Vec::with_capacity(42);
    for (number, digits) in [(hash.0, 16), (date_ms.cast_unsigned(), 12), (position, 14)] {
        let digit = |at: u32| b"0123456789ABCDEF"[((number >> (4 * at)) & 0xF) as usize];
        id.extend((0..digits).rev().map(digit));
    }
    String::from_utf8(id).unwrap_or_default()
}
