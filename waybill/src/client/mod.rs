//! A small `apache.rocketmq.v2` gRPC client for `waybill message`, `work` and `bench`.

mod acks;
mod connection;
mod error;
mod http1;
mod identity;
mod jobs;
mod push;
mod send_job;
mod session;
mod socket;

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use prost::Message;
use tokio::time::timeout;
use waybill_protocol::grpc::v2;

pub(crate) use error::CallError;
pub(crate) use http1::Http1Client;
pub(crate) use identity::{MessageIds, WORK};
pub(crate) use jobs::{SeenJob, segment};
pub(crate) use push::{Delivery, PushConsumer};
pub(crate) use send_job::JobOptions;
pub(crate) use session::Session;
pub(crate) use socket::Farewell;

use self::connection::{Connection, Requests};
use crate::failure::{Failure, Protocol};

/// Timeout of all calls except long polls.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// Time allowed for the response, on top of a long poll's wait.
const POLL_RESERVE: Duration = Duration::from_secs(5);

/// Returns the path of a method.
macro_rules! method {
    ($method:literal) => {
        concat!("/apache.rocketmq.v2.MessagingService/", $method)
    };
}
use method;

/// Names a delivery in an ack or a change of its lease.
pub(crate) type Receipt = v2::AckMessageEntry;

/// Returns the receipt of a message that is in no lite topic.
pub(crate) fn receipt(message_id: &str, handle: &str) -> Receipt {
    Receipt { message_id: message_id.into(), receipt_handle: handle.into(), lite_topic: None }
}

/// One result per entry of an ack.
type AckResults = Vec<Result<(), CallError>>;

/// One connection to an endpoint, used under one client id.
#[derive(Clone)]
pub(crate) struct Client {
    connection: Arc<Connection>,
    /// The endpoint, in the form that route queries carry.
    endpoints: v2::Endpoints,
}

/// Options of a receive.
#[derive(Debug, Clone)]
pub(crate) struct ReceiveOptions {
    pub(crate) topic: String,
    pub(crate) group: String,
    /// Tags separated by `||`, or `*`.
    pub(crate) tags: String,
    pub(crate) max: i32,
    /// With `renew`, zero leaves the duration to the server.
    pub(crate) invisible: Duration,
    /// How long to wait for the first message.
    pub(crate) wait: Duration,
    /// Whether the sidecar should renew the leases while this client is alive.
    pub(crate) renew: bool,
}

impl Client {
    /// Connects to `host:port`, with the profile's keys and TLS.
    pub(crate) async fn connect(
        endpoint: &str,
        purpose: &str,
        number: usize,
    ) -> Result<Self, Failure> {
        Self::connect_with(endpoint, purpose, number, Farewell::Close).await
    }

    pub(crate) async fn connect_with(
        endpoint: &str,
        purpose: &str,
        number: usize,
        farewell: Farewell,
    ) -> Result<Self, Failure> {
        let authority = endpoint.parse().map_err(|error| {
            Failure::usage(format!("\"{endpoint}\" is not an endpoint: {error}"))
        })?;
        let headers = identity::headers(purpose, number);
        let connection = Connection::open(authority, headers, farewell).await.map_err(|error| {
            Failure::unavailable(format!("cannot connect to {endpoint}: {}", error.message()))
                .hint("is the server running there? `waybill standalone` starts one; --endpoint names another")
                .expecting(endpoint, Protocol::Grpc)
        })?;
        Ok(Self { connection: Arc::new(connection), endpoints: endpoints(endpoint) })
    }

    /// Makes a call with one request and one response.
    async fn unary<A: Message + Default>(
        &self,
        path: &'static str,
        body: &impl Message,
    ) -> Result<A, CallError> {
        let call = async {
            self.connection.begin(path, body, Requests::One, CALL_TIMEOUT).await?.answer().await
        };
        timeout(CALL_TIMEOUT, call).await.map_err(|_| CallError::late())?
    }

    /// Queries a topic's route, as every client does first. May fail with `TOPIC_NOT_FOUND`.
    ///
    /// Returns the types of message that the topic accepts.
    pub(crate) async fn query_route(&self, topic: &str) -> Result<Vec<v2::MessageType>, CallError> {
        let body = v2::QueryRouteRequest {
            topic: resource(topic),
            endpoints: Some(self.endpoints.clone()),
        };
        let answer: v2::QueryRouteResponse = self.unary(method!("QueryRoute"), &body).await?;
        error::check(answer.status)?;
        let queue = answer.message_queues.first();
        Ok(queue.map(|queue| queue.accept_message_types().collect()).unwrap_or_default())
    }

    /// Sends messages to one topic and returns a result for each.
    pub(crate) async fn send(
        &self,
        messages: Vec<v2::Message>,
    ) -> Result<Vec<v2::SendResultEntry>, CallError> {
        let body = v2::SendMessageRequest { messages };
        let answer: v2::SendMessageResponse = self.unary(method!("SendMessage"), &body).await?;
        error::check(answer.status)?;
        for entry in &answer.entries {
            error::check(entry.status.clone())?;
        }
        Ok(answer.entries)
    }

    /// Recalls a delayed message and returns its id.
    pub(crate) async fn recall(
        &self,
        topic: &str,
        recall_handle: &str,
    ) -> Result<String, CallError> {
        let body = v2::RecallMessageRequest {
            topic: resource(topic),
            recall_handle: recall_handle.to_owned(),
        };
        let answer: v2::RecallMessageResponse = self.unary(method!("RecallMessage"), &body).await?;
        error::check(answer.status)?;
        Ok(answer.message_id)
    }

    /// Receives messages. The result is empty if the long poll times out.
    pub(crate) async fn receive(
        &self,
        options: &ReceiveOptions,
    ) -> Result<Vec<v2::Message>, CallError> {
        self.receive_filtered(options, tags(&options.tags)).await
    }

    /// Like `receive`, with `filter` in place of the tags.
    pub(crate) async fn receive_filtered(
        &self,
        options: &ReceiveOptions,
        filter: v2::FilterExpression,
    ) -> Result<Vec<v2::Message>, CallError> {
        self.receive_attempt(options, filter, None).await
    }

    /// Repeating the id of a failed attempt returns the messages that were lost with its response.
    async fn receive_attempt(
        &self,
        options: &ReceiveOptions,
        filter: v2::FilterExpression,
        attempt_id: Option<String>,
    ) -> Result<Vec<v2::Message>, CallError> {
        let body = v2::ReceiveMessageRequest {
            group: resource(&options.group),
            message_queue: Some(v2::MessageQueue {
                topic: resource(&options.topic),
                ..Default::default()
            }),
            filter_expression: Some(filter),
            batch_size: options.max,
            invisible_duration: (!(options.renew && options.invisible.is_zero()))
                .then(|| proto_duration(options.invisible)),
            auto_renew: options.renew,
            long_polling_timeout: Some(proto_duration(options.wait)),
            attempt_id,
        };
        let limit = options.wait + POLL_RESERVE;
        let call = self.connection.call(method!("ReceiveMessage"), &body, Requests::One, limit);
        let mut responses = timeout(limit, call).await.map_err(|_| CallError::late())??;
        let mut messages = Vec::new();
        let silent = |_| tonic::Status::deadline_exceeded("the server stopped responding");
        while let Some(v2::ReceiveMessageResponse { content }) =
            timeout(limit, responses.message()).await.map_err(silent)??
        {
            match content {
                Some(v2::receive_message_response::Content::Status(status)) => {
                    match error::check(Some(status)) {
                        Err(error) if error.is(v2::Code::MessageNotFound) => {}
                        other => other?,
                    }
                }
                Some(v2::receive_message_response::Content::Message(message)) => {
                    messages.push(message)
                }
                Some(v2::receive_message_response::Content::DeliveryTimestamp(_)) | None => {}
            }
        }
        Ok(messages)
    }

    /// Acknowledges deliveries and returns their results in order.
    pub(crate) async fn ack(
        &self,
        topic: &str,
        group: &str,
        entries: Vec<Receipt>,
    ) -> Result<AckResults, CallError> {
        let body =
            v2::AckMessageRequest { group: resource(group), topic: resource(topic), entries };
        ack_results(self.unary(method!("AckMessage"), &body).await?)
    }

    /// Like `ack`, with one concurrent call per entry. Returns the results of each call.
    ///
    /// All calls start before the first response is read, so they share one future and one timer.
    pub(crate) async fn ack_each(
        &self,
        topic: &str,
        group: &str,
        entries: Vec<Receipt>,
    ) -> Vec<Result<AckResults, CallError>> {
        let (group, topic, count) = (resource(group), resource(topic), entries.len());
        let mut body = v2::AckMessageRequest { group, topic, entries: Vec::new() };
        let (mut begun, mut results) = (Vec::with_capacity(count), Vec::with_capacity(count));
        let calls = async {
            for entry in entries {
                body.entries.clear();
                body.entries.push(entry);
                let path = method!("AckMessage");
                begun.push(self.connection.begin(path, &body, Requests::One, CALL_TIMEOUT).await);
            }
            for call in begun {
                results.push(match call {
                    Ok(call) => call.answer().await.and_then(ack_results),
                    Err(error) => Err(error),
                });
            }
        };
        let _late = timeout(CALL_TIMEOUT, calls).await;
        results.resize_with(count, || Err(CallError::late()));
        results
    }

    /// Sets a delivery's invisible duration, counted from now. Returns the new receipt handle.
    pub(crate) async fn change(
        &self,
        topic: &str,
        group: &str,
        delivery: Receipt,
        invisible: Duration,
    ) -> Result<String, CallError> {
        self.change_lease((topic, group), delivery, invisible, None).await
    }

    /// Ends a lease at once, without counting its attempt.
    pub(crate) async fn release(
        &self,
        topic: &str,
        group: &str,
        delivery: Receipt,
    ) -> Result<(), CallError> {
        self.change_lease((topic, group), delivery, Duration::ZERO, Some(true)).await.map(drop)
    }

    /// Like [`Self::release`], for a job that has begun and may have caused its worker's stop.
    pub(crate) async fn release_interrupted(
        &self,
        topic: &str,
        group: &str,
        delivery: Receipt,
    ) -> Result<(), CallError> {
        let delay_ms = waybill_sidecar::slots::stated::INTERRUPTED_DELAY_MS;
        let delay = Duration::from_millis(delay_ms.unsigned_abs());
        self.change_lease((topic, group), delivery, delay, Some(true)).await.map(drop)
    }

    async fn change_lease(
        &self,
        (topic, group): (&str, &str),
        Receipt { message_id, receipt_handle, lite_topic }: Receipt,
        invisible: Duration,
        suspend: Option<bool>,
    ) -> Result<String, CallError> {
        let body = v2::ChangeInvisibleDurationRequest {
            group: resource(group),
            topic: resource(topic),
            receipt_handle,
            invisible_duration: Some(proto_duration(invisible)),
            message_id,
            lite_topic,
            suspend,
        };
        let answer: v2::ChangeInvisibleDurationResponse =
            self.unary(method!("ChangeInvisibleDuration"), &body).await?;
        error::check(answer.status)?;
        Ok(answer.receipt_handle)
    }
}

fn ack_results(answer: v2::AckMessageResponse) -> Result<AckResults, CallError> {
    if answer.entries.is_empty() {
        error::check(answer.status)?;
    }
    Ok(answer.entries.into_iter().map(|entry| error::check(entry.status)).collect())
}

/// Converts `host:port` to the API's type.
fn endpoints(endpoint: &str) -> v2::Endpoints {
    let (host, port) = endpoint.rsplit_once(':').unwrap_or((endpoint, "80"));
    let host = host.trim_matches(['[', ']']);
    let scheme = match host.parse() {
        Ok(IpAddr::V4(_)) => v2::AddressScheme::IPv4,
        Ok(IpAddr::V6(_)) => v2::AddressScheme::IPv6,
        Err(_no_address) => v2::AddressScheme::DomainName,
    };
    let address = v2::Address { host: host.to_owned(), port: port.parse().unwrap_or(80) };
    v2::Endpoints { scheme: scheme.into(), addresses: vec![address] }
}

/// Returns a filter for tags separated by `||`; `*` matches all.
pub(crate) fn tags(expression: &str) -> v2::FilterExpression {
    v2::FilterExpression { r#type: v2::FilterType::Tag.into(), expression: expression.to_owned() }
}

/// Returns a filter for an SQL92 condition on the properties.
pub(crate) fn sql(condition: &str) -> v2::FilterExpression {
    v2::FilterExpression { r#type: v2::FilterType::Sql.into(), expression: condition.to_owned() }
}

/// A name in the default namespace.
pub(crate) fn resource(name: &str) -> Option<v2::Resource> {
    Some(v2::Resource { resource_namespace: String::new(), name: name.to_owned() })
}

/// Converts a duration to protobuf's type.
pub(crate) fn proto_duration(duration: Duration) -> prost_types::Duration {
    prost_types::Duration {
        seconds: i64::try_from(duration.as_secs()).unwrap_or(i64::MAX),
        nanos: i32::try_from(duration.subsec_nanos()).unwrap_or(0),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endpoints_report_what_kind_of_address_they_are() {
        let told = |text| {
            let v2::Endpoints { scheme, addresses } = endpoints(text);
            let scheme = v2::AddressScheme::try_from(scheme).expect("known");
            (
                scheme,
                addresses
                    .into_iter()
                    .map(|address| (address.host, address.port))
                    .collect::<Vec<_>>(),
            )
        };
        assert_eq!(told("127.0.0.1:81"), (v2::AddressScheme::IPv4, vec![("127.0.0.1".into(), 81)]));
        assert_eq!(told("[::1]:81"), (v2::AddressScheme::IPv6, vec![("::1".into(), 81)]));
        assert_eq!(
            told("waybill.example:81"),
            (v2::AddressScheme::DomainName, vec![("waybill.example".into(), 81)])
        );
    }
}
