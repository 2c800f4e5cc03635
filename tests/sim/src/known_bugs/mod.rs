//! Bugs that real brokers and proxies have had, injected to prove that the auditor detects them.
//!
//! Each is a thin faulty layer around the broker, in a disk or clock, or on a connection.
//! Production code knows nothing of them.

mod broken_promises;

pub(crate) use broken_promises::alter_reasons;
pub use broken_promises::housekeeping_without_dead_letters;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use async_trait::async_trait;
use bytes::BytesMut;
use clap::ValueEnum;
use parking_lot::Mutex;
use waybill_broker::{Broker, Peer};
use waybill_ops::config::Live;
use waybill_protocol::handle::ReceiptHandle;
use waybill_protocol::message::StoredMessage;
use waybill_protocol::remoting::codes::{own, request, response};
use waybill_protocol::remoting::{
    AckMessageRequestHeader, BatchChangeInvisibleResult, ChangeInvisibleTimeRequestHeader,
    ChangeInvisibleTimeResponseHeader, Command, EntryCodes, JsonBody, PopMessageRequestHeader,
    PopMessageResponseHeader, VouchAnswer, VouchBody,
};
use waybill_sidecar::backend::MessageService;
use waybill_sidecar::config::Config;
use waybill_sidecar::receipts::{Cause, ChangeError, Changer, LeaseChange, Releaser};

use crate::plan::RENEW_MAX_MS;

/// How long a faulty layer buffers a request that it has already confirmed.
const BUFFERED_MS: u64 = 1_500;
/// An ack this soon after a change counts as racing with it.
const MEETS_MS: i64 = 1_500;

/// A known bug.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, ValueEnum)]
pub enum Bug {
    /// Requests are confirmed before their changes are durable.
    AnsweredBeforeDurable,
    /// A failed sync is treated as successful.
    FailedSyncIgnored,
    /// An ack is answered OK and kept in memory for a while before it is written.
    AckBuffered,
    /// A renewal is answered OK and kept in memory for a while before it is written.
    RenewalBuffered,
    /// Acks match by offset only, so a stale handle ends a newer delivery.
    OldHandleAcksNewDelivery,
    /// Setting a lease's deadline to its current value deletes the lease, because the same key is
    /// written and removed.
    EqualDeadlinesErase,
    /// A renewal that races with an ack restores the lease.
    RenewalBringsLeaseBack,
    /// The results of a batch are in a different order than its entries.
    BatchOrderMixedUp,
    /// One result is given for all entries of a batch.
    OneResultForBatch,
    /// A client's leases are released although it only moved to another sidecar.
    MovedClientReturned,
    /// A renewal resets the attempt count.
    CountResetByRenewal,
    /// The attempt count does not survive a crash.
    CountLostInCrash,
    /// A queue's lock is lost during a pop, so another pop gets the same messages.
    PopLockDropped,
    /// A change of an ended lease is answered OK, with zeros.
    ChangeOfNothingAnsweredOk,
    /// A group's ordered setting does not survive a restart.
    OrderForgottenInRestart,
    /// Switching renewal off also stops renewing the leases delivered before.
    FlipStopsRenewal,
    /// A connection to a broker counts as alive however long it is silent.
    SilentConnectionKept,
    /// The response to a failed extension has no handle.
    FailedChangeDropsHandle,
    /// A lease is renewed although its nack is still to reach the broker.
    FailedNackRenewed,
    /// The limit on work counts from the delivery.
    BufferTimeCountsAsWork,
    /// A client's silence ends a lease whose duration the client chose.
    SilenceEndsNamedLease,
    /// Durations are measured by the wall clock.
    LeasesFollowWallClock,
    /// A consumer's death counts as an attempt for all its messages.
    DeathCountsForAll,
    /// A response that the client did not read counts as an attempt for all its messages.
    UnreadResponseCounts,
    /// Only a poll moves a message to the dead letters.
    DeadLetterWaitsForPoll,
    /// A receive learns of a broker's messages only after a whole poll at another broker.
    WaitsAtEmptyBroker,
    /// A sidecar does not count the leases that a consumer brings from another.
    SlotsStartEmpty,
    /// A waiting pop is woken neither by a message nor by a limit that opens.
    WakeUpLost,
    /// Jobs that a limit on leases keeps back count as deliverable.
    LimitedCountsAsReady,
    /// Jobs that a limit on leases keeps back are said to wait for a slot.
    LimitBlamedOnSlots,
    /// Limits, priorities and fair shares apply to each broker by itself.
    BrokersDecideAlone,
    /// A failed message is redelivered together with the next of its message group.
    SuccessorJoinsRetry,
    /// Messages age while the broker is off.
    DowntimeCountsAsAge,
    /// No sidecar adopts the leases that another one delivered.
    RenewalEndsWithSidecar,
    /// The report of a client's return overtakes that of its departure.
    ReturnOvertakesDeparture,
    /// A broker that misses the report of a departure is not sent it again.
    DepartureReportedOnce,
    /// A lease ends if its deadline passes while its broker is away.
    OutageEndsLeases,
    /// A consumer's clean stop counts as an attempt for its messages.
    CleanStopCounts,
    /// A repeated send is stored again, in spite of the window of deduplication.
    RepeatStoredAgain,
    /// Subscriptions to lite topics do not survive a restart.
    LiteSubscriptionsLost,
    /// A checkpoint that soon follows another is confirmed but not stored.
    CheckpointThrottled,
    /// A result is sent beside its ack, so a repeated ack sends another.
    ResultBesideAck,
    /// An outcome that has come too late is confirmed.
    LateOutcomeOk,
    /// A job without a result reads as a success.
    SuccessInferred,
    /// With `--objects`: a put replaces a seal, as if a lifecycle rule had removed it.
    SealOverwritten,
    /// With `--objects`: a conflict is taken for the broker's own earlier put.
    ConflictTakenForOwnPut,
    /// With `--objects`: a put without a response counts as stored.
    FailedPutIgnored,
    /// With `--objects`: an owner that has lost its log judges receipt handles from memory.
    OldOwnerRejectsHandles,
    /// With `--objects`: a new owner knows no queue locks.
    LocksLostInTakeover,
    /// With `--objects`: a new owner knows no remoting consumer until its next heartbeat.
    MembersLostInTakeover,
}

/// A message of a group: group, queue, offset.
type Message = (String, i32, i64);

#[derive(Debug, Default)]
struct InjectorState {
    /// Pop time and deadline of the newest delivery.
    newest: BTreeMap<Message, (i64, i64)>,
    /// The time of each lease's last change.
    changed: BTreeMap<Message, i64>,
    /// Messages whose lease was renewed.
    renewed: BTreeSet<Message>,
    /// Deliveries before the broker was started.
    before_start: BTreeMap<Message, i32>,
    /// The latest non-empty pop response, with its group and client.
    latest_pop: Option<(String, Option<String>, Command)>,
}

/// A layer around the real broker that injects a bug.
#[derive(Debug)]
pub struct BugInjector {
    bug: Option<Bug>,
    state: Mutex<InjectorState>,
}

impl BugInjector {
    /// Creates the layer. Without a bug it is transparent.
    #[must_use]
    pub fn new(bug: Option<Bug>) -> Self {
        Self { bug, state: Mutex::default() }
    }

    /// Whether groups lose their ordered setting in a restart.
    #[must_use]
    pub fn forgets_order(&self) -> bool {
        self.bug == Some(Bug::OrderForgottenInRestart)
    }

    /// Clears the layer's state after a broker restart.
    pub fn started(&self) {
        *self.state.lock() = InjectorState::default();
    }

    /// Handles a request as the broker does, except for the bug.
    pub async fn handle(
        self: Arc<Self>,
        broker: &Arc<Broker>,
        now: i64,
        peer: &Peer,
        command: Command,
    ) -> Option<Command> {
        let Some(bug) = self.bug else { return broker.handle_boxed(peer, command).await };
        let command = broken_promises::alter_request(bug, now, command).await;
        match (bug, command.code) {
            (Bug::SuccessorJoinsRetry, request::POP_MESSAGE) => Some(
                broken_promises::add_successor(broker, broker.handle_boxed(peer, command).await?),
            ),
            (Bug::WakeUpLost, request::POP_MESSAGE) => {
                broken_promises::pop_without_wake_up(broker, peer, command).await
            }
            (Bug::AckBuffered, request::ACK_MESSAGE | request::BATCH_ACK_MESSAGE) => {
                let Some(early) = early_ack(&command) else {
                    return broker.handle_boxed(peer, command).await;
                };
                self.later(broker, peer, command);
                Some(early)
            }
            (Bug::RenewalBuffered, request::CHANGE_MESSAGE_INVISIBLETIME) => {
                let Some(early) = self.early_change(now, &command) else {
                    return broker.handle_boxed(peer, command).await;
                };
                self.later(broker, peer, command);
                Some(early)
            }
            (Bug::ReturnOvertakesDeparture, own::VOUCH_FOR_CLIENTS) => {
                let elsewhere = VouchBody::from_json(&command.body).unwrap_or_default().gone;
                if elsewhere.is_empty() {
                    return broker.handle_boxed(peer, command).await;
                }
                let answer = VouchAnswer { elsewhere, client_gone_after: 0 };
                let early = Command::response(response::SUCCESS, "").reply_to(&command);
                self.later(broker, peer, command);
                Some(early.with_json(&answer))
            }
            (Bug::OldHandleAcksNewDelivery, request::ACK_MESSAGE) => {
                let command = self.with_newest_handle(command);
                broker.handle_boxed(peer, command).await
            }
            (Bug::RenewalBringsLeaseBack, request::ACK_MESSAGE)
                if self.meets_change(&command, now) =>
            {
                Some(Command::response(response::SUCCESS, "").reply_to(&command))
            }
            (Bug::PopLockDropped, request::POP_MESSAGE) => {
                if let Some(again) = self.take_latest(&command) {
                    return Some(again);
                }
                let answer = broker.handle_boxed(peer, command.clone()).await?;
                self.note(&command, &answer, now);
                Some(answer)
            }
            _ => {
                let answer = broker.handle_boxed(peer, command.clone()).await?;
                let before = self.newest_of(&command);
                let answer = self.tamper(bug, &command, answer);
                self.note(&command, &answer, now);
                if bug == Bug::EqualDeadlinesErase
                    && let Some((key, before)) = before
                    && self.state.lock().newest.get(&key) == Some(&before)
                    && let Some(ack) = ack_of(&command)
                {
                    broker.handle_boxed(peer, ack).await;
                }
                Some(answer)
            }
        }
    }

    /// Applies a request after a delay. It is lost if the broker is killed first.
    fn later(&self, broker: &Arc<Broker>, peer: &Peer, command: Command) {
        let (broker, peer) = (Arc::downgrade(broker), peer.clone());
        tokio::spawn(async move {
            tokio::time::sleep(std::time::Duration::from_millis(BUFFERED_MS)).await;
            if let Some(broker) = broker.upgrade() {
                broker.handle_boxed(&peer, command).await;
            }
        });
    }

    /// Fakes the response to a change that is not applied yet, if its lease is current and live.
    fn early_change(&self, now: i64, command: &Command) -> Option<Command> {
        let header: ChangeInvisibleTimeRequestHeader = command.header().ok()?;
        let handle: ReceiptHandle = header.extra_info.parse().ok()?;
        let key = (header.consumer_group, handle.queue_id, handle.offset);
        let (pop_time, deadline) = *self.state.lock().newest.get(&key)?;

        if pop_time != handle.pop_time || deadline < now + 2 * BUFFERED_MS.cast_signed() {
            return None;
        }
        let invisible_time = now + header.invisible_time - pop_time;
        let answer = ChangeInvisibleTimeResponseHeader { pop_time, invisible_time, revive_qid: 0 };
        Some(Command::response(response::SUCCESS, "").with_header(&answer).reply_to(command))
    }

    /// Rewrites an ack to use the handle of the message's latest delivery.
    fn with_newest_handle(&self, command: Command) -> Command {
        let Ok(mut header) = command.header::<AckMessageRequestHeader>() else { return command };
        let Ok(mut handle) = header.extra_info.parse::<ReceiptHandle>() else { return command };
        let key = (header.consumer_group.clone(), handle.queue_id, handle.offset);
        if let Some((pop_time, _)) = self.state.lock().newest.get(&key) {
            handle.pop_time = *pop_time;
        }
        header.extra_info = handle.to_string();
        command.with_header(&header)
    }

    fn meets_change(&self, command: &Command, now: i64) -> bool {
        let Ok(header) = command.header::<AckMessageRequestHeader>() else { return false };
        let key = (header.consumer_group, header.queue_id, header.offset);
        self.state.lock().changed.get(&key).is_some_and(|changed| now - changed < MEETS_MS)
    }

    /// Returns the response that another client of the same group has just received.
    fn take_latest(&self, command: &Command) -> Option<Command> {
        let header: PopMessageRequestHeader = command.header().ok()?;
        let mut state = self.state.lock();
        let (group, client, answer) = state.latest_pop.take()?;
        (group == header.consumer_group && client != header.client_id)
            .then(|| answer.reply_to(command))
    }

    fn newest_of(&self, command: &Command) -> Option<(Message, (i64, i64))> {
        let header: ChangeInvisibleTimeRequestHeader = (command.code
            == request::CHANGE_MESSAGE_INVISIBLETIME)
            .then(|| command.header().ok())
            .flatten()?;
        let key = (header.consumer_group, header.queue_id, header.offset);
        let newest = *self.state.lock().newest.get(&key)?;
        Some((key, newest))
    }

    /// Corrupts the response according to the bug.
    fn tamper(&self, bug: Bug, command: &Command, answer: Command) -> Command {
        match (bug, command.code) {
            (Bug::BatchOrderMixedUp, request::BATCH_CHANGE_MESSAGE_INVISIBLETIME)
                if !answer.body.is_empty() =>
            {
                let mut body =
                    BatchChangeInvisibleResult::from_json(&answer.body).unwrap_or_default();
                body.entries.reverse();
                answer.with_json(&body)
            }
            (Bug::BatchOrderMixedUp | Bug::OneResultForBatch, request::BATCH_ACK_MESSAGE)
                if !answer.body.is_empty() =>
            {
                let mut body = EntryCodes::from_json(&answer.body).unwrap_or_default();
                body.entries.reverse();
                if bug == Bug::OneResultForBatch {
                    let ok = body.entries.iter().any(|entry| entry.code == response::SUCCESS);
                    for entry in body.entries.iter_mut().filter(|_| ok) {
                        entry.code = response::SUCCESS;
                    }
                }
                answer.with_json(&body)
            }
            (Bug::RenewalEndsWithSidecar, own::VOUCH_FOR_CLIENTS) => {
                let without_leases = VouchAnswer::from_json(&answer.body).unwrap_or_default();
                answer.with_json(&without_leases)
            }
            (Bug::MovedClientReturned, own::VOUCH_FOR_CLIENTS)
                if answer.code == response::SUCCESS =>
            {
                let said = VouchAnswer::from_json(&answer.body).unwrap_or_default();
                answer.with_json(&VouchAnswer { elsewhere: Vec::new(), ..said })
            }
            (Bug::ChangeOfNothingAnsweredOk, request::CHANGE_MESSAGE_INVISIBLETIME)
                if answer.code == response::NO_MESSAGE =>
            {
                let zeros = ChangeInvisibleTimeResponseHeader::default();
                Command::response(response::SUCCESS, "").with_header(&zeros).reply_to(command)
            }
            (Bug::CountResetByRenewal | Bug::CountLostInCrash, request::POP_MESSAGE)
                if !answer.body.is_empty() =>
            {
                self.miscount(bug, command, answer)
            }
            _ => answer,
        }
    }

    fn miscount(&self, bug: Bug, command: &Command, answer: Command) -> Command {
        let (Ok(header), Ok(mut messages)) = (
            command.header::<PopMessageRequestHeader>(),
            StoredMessage::decode_all(answer.body.clone()),
        ) else {
            return answer;
        };
        let mut body = BytesMut::new();
        let mut state = self.state.lock();
        for message in &mut messages {
            let key = (header.consumer_group.clone(), message.queue_id, message.queue_offset);
            match bug {
                Bug::CountResetByRenewal if state.renewed.contains(&key) => {
                    message.reconsume_times = 0
                }
                Bug::CountLostInCrash => {
                    message.reconsume_times -=
                        *state.before_start.entry(key).or_insert(message.reconsume_times);
                }
                _ => {}
            }
            if message.encode(&mut body).is_err() {
                return answer;
            }
        }
        answer.with_body(body.freeze())
    }

    /// Records the state that the bugs depend on.
    fn note(&self, command: &Command, answer: &Command, now: i64) {
        if answer.code != response::SUCCESS {
            return;
        }
        let mut state = self.state.lock();
        match command.code {
            request::POP_MESSAGE => {
                let (Ok(asked), Ok(header)) = (
                    command.header::<PopMessageRequestHeader>(),
                    answer.header::<PopMessageResponseHeader>(),
                ) else {
                    return;
                };
                for message in StoredMessage::decode_all(answer.body.clone()).unwrap_or_default() {
                    let key =
                        (asked.consumer_group.clone(), message.queue_id, message.queue_offset);
                    state
                        .newest
                        .insert(key, (header.pop_time, header.pop_time + header.invisible_time));
                }
                state.latest_pop = Some((asked.consumer_group, asked.client_id, answer.clone()));
            }
            request::CHANGE_MESSAGE_INVISIBLETIME => {
                let (Ok(asked), Ok(header)) = (
                    command.header::<ChangeInvisibleTimeRequestHeader>(),
                    answer.header::<ChangeInvisibleTimeResponseHeader>(),
                ) else {
                    return;
                };
                let key = (asked.consumer_group, asked.queue_id, asked.offset);
                state.changed.insert(key.clone(), now);
                state.renewed.insert(key.clone());
                state
                    .newest
                    .insert(key, (header.pop_time, header.pop_time + header.invisible_time));
            }
            _ => {}
        }
    }
}

/// Fakes the response to an ack that is not applied yet.
fn early_ack(command: &Command) -> Option<Command> {
    (command.code == request::ACK_MESSAGE)
        .then(|| Command::response(response::SUCCESS, "").reply_to(command))
}

/// Builds the ack for the delivery that a change refers to.
fn ack_of(command: &Command) -> Option<Command> {
    let header: ChangeInvisibleTimeRequestHeader = command.header().ok()?;
    Some(Command::request(request::ACK_MESSAGE).with_header(&AckMessageRequestHeader {
        consumer_group: header.consumer_group,
        topic: header.topic,
        queue_id: header.queue_id,
        extra_info: header.extra_info,
        offset: header.offset,
    }))
}

/// Injects [`Bug::FlipStopsRenewal`] or [`Bug::FailedNackRenewed`] into a sidecar.
pub struct FaultyChanger {
    bug: Bug,
    real: MessageService,
    config: Arc<Live<Config>>,
}

impl FaultyChanger {
    /// Wraps the real service.
    #[must_use]
    pub fn new(bug: Bug, real: MessageService, config: Arc<Live<Config>>) -> Self {
        Self { bug, real, config }
    }
}

#[async_trait]
impl Changer for FaultyChanger {
    fn attach(&self, releaser: Releaser) {
        self.real.attach(releaser);
    }

    async fn change_invisible(
        &self,
        group: &Arc<str>,
        topic: &Arc<str>,
        mut changes: Vec<LeaseChange>,
    ) -> Vec<Result<ReceiptHandle, ChangeError>> {
        if self.bug == Bug::FailedNackRenewed {
            for nack in changes.iter_mut().filter(|change| change.cause == Cause::NACK) {
                (nack.cause, nack.invisible_ms) = (Cause::Renewal, RENEW_MAX_MS);
            }
            return Changer::change_invisible(&self.real, group, topic, changes).await;
        }
        let renews = self.config.get().enable_grpc_channel_receipt_handle_renew;
        let wanted = |change: &LeaseChange| renews || change.cause != Cause::Renewal;
        let sent: Vec<bool> = changes.iter().map(wanted).collect();
        let asked = changes.into_iter().filter(wanted).collect();
        let mut results =
            Changer::change_invisible(&self.real, group, topic, asked).await.into_iter();
        let answer = |sent| if sent { results.next() } else { None };
        sent.into_iter()
            .map(answer)
            .map(|result| result.unwrap_or(Err(ChangeError::Refused)))
            .collect()
    }

    async fn acknowledge(
        &self,
        group: &Arc<str>,
        topic: &Arc<str>,
        handles: Vec<ReceiptHandle>,
    ) -> Vec<Result<(), ChangeError>> {
        self.real.acknowledge(group, topic, handles).await
    }

    fn has_grace(&self, broker: &str) -> bool {
        self.real.has_grace(broker)
    }

    fn batch_limit(&self, broker: &str) -> usize {
        self.real.batch_limit(broker)
    }

    async fn retry_delay_ms(
        &self,
        group: &Arc<str>,
        topic: &Arc<str>,
        reconsume_times: i32,
    ) -> Option<i64> {
        self.real.retry_delay_ms(group, topic, reconsume_times).await
    }
}
