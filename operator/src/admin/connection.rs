//! A connection to one broker that asks one thing after the other.

use std::time::Duration;

use tokio::time::timeout;
use waybill_net::remoting::client::{self, CloseReason, ConnectError, RemoteOptions};
use waybill_net::tls::Connector;
use waybill_protocol::remoting::Command;
use waybill_protocol::remoting::codes::response;

use super::AdminError;

/// The most bytes of an answer: the counts of some ten thousand groups and topics. Whoever says which image brokers have is not trusted
/// with the operator's memory.
const ANSWER_MAX: usize = 4 << 20;

/// How long a broker is waited for.
#[derive(Debug, Clone, Copy)]
pub struct Limits {
    /// Until it takes the connection.
    pub connect: Duration,
    /// For each answer.
    pub answer: Duration,
}

impl Default for Limits {
    fn default() -> Self {
        Self { connect: Duration::from_secs(3), answer: Duration::from_secs(10) }
    }
}

/// How brokers are spoken with.
#[derive(Debug, Clone)]
pub struct BrokerConnector {
    /// How long they are waited for.
    pub limits: Limits,
    /// How to speak TLS; none: plain text. An error: whom to believe is not known, and why, for people; then none is asked.
    pub tls: Result<Option<Connector>, String>,
}

impl BrokerConnector {
    /// Connects to `address`, host:port; the host is looked up anew each time, so a pod's new address is found.
    ///
    /// # Errors
    /// [`AdminError::Unreachable`].
    pub async fn open(&self, address: &str) -> Result<Connection, AdminError> {
        let tls = self.tls.as_ref().map_err(|reason| AdminError::Unreachable(reason.clone()))?;
        let options = RemoteOptions {
            connect_timeout: self.limits.connect,
            max_in_flight: 1,
            max_frame: ANSWER_MAX,
        };
        let reason = match client::Connection::open(address, tls.as_ref(), &options).await {
            Ok(inner) => return Ok(Connection { inner, response_timeout: self.limits.answer }),
            Err(ConnectError::Tcp(error)) => error.kind().to_string(),
            Err(ConnectError::Tls(error)) => error.to_string(),
            Err(ConnectError::Timeout) => "it does not take the connection in time".to_owned(),
        };
        Err(AdminError::Unreachable(reason))
    }
}

/// A connection to one broker. It is of no more use after an error other than [`AdminError::Refused`].
#[derive(Debug)]
pub struct Connection {
    inner: client::Connection,
    response_timeout: Duration,
}

impl Connection {
    /// Asks, and gives the answer whatever its code.
    ///
    /// # Errors
    /// [`AdminError::Unreachable`].
    pub async fn ask(&mut self, request: Command) -> Result<Command, AdminError> {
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

    /// Asks, and takes every code but SUCCESS as a refusal.
    ///
    /// # Errors
    /// Both kinds of [`AdminError`].
    pub async fn demand(&mut self, request: Command) -> Result<Command, AdminError> {
        let answer = self.ask(request).await?;
        if answer.code == response::SUCCESS { Ok(answer) } else { Err(refusal(&answer)) }
    }
}

/// What a broker answered, in words.
pub(super) fn refusal(answer: &Command) -> AdminError {
    let name = response::name(answer.code).map_or_else(|| answer.code.to_string(), str::to_owned);
    let remark = answer.remark.as_deref().unwrap_or("no reason given").trim();
    let said = format!("{name}: {remark}");
    match answer.code {
        // It cannot now, and may in a moment.
        response::SYSTEM_BUSY | response::SERVICE_NOT_AVAILABLE => AdminError::Unreachable(said),
        _other => AdminError::Refused(said),
    }
}
