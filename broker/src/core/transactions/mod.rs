//! Transactions: a half is held in the log; its decision moves it to its queue or lets go of it, in one batch, and is in that batch
//! itself. The body is written once. It is stored as it will be delivered: a half is known by its row.

pub mod state;

use std::collections::BTreeMap;

use bytes::Bytes;
use tracing::{info, warn};
use waybill_protocol::message::{StoredMessage, properties, sys_flag};

use super::topics::catalog::Writer;
use super::topics::create::topic_config;
use super::topics::queues::{current_queue, link};
use super::topics::send::{EncodedMessage, Target, forget_delivery};
use super::{Core, Send, SendOutcome};
use crate::config::BrokerConfig;
use crate::error::BrokerError;
use crate::limits;
use crate::rows::decision::{self, Decision, DecisionRow};
use crate::store::{Admit, Batch, Committed, Keyspace, ParkedMessage, QueueKey};
use state::{CheckPolicy, DueAction, EndOutcome, TransactionChange, Transactions};

/// What a producer decided about a half.
#[derive(Debug, Clone)]
pub struct EndTransaction {
    /// The half, by its position in the log.
    pub position: u64,
    /// The producer's group, which must be the half's.
    pub producer_group: String,
    /// The id the producer gave the message; empty only if it gave none.
    pub message_id: String,
    /// [`Decision::Commit`] or [`Decision::Rollback`].
    pub decision: Decision,
}

/// A half whose producer is to be asked.
#[derive(Debug, Clone)]
pub struct TransactionCheck {
    /// Its position in the log.
    pub position: u64,
    /// Whom to ask.
    pub producer_group: String,
    /// How often that was done before.
    pub checks: u32,
    /// The half as its producer sent it.
    pub message: StoredMessage,
}

impl Core {
    /// Holds the message of a transaction until its producer decides. It is on disk when this returns. The offset in the answer is the
    /// message's position.
    ///
    /// # Errors
    /// As [`Core::send`]; more than one message; too many open transactions.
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
        let now = self.date();
        let first_check_ms = {
            let transactions = self.transactions.lock();
            if !transactions.has_capacity() {
                let most = transactions.rules().open_max;
                return Err(BrokerError::Busy(format!(
                    "{most} transactions are open, no more are taken"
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
        let Committed { positions } = self.store.submit(batch).await?;
        let [position] = positions[..] else {
            return Err(BrokerError::Internal("the store does not say where the half is".into()));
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
        // Who deletes the topic if it is empty sees the half from here on.
        self.check_not_deleted(&topic, &send.topic)?;
        drop(transactions);
        Ok(SendOutcome { queue_id: queue.queue, first_offset: position, due_ms: None, positions })
    }

    /// Carries out what a producer decided; it is on disk when this returns. The first decision holds, and the same once more is done
    /// already.
    ///
    /// # Errors
    /// [`BrokerError::Decided`] if it was decided otherwise; [`BrokerError::NotFound`] if there is no such half, or it is another group's
    /// or another message; the topic is gone; a store that takes no writes.
    pub async fn end_transaction(&self, end: &EndTransaction) -> Result<(), BrokerError> {
        self.store.admit(Admit::State)?;
        let Some(row) = self.open_half(end.position) else {
            return self.repeat_decision(end).await;
        };
        let message = decode(self.store.read(row.position)?)?;
        check_owner(&message, end)?;
        if end.decision != Decision::Commit {
            return match self.discard_half(row, end.decision).await? {
                EndOutcome::Now(_) => Ok(()),
                _ => self.repeat_decision(end).await,
            };
        }
        let gone = || BrokerError::TopicNotFound(message.topic.clone());
        let topic = self
            .catalog
            .topic(&message.topic)
            .filter(|topic| topic.id == row.queue.topic)
            .ok_or_else(gone)?;
        let queues = self.topic_queues(topic.id);
        // A delivery says the queue that the message is in.
        let queue = current_queue(&topic, row.queue.queue);
        let counter = queues.next_offset(queue, &self.store);
        let commit = {
            let mut transactions = self.transactions.lock();
            let mut next = counter.lock();
            let now = self
                .catalog
                .topic(&message.topic)
                .filter(|now| now.id == topic.id)
                .ok_or_else(gone)?;
            super::topics::send::check_queue(&now, queue)?;
            let (mut changes, mut batch) = (Vec::new(), Batch::new());
            let ended = transactions.end(self.date(), row.position, Decision::Commit, &mut changes);
            matches!(ended, EndOutcome::Now(_)).then(|| {
                record(&mut batch, &changes);
                link(&mut batch, &row, QueueKey { topic: topic.id, queue }, &mut next, self.date());
                self.store.submit(batch)
            })
        };
        let Some(commit) = commit else { return self.repeat_decision(end).await };
        commit.await?;
        self.metrics.messages_in(&message.topic, 1, u64::from(row.len));
        self.metrics.transaction_ended(Decision::Commit);
        queues.arrived(queue);
        Ok(())
    }

    /// Whether a half is open, and its row.
    pub fn open_half(&self, position: u64) -> Option<ParkedMessage> {
        self.transactions.lock().open(position)
    }

    /// Every open half.
    pub fn open_halves(&self) -> Vec<ParkedMessage> {
        self.transactions.lock().iter().copied().collect()
    }

    /// Gives up at most `max` halves whose producers did not say what became of them, and answers with those that are to be asked about
    /// now. They are to be handed to [`Core::checked`] then.
    ///
    /// # Errors
    /// A store that takes no writes.
    pub async fn transactions_due(&self, max: usize) -> Result<Vec<TransactionCheck>, BrokerError> {
        let due = self.transactions.lock().due(self.date(), max);
        if !due.is_empty() {
            self.store.admit(Admit::State)?;
        }
        let mut due_checks = Vec::new();
        for due in due {
            let (DueAction::Check(row, checks) | DueAction::GiveUp(row, checks)) = due;
            let message = match self
                .store
                .read(row.position)
                .map_err(BrokerError::from)
                .and_then(decode)
            {
                Ok(message) => message,
                Err(error @ (BrokerError::NotFound(_) | BrokerError::Internal(_))) => {
                    self.metrics.damaged_message();
                    warn!(position = row.position, %error, "a half cannot be read, its transaction is given up");
                    self.discard_half(row, Decision::GivenUp).await?;
                    continue;
                }
                Err(error) => return Err(error),
            };
            if self.catalog.topic(&message.topic).is_none_or(|topic| topic.id != row.queue.topic) {
                info!(topic = message.topic, "a transaction is given up: its topic is gone");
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

    /// Producers were asked about the halves at `asked`; nobody could be about those at `postponed`.
    ///
    /// # Errors
    /// A store that takes no writes.
    pub async fn record_checks(
        &self,
        checked: &[u64],
        postponed: &[u64],
    ) -> Result<(), BrokerError> {
        let commit = {
            let (mut transactions, mut changes, mut batch) =
                (self.transactions.lock(), Vec::new(), Batch::new());
            let now = self.date();
            for position in postponed {
                transactions.postpone(now, *position);
            }
            for position in checked {
                transactions.record_check(now, *position, &mut changes);
            }
            record(&mut batch, &changes);
            self.store.submit(batch)
        };
        commit.await?;
        Ok(())
    }

    /// Ends a transaction whose message goes nowhere.
    async fn discard_half(
        &self,
        row: ParkedMessage,
        decision: Decision,
    ) -> Result<EndOutcome, BrokerError> {
        let (ended, commit) = {
            let (mut transactions, mut changes, mut batch) =
                (self.transactions.lock(), Vec::new(), Batch::new());
            let ended = transactions.end(self.date(), row.position, decision, &mut changes);
            record(&mut batch, &changes);
            (ended, self.store.submit(batch))
        };
        commit.await?;
        if let EndOutcome::Now(_) = ended {
            self.metrics.transaction_ended(decision);
        }
        Ok(ended)
    }

    /// Ends a transaction of which nobody says what became of it. The message can be looked at in a topic of its own.
    async fn give_up(
        &self,
        row: ParkedMessage,
        checks: u32,
        message: &StoredMessage,
    ) -> Result<(), BrokerError> {
        let (ended, commit, queues) = {
            let mut batch = Batch::new();
            let mut writer = self.catalog.writer();
            let topic = self.given_up_topic(&mut writer, &mut batch)?;
            let queues = self.topic_queues(topic);
            let counter = queues.next_offset(0, &self.store);
            let (mut transactions, mut changes) = (self.transactions.lock(), Vec::new());
            let mut next = counter.lock();
            let ended =
                transactions.end(self.date(), row.position, Decision::GivenUp, &mut changes);
            if let EndOutcome::Now(_) = ended {
                record(&mut batch, &changes);
                link(&mut batch, &row, QueueKey { topic, queue: 0 }, &mut next, self.date());
            }
            (ended, self.store.submit(batch), queues)
        };
        commit.await?;
        let EndOutcome::Now(_) = ended else { return Ok(()) };
        self.metrics.transaction_ended(Decision::GivenUp);
        queues.arrived(0);
        let id = properties::get(&message.properties, properties::UNIQ_KEY).unwrap_or_default();
        warn!(
            topic = message.topic,
            id,
            checks,
            kept_in = GIVEN_UP_TOPIC,
            "nobody says what became of this transaction, it is rolled back"
        );
        Ok(())
    }

    /// What a second decision is told, when the first is on disk. Only who may decide is told anything.
    async fn repeat_decision(&self, end: &EndTransaction) -> Result<(), BrokerError> {
        let decided = self.transactions.lock().decided(end.position).is_some();
        if decided {
            // The message is in the log still, whatever became of it, unless retention has taken it since.
            check_owner(&decode(self.store.read(end.position)?)?, end)?;
        }
        let (first, commit) = {
            let (transactions, mut batch) = (self.transactions.lock(), Batch::new());
            let first = transactions.decided(end.position);
            if let Some((decision, at_ms)) = first {
                // The same row once more, behind the first in the log: on disk with it or after it.
                record(
                    &mut batch,
                    &[TransactionChange::Put(
                        end.position,
                        DecisionRow::Decided { decision, at_ms },
                    )],
                );
            }
            (first, self.store.submit(batch))
        };
        commit.await?;
        let outcome = match first {
            Some((decision, _)) if decision == end.decision => return Ok(()),
            Some((Decision::Commit, _)) => "committed",
            Some((Decision::Rollback, _)) => "rolled back",
            Some((Decision::GivenUp, _)) => "rolled back because nobody said what became of it",
            None => {
                return Err(BrokerError::NotFound(format!(
                    "there is no open transaction at {}: it was decided long ago, or never was",
                    end.position
                )));
            }
        };
        Err(BrokerError::Decided(format!(
            "the transaction was {outcome} before, and the first decision holds"
        )))
    }

    /// The number of the topic of messages whose transactions were given up; its rows go into `batch` if it is new.
    fn given_up_topic(
        &self,
        writer: &mut Writer<'_>,
        batch: &mut Batch,
    ) -> Result<u32, BrokerError> {
        let name = GIVEN_UP_TOPIC;
        if let Some(topic) = self.catalog.topic(name) {
            return Ok(topic.id);
        }
        let topic = writer.put_topic(topic_config(name, 1, BTreeMap::new()), self.date(), batch)?;
        info!(topic = name, "topic of given-up transactions created");
        Ok(topic.id)
    }
}

/// Where messages are whose transactions were given up; upstream's name.
pub(super) const GIVEN_UP_TOPIC: &str = "TRANS_CHECK_MAX_TIME_TOPIC";

/// The rules that a configuration asks for.
pub(super) fn rules(config: &BrokerConfig) -> CheckPolicy {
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

/// What the store knows of transactions.
pub(super) fn restore(
    config: &BrokerConfig,
    store: &crate::store::Store,
) -> Result<Transactions, BrokerError> {
    let damaged = |what: &str| {
        BrokerError::Internal(format!("a row of {what} is damaged or of a newer version"))
    };
    let mut halves = Vec::new();
    for (key, value) in store.scan(Keyspace::Half, &[])? {
        halves.push(
            ParkedMessage::read(&key, &value).ok_or_else(|| damaged("halves of transactions"))?,
        );
    }
    let mut rows = Vec::new();
    for (key, value) in store.scan(Keyspace::Decision, &[])? {
        rows.push(
            decision::read(&key, &value).ok_or_else(|| damaged("decisions about transactions"))?,
        );
    }
    Ok(Transactions::restore(rules(config), halves, rows))
}

/// A half as it was sent.
fn decode(mut payload: Bytes) -> Result<StoredMessage, BrokerError> {
    let mut message = StoredMessage::decode(&mut payload)
        .map_err(|error| BrokerError::Internal(error.to_string()))?;
    message.sys_flag = message.sys_flag & !sys_flag::TRANSACTION | sys_flag::TRANSACTION_PREPARED;
    Ok(message)
}

/// Whether somebody may decide about a half.
fn check_owner(message: &StoredMessage, end: &EndTransaction) -> Result<(), BrokerError> {
    let owner = properties::get(&message.properties, properties::PGROUP).unwrap_or_default();
    let id = properties::get(&message.properties, properties::UNIQ_KEY).unwrap_or_default();
    if owner != end.producer_group {
        return Err(BrokerError::NotFound(format!(
            "the transaction at {} is not one of producer group {}",
            end.position, end.producer_group
        )));
    }
    if end.message_id != id {
        return Err(BrokerError::NotFound(format!(
            "the transaction at {} is not about message {}",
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
