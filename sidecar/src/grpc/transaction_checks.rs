//! Forwards brokers' transaction checks to a producer of the topic over its telemetry stream.
//!
//! Brokers send one other request, the eviction from a lite topic, which takes the same way.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use tokio::sync::mpsc::{self, error::TrySendError};
use tokio::time::{Instant, MissedTickBehavior, interval, sleep};
use tokio_util::sync::CancellationToken;
use waybill_protocol::{
    grpc::v2::{
        Message, RecoverOrphanedTransactionCommand, Resource, TelemetryCommand, telemetry_command,
    },
    message::{StoredMessage, properties},
    remoting::{
        CheckTransactionStateRequestHeader, Command,
        codes::{canonical, request},
    },
    transaction::TransactionId,
};

use super::convert::{BodyDigest, MessageWriter};
use super::errors;
use crate::backend::{Announcer, MessageService};
use crate::clients::Sessions;
use crate::grpc::namespace;
use crate::limits;
use crate::messaging::Metrics;

/// Announces producers to brokers and forwards transaction checks to them.
pub struct TransactionChecks {
    messages: MessageService,
    sessions: Sessions,
    metrics: Metrics,
    checks: mpsc::Receiver<(String, Command)>,
}

impl TransactionChecks {
    /// Starts queueing checks from brokers. [`TransactionChecks::run`] forwards them.
    #[must_use]
    pub fn new(messages: MessageService, sessions: Sessions, metrics: Metrics) -> Self {
        let (sender, checks) = mpsc::channel(limits::CHECKS_QUEUED);
        let unheard = metrics.clone();
        messages.on_request(Arc::new(move |address, command| {
            let is_check = command.code == request::CHECK_TRANSACTION_STATE;
            if !is_check && canonical(command.code) != request::NOTIFY_UNSUBSCRIBE_LITE {
                tracing::debug!(
                    address,
                    code = command.code,
                    "ignoring an unsupported request from a broker"
                );
            } else if sender.try_send((address.to_owned(), command)).is_err() && is_check {
                // The broker repeats dropped checks.
                unheard.count_check(false);
            }
        }));
        Self { messages, sessions, metrics, checks }
    }

    /// Runs until `stop`.
    pub async fn run(mut self, stop: CancellationToken) {
        let announcing = announce(self.messages.clone(), self.sessions.clone());
        tokio::select! {
            () = stop.cancelled() => {}
            ((), ()) = async { tokio::join!(announcing, self.forward_checks()) } => {}
        }
    }

    /// Forwards checks without blocking. If all of a topic's producers are busy, only that topic
    /// waits.
    async fn forward_checks(&mut self) {
        let (mut waiting, mut rotation) = (CheckBacklog::default(), 0_usize);
        let mut again = interval(limits::CHECK_RETRY_INTERVAL);
        again.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                check = self.checks.recv() => {
                    let Some((address, command)) = check else { return };
                    if command.code != request::CHECK_TRANSACTION_STATE {
                        super::lite::forward_eviction(&self.sessions, &command);
                        continue;
                    }
                    rotation = rotation.wrapping_add(1);
                    let Some(check) = self.read(&address, &command, rotation) else {
                        self.metrics.count_check(false);
                        continue;
                    };
                    let outcome = if waiting.has(&check.id.topic) {
                        DispatchOutcome::Later
                    } else {
                        self.dispatch(&check)
                    };
                    match outcome {
                        DispatchOutcome::Later if waiting.take(check) => {}
                        outcome => self.metrics.count_check(outcome == DispatchOutcome::Now),
                    }
                }
                _tick = again.tick(), if !waiting.is_empty() => {
                    waiting.retry(|check| {
                        let outcome = self.dispatch(check);
                        if outcome != DispatchOutcome::Later {
                            self.metrics.count_check(outcome == DispatchOutcome::Now);
                        }
                        outcome
                    }, |lost| (0..lost).for_each(|_| self.metrics.count_check(false)));
                }
            }
        }
    }

    /// Decodes a check, or returns `None` if it is unusable.
    fn read(&self, address: &str, command: &Command, rotation: usize) -> Option<TransactionCheck> {
        let read = |command: &Command| {
            let header: CheckTransactionStateRequestHeader =
                command.header().map_err(|error| error.to_string())?;
            let stored = StoredMessage::decode(&mut command.body.clone())
                .map_err(|error| error.to_string())?;
            Ok::<_, String>((header, stored))
        };
        let (header, stored) = read(command)
            .inspect_err(|error| {
                tracing::warn!(address, error, "cannot decode a transaction check")
            })
            .ok()?;
        let broker_name = header.broker_name.or_else(|| self.messages.broker_at(address))?;
        let id = TransactionId {
            commit_log_offset: header.commit_log_offset,
            tran_state_table_offset: header.tran_state_table_offset,
            broker_name,
            topic: stored.topic.clone(),
        };
        let message_id =
            properties::get(&stored.properties, properties::UNIQ_KEY).map(str::to_owned);
        let message_id = message_id.or(header.msg_id).unwrap_or_default();
        let topic = Resource { resource_namespace: String::new(), name: stored.topic.clone() };
        let message = MessageWriter::new(topic, BodyDigest::Md5, limits::BODY_BYTES_MAX)
            .message(&stored, &message_id);
        Some(TransactionCheck { id, message, rotation, since: Instant::now() })
    }

    /// Sends a check to the topic's next available producer in round-robin order.
    fn dispatch(&self, check: &TransactionCheck) -> DispatchOutcome {
        let topic = &check.id.topic;
        let producers = super::session::producers_of(&self.sessions, topic);
        let first = check.rotation % producers.len().max(1);
        let mut outcome = DispatchOutcome::Never;
        for (called, sender) in producers.iter().cycle().skip(first).take(producers.len()) {
            let permit = match sender.try_reserve() {
                Ok(permit) => permit,
                Err(TrySendError::Full(())) => {
                    outcome = DispatchOutcome::Later;
                    continue;
                }
                Err(TrySendError::Closed(())) => continue,
            };
            let mut message = check.message.clone();
            namespace::show_message(&mut message, &namespace::shown(called));
            let command = RecoverOrphanedTransactionCommand {
                message: Some(message),
                transaction_id: check.id.to_string(),
            };
            let command = telemetry_command::Command::RecoverOrphanedTransactionCommand(command);
            let command = TelemetryCommand { status: Some(errors::ok()), command: Some(command) };
            permit.send(Ok(command.into()));
            return DispatchOutcome::Now;
        }
        tracing::debug!(topic, ?outcome, "no producer is available for a transaction check");
        outcome
    }
}

/// A broker's request for the state of a transaction.
struct TransactionCheck {
    id: TransactionId,
    message: Message,
    /// Selects the first producer to try.
    rotation: usize,
    since: Instant,
}

/// Whether a check was sent to a producer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum DispatchOutcome {
    Now,
    /// The topic has producers, but all their queues are full.
    Later,
    Never,
}

/// Checks that wait for a busy producer, by topic.
#[derive(Default)]
struct CheckBacklog {
    by_topic: BTreeMap<String, VecDeque<TransactionCheck>>,
    bytes: usize,
}

impl CheckBacklog {
    fn is_empty(&self) -> bool {
        self.by_topic.is_empty()
    }

    fn has(&self, topic: &str) -> bool {
        self.by_topic.contains_key(topic)
    }

    /// Queues a check. Returns false if the backlog is full.
    fn take(&mut self, check: TransactionCheck) -> bool {
        let bytes = self.bytes + check.message.body.len();
        let waits = self.by_topic.get(&check.id.topic).map_or(0, VecDeque::len);
        if waits >= limits::CHECKS_QUEUED || bytes > limits::CHECK_BYTES_QUEUED {
            return false;
        }
        self.bytes = bytes;
        self.by_topic.entry(check.id.topic.clone()).or_default().push_back(check);
        true
    }

    /// Retries each topic's checks until one must keep waiting. `lost` gets the number that timed
    /// out.
    fn retry(
        &mut self,
        dispatch: impl Fn(&TransactionCheck) -> DispatchOutcome,
        lost: impl Fn(usize),
    ) {
        for checks in self.by_topic.values_mut() {
            while let Some(check) = checks.front() {
                let over = check.since.elapsed() >= limits::CHECK_TIMEOUT;
                match dispatch(check) {
                    DispatchOutcome::Later if !over => break,
                    DispatchOutcome::Later => lost(1),
                    DispatchOutcome::Now | DispatchOutcome::Never => {}
                }
                self.bytes = self.bytes.saturating_sub(check.message.body.len());
                checks.pop_front();
            }
        }
        self.by_topic.retain(|_, checks| !checks.is_empty());
    }
}

/// Announces producers to brokers, periodically and soon after each change.
async fn announce(messages: MessageService, sessions: Sessions) {
    let mut announcer = Announcer::new(messages);
    loop {
        announcer.announce(sessions.published()).await;
        tokio::select! {
            () = sessions.producers_changed() => {}
            () = sleep(limits::ANNOUNCE_PERIOD) => {}
        }
        // Producers tend to connect in bursts.
        sleep(limits::ANNOUNCE_DEBOUNCE).await;
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    fn check(topic: &str, bytes: usize) -> TransactionCheck {
        let id = TransactionId {
            commit_log_offset: 1,
            tran_state_table_offset: 1,
            broker_name: "b".into(),
            topic: topic.into(),
        };
        let message = Message { body: vec![0; bytes].into(), ..Message::default() };
        TransactionCheck { id, message, rotation: 0, since: Instant::now() }
    }

    #[tokio::test(start_paused = true)]
    async fn a_topic_whose_producers_read_nothing_blocks_no_other() {
        let mut waiting = CheckBacklog::default();
        for topic in ["stuck", "good", "stuck", "good", "gone"] {
            assert!(waiting.take(check(topic, 10)));
        }
        let (outcome, lost) = (Cell::new(0), Cell::new(0));
        let dispatch = |check: &TransactionCheck| match check.id.topic.as_str() {
            "stuck" => DispatchOutcome::Later,
            "good" => {
                outcome.set(outcome.get() + 1);
                DispatchOutcome::Now
            }
            _ => DispatchOutcome::Never,
        };
        waiting.retry(dispatch, |count| lost.set(lost.get() + count));
        assert_eq!((outcome.get(), lost.get(), waiting.bytes), (2, 0, 20));
        assert!(waiting.has("stuck") && !waiting.has("good") && !waiting.has("gone"));
        tokio::time::advance(limits::CHECK_TIMEOUT).await;
        waiting.retry(dispatch, |count| lost.set(lost.get() + count));
        assert_eq!((lost.get(), waiting.bytes, waiting.is_empty()), (2, 0, true), "not for ever");
    }

    #[tokio::test]
    async fn queued_checks_are_bounded_per_topic_and_in_total() {
        let mut waiting = CheckBacklog::default();
        let taken = (0..2 * limits::CHECKS_QUEUED).filter(|_| waiting.take(check("a", 1))).count();
        assert_eq!(taken, limits::CHECKS_QUEUED);
        assert!(waiting.take(check("b", 1)), "another topic has capacity");
        assert!(!waiting.take(check("c", limits::CHECK_BYTES_QUEUED)));
    }
}
