//! Receives. Until the connection has taken the whole answer, a hang-up releases its messages.

use std::borrow::Cow;
use std::convert::Infallible;
use std::fmt::Write as _;
use std::sync::Arc;
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use bytes::Bytes;
use futures::{future::BoxFuture, stream};
use http_body_util::{Full, StreamBody};
use hyper::Response;
use hyper::body::Frame;
use tonic::body::Body;
use waybill_protocol::internal::job_queue::{OwnSettings, is_queue_group};
use waybill_protocol::job::{self, DeliveryToken};
use waybill_protocol::message::{StoredMessage, properties, sys_flag};
use waybill_protocol::remoting::SubscriptionGroupConfig;

use super::body::{parse, signed};
use super::call::{Call, SESSION_MARK, WORKER_SEPARATOR, worker_name};
use super::errors::{Failure, Reply, json, json_response};
use super::routes::decode;
use super::waits::displaceable;
use super::wire::{self, ReceiveAnswer, ReceivedMessage};
use crate::messaging::new_message::is_reserved;
use crate::messaging::{
    Caller, Delivery, FilterKind, LeaseSource, Messaging, PoppedMessage, Problem, Profile, Receive,
    Subscription, decompress, delivery_name, max_attempts, rules,
};
use crate::slots::Intake;

/// A longer answer is encoded part by part, as the caller reads it.
const PART_BYTES: usize = 64 * 1024;
/// Room for a usual message without its body, and for its receipt handle alone.
const MESSAGE_BYTES: usize = 512;
const HANDLE_BYTES: usize = 256;
pub(super) const START: &[u8] = b"{\"messages\":[";
const END: &[u8] = b"]}\n";

/// Reads a receive. Its wait needs nothing of the call, which holds a buffer of the connection.
pub(super) fn begin(call: &Call<'_>) -> Result<BoxFuture<'static, Reply>, Failure> {
    let request: wire::Receive = parse(&call.body)?;
    let (group, topic) = (call.group()?, call.topic()?);
    let worker = match (&request.worker, &request.session) {
        (worker, None) => worker.as_deref().map(worker_name).transpose()?.map(str::to_owned),
        (None, Some(session)) => Some(format!("{SESSION_MARK}{session}")),
        (Some(_), Some(_)) => return Err(Failure::both("worker", "session")),
    };
    let caller = call.holder(worker.as_deref())?;
    let names =
        Names { group, topic, shown_topic: decode(call.target.topic)?.into_owned(), worker };
    let may_wait = request.wait_ms != Some(0);
    let wait = Box::pin(answer(Arc::clone(call.core), caller, names, request));
    Ok(displaceable(call, may_wait, wait))
}

pub(super) struct Names {
    pub(super) group: String,
    pub(super) topic: String,
    /// Without its namespace.
    pub(super) shown_topic: String,
    pub(super) worker: Option<String>,
}

async fn answer(
    core: Arc<Messaging>,
    caller: Caller,
    mut names: Names,
    request: wire::Receive,
) -> Reply {
    let subscription = Subscription { group: &names.group, topic: &names.topic };
    let is_session = request.session.is_some();
    let permit = core.admit_receive(&caller, subscription).await?;
    let max = match (request.max, request.batch_size) {
        (Some(0), _) => return Err(Failure::invalid("max must be 1 or more")),
        (_, Some(0)) => return Err(Failure::invalid("batchSize must be 1 or more")),
        (Some(_), Some(_)) => return Err(Failure::both("max", "batchSize")),
        (max, batch_size) => max.or(batch_size).unwrap_or(1),
    };
    let filter = match (&request.filter, &request.sql) {
        (tags, None) => rules::filter(FilterKind::Tag, tags.as_deref().unwrap_or_default())?,
        (None, Some(sql)) => rules::filter(FilterKind::Sql92, sql)?,
        (Some(_), Some(_)) => return Err(Failure::both("filter", "sql")),
    };
    let lease = match signed("invisibleMs", request.invisible_ms)? {
        Some(_) if is_session => return Err(Failure::both("invisibleMs", "session")),
        None if is_session => LeaseSource::Sidecar { fallback_ms: None },
        Some(ms) => LeaseSource::Client(ms),
        None => LeaseSource::Client(core.group_lease_ms(subscription).await?),
    };
    let wait_ms = signed("waitMs", request.wait_ms)?.unwrap_or(i64::MAX);
    let receive = Receive {
        max_messages: max.try_into().unwrap_or(i32::MAX),
        allows_large_batch: request.batch_size.is_some(),
        wait_ms,
        filter,
        attempt_id: request.attempt_id,
        intake: Intake::OnDemand,
        ..Receive::new(Profile::consumer(&names.group), lease)
    };
    let received = match is_session {
        true => core.receive_in_session(&caller, permit, receive).await,
        false => core.receive(&caller, permit, receive).await,
    };
    let delivery = match received {
        Ok(delivery) => delivery,
        Err(Problem::NoNewMessage | Problem::NoMatchingMessage) => {
            return Ok(json(&ReceiveAnswer::default()));
        }
        Err(problem) if problem.is_pause() => {
            core.delay_paused(Duration::from_millis(wait_ms.unsigned_abs())).await;
            return Ok(json(&ReceiveAnswer { messages: Vec::new(), paused: Some(true) }));
        }
        Err(problem) => return Err(problem.into()),
    };
    // With a name in the handle, every sidecar takes an extension as that worker's sign of life.
    let default_name = caller.client_id.split('@').next().filter(|name| !name.is_empty());
    names.worker = names.worker.or_else(|| default_name.map(str::to_owned));
    Ok(respond(&core, START.into(), names, lease, delivery).await)
}

/// Returns the response with the messages. Only the leases of a session are the sidecar's.
///
/// `start` is the text before the first message.
pub(super) async fn respond(
    core: &Messaging,
    start: Cow<'static, [u8]>,
    names: Names,
    lease: LeaseSource,
    delivery: Delivery,
) -> Response<Body> {
    let invisible_ms = match lease {
        LeaseSource::Client(ms) => ms,
        LeaseSource::Sidecar { .. } => {
            delivery.unwritten().first().map_or(0, |it| it.handle.invisible_time)
        }
    };
    let group = core.known_group(&names.group, &names.topic).await;
    let writer = AnswerWriter {
        start,
        group,
        delivery: Some(delivery),
        encoded: 0,
        names,
        is_session: matches!(lease, LeaseSource::Sidecar { .. }),
        invisible_until: core.clock.now_ms().saturating_add(invisible_ms),
        body_max: core.body_max(),
    };
    json_response(writer.into_body())
}

/// Yields the parts of a [`ReceiveAnswer`], and confirms the delivery with the last.
struct AnswerWriter {
    start: Cow<'static, [u8]>,
    delivery: Option<Delivery>,
    /// The number of messages in the parts so far.
    encoded: usize,
    names: Names,
    group: Option<Arc<SubscriptionGroupConfig>>,
    is_session: bool,
    invisible_until: i64,
    body_max: usize,
}

impl Iterator for AnswerWriter {
    type Item = Bytes;

    fn next(&mut self) -> Option<Bytes> {
        let rest = self.delivery.as_ref()?.unwritten().get(self.encoded..)?;
        let bytes: usize = rest.iter().map(|it| it.message.body.len() + MESSAGE_BYTES).sum();
        // The last message of a part goes beyond its size.
        let mut part = Vec::with_capacity(bytes.min(2 * PART_BYTES));
        let mut token = None;
        for popped in rest {
            if self.encoded == 0 {
                part.extend_from_slice(&self.start);
            } else {
                part.push(b',');
            }
            let next = self.token(popped, token.take());
            self.write(popped, token.insert(next), &mut part);
            self.encoded += 1;
            if part.len() > PART_BYTES {
                return Some(part.into());
            }
        }
        part.extend_from_slice(END);
        // Taken only now: a hang-up after a taken message would count as its rejection.
        let mut delivery = self.delivery.take()?;
        while delivery.next_message().is_some() {}
        delivery.confirm();
        Some(part.into())
    }
}

impl AnswerWriter {
    fn into_body(mut self) -> Body {
        let first = self.next().unwrap_or_default();
        if self.delivery.is_none() {
            return Body::new(Full::new(first));
        }
        let frames = std::iter::once(first).chain(self).map(Frame::data);
        Body::new(StreamBody::new(stream::iter(frames.map(Ok::<_, Infallible>))))
    }

    fn write(&self, popped: &PoppedMessage, token: &DeliveryToken, out: &mut Vec<u8>) {
        let (stored, handle) = (&popped.message, &popped.handle);
        let delivery =
            (handle.queue_id.cast_unsigned(), handle.offset.cast_unsigned(), handle.pop_time);
        let mut message = ReceivedMessage {
            message_id: popped.message_id.clone(),
            topic: self.names.shown_topic.clone(),
            born_timestamp: stored.born_timestamp,
            store_timestamp: stored.store_timestamp,
            receipt_handle: handle_text(token, self.names.worker.as_deref()),
            delivery: self
                .is_session
                .then(|| delivery_name(&handle.broker_name, &self.names.topic, delivery)),
            delivery_attempt: stored.reconsume_times.saturating_add(1),
            invisible_until: self.invisible_until,
            ..ReceivedMessage::default()
        };
        if self.group.as_ref().is_some_and(|group| is_last_attempt(group, stored)) {
            message.last_attempt = Some(true);
        }
        let body = add_all_but_body(&mut message, stored, self.body_max);
        let text = text_or_add_base64(&mut message, &body);
        message.write_json(text, out);
    }

    /// Takes the names from the token of the `previous` message, which saves their copies.
    fn token(&self, popped: &PoppedMessage, previous: Option<DeliveryToken>) -> DeliveryToken {
        let (Names { group, topic, .. }, handle) = (&self.names, popped.handle.clone());
        match previous {
            Some(previous) => DeliveryToken { handle, ..previous },
            None => DeliveryToken { group: group.clone(), topic: topic.clone(), handle },
        }
    }
}

fn is_last_attempt(group: &SubscriptionGroupConfig, stored: &StoredMessage) -> bool {
    let own = OwnSettings::of(&stored.properties).retries;
    let retries = match own {
        Some(retries) if is_queue_group(&group.attributes) => retries,
        _ => i64::from(max_attempts(group)) - 1,
    };
    i64::from(stored.reconsume_times) >= retries
}

/// Returns a receipt handle as callers see it.
pub(super) fn handle_text(token: &DeliveryToken, worker: Option<&str>) -> String {
    let mut text = String::with_capacity(HANDLE_BYTES);
    _ = write!(text, "{token}");
    if let Some(worker) = worker {
        text.push(WORKER_SEPARATOR);
        text.push_str(worker);
    }
    text
}

/// Fills in what the producer has sent.
pub(super) fn add_content(message: &mut ReceivedMessage, stored: &StoredMessage, body_max: usize) {
    let body = add_all_but_body(message, stored, body_max);
    message.body = text_or_add_base64(message, &body).map(str::to_owned);
}

/// Returns the decompressed body.
fn add_all_but_body(message: &mut ReceivedMessage, stored: &StoredMessage, max: usize) -> Bytes {
    for (name, value) in properties::iter(&stored.properties) {
        add_property(message, name, value);
    }
    if stored.sys_flag & sys_flag::COMPRESSED != 0 {
        match decompress::restored(&stored.body, max) {
            Ok(plain) => return plain,
            Err(error) => message.body_error = Some(error.to_string()),
        }
    }
    stored.body.clone()
}

fn text_or_add_base64<'a>(message: &mut ReceivedMessage, body: &'a [u8]) -> Option<&'a str> {
    let text = str::from_utf8(body).ok();
    message.body_base64 = text.is_none().then(|| BASE64_STANDARD.encode(body));
    text
}

fn add_property(message: &mut ReceivedMessage, name: &str, value: &str) {
    match name {
        properties::TAGS => message.tag = Some(value.to_owned()),
        properties::KEYS => {
            message.keys = value.split(' ').filter(|key| !key.is_empty()).map(Into::into).collect();
        }
        properties::SHARDING_KEY => message.message_group = Some(value.to_owned()),
        properties::LITE_TOPIC => message.lite_topic = Some(value.to_owned()),
        properties::PRIORITY => message.priority = value.parse().ok(),
        properties::TRACE_CONTEXT => message.traceparent = Some(value.to_owned()),
        job::CHECKPOINT => message.checkpoint = Some(value.to_owned()),
        job::DELIVERY => {}
        _ if is_reserved(name) => {}
        _ => _ = message.properties.insert(name.to_owned(), value.to_owned()),
    }
}
