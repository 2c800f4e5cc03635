//! Remoting calls straight to a Waybill or Apache broker, bypassing the sidecar.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use tokio_util::sync::{CancellationToken, DropGuard};
use waybill_ops::clock::{self, SystemClock};
use waybill_ops::config::Live;
use waybill_protocol::handle::ReceiptHandle;
use waybill_protocol::message::properties;
use waybill_protocol::remoting::codes::{request, response};
use waybill_protocol::remoting::{
    AckMessageRequestHeader, BatchChangeInvisibleBody, BatchChangeInvisibleEntry,
    BatchChangeInvisibleResult, BatchChangeInvisibleTimeRequestHeader,
    ChangeInvisibleTimeRequestHeader, ChangeInvisibleTimeResponseHeader, Command,
    SendMessageRequestHeader,
};
use waybill_sidecar::backend::routes::MASTER;
use waybill_sidecar::backend::{
    BackendError, BackendMetrics, Filter, FilterKind, LeaseRef, MessageService, OutgoingMessage,
    PopRequest, PoppedMessage, RemoteTransport, SendRequest, Transport, TransportError,
    remote_options,
};
use waybill_sidecar::batching::{Cause, LeaseChange};
use waybill_sidecar::config::Config;
use waybill_sidecar::receipts::{Policy, Receipts};

use super::foreign::{self, OWN_NAME};
use super::load::CallFailure;
use super::options::Load;
use crate::broker::TlsOptions;
use crate::client::MessageIds;
use crate::credentials::signed;
use crate::failure::Failure;

/// Property with a message's due time in Unix milliseconds. Brokers do not touch it.
pub(crate) const DUE: &str = "due";
/// How long a broker may take for one call.
const TIMEOUT: Duration = Duration::from_secs(10);
/// How long messages stay invisible: longer than any run.
const INVISIBLE_MS: i64 = 3_600_000;
/// How long a pop waits for messages that were sent just before.
const POLL_MS: i64 = 3_000;
/// Number of empty pops after which the topic counts as empty.
const EMPTY_POPS_MAX: usize = 5;
/// Messages per send and per pop during setup.
const BATCH_SIZE: usize = 32;
/// Concurrent acks outside the measurement.
const ACKS: usize = 64;

/// Connections to one broker.
pub(crate) struct DirectClient {
    links: Vec<Arc<dyn Transport>>,
    address: String,
    /// Sends and pops during setup.
    service: MessageService,
    /// Stops the receipt manager, which releases the messages of a pop that was given up.
    _receipts: DropGuard,
    topic: String,
    group: String,
    ids: MessageIds,
    body: Bytes,
}

/// A delivered message and its latest receipt handle.
#[derive(Debug, Clone)]
pub(crate) struct Delivery {
    real_topic: String,
    handle: ReceiptHandle,
}

impl DirectClient {
    /// Looks up the topic's only broker at a name server. A Waybill broker can act as one.
    pub(crate) async fn open(namesrv: &str, load: &Load) -> Result<Self, Failure> {
        // Batching keeps the acks outside the measurement cheap.
        let config = Config {
            namesrv_addr: namesrv.to_owned(),
            enable_batch_ack: true,
            ..Config::default()
        };
        let tls = || TlsOptions::default().provider();
        let link = || signed(RemoteTransport::new(remote_options(&config)).with_tls(tls()));
        let links = (0..load.connections).map(|_| link()).collect();
        let (metrics, clock) = (BackendMetrics::default(), Arc::new(SystemClock::new()));
        let service =
            MessageService::new(link(), Arc::new(Live::fixed(config.clone())), clock, metrics);
        let route = service.route(&load.topic).await.map_err(refused)?;
        let [broker] = route.brokers.as_slice() else {
            return Err(Failure::failed(format!(
                "the topic {} must be on exactly one broker",
                load.topic
            )));
        };
        let Some(address) = broker.broker_addrs.get(&MASTER).cloned() else {
            return Err(Failure::failed(format!(
                "the broker of the topic {} has no address",
                load.topic
            )));
        };
        let (topic, group) = (load.topic.clone(), load.group.clone());
        let body = Bytes::from(vec![b'x'; load.size as usize]);
        let stop = CancellationToken::new();
        drop(Receipts::start(Policy::default(), Arc::new(service.clone()), stop.clone()));
        let _receipts = stop.drop_guard();
        Ok(Self { links, address, service, _receipts, topic, group, ids: MessageIds::new(), body })
    }

    /// Sends `count` messages and receives them. Empties the topic first, which also creates the
    /// group.
    pub(crate) async fn lease_messages(&self, count: usize) -> Result<Vec<Delivery>, Failure> {
        self.empty(false).await?;
        for first in (0..count).step_by(BATCH_SIZE) {
            self.fill(BATCH_SIZE.min(count - first)).await?;
        }
        let (mut leased, mut empty) = (Vec::new(), 0);
        while leased.len() < count && empty < EMPTY_POPS_MAX {
            let popped = self.receive(POLL_MS, INVISIBLE_MS, false).await?;
            empty = if popped.is_empty() { empty + 1 } else { 0 };
            leased.extend(popped.iter().map(|message| self.delivery(message)));
        }
        if leased.len() != count {
            return Err(Failure::failed(format!(
                "sent {count} messages, but received {}",
                leased.len()
            )));
        }
        Ok(leased)
    }

    /// Acknowledges leftover messages. If that fails, they are redelivered and the next run clears
    /// them.
    pub(crate) async fn ack_leftovers(&self, leased: Vec<Delivery>) {
        for some in leased.chunks(ACKS) {
            let _answers =
                join_all(some.iter().enumerate().map(|(number, one)| self.ack(number, one))).await;
        }
    }

    async fn fill(&self, count: usize) -> Result<(), Failure> {
        self.send_many(count, None).await
    }

    /// Sends `count` messages in one request, optionally in a message group.
    pub(crate) async fn send_many(
        &self,
        count: usize,
        message_group: Option<String>,
    ) -> Result<(), Failure> {
        self.send_keyed(count, message_group.as_deref().map(|it| (properties::SHARDING_KEY, it)))
            .await
    }

    /// Sends `count` messages in one request, optionally with a property.
    pub(crate) async fn send_keyed(
        &self,
        count: usize,
        key: Option<(&str, &str)>,
    ) -> Result<(), Failure> {
        let message_group = key.filter(|(name, _)| *name == properties::SHARDING_KEY);
        let message_group = message_group.map(|(_, group)| group.to_owned());
        let properties = || self.properties(key.as_slice());
        let messages = (0..count)
            .map(|_| OutgoingMessage { body: self.body.clone(), properties: properties() });
        let request = SendRequest {
            topic: self.topic.clone(),
            messages: messages.collect(),
            sys_flag: 0,
            born_timestamp: clock::now_ms(),
            message_group,
            sender: None,
            timeout: TIMEOUT,
        };
        self.service.send(request).await.map(drop).map_err(refused)
    }

    fn properties(&self, more: &[(&str, &str)]) -> String {
        let mut raw = String::new();
        properties::set(&mut raw, properties::UNIQ_KEY, &self.ids.next());
        properties::set(&mut raw, properties::BORN_HOST, OWN_NAME);
        for (name, value) in more {
            properties::set(&mut raw, name, value);
        }
        raw
    }

    /// Keeps the parts of a received message that acks and extensions need.
    pub(crate) fn delivery(&self, message: &PoppedMessage) -> Delivery {
        Delivery {
            real_topic: message.handle.real_topic(&self.group, &self.topic),
            handle: message.handle.clone(),
        }
    }

    /// Receives up to 32 messages. If one is foreign, releases them all and fails.
    pub(crate) async fn receive(
        &self,
        poll_ms: i64,
        invisible_ms: i64,
        fifo: bool,
    ) -> Result<Vec<PoppedMessage>, CallFailure> {
        let request = PopRequest {
            // No sidecar vouches for this client. Leases without a holder last until they expire.
            client_id: String::new(),
            group: self.group.clone(),
            topic: self.topic.clone(),
            broker_name: None,
            max_messages: BATCH_SIZE as i32,
            invisible_ms,
            poll_ms,
            filter: Filter { kind: FilterKind::Tag, expression: "*".to_owned() },
            reader: None,
            fifo,
            is_lite: false,
            attempt_id: None,
            subscribed_topics: None,
            grant: None,
            named: false,
            is_unrenewed: false,
        };
        let not_received =
            |error| CallFailure { label: "receive failed".to_owned(), failure: refused(error) };
        let messages = self.service.pop(request).await.map_err(not_received)?.messages;
        let hosts = messages
            .iter()
            .map(|popped| properties::get(&popped.message.properties, properties::BORN_HOST));
        let Err(refusal) = foreign::check((&self.topic, &self.group), hosts) else {
            return Ok(messages);
        };
        let release = |message: PoppedMessage| LeaseChange {
            handle: message.handle,
            invisible_ms: 0,
            cause: Cause::Nack { suspend: true },
        };
        let (group, topic) = (self.group.as_str().into(), self.topic.as_str().into());
        let changes = messages.into_iter().map(release).collect();
        // A lease that cannot be released expires.
        let _answers = self.service.change_leases(&group, &topic, changes).await;
        Err(refusal)
    }

    /// Acknowledges `messages` in as few requests as the broker allows.
    pub(crate) async fn ack_all(&self, messages: &[PoppedMessage]) -> Result<(), Failure> {
        let results = self.service.ack(self.leases(messages).collect()).await;
        results.into_iter().collect::<Result<(), _>>().map_err(refused)
    }

    fn leases(&self, messages: &[PoppedMessage]) -> impl Iterator<Item = LeaseRef> {
        let (group, topic): (Arc<str>, Arc<str>) =
            (self.group.as_str().into(), self.topic.as_str().into());
        messages.iter().map(move |message| LeaseRef {
            group: group.clone(),
            topic: topic.clone(),
            handle: message.handle.clone(),
        })
    }

    /// Receives and acknowledges every message of the topic, which also creates the group.
    pub(crate) async fn empty(&self, fifo: bool) -> Result<(), Failure> {
        loop {
            let left = self.receive(0, INVISIBLE_MS, fifo).await?;
            if left.is_empty() {
                return Ok(());
            }
            self.ack_all(&left).await?;
        }
    }

    /// Sends one message on the connection assigned to `worker`.
    pub(crate) async fn send(&self, worker: usize) -> Result<(), CallFailure> {
        self.send_due(worker, None).await
    }

    /// Like `send`, with an optional due time in Unix milliseconds.
    pub(crate) async fn send_due(
        &self,
        worker: usize,
        due_ms: Option<i64>,
    ) -> Result<(), CallFailure> {
        let due = due_ms.map(|due_ms| due_ms.to_string());
        let due: Vec<_> = due
            .iter()
            .flat_map(|due| [(properties::TIMER_DELIVER_MS, due.as_str()), (DUE, due.as_str())])
            .collect();
        let header = SendMessageRequestHeader {
            producer_group: self.group.clone(),
            topic: self.topic.clone(),
            queue_id: -1,
            born_timestamp: clock::now_ms(),
            properties: Some(self.properties(&due)),
            ..Default::default()
        };
        let request = Command::request(request::SEND_MESSAGE_V2)
            .with_header(&header)
            .with_body(self.body.clone());
        self.call(worker, request).await.map(drop)
    }

    pub(crate) async fn ack(&self, worker: usize, leased: &Delivery) -> Result<(), CallFailure> {
        let header = AckMessageRequestHeader {
            consumer_group: self.group.clone(),
            topic: leased.real_topic.clone(),
            queue_id: leased.handle.queue_id,
            extra_info: leased.handle.to_string(),
            offset: leased.handle.offset,
        };
        self.call(worker, Command::request(request::ACK_MESSAGE).with_header(&header))
            .await
            .map(drop)
    }

    /// Extends one lease.
    pub(crate) async fn change(
        &self,
        worker: usize,
        leased: &mut Delivery,
    ) -> Result<(), CallFailure> {
        let header = ChangeInvisibleTimeRequestHeader {
            consumer_group: self.group.clone(),
            topic: leased.real_topic.clone(),
            queue_id: leased.handle.queue_id,
            extra_info: leased.handle.to_string(),
            offset: leased.handle.offset,
            invisible_time: INVISIBLE_MS,
            lite_topic: None,
            suspend: None,
        };
        let request = Command::request(request::CHANGE_MESSAGE_INVISIBLETIME).with_header(&header);
        let answer: ChangeInvisibleTimeResponseHeader =
            self.call(worker, request).await?.header().map_err(|error| unreadable(&error))?;
        leased.changed(answer.pop_time, answer.invisible_time, answer.revive_qid);
        Ok(())
    }

    /// Extends leases of one real topic in one request. Returns the entries that failed.
    pub(crate) async fn change_all(
        &self,
        worker: usize,
        all: &mut [Delivery],
    ) -> Result<Vec<CallFailure>, CallFailure> {
        let Some(first) = all.first() else { return Ok(Vec::new()) };
        let entries = all.iter().map(|leased| BatchChangeInvisibleEntry {
            queue_id: leased.handle.queue_id,
            extra_info: leased.handle.to_string(),
            offset: leased.handle.offset,
            invisible_time: INVISIBLE_MS,
            ..Default::default()
        });
        // As a sidecar sends it. An administrator's request would also cost an audit line.
        let header = BatchChangeInvisibleTimeRequestHeader {
            consumer_group: self.group.clone(),
            topic: first.real_topic.clone(),
        };
        let request = Command::request(request::BATCH_CHANGE_MESSAGE_INVISIBLETIME)
            .with_header(&header)
            .with_json(&BatchChangeInvisibleBody { entries: entries.collect() });
        let answer: BatchChangeInvisibleResult =
            self.call(worker, request).await?.json().map_err(|error| unreadable(&error))?;
        if answer.entries.len() != all.len() {
            return Err(unreadable(&format!(
                "{} results for {} entries",
                answer.entries.len(),
                all.len()
            )));
        }
        let mut failed = Vec::new();
        for (leased, result) in all.iter_mut().zip(answer.entries) {
            match result.code {
                response::SUCCESS => {
                    leased.changed(result.pop_time, result.invisible_time, result.revive_qid)
                }
                code => failed.push(answered(code, "")),
            }
        }
        Ok(failed)
    }

    async fn call(&self, worker: usize, request: Command) -> Result<Command, CallFailure> {
        let Some(link) = self.links.get(worker % self.links.len().max(1)) else {
            return Err(unreadable(&"there is no connection"));
        };
        let answer = link.call(&self.address, request, TIMEOUT).await.map_err(unanswered)?;
        match answer.code {
            response::SUCCESS => Ok(answer),
            code => Err(answered(code, answer.remark.as_deref().unwrap_or_default())),
        }
    }
}

impl Delivery {
    fn changed(&mut self, pop_time: i64, invisible_time: i64, revive_queue_id: i32) {
        self.handle.start_offset = self.handle.offset;
        self.handle.pop_time = pop_time;
        self.handle.invisible_time = invisible_time;
        self.handle.revive_queue_id = revive_queue_id;
    }
}

fn answered(code: i32, remark: &str) -> CallFailure {
    let label = response::name(code).map_or_else(|| code.to_string(), str::to_owned);
    CallFailure {
        failure: Failure::failed(format!("the broker answered {label}: {remark}")),
        label,
    }
}

fn unanswered(error: TransportError) -> CallFailure {
    let label = match error {
        TransportError::Timeout | TransportError::Silent(_) => "no answer in time",
        TransportError::Overloaded => "too many requests",
        TransportError::Unreachable(_) | TransportError::Connection(_) => "no connection",
    };
    CallFailure { label: label.to_owned(), failure: Failure::unavailable(error.to_string()) }
}

fn unreadable(why: &impl ToString) -> CallFailure {
    CallFailure { label: "unreadable".to_owned(), failure: Failure::failed(why.to_string()) }
}

fn refused(error: BackendError) -> Failure {
    Failure::failed(format!("the broker cannot be used: {error}"))
}
