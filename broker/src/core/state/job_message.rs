//! The message of a job: reads it, and adds the job's facts to a copy.

use std::collections::BTreeMap;

use bytes::{Bytes, BytesMut};
use waybill_protocol::job::{CHECKPOINT, DELIVERY, results};
use waybill_protocol::message::{
    StoredMessage, offset_msg_id, peek_properties, peek_sys_flag, properties, sys_flag,
};

use super::State;
use super::positions::Match;
use crate::core::ends::Job;
use crate::limits;
use crate::rows::topic::TopicInfo;
use waybill_store::{QueueKey, ReadAhead, StoreError};

/// Jobs that are at most this many offsets apart share a look-up in the index.
const NEAR: u64 = 8;
/// The most bytes of messages that one request reads ahead.
const AHEAD_BYTES_MAX: usize = 1024 * 1024;

impl State {
    /// Reads the messages of jobs that lie close together, with few system calls.
    ///
    /// [`State::job_message`] reads those that are left out, and tells what is wrong with them.
    pub(in crate::core) fn neighbouring_messages(
        &self,
        topic: u32,
        mut jobs: Vec<Job>,
    ) -> BTreeMap<Job, Match> {
        jobs.sort_unstable();
        let (mut found, mut reader, mut bytes) = (BTreeMap::new(), ReadAhead::default(), 0);
        for run in jobs.chunk_by(|job, next| job.0 == next.0 && next.1 - job.1 <= NEAR) {
            let &[(queue, first), .., (_, last)] = run else { continue };
            let span = (last - first) as usize + 1;
            let mut entries =
                self.store.entries(QueueKey { topic, queue }, first, span).unwrap_or_default();
            entries.retain(|entry| run.binary_search(&(queue, entry.offset)).is_ok());
            let mut rest = entries.iter();
            while let Some(&entry) = rest.next() {
                bytes += entry.len as usize;
                if bytes > AHEAD_BYTES_MAX {
                    return found;
                }
                let Ok(payload) = reader.read(&self.store, &entry, rest.as_slice()) else { break };
                found.insert((queue, entry.offset), Match { queue, entry, payload });
            }
        }
        found
    }

    /// Reads the message of a job, unless it is gone or damaged.
    pub(in crate::core) async fn job_message(
        &self,
        topic: u32,
        (queue, offset): Job,
    ) -> Result<Option<Match>, StoreError> {
        let entry = self.entry_at(QueueKey { topic, queue }, offset)?;
        let Some(entry) = entry else { return Ok(None) };
        match self.read_body(entry.position).await {
            Err(StoreError::NotFound(_) | StoreError::Corrupt { .. }) => Ok(None),
            read => Ok(Some(Match { queue, entry, payload: read? })),
        }
    }

    /// Returns whether a topic has the results of a group that exists.
    pub(in crate::core) fn is_result_topic(&self, topic: &TopicInfo) -> bool {
        let parts = topic.config.topic_name.split_once(results::PREFIX);
        parts.is_some_and(|(namespace, bare)| {
            self.catalog.group(&[namespace, bare].concat()).is_some()
        })
    }

    /// Returns the id by which consumers know a message: its producer's, or else its position.
    pub(in crate::core) fn job_id(&self, raw_properties: &str, position: u64) -> String {
        match properties::get(raw_properties, properties::UNIQ_KEY).filter(|id| !id.is_empty()) {
            Some(id) => id.to_owned(),
            None => offset_msg_id(self.store_host(), position.cast_signed()),
        }
    }
}

/// Adds a job's checkpoint and a delivery's token to a message that leaves the broker.
pub(in crate::core) fn with_facts(
    payload: Bytes,
    checkpoint: Option<&str>,
    token: Option<&str>,
) -> Bytes {
    if checkpoint.is_none() && token.is_none() {
        return payload;
    }
    let Ok(mut message) = StoredMessage::decode(&mut payload.clone()) else { return payload };
    set_if_it_fits(&mut message.properties, CHECKPOINT, checkpoint);
    set_if_it_fits(&mut message.properties, DELIVERY, token);
    let mut copy = BytesMut::new();
    if message.encode(&mut copy).is_ok() { copy.freeze() } else { payload }
}

/// Replaces a property if there is a value. An empty one, or one without space, only removes it.
pub(in crate::core) fn set_if_it_fits(raw: &mut String, name: &str, value: Option<&str>) {
    let Some(value) = value else { return };
    properties::remove(raw, name);
    add_if_it_fits(raw, name, value);
}

/// Like [`set_if_it_fits`], for a property that `raw` does not have yet.
pub(in crate::core) fn add_if_it_fits(raw: &mut String, name: &str, value: &str) {
    if !value.is_empty() && raw.len() + name.len() + value.len() + 3 <= limits::PROPERTIES_BYTES_MAX
    {
        properties::add(raw, name, value);
    }
}

/// Returns whether a message is a job of `group`, and no copy for another.
pub(in crate::core) fn is_job_of(group: &str, payload: &Bytes) -> bool {
    let raw = peek_properties(payload).unwrap_or_default();
    peek_sys_flag(payload) & sys_flag::FOR_ONE_GROUP == 0
        || properties::get(raw, properties::ORIGIN_GROUP) == Some(group)
}
