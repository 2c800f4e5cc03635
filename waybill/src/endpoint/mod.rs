//! The calls by which `queue`, `job`, `schedule` and `top` work through the libraries' endpoint.
//!
//! The sidecar runs the code of `waybill-admin` that a command otherwise runs itself.

mod jobs;
mod schedules;

use std::time::Duration;

use http::{Method, StatusCode};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::time::timeout;
use waybill_admin::jobs::Unavailable;
use waybill_sidecar::http::wire::{ErrorAnswer, ErrorDetail};

use crate::broker::Address;
use crate::client::{Http1Client, segment};
use crate::failure::{Cause, Failure, Protocol};
use crate::{address, profile};

/// One call can stand for many requests to the brokers, each with the sidecar's own timeout.
const CALL_TIMEOUT: Duration = Duration::from_secs(60);
const CLUSTER_HINT: &str = "--cluster with the address of a broker";

/// The options of a command that works through the brokers or through the endpoint.
#[derive(Debug, clap::Args)]
pub(crate) struct Servers {
    #[command(flatten)]
    brokers: Address,
    #[command(flatten)]
    _endpoint: EndpointOption,
}

impl std::ops::Deref for Servers {
    type Target = Address;

    fn deref(&self) -> &Address {
        &self.brokers
    }
}

/// The profile reads this option.
#[derive(Debug, clap::Args)]
pub(crate) struct EndpointOption {
    /// Work through the sidecar at this address or URL, as the libraries do; also WAYBILL_ENDPOINT
    #[arg(id = profile::ADMIN_ENDPOINT, long = "endpoint", value_name = "HOST:PORT")]
    #[arg(conflicts_with = "broker", value_parser = address::parse_endpoint)]
    _address: Option<String>,
}

/// A sidecar, which is called over HTTP/1.1 so that any proxy can stand before it.
#[derive(Clone, Copy)]
pub(crate) struct Endpoint<'a>(pub(crate) &'a str);

impl Endpoint<'static> {
    /// Returns the endpoint, if this command works through it instead of the brokers.
    pub(crate) fn chosen() -> Option<Self> {
        profile::admin_endpoint().map(Self)
    }
}

impl Endpoint<'_> {
    pub(crate) async fn get<A: DeserializeOwned>(self, path: &str) -> Result<A, Failure> {
        self.call(Method::GET, path, &serde_json::Map::new()).await
    }

    pub(crate) async fn post<A: DeserializeOwned>(
        self,
        path: &str,
        body: &impl Serialize,
    ) -> Result<A, Failure> {
        self.call(Method::POST, path, body).await
    }

    /// Makes a call whose path follows `/v1/`.
    pub(crate) async fn call<A: DeserializeOwned>(
        self,
        method: Method,
        path: &str,
        body: &impl Serialize,
    ) -> Result<A, Failure> {
        let Self(address) = self;
        let mut text = String::new();
        if method != Method::GET {
            text = serde_json::to_string(body).unwrap_or_default();
        }
        let path = format!("/v1/{path}");
        let mut client = Http1Client::new(address);
        let (status, answer) = match timeout(CALL_TIMEOUT, client.exchange(method, &path, text))
            .await
        {
            Ok(Ok(response)) => response,
            Ok(Err(error)) => {
                return Err(Failure::unavailable(format!("no endpoint at {address}: {error}"))
                    .hint("is the server running there? --endpoint names another, and --cluster a broker")
                    .expecting(address, Protocol::Grpc));
            }
            Err(_late) => {
                let text = format!("the endpoint at {address} does not answer in time");
                return Err(Failure::unavailable(text).hint("it may be overloaded: see its log"));
            }
        };
        if status == StatusCode::OK {
            return serde_json::from_slice(&answer).map_err(|error| {
                Failure::failed(format!("the answer of {address} cannot be read: {error}"))
            });
        }
        match serde_json::from_slice(&answer) {
            Ok(ErrorAnswer { error }) => Err(refusal(error)),
            Err(_foreign) => {
                let text =
                    format!("HTTP status {status} from {address}, which is no Waybill sidecar");
                Err(Failure::unavailable(text).hint(CLUSTER_HINT))
            }
        }
    }
}

/// Gives a refusal the exit code that the same one of a broker has.
fn refusal(ErrorDetail { code, message, retryable, .. }: ErrorDetail) -> Failure {
    match code.as_str() {
        _ if retryable => Failure::unavailable(message),
        "INVALID_SETTINGS" | "INVALID_SCHEDULE" => Failure::usage(message),
        "QUEUE_NOT_FOUND" | "TOPIC_NOT_FOUND" | "CONSUMER_GROUP_NOT_FOUND" => {
            Failure::failed(message).absent().caused_by(Cause::UnknownName(None))
        }
        "NOT_FOUND" | "MESSAGE_NOT_FOUND" | "SCHEDULE_NOT_FOUND" => {
            Failure::failed(message).absent()
        }
        "UNAUTHORIZED" => Failure::failed(message)
            .hint("a user's keys in WAYBILL_ACCESS_KEY and WAYBILL_SECRET_KEY"),
        "UNKNOWN_CALL" => Failure::unavailable("the sidecar is too old for this command")
            .hint(format!("a newer sidecar, or {CLUSTER_HINT}")),
        "NOT_IMPLEMENTED" => Failure::unavailable(message).hint(CLUSTER_HINT),
        _ => Failure::failed(message),
    }
}

/// Fails after the output of a command that lacks the part of some brokers.
pub(crate) fn require_all(unavailable: &[Unavailable], what: &str) -> Result<(), Failure> {
    if unavailable.is_empty() {
        return Ok(());
    }
    let brokers = Vec::from_iter(unavailable.iter().map(ToString::to_string)).join("; ");
    Err(Failure::unavailable(format!("{what} the jobs of {brokers}"))
        .hint("the same command when all brokers answer"))
}

/// Returns the brokers that an answer lacks.
pub(crate) fn unavailable(brokers: Option<Vec<impl Into<Unavailable>>>) -> Vec<Unavailable> {
    brokers.into_iter().flatten().map(Into::into).collect()
}

/// Returns the query that limits a list to the namespace of the command, if it has one.
pub(crate) fn prefix_query() -> String {
    format!("prefix={}", segment(&crate::names::namespace_prefix()))
}

/// An offset names a job only together with its broker.
pub(crate) fn offset_refusal() -> Failure {
    Failure::usage("--offset is for one broker")
        .hint("--id, or --broker with that broker's address")
}
