//! Appends messages to lite topics.

use std::collections::BTreeMap;

use waybill_protocol::lite::validate_name;
use waybill_protocol::message::{properties, sys_flag};

use super::Appender;
use super::request::Send;
use crate::core::ledger::LITE_QUEUE;
use crate::core::state::lite::heads::{lite_queue, name_of, set_count};
use crate::core::state::lite::is_parent;
use crate::core::state::lite::readers::Name;
use crate::error::BrokerError;
use crate::rows::lite::{self as rows, Head};
use crate::rows::topic::TopicInfo;
use waybill_store::{Batch, Keyspace};

/// Whether an append may create a lite topic beyond `maxLmqConsumeQueueNum`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::core) enum Quota {
    Enforced,
    /// The message was accepted long ago.
    Waived,
}

/// Checks the messages of a send to a parent, and returns the queue for them.
pub(in crate::core) fn queue_for(send: &Send) -> Result<u32, BrokerError> {
    if send.sys_flag & sys_flag::TRANSACTION == sys_flag::TRANSACTION_PREPARED {
        return Err(only_lite(&send.topic));
    }
    for message in &send.messages {
        let name = properties::get(&message.properties, properties::LITE_TOPIC);
        validate_name(name.ok_or_else(|| only_lite(&send.topic))?)
            .map_err(|error| BrokerError::Illegal(error.to_string()))?;
    }
    Ok(LITE_QUEUE)
}

/// Returns the error for a message of another type.
pub(in crate::core) fn only_lite(topic: &str) -> BrokerError {
    BrokerError::Illegal(format!(
        "topic {topic} has the type LITE: give each message a lite topic, and no delay or \
         transaction"
    ))
}

impl Appender {
    /// Rejects a message with a lite topic for an ordinary topic, where no subscriber would get it.
    ///
    /// The retries and dead letters of an ordinary group that reads a parent keep the property.
    pub(crate) fn check_lite_send(&self, send: &Send) -> Result<(), BrokerError> {
        let mut all = send.messages.iter().map(|message| &message.properties);
        if send.topic.starts_with('%')
            || self.state.catalog.topic(&send.topic).is_some_and(|topic| is_parent(&topic))
            || all.all(|raw| properties::get(raw, properties::LITE_TOPIC).is_none())
        {
            return Ok(());
        }
        Err(BrokerError::Illegal(format!(
            "topic {} has no lite topics; give it the type LITE, or send without the property {}",
            send.topic,
            properties::LITE_TOPIC
        )))
    }

    /// Adds to `batch` the rows for messages that it will append at `offset` and after.
    ///
    /// Does nothing for other topics than parents. The caller holds the queue's counter, and after
    /// a success must submit the batch with these messages.
    pub(in crate::core) fn join_lite_topics<'a>(
        &self,
        topic: &TopicInfo,
        (queue, offset): (u32, u64),
        payloads: impl IntoIterator<Item = &'a [u8]>,
        quota: Quota,
        batch: &mut Batch,
    ) -> Result<(), BrokerError> {
        if queue != LITE_QUEUE || !is_parent(topic) {
            return Ok(());
        }
        self.state.store.index_property(lite_queue(topic.id), properties::LITE_TOPIC);
        let (queues, last_ms) = (self.state.topic_queues(topic.id), self.state.date());
        let mut heads = queues.lite.lock();
        let before = self.state.count_in(topic.id, &mut heads)?;
        let (mut changed, mut count) = (BTreeMap::<&str, Head>::new(), before);
        for (last, payload) in (offset..).zip(payloads) {
            let Some(name) = name_of(payload).filter(|name| validate_name(name).is_ok()) else {
                continue;
            };
            let old = match changed.get(name) {
                Some(head) => Some(*head),
                None => self.state.latest_head(topic.id, name, &heads)?,
            };
            count += u64::from(old.is_none());
            let (first, sent) = old.map_or((last, 0), |old| (old.first, old.count));
            changed.insert(name, Head { first, last, count: sent + 1, last_ms });
        }
        if count > before {
            self.check_quota(topic, count, quota)?;
            set_count(topic.id, count, &mut heads, batch);
        }
        let mut changed: Vec<_> = changed.into_iter().collect();
        changed.sort_unstable_by_key(|(_, head)| head.last);
        for (name, head) in changed {
            batch.put(Keyspace::Lite, &rows::head_key(topic.id, name), &head.value());
            let name = Name::from(name);
            heads.arrivals.push_back((head.last, Name::clone(&name)));
            heads.unwritten.insert(name, Some(head));
        }
        Ok(())
    }

    fn check_quota(&self, topic: &TopicInfo, count: u64, quota: Quota) -> Result<(), BrokerError> {
        let config = self.state.config.load();
        let max = config.max_lmq_consume_queue_num;
        if quota == Quota::Waived || !config.enable_lmq_quota || count <= max {
            return Ok(());
        }
        self.state.metrics.lite_refused();
        Err(BrokerError::LiteTopicQuota(format!(
            "topic {} may have {max} lite topics on this broker; raise maxLmqConsumeQueueNum, or \
             let idle ones expire (lite.topic.expiration)",
            topic.config.topic_name
        )))
    }
}
