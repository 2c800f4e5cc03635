//! Responses, and the status that each failure gets.

use bytes::Bytes;
use http_body_util::Full;
use hyper::header::{ALLOW, CONTENT_TYPE, HeaderValue, RETRY_AFTER, WWW_AUTHENTICATE};
use hyper::{Response, StatusCode};
use serde::Serialize;
use tonic::body::Body;
use waybill_ops::config::nearest;
use waybill_protocol::job::ReportError;

use super::wire::{ErrorAnswer, ErrorDetail};
use crate::backend::BackendError;
use crate::messaging::Problem;

/// A message may quote the request, and is cut to this length.
const MESSAGE_CHARS_MAX: usize = 1_000;
/// No known name resembles a longer one.
const NAME_BYTES_MAX: usize = 64;

pub(super) type Reply = Result<Response<Body>, Failure>;

/// The failure of a call, or of an entry.
#[derive(Clone, Debug)]
pub(super) struct Failure {
    status: StatusCode,
    code: &'static str,
    reason: Option<&'static str>,
    message: String,
    allowed_method: Option<Box<str>>,
    retry_after_seconds: Option<u32>,
}

impl Failure {
    pub(super) fn new(status: StatusCode, code: &'static str, message: impl AsRef<str>) -> Self {
        let message = message.as_ref().chars().take(MESSAGE_CHARS_MAX).collect();
        Self {
            status,
            code,
            reason: None,
            message,
            allowed_method: None,
            retry_after_seconds: None,
        }
    }

    pub(super) fn invalid(message: impl AsRef<str>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, "BAD_REQUEST", message)
    }

    pub(super) fn both(one: &str, other: &str) -> Self {
        Self::invalid(format!("{one} and {other} exclude each other; leave one out"))
    }

    pub(super) fn unknown_field(name: &str, known: &[&str]) -> Self {
        let similar = known.iter().copied().filter(|_| name.len() <= NAME_BYTES_MAX);
        let advice = match nearest(name, similar) {
            _ if name == "messages" && known.contains(&"body") => {
                "a list goes to /v1/topics/TOPIC/messages/batch".to_owned()
            }
            Some(similar) => format!("did you mean `{similar}`?"),
            None if known.is_empty() => "this call has none".to_owned(),
            None => format!("the fields are {}", known.join(", ")),
        };
        Self::invalid(format!("unknown field `{name}`; {advice}"))
    }

    pub(super) fn wrong_method(allowed: &[&str]) -> Self {
        let text = format!("this call needs the method {}", allowed.join(" or "));
        let failure = Self::new(StatusCode::METHOD_NOT_ALLOWED, "UNKNOWN_CALL", text);
        Self { allowed_method: Some(allowed.join(", ").into()), ..failure }
    }

    pub(super) fn retry_after(self, seconds: u64) -> Self {
        Self { retry_after_seconds: seconds.try_into().ok(), ..self }
    }

    /// Names the entry that makes a whole list invalid.
    pub(super) fn in_entry(self, list: &str, index: usize) -> Self {
        Self { message: format!("{list}[{index}]: {}", self.message), ..self }
    }

    /// Puts the work that was done before the failure in front of its message.
    pub(super) fn after(self, done: &str) -> Self {
        Self { message: format!("{done}: {}", self.message), ..self }
    }

    pub(super) fn code(&self) -> &'static str {
        self.code
    }

    pub(super) fn into_detail(self) -> ErrorDetail {
        let retryable = self.is_retryable();
        let reason = self.reason.map(str::to_owned);
        let status = self.status.as_u16();
        ErrorDetail { code: self.code.to_owned(), status, reason, message: self.message, retryable }
    }

    pub(super) fn is_retryable(&self) -> bool {
        matches!(self.status.as_u16(), 408 | 429 | 503 | 504)
    }

    pub(super) fn into_response(self) -> Response<Body> {
        let status = self.status;
        let header = if let Some(methods) = &self.allowed_method {
            HeaderValue::from_str(methods).ok().map(|methods| (ALLOW, methods))
        } else if status == StatusCode::UNAUTHORIZED {
            Some((WWW_AUTHENTICATE, HeaderValue::from_static("Basic realm=\"Waybill\"")))
        } else {
            None
        };
        let wait = self.retry_after_seconds.or(self.is_retryable().then_some(1));
        let mut response = json(&ErrorAnswer { error: self.into_detail() });
        *response.status_mut() = status;
        response.headers_mut().extend(header);
        response
            .headers_mut()
            .extend(wait.map(|seconds| (RETRY_AFTER, HeaderValue::from(seconds))));
        response
    }
}

impl From<Problem> for Failure {
    fn from(problem: Problem) -> Self {
        // A caller that repeats the earlier message must not drop those behind it.
        if let Problem::EarlierFailed(cause) = &problem
            && let cause = Self::from(Problem::clone(cause))
            && cause.is_retryable()
        {
            return Self { message: format!("{problem}: {}", cause.message), ..cause };
        }
        let advice = match problem {
            Problem::Backend(BackendError::Timeout) => {
                "; the call may still have taken effect. If this goes on, check the broker's disk \
                 and backendRequestTimeoutMillis"
            }
            Problem::Backend(BackendError::NotSupported) => "; it needs a newer Waybill broker",
            Problem::BodyTooLarge(_) => {
                " bytes; store large data elsewhere and send a reference to it, or raise \
                 maxMessageSize on the sidecar and the broker"
            }
            Problem::MessagesTooLarge(_) => " bytes; send fewer messages in each call",
            Problem::TypeConflict { .. } => {
                "; a delay, a message group, a priority and a lite topic each need their type of \
                 topic: see `waybill topic create --help`; a job queue takes message groups if \
                 it is ordered, and otherwise priorities"
            }
            _ => "",
        };
        let reason = match problem {
            Problem::Backend(BackendError::TopicFull(_)) => Some("QUEUE_FULL"),
            Problem::Stopped(_, reason) => Some(reason.word()),
            _ => None,
        };
        let code = problem.code().as_str_name();
        let failure = Self::new(status_of(&problem), code, format!("{problem}{advice}"));
        Self { reason, ..failure }
    }
}

/// RocketMQ's codes are an HTTP status times 100, which misleads in the cases named here.
fn status_of(problem: &Problem) -> StatusCode {
    match problem {
        Problem::Backend(BackendError::InvalidReceiptHandle(_) | BackendError::TooLate(_))
        | Problem::Stopped(..) => StatusCode::CONFLICT,
        Problem::Backend(BackendError::Timeout) => StatusCode::GATEWAY_TIMEOUT,
        Problem::Backend(BackendError::Busy(_)) => StatusCode::TOO_MANY_REQUESTS,
        Problem::Backend(error) if error.is_retryable() => StatusCode::SERVICE_UNAVAILABLE,
        Problem::BodyEmpty => StatusCode::BAD_REQUEST,
        Problem::TooManyProperties(_)
        | Problem::UserPropertiesTooLarge(_)
        | Problem::PropertiesTooLarge
        | Problem::Report(
            ReportError::CheckpointTooLarge(_) | ReportError::ResultTooLarge { .. },
        ) => StatusCode::PAYLOAD_TOO_LARGE,
        _ => {
            let status = u16::try_from(problem.code() as i32 / 100).unwrap_or_default();
            StatusCode::from_u16(status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR)
        }
    }
}

/// Returns a response with status 200.
pub(super) fn json(answer: &impl Serialize) -> Response<Body> {
    // No answer has a value that JSON lacks.
    let mut text = serde_json::to_vec(answer).unwrap_or_default();
    text.push(b'\n');
    json_response(Body::new(Full::new(Bytes::from(text))))
}

pub(super) fn json_response(body: Body) -> Response<Body> {
    let mut response = Response::new(body);
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    response
}
