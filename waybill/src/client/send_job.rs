//! Sends a job with the options that gRPC lacks. An older sidecar rejects their fields.

use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use http::Method;
use waybill_protocol::deduplication::{REPEAT_STATUS, UNCHECKED_STATUS};
use waybill_protocol::grpc::v2;
use waybill_protocol::internal::job_queue::UNIQUE_KEY;
use waybill_protocol::job::TRACEPARENT;
use waybill_sidecar::http::wire::{Message, SendAnswer};

use super::jobs::segment;
use super::{CallError, Client};

/// The options of a job that only a send over HTTP has.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct JobOptions {
    pub(crate) is_once: bool,
    /// The key itself is among the message's properties.
    pub(crate) has_unique_key: bool,
    /// These are among the properties too, but only a send over HTTP checks them.
    pub(crate) has_own_settings: bool,
}

impl JobOptions {
    pub(crate) fn need_http(self) -> bool {
        self.is_once || self.has_unique_key || self.has_own_settings
    }
}

impl Client {
    /// Sends one message. Returns its result, which over HTTP has no offset, and any warnings.
    pub(crate) async fn send_job(
        &self,
        message: v2::Message,
        options: JobOptions,
    ) -> Result<(Option<v2::SendResultEntry>, Vec<String>), CallError> {
        if !options.need_http() {
            return Ok((self.send(vec![message]).await?.into_iter().next(), Vec::new()));
        }
        let topic = message.topic.as_ref().map(|topic| segment(&topic.name)).unwrap_or_default();
        let path = format!("/v1/topics/{topic}/messages");
        let body = serde_json::to_vec(&fields(message, options)).unwrap_or_default();
        let body = self.json(Method::POST, &path, body.into(), Duration::ZERO).await?;
        let answer: SendAnswer = serde_json::from_slice(&body).map_err(|error| {
            tonic::Status::data_loss(format!("the response is unreadable: {error}"))
        })?;
        let mark = match (answer.repeat, answer.unchecked) {
            (Some(true), _) => REPEAT_STATUS,
            (_, Some(true)) => UNCHECKED_STATUS,
            _ => "",
        };
        let entry = v2::SendResultEntry {
            status: Some(v2::Status { code: v2::Code::Ok.into(), message: mark.to_owned() }),
            message_id: answer.message_id.unwrap_or_default(),
            recall_handle: answer.recall_handle.unwrap_or_default(),
            ..Default::default()
        };
        Ok((Some(entry), answer.warnings.unwrap_or_default()))
    }
}

fn fields(message: v2::Message, options: JobOptions) -> Message {
    let (system, mut properties) =
        (message.system_properties.unwrap_or_default(), message.user_properties);
    properties.extend(system.trace_context.map(|trace| (TRACEPARENT.to_owned(), trace)));
    let keys = system.keys.iter().flat_map(|key| key.split(' ')).filter(|key| !key.is_empty());
    let due_ms = system
        .delivery_timestamp
        .map(|at| at.seconds.saturating_mul(1_000).saturating_add(i64::from(at.nanos) / 1_000_000));
    Message {
        body_base64: Some(BASE64_STANDARD.encode(&message.body)),
        tag: system.tag,
        keys: Some(keys.map(str::to_owned).collect()),
        message_group: system.message_group.filter(|group| !group.is_empty()),
        priority: system.priority,
        lite_topic: system.lite_topic,
        deliver_at: due_ms.map(i64::unsigned_abs),
        message_id: Some(system.message_id),
        once: options.is_once.then_some(true),
        unique_key: properties.get(UNIQUE_KEY).filter(|_| options.has_unique_key).cloned(),
        properties: Some(properties),
        ..Message::default()
    }
}
