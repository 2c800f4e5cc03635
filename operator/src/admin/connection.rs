//! The operator's timeouts and error texts around a remoting connection of `waybill_net`.
//!
//! The texts appear in conditions, so the same failure must always read the same: I/O errors are
//! reduced to their kind.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::timeout;
use waybill_admin::{Error, Request};
use waybill_net::remoting::client::{self, CloseReason, ConnectError, RemoteOptions};
use waybill_net::tls::Connector;
use waybill_ops::access::remoting::Credentials;
use waybill_protocol::remoting::Command;
use waybill_protocol::remoting::codes::response;

use super::AdminError;

/// Fits the counts of tens of thousands of groups and topics, with their reasons. The author of a
/// Broker chooses its image and must not be able to exhaust the operator's memory.
const RESPONSE_BYTES_MAX: usize = 6 << 20;

/// Above the requests of all rounds of the workloads, which share one connection.
const IN_FLIGHT_MAX: usize = 4_096;

/// Timeouts for a broker.
#[derive(Debug, Clone, Copy)]
pub struct Limits {
    /// Time limit for connecting.
    pub connect: Duration,
    /// Time limit for each response.
    pub answer: Duration,
}

impl Default for Limits {
    fn default() -> Self {
        Self { connect: Duration::from_secs(3), answer: Duration::from_secs(10) }
    }
}

/// Opens connections to the pods of one Broker.
#[derive(Debug, Clone)]
pub struct BrokerConnector {
    /// The timeouts.
    pub limits: Limits,
    /// The TLS connector, or `None` for plaintext. An error explains why the CAs are unavailable;
    /// no connection is opened then.
    pub tls: Result<Option<Connector>, String>,
    /// The keys that sign each request, if the Broker has access control.
    pub credentials: Option<Arc<Credentials>>,
}

impl BrokerConnector {
    /// Connects to `address` (`host:port`), resolving it each time to find a pod's new address.
    ///
    /// # Errors
    /// [`AdminError::Unreachable`].
    pub async fn open(&self, address: &str) -> Result<Connection, AdminError> {
        let tls = self.tls.as_ref().map_err(|reason| AdminError::Unreachable(reason.clone()))?;
        let options = RemoteOptions {
            connect_timeout: self.limits.connect,
            max_in_flight: IN_FLIGHT_MAX,
            max_frame: RESPONSE_BYTES_MAX,
        };
        let reason = match client::Connection::open(address, tls.as_ref(), &options).await {
            Ok(inner) => {
                let credentials = self.credentials.clone();
                return Ok(Connection { inner, credentials, response_timeout: self.limits.answer });
            }
            // A failed lookup has no error kind of its own.
            Err(ConnectError::Tcp(error)) if error.to_string().contains("failed to lookup") => {
                "its name does not resolve".to_owned()
            }
            Err(ConnectError::Tcp(error)) => error.kind().to_string(),
            Err(ConnectError::Tls(error)) => error.to_string(),
            Err(ConnectError::Timeout) => "it does not take the connection in time".to_owned(),
        };
        Err(AdminError::Unreachable(reason))
    }
}

/// A connection to one broker. Discard it after [`AdminError::Unreachable`].
#[derive(Debug)]
pub struct Connection {
    inner: client::Connection,
    credentials: Option<Arc<Credentials>>,
    response_timeout: Duration,
}

impl Connection {
    /// Sends a request and returns the response, whatever its code.
    ///
    /// # Errors
    /// [`AdminError::Unreachable`].
    pub async fn call(&mut self, mut request: Command) -> Result<Command, AdminError> {
        if let Some(credentials) = &self.credentials {
            credentials.sign(&mut request);
        }
        self.call_signed(request).await
    }

    pub(super) fn is_open(&self) -> bool {
        self.inner.is_open()
    }

    pub(super) async fn call_signed(&self, request: Command) -> Result<Command, AdminError> {
        let reason = match timeout(self.response_timeout, self.inner.call(request)).await {
            Ok(Ok(response)) => return Ok(response),
            Ok(Err(CloseReason::Io(error))) => error.kind().to_string(),
            Ok(Err(CloseReason::BadFrame(error))) => format!("its answer cannot be read: {error}"),
            Ok(Err(CloseReason::Remote | CloseReason::Local)) => {
                "it closed the connection".to_owned()
            }
            Ok(Err(CloseReason::Silence)) | Err(_) => "it does not answer in time".to_owned(),
        };
        Err(AdminError::Unreachable(reason))
    }

    /// Sends a request and reads its response.
    ///
    /// # Errors
    /// Both kinds of [`AdminError`].
    pub async fn ask<T>(&mut self, request: Request<T>) -> Result<T, AdminError> {
        let answer = self.call(request.command()).await?;
        Ok(request.read(answer)?)
    }
}

impl From<Error> for AdminError {
    fn from(error: Error) -> Self {
        match error {
            Error::Unreadable(_) => {
                AdminError::Unreachable(format!("its answer cannot be read: {error}"))
            }
            // These are temporary, so a retry may succeed.
            Error::Refused {
                code: response::SYSTEM_BUSY | response::SERVICE_NOT_AVAILABLE,
                ..
            } => AdminError::Unreachable(error.to_string()),
            Error::Refused { .. } => AdminError::Refused(error.to_string()),
        }
    }
}
