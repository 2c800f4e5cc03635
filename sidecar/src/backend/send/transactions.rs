//! Ends transactions, and announces producers so that brokers can send transaction checks.

use std::{
    collections::{BTreeMap, BTreeSet},
    hash::{BuildHasher, RandomState},
    time::Duration,
};

use tokio::time::Instant;
use waybill_net::remoting::{OnRequest, Transport as _};
use waybill_protocol::topic::{MessageType, default_priority};
use waybill_protocol::{
    message::sys_flag,
    remoting::{
        Command, EndTransactionRequestHeader, HeartbeatData, ProducerData, TopicConfig,
        UnregisterClientRequestHeader,
        codes::{request, response},
    },
    transaction::TransactionId,
};

use crate::backend::error::{BackendError, Subject, from_response};
use crate::backend::service::{MessageService, NoResponse};
use crate::limits;

/// A producer's decision on a transaction.
#[derive(Clone, Debug)]
pub struct EndTransaction {
    /// The transaction.
    pub id: TransactionId,
    /// The id the producer gave the message.
    pub message_id: String,
    /// True to commit, false to roll back.
    pub commit: bool,
    /// Whether the decision answers a transaction check.
    pub from_check: bool,
    /// The timeout of the broker request.
    pub timeout: Duration,
}

impl MessageService {
    /// Ends a transaction. Repeating the same decision is harmless.
    ///
    /// # Errors
    /// `TooLate` if it was already decided differently, `MessageNotFound` if there is no such
    /// transaction, `UnknownBroker` or a retryable error.
    pub async fn end_transaction(&self, end: EndTransaction) -> Result<(), BackendError> {
        let EndTransaction { id, message_id, commit, from_check, timeout } = end;
        let header = EndTransactionRequestHeader {
            topic: Some(id.topic.clone()),
            producer_group: id.topic.clone(),
            tran_state_table_offset: id.tran_state_table_offset,
            commit_log_offset: id.commit_log_offset,
            commit_or_rollback: if commit {
                sys_flag::TRANSACTION_COMMIT
            } else {
                sys_flag::TRANSACTION_ROLLBACK
            },
            from_transaction_check: Some(from_check),
            msg_id: message_id.clone(),
            transaction_id: Some(message_id),
            broker_name: Some(id.broker_name.clone()),
        };
        let command = Command::request(request::END_TRANSACTION).with_header(&header);
        let answer = self
            .call(&id.broker_name, &id.topic, command, timeout)
            .await
            .map_err(|NoResponse { error, .. }| error)?;
        let remark = || answer.remark.clone().unwrap_or_default();
        match answer.code {
            response::SUCCESS => Ok(()),
            response::ILLEGAL_OPERATION => Err(BackendError::TooLate(remark())),
            response::QUERY_NOT_FOUND => Err(BackendError::MessageNotFound(remark())),
            _ => Err(from_response(&answer, Subject::topic(&id.topic))),
        }
    }

    /// Sets the handler for broker-initiated requests.
    pub fn on_request(&self, take: OnRequest) {
        self.inner.transport.on_request(take);
    }

    /// Returns the name of the broker at this address, if a route has named it.
    pub fn broker_at(&self, address: &str) -> Option<String> {
        self.inner.routes.broker_at(address)
    }

    /// Returns whether the topic is known to accept transactional messages.
    async fn takes_transactions(&self, topic: &str) -> bool {
        let kind = |config: &TopicConfig| {
            let declared = MessageType::of(&config.attributes);
            matches!(declared, MessageType::Transaction | MessageType::Mixed)
                || default_priority(&config.attributes).is_some()
        };
        !self.inner.config.get().enable_topic_message_type_check
            || self.topic_config(topic).await.is_ok_and(|config| kind(&config))
    }
}

/// The last announcement sent to one broker.
struct Announcement {
    topics: BTreeSet<String>,
    /// The connection number. A new connection needs a new announcement.
    connection: u64,
    at: Instant,
}

/// Announces the topics of this sidecar's producers, so that brokers send transaction checks here.
///
/// Like Apache's proxy, it sends heartbeats that use the topic as the producer group.
pub struct Announcer {
    messages: MessageService,
    client_id: String,
    announced: BTreeMap<String, Announcement>,
}

impl Announcer {
    /// Creates an announcer with a client id unique to this process.
    #[must_use]
    pub fn new(messages: MessageService) -> Self {
        let host = std::env::var("HOSTNAME").unwrap_or_else(|_| "sidecar".to_owned());
        let random = RandomState::new().hash_one(&host);
        let client_id = format!("waybill-producers-{host}@{}@{random:016x}", std::process::id());
        Self { messages, client_id, announced: BTreeMap::new() }
    }

    /// Announces the complete set of published topics: changes at once, the rest periodically.
    pub async fn announce(&mut self, topics: BTreeSet<String>) {
        let mut wanted: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
        for topic in topics {
            if !self.messages.takes_transactions(&topic).await {
                continue;
            }
            let Ok(route) = self.messages.route(&topic).await else { continue };
            for queue in route.write_queues() {
                wanted.entry(queue.broker_name.clone()).or_default().insert(topic.clone());
            }
        }
        for broker in self.announced.keys() {
            wanted.entry(broker.clone()).or_default();
        }
        for (broker, topics) in wanted {
            let connection = self.connection(&broker).await;
            let known = self.announced.get(&broker).is_some_and(|announced| {
                announced.topics == topics
                    && announced.connection == connection
                    && announced.at.elapsed() < limits::ANNOUNCE_PERIOD
            });
            if known || !self.send_heartbeats(&broker, &topics).await {
                continue;
            }
            self.unregister_others(&broker, &topics).await;
            if topics.is_empty() {
                self.announced.remove(&broker);
            } else {
                // The heartbeat may have opened the connection.
                let connection = self.connection(&broker).await;
                self.announced
                    .insert(broker, Announcement { topics, connection, at: Instant::now() });
            }
        }
    }

    /// Unregisters the announced topics that are not among `topics`. Apache's broker would let them
    /// expire after two minutes, and then close the connection with all its requests.
    async fn unregister_others(&self, broker: &str, topics: &BTreeSet<String>) {
        let Some(announced) = self.announced.get(broker) else { return };
        for topic in announced.topics.difference(topics) {
            let header = UnregisterClientRequestHeader {
                client_id: self.client_id.clone(),
                producer_group: Some(topic.clone()),
                consumer_group: None,
            };
            let command = Command::request(request::UNREGISTER_CLIENT).with_header(&header);
            let timeout = self.messages.request_timeout();
            if self.messages.call(broker, "", command, timeout).await.is_err() {
                return;
            }
        }
    }

    async fn connection(&self, broker: &str) -> u64 {
        let inner = &self.messages.inner;
        inner.routes.broker(broker).await.map_or(0, |address| inner.transport.connection(&address))
    }

    /// Splits the topics over heartbeats with distinct client ids, because a heartbeat replaces the
    /// previous one with the same id.
    async fn send_heartbeats(&self, broker: &str, topics: &BTreeSet<String>) -> bool {
        let before = self.announced.get(broker).map_or(0, |announced| announced.topics.len());
        let topics: Vec<&String> = topics.iter().collect();
        for part in 0..before.max(topics.len()).div_ceil(limits::TOPICS_PER_ANNOUNCEMENT) {
            let groups =
                topics.chunks(limits::TOPICS_PER_ANNOUNCEMENT).nth(part).unwrap_or_default();
            let beat = HeartbeatData {
                client_id: format!("{}-{part}", self.client_id),
                producer_data_set: groups
                    .iter()
                    .map(|topic| ProducerData { group_name: (*topic).clone() })
                    .collect(),
                ..HeartbeatData::default()
            };
            let command = Command::request(request::HEART_BEAT).with_json(&beat);
            match self.messages.call(broker, "", command, self.messages.request_timeout()).await {
                Ok(answer) if answer.code == response::SUCCESS => {}
                Ok(answer) => {
                    tracing::warn!(
                        broker,
                        code = answer.code,
                        remark = answer.remark,
                        "broker rejected the producer announcement"
                    );
                    return false;
                }
                Err(NoResponse { error, .. }) => {
                    tracing::debug!(broker, %error, "cannot announce producers to the broker");
                    return false;
                }
            }
        }
        true
    }
}
