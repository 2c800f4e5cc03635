//! The table of calls, which both the server and the OpenAPI document follow. Pure.

use std::borrow::Cow;

use hyper::{Method, StatusCode, Uri};

use super::errors::Failure;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Operation {
    Send,
    SendBatch,
    SendRaw,
    Receive,
    Ack,
    Nack,
    Extend,
    Status,
    Cancel,
    OpenSession,
    CloseSession,
    Document,
}

/// The type of a parameter in the query.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ValueType {
    Text,
    Texts,
    Number,
}

impl Operation {
    pub(super) fn method(self) -> &'static str {
        match self {
            Self::Status | Self::Document => "GET",
            Self::CloseSession => "DELETE",
            _ => "POST",
        }
    }

    pub(super) fn parameters(self) -> &'static [(&'static str, ValueType)] {
        use ValueType::{Number, Text, Texts};
        match self {
            Self::Status => &[("waitMs", Number), ("include", Text)],
            Self::SendRaw => &[
                ("tag", Text),
                ("keys", Texts),
                ("messageGroup", Text),
                ("priority", Number),
                ("liteTopic", Text),
                ("delayMs", Number),
                ("deliverAt", Number),
                ("expireAfterMs", Number),
                ("expireAt", Number),
                ("messageId", Text),
                ("headers", Texts),
            ],
            _ => &[],
        }
    }
}

pub(super) struct Route {
    /// The `operationId`, and the `request_code` in metrics.
    pub(super) name: &'static str,
    pub(super) operation: Operation,
    pub(super) path: &'static str,
    pub(super) summary: &'static str,
}

/// The most frequent calls come first.
pub(super) const ROUTES: &[Route] = &[
    Route {
        name: "send",
        operation: Operation::Send,
        path: "/v1/topics/{topic}/messages",
        summary: "Send a message",
    },
    Route {
        name: "receive",
        operation: Operation::Receive,
        path: "/v1/topics/{topic}/groups/{group}/receive",
        summary: "Wait for jobs and lease them",
    },
    Route {
        name: "ack",
        operation: Operation::Ack,
        path: "/v1/leases/{handle}/ack",
        summary: "Finish a job",
    },
    Route {
        name: "nack",
        operation: Operation::Nack,
        path: "/v1/leases/{handle}/nack",
        summary: "Fail a job, or put it off",
    },
    Route {
        name: "extend",
        operation: Operation::Extend,
        path: "/v1/leases/{handle}/extend",
        summary: "Extend a lease, or store a checkpoint or progress",
    },
    Route {
        name: "sendBatch",
        operation: Operation::SendBatch,
        path: "/v1/topics/{topic}/messages/batch",
        summary: "Send a list of messages",
    },
    Route {
        name: "sendRaw",
        operation: Operation::SendRaw,
        path: "/v1/topics/{topic}/messages/raw",
        summary: "Send the body of the request as a message",
    },
    Route {
        name: "ackBatch",
        operation: Operation::Ack,
        path: "/v1/leases/ack",
        summary: "Finish several jobs",
    },
    Route {
        name: "nackBatch",
        operation: Operation::Nack,
        path: "/v1/leases/nack",
        summary: "Fail or put off several jobs",
    },
    Route {
        name: "extendBatch",
        operation: Operation::Extend,
        path: "/v1/leases/extend",
        summary: "Extend several leases",
    },
    Route {
        name: "status",
        operation: Operation::Status,
        path: "/v1/topics/{topic}/groups/{group}/jobs/{id}",
        summary: "Get the status of a job, or wait for its end",
    },
    Route {
        name: "statusByKey",
        operation: Operation::Status,
        path: "/v1/topics/{topic}/groups/{group}/keys/{key}",
        summary: "Get the status of the newest job with a key, an unfinished one first",
    },
    Route {
        name: "cancel",
        operation: Operation::Cancel,
        path: "/v1/topics/{topic}/groups/{group}/jobs/{id}/cancel",
        summary: "Cancel a job, and get its status before",
    },
    Route {
        name: "cancelByKey",
        operation: Operation::Cancel,
        path: "/v1/topics/{topic}/groups/{group}/keys/{key}/cancel",
        summary: "Cancel the unfinished job with a key",
    },
    Route {
        name: "openSession",
        operation: Operation::OpenSession,
        path: "/v1/groups/{group}/sessions",
        summary: "Keep a worker's leases while a stream of events is open",
    },
    Route {
        name: "closeSession",
        operation: Operation::CloseSession,
        path: "/v1/groups/{group}/sessions/{session}",
        summary: "End a session, and give its jobs back",
    },
    Route {
        name: "openapi",
        operation: Operation::Document,
        path: "/v1/openapi.json",
        summary: "Get this document",
    },
];

/// A route with the segments that a request has put into it, not yet decoded.
pub(super) struct Target<'a> {
    pub(super) route: &'static Route,
    pub(super) topic: &'a str,
    pub(super) group: &'a str,
    pub(super) id: &'a str,
    pub(super) key: Option<&'a str>,
    pub(super) handle: Option<&'a str>,
}

impl<'a> Target<'a> {
    pub(super) fn find(method: &Method, uri: &'a Uri) -> Result<Self, Failure> {
        let Some(target) = ROUTES.iter().find_map(|route| Self::fit(route, uri.path())) else {
            let text = "there is no such call; GET /v1/openapi.json lists them";
            return Err(Failure::new(StatusCode::NOT_FOUND, "UNKNOWN_CALL", text));
        };
        let operation = target.route.operation;
        if method != operation.method() {
            return Err(Failure::wrong_method(operation.method()));
        }
        if operation.parameters().is_empty() && uri.query().is_some_and(|it| !it.is_empty()) {
            return Err(Failure::invalid("this call takes no query; put its fields in the body"));
        }
        Ok(target)
    }

    fn fit(route: &'static Route, path: &'a str) -> Option<Self> {
        let mut target = Self { route, topic: "", group: "", id: "", key: None, handle: None };
        let mut segments = path.split('/');
        for expected in route.path.split('/') {
            let segment = segments.next()?;
            match expected {
                "{topic}" => target.topic = segment,
                "{group}" => target.group = segment,
                "{id}" | "{session}" => target.id = segment,
                "{key}" => target.key = Some(segment),
                "{handle}" => target.handle = Some(segment),
                _ if expected == segment => {}
                _ => return None,
            }
        }
        segments.next().is_none().then_some(target)
    }
}

/// Undoes percent-encoding, once.
pub(super) fn decode(text: &str) -> Result<Cow<'_, str>, Failure> {
    if !text.contains('%') {
        return Ok(Cow::Borrowed(text));
    }
    let invalid = || Failure::invalid("the URL has a bad escape; write % as %25, as in %25DLQ%25g");
    let mut decoded = Vec::with_capacity(text.len());
    let mut bytes = text.bytes();
    while let Some(byte) = bytes.next() {
        if byte == b'%' {
            let mut digit = || char::from(bytes.next()?).to_digit(16);
            let (high, low) = digit().zip(digit()).ok_or_else(invalid)?;
            decoded.push((high * 16 + low) as u8);
        } else {
            decoded.push(byte);
        }
    }
    String::from_utf8(decoded).map(Cow::Owned).map_err(|_| invalid())
}
