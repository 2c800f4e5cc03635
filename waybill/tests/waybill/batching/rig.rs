//! A broker on loopback and sidecar services connected to it.

use std::sync::Arc;
use std::time::Duration;

use prometheus_client::encoding::text::encode;
use waybill_ops::clock::SystemClock;
use waybill_ops::config::Live;
use waybill_protocol::message::properties;
use waybill_protocol::remoting::codes::request;
use waybill_sidecar::backend::{
    BackendMetrics, Filter, FilterKind, LeaseRef, MessageService, OutgoingMessage, PopRequest,
    PoppedMessage, RemoteTransport, SendRequest, Transport, remote_options,
};
use waybill_sidecar::batching::{Cause, LeaseChange};
use waybill_sidecar::config::Config;

pub(crate) use crate::support::PATIENCE;
pub(crate) use crate::support::broker::BrokerRig;

impl BrokerRig {
    /// How many requests of a kind the broker has answered.
    pub(crate) fn requests(&self, code: i32) -> u64 {
        let registry = self.broker.metrics().registry();
        let mut text = String::new();
        encode(&mut text, &registry.lock()).expect("metrics");
        let label = format!("request_code=\"{code}\"");
        let lines = text.lines().filter(|line| line.starts_with("waybill_broker_requests_total{"));
        let values =
            lines.filter(|line| line.contains(&label)).filter_map(|line| line.rsplit(' ').next());
        values.map(|value| value.parse::<u64>().expect("a number")).sum()
    }

    /// Single changes and batches of changes.
    pub(crate) fn changes(&self) -> (u64, u64) {
        (
            self.requests(request::CHANGE_MESSAGE_INVISIBLETIME),
            self.requests(request::BATCH_CHANGE_MESSAGE_INVISIBLETIME),
        )
    }

    /// Single acks and batches of acks.
    pub(crate) fn acks(&self) -> (u64, u64) {
        (self.requests(request::ACK_MESSAGE), self.requests(request::BATCH_ACK_MESSAGE))
    }

    pub(crate) fn config(&self) -> Config {
        // Tolerate a machine that stalls for several seconds.
        let backend_request_timeout_ms = 60_000;
        Config {
            namesrv_addr: self.address.clone(),
            backend_request_timeout_ms,
            ..Config::default()
        }
    }

    pub(crate) fn remote(&self) -> Arc<dyn Transport> {
        Arc::new(RemoteTransport::new(remote_options(&self.config())))
    }

    pub(crate) fn service(
        &self,
        transport: Arc<dyn Transport>,
        change: impl FnOnce(&mut Config),
    ) -> MessageService {
        let mut config = self.config();
        change(&mut config);
        let (live, metrics) = (Arc::new(Live::fixed(config)), BackendMetrics::default());
        MessageService::new(transport, live, Arc::new(SystemClock::new()), metrics)
    }
}

/// Waits until the condition is true.
pub(crate) async fn until(what: &str, mut condition: impl FnMut() -> bool) {
    let waited = tokio::time::timeout(PATIENCE, async {
        while !condition() {
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    });
    assert!(waited.await.is_ok(), "never: {what}");
}

pub(crate) fn pop_request(client: &str, invisible_ms: i64) -> PopRequest {
    pop_of(client, ("g", "t"), invisible_ms)
}

/// A pop of a group on a topic.
pub(crate) fn pop_of(client: &str, (group, topic): (&str, &str), invisible_ms: i64) -> PopRequest {
    PopRequest {
        client_id: client.into(),
        group: group.into(),
        topic: topic.into(),
        broker_name: None,
        max_messages: 32,
        invisible_ms,
        poll_ms: 3_000,
        filter: Filter { kind: FilterKind::Tag, expression: "*".into() },
        reader: None,
        fifo: false,
        is_lite: false,
        attempt_id: None,
        subscribed_topics: None,
        grant: None,
        named: false,
        is_unrenewed: false,
    }
}

/// Registers groups on a new topic, so that they receive all later messages.
pub(crate) async fn introduce(service: &MessageService, groups: &[&str], topic: &str) {
    send_to(service, topic, 1, "body").await;
    for group in groups {
        let taken = take_of(service, pop_of("x", (group, topic), 600_000), 1).await;
        let lease = |message: PoppedMessage| LeaseRef {
            group: (*group).into(),
            topic: topic.into(),
            handle: message.handle,
        };
        assert_eq!(service.ack(taken.into_iter().map(lease).collect()).await, [Ok(())]);
    }
}

/// Releases leases of group `g` on topic `t`. Returns how many were still live.
pub(crate) async fn release(service: &MessageService, handles: &[String]) -> usize {
    let change = |handle: &String| LeaseChange {
        handle: handle.parse().expect("a handle"),
        invisible_ms: 0,
        cause: Cause::NACK,
    };
    let changes = handles.iter().map(change).collect();
    let results = service.change_leases(&"g".into(), &"t".into(), changes).await;
    results.iter().filter(|result| result.is_ok()).count()
}

/// Returns unexpired handles whose messages have since gone to another client.
pub(crate) async fn stale(service: &MessageService, count: usize) -> Vec<String> {
    let old: Vec<_> = handles(&take(service, "x", count, 600_000).await);
    assert_eq!(release(service, &old).await, count);
    take(service, "y", count, 600_000).await;
    old
}

pub(crate) fn handles(messages: &[PoppedMessage]) -> Vec<String> {
    messages.iter().map(|message| message.handle.to_string()).collect()
}

/// Stores messages in one queue.
pub(crate) async fn send(service: &MessageService, count: usize) {
    send_to(service, "t", count, "body").await;
}

/// Stores messages in one queue of a topic.
pub(crate) async fn send_to(
    service: &MessageService,
    topic: &str,
    count: usize,
    body: &'static str,
) {
    let messages = (0..count).map(|n| {
        let properties = properties::encode([(properties::UNIQ_KEY, format!("M{n}").as_str())])
            .expect("properties");
        OutgoingMessage { body: body.into(), properties }
    });
    let request = SendRequest {
        topic: topic.into(),
        messages: messages.collect(),
        sys_flag: 0,
        born_timestamp: 1,
        message_group: None,
        sender: None,
        timeout: PATIENCE,
    };
    service.send(request).await.expect("stored");
}

/// Receives exactly `count` messages.
pub(crate) async fn take(
    service: &MessageService,
    client: &str,
    count: usize,
    invisible_ms: i64,
) -> Vec<PoppedMessage> {
    take_of(service, pop_request(client, invisible_ms), count).await
}

/// Receives exactly `count` messages for the given group and topic.
pub(crate) async fn take_of(
    service: &MessageService,
    pop: PopRequest,
    count: usize,
) -> Vec<PoppedMessage> {
    let mut taken = Vec::new();
    let all = async {
        while taken.len() < count {
            taken.extend(service.pop(pop.clone()).await.expect("a pop").messages);
        }
    };
    assert!(tokio::time::timeout(PATIENCE, all).await.is_ok(), "not all messages came");
    assert_eq!(taken.len(), count);
    taken
}
