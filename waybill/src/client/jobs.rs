//! The JSON calls about jobs, which a Waybill sidecar serves beside gRPC.

use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use bytes::Bytes;
use http::{Method, StatusCode};
use serde_json::{Value, json};
use tokio::time::timeout;
use waybill_protocol::grpc::v2::Code;
use waybill_protocol::job::{JobName, JobOutcome, JobRecord, Report};
use waybill_sidecar::http::wire::{FoundTopic, OutputAnswer};

use super::{CALL_TIMEOUT, CallError, Client};

/// A job's status, as far as the user may see it.
#[derive(serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct SeenJob {
    #[serde(flatten)]
    pub(crate) record: JobRecord,
    /// What the producer has sent, on request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) message: Option<Value>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) details_hidden: bool,
}

impl Client {
    /// Says something about the delivery that `token` names.
    pub(crate) async fn report(&self, token: &str, report: &Report) -> Result<(), CallError> {
        let (call, mut body) = match report.outcome {
            JobOutcome::Continue => ("extend", json!({})),
            JobOutcome::Extend { invisible_ms } => ("extend", json!({"invisibleMs": invisible_ms})),
            JobOutcome::Succeed => ("ack", json!({})),
            JobOutcome::Fail => ("nack", json!({"retry": false})),
            JobOutcome::Retry { delay_ms } => ("nack", json!({"delayMs": delay_ms})),
            JobOutcome::Snooze { delay_ms } => {
                ("nack", json!({"delayMs": delay_ms, "count": false}))
            }
        };
        if let Some(fields) = body.as_object_mut() {
            let result = report.result.as_ref().map(|bytes| BASE64_STANDARD.encode(bytes));
            fields.insert("resultBase64".to_owned(), result.into());
            fields.insert("error".to_owned(), json!(report.error));
            fields.insert("checkpoint".to_owned(), json!(report.checkpoint));
            fields.insert("progress".to_owned(), json!(report.progress));
            fields.retain(|_, value| !value.is_null());
        }
        self.lease_call(token, call, &body).await.map(drop)
    }

    /// Makes a call about a delivery, and returns the body of its response.
    pub(crate) async fn lease_call(
        &self,
        token: &str,
        call: &str,
        body: &Value,
    ) -> Result<Vec<u8>, CallError> {
        let path = format!("/v1/leases/{}/{call}", segment(token));
        self.json(Method::POST, &path, body.to_string().into(), Duration::ZERO).await
    }

    /// Returns the status of a job once it has ended or `wait` is over; `None` if no broker has it.
    pub(crate) async fn job_status(
        &self,
        topic: &str,
        group: &str,
        name: JobName<'_>,
        wait: Duration,
        with_message: bool,
    ) -> Result<Option<SeenJob>, CallError> {
        let job = match name {
            JobName::Id(id) => format!("jobs/{}", segment(id)),
            JobName::Key(key) => format!("keys/{}", segment(key)),
        };
        let (topic, group, wait_ms) = (segment(topic), segment(group), wait.as_millis());
        let include = if with_message { "&include=message" } else { "" };
        let path = format!("/v1/topics/{topic}/groups/{group}/{job}?waitMs={wait_ms}{include}");
        match self.json(Method::GET, &path, Bytes::new(), wait).await {
            Ok(body) => serde_json::from_slice(&body).map(Some).map_err(|error| {
                tonic::Status::data_loss(format!("the status is unreadable: {error}")).into()
            }),
            Err(error) if error.is(Code::NotFound) || error.is(Code::MessageNotFound) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Returns the output of a job after a cursor, which is empty at the start.
    pub(crate) async fn job_output(
        &self,
        topic: &str,
        group: &str,
        id: &str,
        after: &str,
        wait: Duration,
    ) -> Result<OutputAnswer, CallError> {
        let [topic, group, id, after] = [topic, group, id, after].map(segment);
        let query = format!("after={after}&waitMs={}", wait.as_millis());
        let path = format!("/v1/topics/{topic}/groups/{group}/jobs/{id}/output?{query}");
        let body = self.json(Method::GET, &path, Bytes::new(), wait).await?;
        serde_json::from_slice(&body).map_err(|error| {
            tonic::Status::data_loss(format!("the output is unreadable: {error}")).into()
        })
    }

    /// Fails if the server would refuse calls about a group's jobs, before a job depends on them.
    pub(crate) async fn check_job_calls(&self, topic: &str, group: &str) -> Result<(), CallError> {
        match self.job_status(topic, group, JobName::Id("none"), Duration::ZERO, false).await {
            Err(error) if !error.is_outage() => Err(error),
            _ => Ok(()),
        }
    }

    /// Says that this worker of a job queue takes no more jobs, with the call of the libraries.
    pub(super) async fn announce_drain(&self, queue: &str) -> Result<(), CallError> {
        let path = format!("/v1/queues/{}/schedules", segment(queue));
        let list = json!({"worker": self.connection.client_id(), "leave": true, "schedules": []});
        self.json(Method::PUT, &path, list.to_string().into(), Duration::ZERO).await.map(drop)
    }

    /// Returns whether the server confirms that a topic is that of a job queue.
    pub(crate) async fn is_job_queue(&self, topic: &str) -> bool {
        let path = format!("/v1/topics/{}", segment(topic));
        let Ok(body) = self.json(Method::GET, &path, Bytes::new(), Duration::ZERO).await else {
            return false;
        };
        serde_json::from_slice(&body).is_ok_and(|found: FoundTopic| found.job_queue)
    }

    /// Creates a job queue, unless it or a plain topic or group of its name exists.
    pub(crate) async fn open_queue(&self, name: &str) -> Result<(), CallError> {
        let path = format!("/v1/queues/{}", segment(name));
        let call = self.connection.exchange(Method::PUT, &path, Bytes::from_static(b"{}"));
        let answer = timeout(CALL_TIMEOUT, call).await.map_err(|_| CallError::late())??;
        match answer.status() {
            _ if answer.headers().contains_key("grpc-status") => Err(refusal(
                Code::NotImplemented,
                "the server has no job queues; use --topic and --group",
            )),
            StatusCode::OK | StatusCode::CONFLICT => Ok(()),
            status => Err(read_error(status, answer.body())),
        }
    }

    /// Returns true if the server says that a group does not exist. Other servers cannot say so.
    pub(crate) async fn lacks_group(&self, topic: &str, group: &str) -> bool {
        let path = format!("/v1/topics/{}/groups/{}/counts", segment(topic), segment(group));
        let answer = self.json(Method::GET, &path, Bytes::new(), Duration::ZERO).await;
        answer.is_err_and(|error| error.is(Code::ConsumerGroupNotFound))
    }

    pub(super) async fn json(
        &self,
        method: Method,
        path: &str,
        body: Bytes,
        wait: Duration,
    ) -> Result<Vec<u8>, CallError> {
        let call = timeout(wait + CALL_TIMEOUT, self.connection.exchange(method, path, body));
        let Ok(answer) = call.await else { return Err(CallError::late()) };
        let (head, body) = answer?.into_parts();
        if head.headers.contains_key("grpc-status") {
            let message = "the server has no calls about jobs; they need a sidecar and a broker \
                           as new as this command";
            return Err(refusal(Code::NotImplemented, message));
        }
        if head.status == StatusCode::OK { Ok(body) } else { Err(read_error(head.status, &body)) }
    }
}

pub(super) fn read_error(status: StatusCode, body: &[u8]) -> CallError {
    let answer: Value = serde_json::from_slice(body).unwrap_or_default();
    let text = |pointer| answer.pointer(pointer).and_then(Value::as_str);
    let Some(message) = text("/error/message") else {
        let message = format!("HTTP status {status} from a server that is no Waybill sidecar");
        if status.is_server_error() {
            return CallError::unavailable(message);
        }
        return refusal(Code::NotImplemented, &message);
    };
    let code = match status {
        StatusCode::BAD_REQUEST => Code::BadRequest,
        StatusCode::PAYLOAD_TOO_LARGE => Code::PayloadTooLarge,
        StatusCode::NOT_IMPLEMENTED => Code::NotImplemented,
        _ if status.is_server_error() => return CallError::unavailable(message),
        _ => text("/error/code").and_then(Code::from_str_name).unwrap_or(Code::BadRequest),
    };
    refusal(code, message)
}

fn refusal(code: Code, message: &str) -> CallError {
    CallError::Refused { code: code.into(), message: message.to_owned() }
}

/// Encodes a name as one segment of a path.
pub(crate) fn segment(name: &str) -> String {
    form_urlencoded::byte_serialize(name.as_bytes()).collect::<String>().replace('+', "%20")
}
