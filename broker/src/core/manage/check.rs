//! Judges a change by the rules that would apply to it, without making it.

use waybill_protocol::remoting::TopicConfig;
use waybill_protocol::remoting::inspect::{Change, LeasesQuery};

use super::Manager;
use super::shrink::{ReadQueues, Reader};
use crate::core::append::request::{OutgoingMessage, Send};
use crate::core::state::catalog::TOPICS_MAX;
use crate::core::state::group_topic::lock_all;
use crate::core::state::lite::check_plain;
use crate::core::state::validate;
use crate::error::BrokerError;
use crate::limits;
use waybill_store::{Admit, QueueKey};

/// Bounds the stand-in for a body. No frame is this long.
const BODY_BYTES_MAX: usize = 64 << 20;

impl Manager {
    /// Returns the error that a change would meet now.
    pub(crate) async fn check_change(&self, change: Change) -> Result<(), BrokerError> {
        self.state.store.admit(Admit::State)?;
        match change {
            Change::Append => Ok(self.state.store.admit(Admit::Append)?),
            Change::Topic(wanted) => self.check_topic_change(&wanted),
            Change::Group(wanted) => {
                validate::group(&wanted)?;
                self.check_rebinding(Some(&*self.state.group(&wanted.group_name)?), &wanted)
            }
            Change::Send { topic, properties, body_bytes } => {
                let body = vec![0; body_bytes.min(BODY_BYTES_MAX)].into();
                self.check_send(topic, OutgoingMessage { flag: 0, body, properties }).await
            }
            Change::Cancel { group, topic, message } => {
                let job = super::cancel::JobSelector::At(message.0, message.1);
                self.preview_cancel(&group, &topic, job).await.map(drop)
            }
            Change::Extend { leases, by_ms } => self.check_extension(leases, by_ms),
            Change::Reset { group, topic } => check_plain(&*self.state.group(&group)?, &topic),
            _state => Ok(()),
        }
    }

    fn check_topic_change(&self, wanted: &TopicConfig) -> Result<(), BrokerError> {
        let old = self.state.catalog.topic(&wanted.topic_name);
        self.check_topic(old.as_ref().map(|old| &old.config), wanted)?;
        let Some(old) = old else {
            return validate::count("topics", self.state.catalog.topic_count(), TOPICS_MAX);
        };
        let Some(change) = ReadQueues::lowered(&old.config, wanted) else { return Ok(()) };
        let end = |queue| self.state.store.bounds(QueueKey { topic: old.id, queue }).1;
        let ends: Vec<u64> = (0..change.now).map(end).collect();
        let mut group_topics = self.state.topic_queues(old.id).group_topics();
        group_topics.sort_by_key(|group_topic| group_topic.group);
        let slots = lock_all(&group_topics);
        let readers = group_topics.iter().zip(&slots);
        let readers: Vec<_> =
            readers.map(|(group_topic, slot)| Reader { group_topic, slot }).collect();
        self.check_emptied(&old, change, &ends, &readers)
    }

    async fn check_send(&self, topic: String, message: OutgoingMessage) -> Result<(), BrokerError> {
        // Otherwise `target` might create it.
        self.state.topic(&topic)?;
        let mut send = Send {
            topic,
            queue_id: -1,
            default_queues: 0,
            sys_flag: 0,
            born_timestamp: 0,
            born_host: self.state.store_host(),
            reconsume_times: 0,
            messages: vec![message],
        };
        self.append.delays_of(&send.topic, &mut send.messages)?;
        self.append.target(&send).await.map(drop)
    }

    fn check_extension(&self, leases: LeasesQuery, by_ms: i64) -> Result<(), BrokerError> {
        let latest = (self.state.now() + limits::INVISIBLE_MS_MAX).saturating_sub(by_ms).max(0);
        // In the order of deadlines, the first lease after `latest` would last too long.
        let after = Some([latest, i64::MAX, 0, 0, 0, 0]);
        let page = self.inspect.lease_page(&LeasesQuery {
            order: String::new(),
            after,
            max: 1,
            ..leases
        })?;
        match page.leases.iter().any(|row| row.lease.deadline > page.now) {
            false => Ok(()),
            true => Err(BrokerError::InvalidParameter(format!(
                "a lease may end at most {} days from now; extend it by less",
                limits::INVISIBLE_MS_MAX / 86_400_000
            ))),
        }
    }
}
