//! Transactions: half messages, checks and decisions.
//!
//! A half message is parked in the form in which it will be delivered; only its row marks it as
//! undecided. One batch records the decision and links or discards the message, so the body is
//! written once.

pub mod state;

use std::collections::BTreeMap;

use bytes::Bytes;
use tracing::{info, warn};
use waybill_protocol::message::{StoredMessage, properties, sys_flag};

use super::Appender;
use super::request::{Send, SendOutcome};
use super::send::{EncodedMessage, Target, forget_delivery};
use crate::config::BrokerConfig;
use crate::core::state::catalog::Writer;
use crate::core::state::create::topic_config;
use crate::core::state::queues::{current_queue, link};
use crate::error::BrokerError;
use crate::limits;
use crate::rows::decision;
use crate::rows::decision::{Decision, DecisionRow};
use state::{CheckPolicy, DueAction, EndOutcome, TransactionChange, Transactions};
use waybill_store::{Admit, Batch, Committed, Keyspace, ParkedMessage, QueueKey, StoreError};

/// A producer's decision on a half message.
#[derive(Debug, Clone)]
pub struct EndTransaction {
    /// Log position of the half message.
    pub position: u64,
    /// The producer's group, which must match the half message's.
    pub producer_group: String,
    /// The producer-assigned message id; empty only if the message has none.
    pub message_id: String,
    /// [`Decision::Commit`] or [`Decision::Rollback`].
    pub decision: Decision,
}

/// A due check of an open transaction.
#[derive(Debug, Clone)]
pub struct TransactionCheck {
    /// Position in the log.
    pub position: u64,
    /// The group that receives the check.
    pub producer_group: String,
    /// Number of earlier checks.
    pub checks: u32,
    /// The half message as its producer sent it.
    pub message: StoredMessage,
}

impl Appender {
    /// Durably parks a half message until its decision. The returned offset is its log position.
    ///
    /// # Errors
    /// The send has several messages, or too many transactions are open; see also
    /// [`Appender::send`].
    pub async fn send_half(
        &self,
        mut send: Send,
        producer_group: &str,
    ) -> Result<SendOutcome, BrokerError> {
        forget_delivery(&mut send.messages);
        let [message] = send.messages.as_mut_slice() else {
            let count = send.messages.len();
            return Err(BrokerError::Illegal(format!(
                "a transaction has one message, this one has {count}"
            )));
        };
        if properties::get(&message.properties, properties::PGROUP).is_none() {
            properties::set(&mut message.properties, properties::PGROUP, producer_group);
        }
        let Target { topic, queue, .. } = self.target(&send).await?;
        // Its commit cannot be held, and would overtake the jobs that have yet to arrive.
        if self.state.holds_jobs_of(&topic) {
            return Err(BrokerError::PeerUnavailable(format!(
                "the ordered job queue {} takes no transaction while it moves to its home; retry",
                send.topic
            )));
        }
        let now = self.state.date();
        let first_check_ms = {
            let transactions = self.transactions.lock();
            if !transactions.has_capacity() {
                let most = transactions.rules().open_max;
                return Err(BrokerError::Busy(format!(
                    "{most} transactions are open, which is the limit; retry later"
                )));
            }
            let immunity = |raw: &str| {
                properties::get(raw, properties::CHECK_IMMUNITY_TIME_IN_SECONDS)?.parse().ok()
            };
            let immunity_s =
                send.messages.first().and_then(|message| immunity(&message.properties));
            transactions.rules().first_check_ms(now, immunity_s)
        };
        send.sys_flag = send.sys_flag & !sys_flag::TRANSACTION | sys_flag::TRANSACTION_COMMIT;
        let Some(message) = send.messages.first() else {
            return Err(BrokerError::Illegal("no message".into()));
        };
        let EncodedMessage { meta, payload } = self.encode_message(&send, queue, message, now)?;
        let time_ms = u64::try_from(first_check_ms).unwrap_or_default();
        let queue = QueueKey { topic: topic.id, queue };
        let mut batch = Batch::new();
        batch.park(Keyspace::Half, time_ms, queue, meta, &payload);
        let Committed { positions } = self.state.store.submit(batch).await?;
        let [position] = positions[..] else {
            return Err(BrokerError::Internal(
                "the store returned no half message position".into(),
            ));
        };
        let len = u32::try_from(payload.len()).unwrap_or(u32::MAX);
        let row = ParkedMessage {
            time_ms,
            position,
            len,
            tag_hash: meta.tag_hash,
            queue,
            store_time_ms: now,
        };
        let mut transactions = self.transactions.lock();
        transactions.accept(row);
        // From here on, `delete_empty_topic` sees the half message.
        self.check_not_deleted(&topic, &send.topic)?;
        drop(transactions);
        Ok(SendOutcome { queue_id: queue.queue, first_offset: position, due_ms: None, positions })
    }

    /// Durably applies a producer's decision. The first decision is final; repeating it succeeds.
    ///
    /// # Errors
    /// [`BrokerError::Decided`] if an earlier decision differs. [`BrokerError::NotFound`] if no
    /// half message matches the position, group and id. Also fails if the topic was deleted or the
    /// store rejects writes.
    pub async fn end_transaction(
        &self,
        end: &EndTransaction,
        may_send: &(dyn Fn(&str) -> bool + Sync),
    ) -> Result<(), BrokerError> {
        self.state.store.admit(Admit::State)?;
        let Some(row) = self.open_half(end.position) else {
            return self.repeat_decision(end).await;
        };
        let message = decode(self.state.read_body(row.position).await?)?;
        check_owner(&message, end)?;
        if !may_send(&message.topic) {
            return Err(BrokerError::NoPermission(format!(
                "the transaction at {} is for a topic that this user may not send to",
                end.position
            )));
        }
        if end.decision != Decision::Commit {
            return match self.discard_half(row, end.decision).await? {
                EndOutcome::Now(_) => Ok(()),
                _ => self.repeat_decision(end).await,
            };
        }
        let gone = || BrokerError::TopicNotFound(message.topic.clone());
        let topic = self
            .state
            .catalog
            .topic(&message.topic)
            .filter(|topic| topic.id == row.queue.topic)
            .ok_or_else(gone)?;
        let queues = self.state.topic_queues(topic.id);
        // The queue may differ from the stored one; delivery patches in the actual queue.
        let queue = current_queue(&topic, row.queue.queue);
        let counter = queues.next_offset(queue, &self.state.store);
        let commit = {
            let mut transactions = self.transactions.lock();
            let mut next = counter.lock();
            let now = self
                .state
                .catalog
                .topic(&message.topic)
                .filter(|now| now.id == topic.id)
                .ok_or_else(gone)?;
            super::send::check_queue(&now, queue)?;
            let (mut changes, mut batch) = (Vec::new(), Batch::new());
            let ended =
                transactions.end(self.state.date(), row.position, Decision::Commit, &mut changes);
            matches!(ended, EndOutcome::Now(_)).then(|| {
                record(&mut batch, &changes);
                link(
                    &mut batch,
                    &row,
                    QueueKey { topic: topic.id, queue },
                    &mut next,
                    self.state.date(),
                );
                self.state.store.submit(batch)
            })
        };
        let Some(commit) = commit else { return self.repeat_decision(end).await };
        commit.await?;
        self.state.metrics.messages_in(&message.topic, 1, u64::from(row.len));
        self.state.metrics.transaction_ended(Decision::Commit);
        queues.arrived(queue);
        Ok(())
    }

    /// Returns the row of the undecided half message at `position`.
    pub fn open_half(&self, position: u64) -> Option<ParkedMessage> {
        self.transactions.lock().open(position)
    }

    /// Returns all undecided half messages.
    pub fn open_halves(&self) -> Vec<ParkedMessage> {
        self.transactions.lock().iter().copied().collect()
    }

    /// Processes up to `max` due transactions: gives up expired ones and returns checks for the
    /// rest.
    ///
    /// The caller must report the checks to [`Appender::record_checks`].
    ///
    /// # Errors
    /// The store rejects writes.
    pub async fn transactions_due(
        &self,
        now_ms: i64,
        max: usize,
    ) -> Result<Vec<TransactionCheck>, BrokerError> {
        let due = self.transactions.lock().due(now_ms, max);
        if !due.is_empty() {
            self.state.store.admit(Admit::State)?;
        }
        let mut due_checks = Vec::new();
        for due in due {
            let (DueAction::Check(row, checks) | DueAction::GiveUp(row, checks)) = due;
            let read = self.state.probe_body(row.position).await;
            if let Err(error @ StoreError::BadObject { .. }) = &read {
                // The object may be restored, and must not block the other checks until then.
                warn!(position = row.position, %error, "cannot fetch a half message, retrying");
                self.transactions.lock().postpone(self.state.date(), row.position);
                continue;
            }
            let message = match read.map_err(BrokerError::from).and_then(decode) {
                Ok(message) => message,
                Err(error @ (BrokerError::NotFound(_) | BrokerError::Internal(_))) => {
                    self.state.metrics.damaged_message();
                    warn!(
                        position = row.position,
                        %error,
                        "giving up a transaction: cannot read its half message"
                    );
                    self.discard_half(row, Decision::GivenUp).await?;
                    continue;
                }
                Err(error) => return Err(error),
            };
            if self
                .state
                .catalog
                .topic(&message.topic)
                .is_none_or(|topic| topic.id != row.queue.topic)
            {
                info!(topic = message.topic, "giving up a transaction: its topic was deleted");
                self.discard_half(row, Decision::GivenUp).await?;
            } else if matches!(due, DueAction::GiveUp(..)) {
                self.give_up(row, checks, &message).await?;
            } else {
                let group = properties::get(&message.properties, properties::PGROUP)
                    .unwrap_or_default()
                    .to_owned();
                due_checks.push(TransactionCheck {
                    position: row.position,
                    producer_group: group,
                    checks,
                    message,
                });
            }
        }
        Ok(due_checks)
    }

    /// Records the positions that were `checked`, `postponed` for lack of a producer, or `refused`
    /// by full connections.
    ///
    /// # Errors
    /// The store rejects writes.
    pub async fn record_checks(
        &self,
        checked: &[u64],
        postponed: &[u64],
        refused: &[u64],
    ) -> Result<(), BrokerError> {
        let commit = {
            let (mut transactions, mut changes, mut batch) =
                (self.transactions.lock(), Vec::new(), Batch::new());
            let now = self.state.date();
            for position in postponed {
                transactions.postpone(now, *position);
            }
            for position in refused {
                transactions.retry(now, *position);
            }
            for position in checked {
                transactions.record_check(now, *position, &mut changes);
            }
            record(&mut batch, &changes);
            self.state.store.submit(batch)
        };
        commit.await?;
        Ok(())
    }

    /// Ends a transaction and discards its message.
    async fn discard_half(
        &self,
        row: ParkedMessage,
        decision: Decision,
    ) -> Result<EndOutcome, BrokerError> {
        let (ended, commit) = {
            let (mut transactions, mut changes, mut batch) =
                (self.transactions.lock(), Vec::new(), Batch::new());
            let ended = transactions.end(self.state.date(), row.position, decision, &mut changes);
            record(&mut batch, &changes);
            (ended, self.state.store.submit(batch))
        };
        commit.await?;
        if let EndOutcome::Now(_) = ended {
            self.state.metrics.transaction_ended(decision);
        }
        Ok(ended)
    }

    /// Gives up an undecided transaction and keeps its message in [`GIVEN_UP_TOPIC`] for
    /// inspection.
    pub(in crate::core) async fn give_up(
        &self,
        row: ParkedMessage,
        checks: u32,
        message: &StoredMessage,
    ) -> Result<(), BrokerError> {
        let (ended, commit, queues) = {
            let mut batch = Batch::new();
            let mut writer = self.state.catalog.writer();
            let topic = self.given_up_topic(&mut writer, &mut batch)?;
            let queues = self.state.topic_queues(topic);
            let counter = queues.next_offset(0, &self.state.store);
            let (mut transactions, mut changes) = (self.transactions.lock(), Vec::new());
            let mut next = counter.lock();
            let ended =
                transactions.end(self.state.date(), row.position, Decision::GivenUp, &mut changes);
            if let EndOutcome::Now(_) = ended {
                record(&mut batch, &changes);
                link(&mut batch, &row, QueueKey { topic, queue: 0 }, &mut next, self.state.date());
            }
            (ended, self.state.store.submit(batch), queues)
        };
        commit.await?;
        let EndOutcome::Now(_) = ended else { return Ok(()) };
        self.state.metrics.transaction_ended(Decision::GivenUp);
        queues.arrived(0);
        let id = properties::get(&message.properties, properties::UNIQ_KEY).unwrap_or_default();
        warn!(
            topic = message.topic,
            id,
            checks,
            kept_in = GIVEN_UP_TOPIC,
            "rolled back a transaction that no producer decided"
        );
        Ok(())
    }

    /// Responds to a second decision once the first is durable. Only the owner learns the outcome.
    async fn repeat_decision(&self, end: &EndTransaction) -> Result<(), BrokerError> {
        let decided = self.transactions.lock().decided(end.position).is_some();
        if decided {
            // The message stays in the log after any decision, until retention drops it.
            check_owner(&decode(self.state.read_body(end.position).await?)?, end)?;
        }
        let (first, commit) = {
            let (transactions, mut batch) = (self.transactions.lock(), Batch::new());
            let first = transactions.decided(end.position);
            if let Some((decision, at_ms)) = first {
                // Rewriting the row makes this response wait until the first decision is durable.
                record(
                    &mut batch,
                    &[TransactionChange::Put(
                        end.position,
                        DecisionRow::Decided { decision, at_ms },
                    )],
                );
            }
            (first, self.state.store.submit(batch))
        };
        commit.await?;
        let outcome = match first {
            Some((decision, _)) if decision == end.decision => return Ok(()),
            Some((Decision::Commit, _)) => "committed",
            Some((Decision::Rollback, _)) => "rolled back",
            Some((Decision::GivenUp, _)) => "rolled back for lack of a decision",
            None => {
                return Err(BrokerError::NotFound(format!(
                    "there is no open transaction at {}: it was decided long ago or never existed",
                    end.position
                )));
            }
        };
        Err(BrokerError::Decided(format!(
            "the transaction was already {outcome}, and the first decision is final"
        )))
    }

    /// Returns the id of the topic for given-up transactions, creating it in `batch` if needed.
    fn given_up_topic(
        &self,
        writer: &mut Writer<'_>,
        batch: &mut Batch,
    ) -> Result<u32, BrokerError> {
        let name = GIVEN_UP_TOPIC;
        if let Some(topic) = self.state.catalog.topic(name) {
            return Ok(topic.id);
        }
        let topic =
            writer.put_topic(topic_config(name, 1, BTreeMap::new()), self.state.date(), batch)?;
        info!(topic = name, "topic of given-up transactions created");
        Ok(topic.id)
    }
}

/// The topic for messages of given-up transactions, named as in Apache RocketMQ.
pub(in crate::core) const GIVEN_UP_TOPIC: &str = "TRANS_CHECK_MAX_TIME_TOPIC";

/// Derives the check policy from the configuration.
pub(in crate::core) fn rules(config: &BrokerConfig) -> CheckPolicy {
    let ms = |value: u64| i64::try_from(value).unwrap_or(i64::MAX);
    CheckPolicy {
        timeout_ms: ms(config.transaction_time_out),
        interval_ms: ms(config.transaction_check_interval),
        checks_max: config.transaction_check_max,
        give_up_ms: ms(config.transaction_give_up_after),
        open_max: limits::HALVES_MAX,
        decisions_max: limits::DECISIONS_MAX,
        remember_ms: limits::DECISIONS_MS,
    }
}

/// Loads the transactions from the store.
pub(in crate::core) fn restore(
    config: &BrokerConfig,
    store: &waybill_store::Store,
) -> Result<Transactions, BrokerError> {
    let damaged = |what: &str| {
        BrokerError::Internal(format!("a row of {what} is damaged or of a newer version"))
    };
    let mut halves = Vec::new();
    for (key, value) in store.scan(Keyspace::Half, &[])? {
        halves.push(ParkedMessage::read(&key, &value).ok_or_else(|| damaged("half messages"))?);
    }
    let mut rows = Vec::new();
    for (key, value) in store.scan(Keyspace::Decision, &[])? {
        rows.push(decision::read(&key, &value).ok_or_else(|| damaged("transaction decisions"))?);
    }
    Ok(Transactions::restore(rules(config), halves, rows))
}

/// Decodes a half message into the form in which it was sent.
fn decode(mut payload: Bytes) -> Result<StoredMessage, BrokerError> {
    let mut message = StoredMessage::decode(&mut payload)
        .map_err(|error| BrokerError::Internal(error.to_string()))?;
    message.sys_flag = message.sys_flag & !sys_flag::TRANSACTION | sys_flag::TRANSACTION_PREPARED;
    Ok(message)
}

/// Checks that a decision names the half message's producer group and id.
fn check_owner(message: &StoredMessage, end: &EndTransaction) -> Result<(), BrokerError> {
    let owner = properties::get(&message.properties, properties::PGROUP).unwrap_or_default();
    let id = properties::get(&message.properties, properties::UNIQ_KEY).unwrap_or_default();
    if owner != end.producer_group {
        return Err(BrokerError::NotFound(format!(
            "the transaction at {} does not belong to producer group {}",
            end.position, end.producer_group
        )));
    }
    if end.message_id != id {
        return Err(BrokerError::NotFound(format!(
            "the transaction at {} does not belong to message {}",
            end.position, end.message_id
        )));
    }
    Ok(())
}

/// Writes changes into a batch.
fn record(batch: &mut Batch, changes: &[TransactionChange]) {
    for change in changes {
        match change {
            TransactionChange::Release(row) => {
                batch.delete(Keyspace::Half, &ParkedMessage::key(row.time_ms, row.position))
            }
            TransactionChange::Put(position, row) => {
                batch.put(Keyspace::Decision, &decision::key(*position), &decision::value(*row))
            }
            TransactionChange::Forget(position) => {
                batch.delete(Keyspace::Decision, &decision::key(*position))
            }
        }
    }
}
