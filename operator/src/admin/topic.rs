//! A topic on one broker.

use waybill_admin::{offsets, topics};
use waybill_protocol::deduplication;
use waybill_protocol::internal::imported::{IMPORTED, is_imported};
use waybill_protocol::internal::job_queue::MARK;
use waybill_protocol::internal::unfinished::{MAX_BYTES, MAX_JOBS};
use waybill_protocol::lite::{EXPIRATION, expiration_minutes};
use waybill_protocol::remoting::TopicConfig;
use waybill_protocol::topic::{
    DEFAULT_PRIORITY, KEEP_UNFINISHED, MESSAGE_TYPE, MessageType, RESERVE_TIME, declared_type,
    retention_hours, unfinished_choice,
};

use super::{AdminError, ApplyOutcome, Change, Connection, DeleteOutcome, Site, job_queue};

/// The desired settings of a topic. Settings not listed here are left unchanged.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TopicSettings {
    /// The name.
    pub name: String,
    /// The type of its messages.
    pub message_type: MessageType,
    /// Number of readable queues.
    pub read_queues: i32,
    /// Number of writable queues.
    pub write_queues: i32,
    /// Bits: 4 read, 2 write.
    pub perm: i32,
    /// Retention in hours; `None` uses the broker's retention.
    pub retention_hours: Option<i64>,
    /// The window of deduplication in milliseconds, and what it compares.
    pub deduplication: Option<(i64, String)>,
    /// Whether a key stays taken while its job is unfinished.
    pub is_unique: bool,
    /// The priority of messages that have none.
    pub default_priority: Option<i32>,
    /// Whether messages stay until all groups have finished them; `None` for the default.
    pub keeps_unfinished: Option<bool>,
    /// Minutes after which an idle lite topic expires; `None` for never.
    pub lite_expiration_minutes: Option<i64>,
    /// The bound on unfinished jobs; `None` uses the broker's.
    pub max_unfinished: Option<i64>,
    /// The same for their bytes.
    pub max_unfinished_bytes: Option<i64>,
    /// Whether the topic is part of a job queue.
    pub is_job_queue: bool,
    /// Whether the topic is to be marked as imported.
    pub is_imported: bool,
}

impl TopicSettings {
    /// Creates the topic, or updates it if it differs.
    ///
    /// # Errors
    /// The broker is unreachable or rejects the request.
    pub async fn apply(&self, broker: &mut Connection) -> Result<ApplyOutcome, AdminError> {
        let mut site = None;
        let existing = if self.is_job_queue {
            let parts = job_queue::find_placed(broker, &self.name, self.is_ordered_queue()).await?;
            site = Site::of(&parts);
            parts.topic
        } else {
            broker.ask(topics::find(&self.name)).await?.map(|topic| topic.config)
        };
        if let Some(outcome) = job_queue::elsewhere(site.as_ref()) {
            return Ok(outcome);
        }
        if existing.as_ref().is_some_and(|existing| self.matches(existing)) {
            return Ok(ApplyOutcome { change: Change::Unchanged, is_paused: false, site });
        }
        let kept = existing.clone().unwrap_or_default();
        let mut attributes = format!("+{MESSAGE_TYPE}={}", self.message_type);
        if self.is_job_queue {
            attributes.push_str(&format!(",+{MARK}=true"));
        }
        if self.is_imported {
            attributes.push_str(&format!(",+{IMPORTED}=true"));
        }
        match self.retention_hours {
            Some(hours) => attributes.push_str(&format!(",+{RESERVE_TIME}={hours}")),
            // Only an existing attribute can be removed.
            None if kept.attributes.contains_key(RESERVE_TIME) => {
                attributes.push_str(&format!(",-{RESERVE_TIME}"))
            }
            None => {}
        }
        if let Some(keeps) = self.unfinished_choice(&kept) {
            attributes.push_str(&format!(",+{KEEP_UNFINISHED}={keeps}"));
        } else if kept.attributes.contains_key(KEEP_UNFINISHED) {
            attributes.push_str(&format!(",-{KEEP_UNFINISHED}"));
        }
        for (key, value) in self.optional_attributes() {
            match value {
                Some(value) => attributes.push_str(&format!(",+{key}={value}")),
                None if kept.attributes.contains_key(key) => {
                    attributes.push_str(&format!(",-{key}"))
                }
                None => {}
            }
        }
        match self.lite_expiration_minutes {
            Some(minutes) => attributes.push_str(&format!(",+{EXPIRATION}={minutes}")),
            None if kept.attributes.contains_key(EXPIRATION) => {
                attributes.push_str(&format!(",-{EXPIRATION}"))
            }
            None => {}
        }
        let wanted = TopicConfig {
            topic_name: self.name.clone(),
            read_queue_nums: self.read_queues,
            write_queue_nums: self.write_queues,
            perm: self.perm,
            ..kept
        };
        broker.ask(topics::put(&wanted, attributes)).await?;
        let change = if existing.is_some() { Change::Changed } else { Change::Created };
        Ok(ApplyOutcome { change, is_paused: false, site })
    }

    /// Deletes the topic, if it exists, with its messages.
    ///
    /// With `only_empty`, a topic that has messages is kept. Older brokers ignore that flag, so
    /// callers must also check [`is_empty`] first.
    pub(crate) async fn delete(
        &self,
        broker: &mut Connection,
        only_empty: bool,
    ) -> Result<DeleteOutcome, AdminError> {
        if self.is_job_queue
            && job_queue::find(broker, &self.name, self.is_ordered_queue()).await?.is_err()
        {
            return Ok(DeleteOutcome::Unrelated);
        }
        let deleted = broker.ask(topics::delete(&self.name, only_empty)).await?;
        Ok(if deleted.is_some() { DeleteOutcome::Deleted } else { DeleteOutcome::NotEmpty })
    }

    /// A spec that leaves the choice out takes no `keep` away, which a retention time may need.
    fn unfinished_choice(&self, stored: &TopicConfig) -> Option<bool> {
        self.keeps_unfinished.or(unfinished_choice(&stored.attributes).filter(|keeps| *keeps))
    }

    fn is_ordered_queue(&self) -> bool {
        self.message_type != MessageType::Priority
    }

    fn optional_attributes(&self) -> [(&'static str, Option<String>); 6] {
        let (window, by) = self.deduplication.clone().map(|(ms, by)| (ms.to_string(), by)).unzip();
        [
            (deduplication::WINDOW, window),
            (deduplication::BY, by),
            (deduplication::UNFINISHED, self.is_unique.then(|| "true".to_owned())),
            (DEFAULT_PRIORITY, self.default_priority.map(|level| level.to_string())),
            (MAX_JOBS.key, self.max_unfinished.map(|jobs| jobs.to_string())),
            (MAX_BYTES.key, self.max_unfinished_bytes.map(|bytes| bytes.to_string())),
        ]
    }

    fn matches(&self, config: &TopicConfig) -> bool {
        let is_set =
            |(key, value): &(&str, Option<String>)| config.attributes.get(*key) == value.as_ref();
        declared_type(&config.attributes) == self.message_type.as_str()
            && config.read_queue_nums == self.read_queues
            && config.write_queue_nums == self.write_queues
            && config.perm == self.perm
            && (!self.is_imported || is_imported(&config.attributes))
            && self.optional_attributes().iter().all(is_set)
            && expiration_minutes(&config.attributes) == self.lite_expiration_minutes
            && retention_hours(&config.attributes) == self.retention_hours
            && unfinished_choice(&config.attributes) == self.unfinished_choice(config)
    }
}

/// Returns whether the broker stores no message of the topic, delayed messages included. A missing
/// topic is empty.
///
/// # Errors
/// The broker is unreachable or rejects the request.
pub(crate) async fn is_empty(broker: &mut Connection, name: &str) -> Result<bool, AdminError> {
    let Some(topic) = broker.ask(topics::find(name)).await? else { return Ok(true) };
    if topic.delayed > Some(0) {
        return Ok(false);
    }
    for queue in 0..topic.config.read_queue_nums.max(topic.config.write_queue_nums) {
        let first = broker.ask(offsets::first(name, queue)).await?;
        if first < broker.ask(offsets::next(name, queue)).await? {
            return Ok(false);
        }
    }
    Ok(true)
}
