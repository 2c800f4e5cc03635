//! Generates messages and fills topics before a measurement.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};

use bytes::Bytes;
use waybill_ops::clock;
use waybill_protocol::grpc::v2;

use super::clients::Clients;
use super::foreign::OWN_NAME;
use super::options::Options;
use crate::client::{MessageIds, resource};
use crate::failure::Failure;
use crate::output::{self, Format};

/// Generates messages that differ only in their ids.
pub(crate) struct Messages {
    ids: MessageIds,
    topic: Option<v2::Resource>,
    body: Bytes,
    priority: Option<i32>,
    lite_topics: Option<u64>,
    /// Chooses the next lite topic. It starts at the time, so that short runs use different ones.
    turn: AtomicU64,
}

/// Returns deterministic letters that do not compress trivially.
pub(super) fn body(size: u32) -> String {
    (0..size)
        .map(|at| char::from(b'a' + ((at.wrapping_mul(2_654_435_761) >> 24) % 26) as u8))
        .collect()
}

impl Messages {
    pub(crate) fn new(options: &Options) -> Self {
        Self {
            ids: MessageIds::new(),
            topic: resource(&options.load.topic),
            body: body(options.load.size).into(),
            priority: options.load.priority,
            lite_topics: options.load.lite_topics,
            turn: AtomicU64::new(clock::now_ms().unsigned_abs() * 1_009),
        }
    }

    pub(crate) fn next(&self) -> v2::Message {
        self.with_property(None)
    }

    /// Returns the next message, with an optional user property.
    pub(crate) fn with_property(&self, property: Option<(&str, String)>) -> v2::Message {
        let now_ms = clock::now_ms();
        let turn = || self.turn.fetch_add(1, Ordering::Relaxed);
        let lite_topic = self.lite_topics.map(|count| format!("session-{}", turn() % count));
        let message_type = match (&lite_topic, self.priority) {
            (Some(_), _) => v2::MessageType::Lite,
            (None, Some(_)) => v2::MessageType::Priority,
            (None, None) => v2::MessageType::Normal,
        };
        v2::Message {
            topic: self.topic.clone(),
            user_properties: property
                .map(|(key, value)| (key.to_owned(), value))
                .into_iter()
                .collect(),
            system_properties: Some(v2::SystemProperties {
                message_id: self.ids.next(),
                body_encoding: v2::Encoding::Identity.into(),
                message_type: message_type.into(),
                lite_topic,
                priority: self.priority,
                born_timestamp: Some(prost_types::Timestamp {
                    seconds: now_ms / 1000,
                    nanos: ((now_ms % 1000) * 1_000_000) as i32,
                }),
                born_host: OWN_NAME.to_owned(),
                ..Default::default()
            }),
            body: self.body.clone(),
        }
    }
}

/// Sends `count` messages as fast as the options allow. Stops at the first error.
pub(crate) async fn fill(options: &Options, count: u64, format: Format) -> Result<(), Failure> {
    output::progress(format, &format!("sending {count} messages to be received …"));
    let producers = Clients::producers(options).await?;
    let messages = Arc::new(Messages::new(options));
    let left = Arc::new(AtomicI64::new(i64::try_from(count).unwrap_or(i64::MAX)));
    let mut workers = tokio::task::JoinSet::new();
    for client in producers.for_workers(options.load.in_flight as usize) {
        let (messages, left) = (messages.clone(), left.clone());
        workers.spawn(async move {
            while left.fetch_sub(1, Ordering::Relaxed) > 0 {
                client.send(vec![messages.next()]).await?;
            }
            Ok::<(), Failure>(())
        });
    }
    while let Some(ended) = workers.join_next().await {
        ended.map_err(|error| Failure::failed(format!("a worker ended early: {error}")))??;
    }
    producers.close().await;
    Ok(())
}
