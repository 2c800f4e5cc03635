//! Stores messages from producers.

use std::net::SocketAddr;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use waybill_protocol::job;
use waybill_protocol::message::{StoredMessage, properties, sys_flag};
use waybill_protocol::remoting::TopicConfig;
use waybill_protocol::topic::perm;

use super::admission::Reservation;
use super::lite::{Quota, only_lite, queue_for};
use super::request::{OutgoingMessage, Send, SendOutcome};
use super::{Appender, priority};
use crate::core::state::filter::tag_hash;
use crate::core::state::lite;
use crate::core::state::queues::{TopicQueues, current_queue, has_levels};
use crate::error::BrokerError;
use crate::limits;
use crate::rows::topic::TopicInfo;
use waybill_store::{Admit, Batch, EntryMeta, Keyspace, QueueKey};

/// Bytes that the log needs for a message beside its payload, at most.
const LOG_ENTRY_BYTES: usize = 48;
/// Age up to which sidecars may still know a topic by the route from before its creation.
const NEW_TOPIC_MS: i64 = 60_000;

/// The destination of a send.
pub(in crate::core) struct Target {
    pub(in crate::core) topic: Arc<TopicInfo>,
    pub(in crate::core) queues: Arc<TopicQueues>,
    pub(in crate::core) queue: u32,
    _reservation: Option<Box<Reservation>>,
}

/// A message in stored form. Offset, position and attempts are filled in on delivery.
pub(in crate::core) struct EncodedMessage {
    pub(in crate::core) meta: EntryMeta,
    pub(in crate::core) payload: BytesMut,
}

impl Appender {
    /// Stores messages and returns once they are committed.
    ///
    /// # Errors
    /// The topic is missing or not writable, a message is invalid, the disk is full, or the store
    /// rejects writes.
    pub fn send(&self, send: Send) -> impl Future<Output = Result<SendOutcome, BrokerError>> {
        self.send_at(send, None)
    }

    /// Like [`Appender::send`]. A due time replaces the one that the properties request.
    pub(in crate::core) async fn send_at(
        &self,
        mut send: Send,
        due_ms: Option<u64>,
    ) -> Result<SendOutcome, BrokerError> {
        forget_delivery(&mut send.messages);
        let mut delays = match due_ms {
            Some(_) => vec![due_ms; send.messages.len()],
            None => self.delays_of(&send.topic, &mut send.messages)?,
        };
        let Target { topic, queues, queue, _reservation } = self.target(&send).await?;
        let is_parent = lite::is_parent(&topic);
        if is_parent && delays.iter().any(Option::is_some) {
            return Err(only_lite(&send.topic));
        }
        let first_due_ms = delays.first().copied().flatten();
        let mut _no_release = None;
        if self.state.holds_jobs_of(&topic) {
            _no_release = Some(Box::pin(self.holds.last_release.read()).await);
        }
        let store_time = self.state.date();
        let mut encoded = Vec::with_capacity(send.messages.len());
        for message in &send.messages {
            encoded.push(self.encode_message(&send, queue, message, store_time)?);
        }
        let bytes: usize = encoded.iter().map(|message| message.payload.len()).sum();
        self.check_size(bytes + encoded.len().saturating_sub(1) * LOG_ENTRY_BYTES)?;
        let key = QueueKey { topic: topic.id, queue };
        let counter = queues.next_offset(queue, &self.state.store);
        let (first_offset, commit) = {
            let mut next = counter.lock();
            // The topic may have changed since the first lookup. Queues are removed only under this
            // lock.
            let now = self.state.topic(&send.topic)?;
            if now.id != topic.id {
                return Err(BrokerError::TopicNotFound(send.topic));
            }
            check_queue(&now, queue)?;
            self.state.check_home(&send.topic)?;
            if self.state.holds_jobs_of(&now) {
                let held_ms = self.hold(&send.topic)?;
                delays.iter_mut().for_each(|due_ms| *due_ms = due_ms.or(Some(held_ms)));
            }
            let first = *next;
            let mut batch = Batch::for_payloads(encoded.len(), bytes);
            if is_parent {
                let payloads = encoded.iter().map(|message| &message.payload[..]);
                self.join_lite_topics(&now, (queue, first), payloads, Quota::Enforced, &mut batch)?;
            }
            for (message, due_ms) in encoded.iter().zip(&delays) {
                match due_ms {
                    Some(due_ms) => {
                        batch.park(Keyspace::Timer, *due_ms, key, message.meta, &message.payload)
                    }
                    None => {
                        batch.append(key, *next, message.meta, &message.payload);
                        *next += 1;
                    }
                }
            }
            ((*next > first).then_some(first), self.state.store.submit(batch))
        };
        let committed = commit.await?;
        self.note_delayed(&topic, delays.iter().copied().flatten());
        if delays.iter().any(Option::is_some) {
            // `delete_empty_topic` sees a delayed message only once it is committed, so check
            // again.
            let _no_deletion = counter.lock();
            self.check_not_deleted(&topic, &send.topic)?;
        }
        self.state.metrics.messages_in(&send.topic, encoded.len() as u64, bytes as u64);
        if is_parent {
            self.state.announce_lite(topic.id);
        }
        if first_offset.is_some() {
            queues.arrived(queue);
        }
        let first_offset = first_offset.or(committed.positions.first().copied()).unwrap_or(0);
        Ok(SendOutcome {
            queue_id: queue,
            first_offset,
            due_ms: first_due_ms,
            positions: committed.positions,
        })
    }

    /// Checks that the topic has not been deleted or replaced.
    pub(in crate::core) fn check_not_deleted(
        &self,
        topic: &TopicInfo,
        name: &str,
    ) -> Result<(), BrokerError> {
        let now = self.state.topic(name)?;
        if now.id == topic.id { Ok(()) } else { Err(BrokerError::TopicNotFound(name.to_owned())) }
    }

    /// Checks that the broker accepts messages, and that those of a send are within its limits.
    #[inline]
    pub(crate) fn check_messages(&self, send: &Send) -> Result<(), BrokerError> {
        let body_max = self.state.may_send()?;
        if send.messages.is_empty() || send.messages.len() > limits::SEND_BATCH_MAX {
            return Err(BrokerError::Illegal(format!(
                "{} messages in one send, expected 1 to {}",
                send.messages.len(),
                limits::SEND_BATCH_MAX
            )));
        }
        for message in &send.messages {
            check_message(message, body_max)?;
        }
        Ok(())
    }

    /// Validates a send and resolves its destination, which may create the topic.
    pub(in crate::core) async fn target(&self, send: &Send) -> Result<Target, BrokerError> {
        self.check_messages(send)?;
        self.state.store.admit(Admit::Append)?;
        let topic = self.state.topic_for_send(&send.topic, send.default_queues).await?;
        if topic.config.perm & perm::WRITE == 0 {
            return Err(BrokerError::NoPermission(format!(
                "the topic[{}] sending message is forbidden",
                send.topic
            )));
        }
        self.state.check_home(&send.topic)?;
        let mut reservation = None;
        if self.may_refuse(&topic) {
            reservation = Box::pin(self.reserve(&topic, send)).await?;
        }
        let write_queues = u32::try_from(topic.config.write_queue_nums).unwrap_or(0);
        let queues = self.state.topic_queues(topic.id);
        let queue = match u32::try_from(send.queue_id) {
            _ if write_queues > 0 && has_levels(&topic) => {
                priority::level(send, &topic, write_queues)
            }
            Err(_) if write_queues == 0 => {
                let reason = format!("the topic[{}] has no write queues", send.topic);
                return Err(BrokerError::NoPermission(reason));
            }
            _ if lite::is_parent(&topic) => queue_for(send)?,
            Err(_) => queues.next_round_robin(write_queues),
            Ok(queue) if queue >= write_queues && self.had_route(send, &topic) => {
                current_queue(&topic, queue)
            }
            Ok(queue) => queue,
        };
        check_queue(&topic, queue)?;
        Ok(Target { topic, queues, queue, _reservation: reservation })
    }

    /// Returns whether the send's queue comes from the route that the topic had before a remoting
    /// producer created it with fewer queues.
    fn had_route(&self, send: &Send, topic: &TopicInfo) -> bool {
        let queues =
            |asked| Some(self.state.auto_topic_config(&send.topic, asked)?.write_queue_nums);
        self.state.date().saturating_sub(topic.created_ms) < NEW_TOPIC_MS
            && send.queue_id >= topic.config.read_queue_nums
            && queues(send.default_queues) == queues(0)
            && queues(0).is_some_and(|all| send.queue_id < all)
    }

    /// Checks that the messages fit into one batch. The store would notice only after memory
    /// changed.
    pub(in crate::core) fn check_size(&self, bytes: usize) -> Result<(), BrokerError> {
        let most = self.state.payload_bytes_max();
        if bytes <= most {
            return Ok(());
        }
        Err(BrokerError::Illegal(format!(
            "{bytes} bytes in one send, at most {most} fit into a log segment \
             (mappedFileSizeCommitLog)"
        )))
    }

    pub(super) fn encode_message(
        &self,
        send: &Send,
        queue: u32,
        message: &OutgoingMessage,
        store_time: i64,
    ) -> Result<EncodedMessage, BrokerError> {
        let stored = StoredMessage {
            topic: send.topic.clone(),
            queue_id: queue.cast_signed(),
            flag: message.flag,
            queue_offset: 0,
            physical_offset: 0,
            // Only a redrive may set this flag.
            sys_flag: send.sys_flag & !sys_flag::FOR_ONE_GROUP,
            born_timestamp: send.born_timestamp,
            born_host: send.born_host,
            store_timestamp: store_time,
            store_host: self.state.store_host(),
            reconsume_times: send.reconsume_times.max(0),
            prepared_transaction_offset: 0,
            body: message.body.clone(),
            properties: message.properties.clone(),
        };
        encode(&stored)
    }
}

/// Strips a delivery's properties from re-sent messages, or the next consumer would use them.
pub(in crate::core) fn forget_delivery(messages: &mut [OutgoingMessage]) {
    for message in messages {
        // They are rare, and one search for a part of both `POP_CK` and `WAYBILL_CHECKPOINT` is
        // faster than parsing. A token never comes without the former, except through a sidecar.
        if message.properties.contains("_C") {
            for name in [properties::POP_CK, job::CHECKPOINT, job::DELIVERY] {
                properties::remove(&mut message.properties, name);
            }
        }
    }
}

/// Checks that the topic has this queue.
pub(in crate::core) fn check_queue(topic: &TopicInfo, queue: u32) -> Result<(), BrokerError> {
    let TopicConfig { topic_name, read_queue_nums, write_queue_nums, .. } = &topic.config;
    if i64::from(queue) < i64::from(*read_queue_nums.max(write_queue_nums)) {
        return Ok(());
    }
    Err(BrokerError::InvalidParameter(format!(
        "request queueId[{queue}] is illegal, {topic_name} has {write_queue_nums} write queues"
    )))
}

/// Returns a message that the broker at `host` writes itself, for the first queue of a topic.
pub(in crate::core) fn own_message(
    topic: &str,
    host: SocketAddr,
    date_ms: i64,
    body: Bytes,
    properties: String,
) -> StoredMessage {
    StoredMessage {
        topic: topic.to_owned(),
        queue_id: 0,
        flag: 0,
        queue_offset: 0,
        physical_offset: 0,
        sys_flag: 0,
        born_timestamp: date_ms,
        born_host: host,
        store_timestamp: date_ms,
        store_host: host,
        reconsume_times: 0,
        prepared_transaction_offset: 0,
        body,
        properties,
    }
}

/// Encodes a message for the store.
pub(in crate::core) fn encode(message: &StoredMessage) -> Result<EncodedMessage, BrokerError> {
    let mut payload = BytesMut::with_capacity(
        message.body.len() + message.properties.len() + message.topic.len() + 128,
    );
    message.encode(&mut payload).map_err(|error| BrokerError::Illegal(error.to_string()))?;
    let tag = properties::get(&message.properties, properties::TAGS);
    Ok(EncodedMessage {
        meta: EntryMeta { tag_hash: tag_hash(tag), store_time_ms: message.store_timestamp },
        payload,
    })
}

fn check_message(message: &OutgoingMessage, body_max: usize) -> Result<(), BrokerError> {
    if message.body.is_empty() {
        return Err(BrokerError::Illegal("the message body is empty".into()));
    }
    if message.body.len() > body_max {
        let size = message.body.len();
        return Err(BrokerError::Illegal(format!("message body size {size} over max {body_max}")));
    }
    if message.properties.len() > limits::PROPERTIES_BYTES_MAX {
        return Err(BrokerError::Illegal(format!(
            "message properties size {} over max {}",
            message.properties.len(),
            limits::PROPERTIES_BYTES_MAX
        )));
    }
    Ok(())
}
