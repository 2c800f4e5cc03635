//! Admin requests to one Waybill or Apache broker, over remoting.

pub(crate) mod audit;
mod each;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use waybill_admin::{Error, Request, logs};
use waybill_net::remoting::client::{RemoteOptions, RemoteTransport, TlsProvider};
use waybill_net::remoting::{PatientTransport, Transport, TransportError};
use waybill_net::tls::{Connector, Trust};
use waybill_protocol::blocked::Explanation;
use waybill_protocol::remoting::codes::response;
use waybill_protocol::remoting::{Command, DEFAULT_MAX_FRAME, HostStatus, JsonBody, LOG_MOVED_TO};

pub(crate) use self::each::Results;
use crate::address;
use crate::credentials::{self, signed};
use crate::failure::{Cause, Failure, Protocol};
use crate::profile::{self, Settings};

pub(crate) const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);
/// A process reports its logs from memory, and a frozen one should not hold up a list for long.
const STATUS_TIMEOUT: Duration = Duration::from_secs(5);
/// A log between two owners has no address yet; a command waits two seconds for one.
const MOVE_RETRIES: usize = 8;
const MOVE_PAUSE: Duration = Duration::from_millis(250);

/// Options for connecting to a broker.
#[derive(Debug, clap::Args)]
pub(crate) struct Address {
    /// Address of one broker's remoting port, instead of a whole cluster
    #[arg(long, value_name = "HOST:PORT", default_value = profile::broker())]
    #[arg(value_parser = address::parse)]
    pub(crate) broker: String,
    #[command(flatten)]
    tls: TlsOptions,
}

/// Options for TLS. The profile has them too, with those of variables and a context.
#[derive(Debug, Clone, Default, clap::Args)]
pub(crate) struct TlsOptions {
    /// Connect with TLS; without --tls-ca, any certificate is accepted
    #[arg(long)]
    tls: bool,
    /// Connect with TLS, and verify the server's certificate and host name against the authorities
    /// in this PEM file
    #[arg(long, value_name = "FILE")]
    tls_ca: Option<PathBuf>,
}

/// An admin client for one broker.
pub(crate) struct Broker {
    transport: Arc<dyn Transport>,
    pub(crate) address: String,
    /// The address of the broker's log while a peer hosts it.
    pub(crate) moved_to: Mutex<Option<String>>,
    uses_tls: bool,
}

impl Address {
    /// Returns a client for one broker, which connects on its first request. See [`Self::each`].
    pub(crate) fn broker(&self) -> Broker {
        self.broker_at(&self.broker)
    }

    /// Returns a client with the same options for another broker.
    pub(crate) fn broker_at(&self, address: &str) -> Broker {
        self.tls.broker(address, 8)
    }
}

impl TlsOptions {
    pub(crate) fn settings(&self) -> Settings {
        let (tls, tls_ca) = (self.tls.then_some(true), self.tls_ca.clone());
        Settings { tls, tls_ca, ..Settings::default() }
    }

    fn trust(&self) -> Option<Trust> {
        profile::trust().or_else(|| self.settings().trust())
    }

    /// Returns the options that give the effective TLS.
    pub(crate) fn arguments(&self) -> Vec<String> {
        match self.trust() {
            Some(Trust::File(file)) => vec!["--tls-ca".to_owned(), file.display().to_string()],
            Some(_unverified) => vec!["--tls".to_owned()],
            None => Vec::new(),
        }
    }

    /// Returns a client that connects on its first request.
    pub(crate) fn broker(&self, address: &str, max_in_flight: usize) -> Broker {
        let options = RemoteOptions {
            connect_timeout: CONNECT_TIMEOUT,
            max_in_flight,
            max_frame: DEFAULT_MAX_FRAME,
        };
        let member = profile::members().iter().find(|member| member.address == address);
        let transport = signed(RemoteTransport::new(options).with_tls(self.provider()));
        Broker {
            transport: Arc::new(PatientTransport::new(transport, || true)),
            address: address.to_owned(),
            moved_to: Mutex::new(member.and_then(|member| member.moved_to.clone())),
            uses_tls: self.trust().is_some(),
        }
    }

    pub(crate) fn provider(&self) -> TlsProvider {
        let trust = self.trust();
        Arc::new(move || trust.as_ref().map(Connector::new).transpose())
    }
}

impl Broker {
    /// Returns a client for a broker in this process.
    pub(crate) fn local(transport: Arc<dyn Transport>, address: String) -> Self {
        Self { transport, address, moved_to: Mutex::default(), uses_tls: false }
    }

    /// Sends a request to the broker's log, wherever it is, and returns any response.
    pub(crate) async fn call(&self, request: Command) -> Result<Command, Failure> {
        self.call_within(request, ANSWER_TIMEOUT).await
    }

    /// Like [`Self::call`], with this limit on each response.
    pub(crate) async fn call_within(
        &self,
        request: Command,
        limit: Duration,
    ) -> Result<Command, Failure> {
        let address = self.moved_to.lock().clone().unwrap_or_else(|| self.address.clone());
        let mut answer = self.call_at(&address, request.clone(), limit).await?;
        for _retry in 0..MOVE_RETRIES {
            if answer.ext.get(LOG_MOVED_TO) != Some("") {
                break;
            }
            tokio::time::sleep(MOVE_PAUSE).await;
            answer = self.call_at(&address, request.clone(), limit).await?;
        }
        match answer.ext.get(LOG_MOVED_TO).filter(|moved| !moved.is_empty()) {
            Some(moved) => self.call_at(moved, request, limit).await,
            None => Ok(answer),
        }
    }

    /// Returns the logs that the process hosts.
    pub(crate) async fn host_status(&self) -> Result<HostStatus, Failure> {
        self.ask_host(logs::list(), STATUS_TIMEOUT).await
    }

    /// Like [`Self::ask`], for the process instead of its log.
    pub(crate) async fn ask_host<T: 'static>(
        &self,
        request: Request<T>,
        limit: Duration,
    ) -> Result<T, Failure> {
        let answer = self.call_at(&self.address, request.command(), limit).await?;
        self.read(&request.if_supported(), answer)?.ok_or_else(|| {
            let message = format!("the broker at {} has no object store", self.address);
            Failure::failed(message).hint("set objectStoreUrl; see docs/object-store.md")
        })
    }

    /// Sends a request to `address` and returns any response.
    pub(crate) async fn call_at(
        &self,
        address: &str,
        request: Command,
        limit: Duration,
    ) -> Result<Command, Failure> {
        let failure = |error| match error {
            TransportError::Timeout | TransportError::Silent(_) => {
                Failure::unavailable(format!("the broker at {address} does not answer in time"))
                    .hint("it may be starting or overloaded: see its log")
            }
            error if profile::members().len() > 1 => {
                Failure::unavailable(format!("no broker at {address}: {error}"))
                    .hint("the same command when all brokers answer; --broker names a single one")
            }
            TransportError::Connection(_) if !self.uses_tls => {
                Failure::unavailable(format!("no broker at {address}: {error}"))
                    .hint("--tls, if the broker requires TLS")
            }
            error => Failure::unavailable(format!("no broker at {address}: {error}")).hint(
                "is it running there? `waybill standalone` starts one; --broker names another",
            ),
        };
        let answered = audit::call(&self.transport, address, request, limit).await;
        answered.map_err(|error| failure(error).expecting(address, Protocol::Remoting))
    }

    /// Sends a request to the broker's log, and reads the response.
    pub(crate) async fn ask<T>(&self, request: Request<T>) -> Result<T, Failure> {
        let answer = self.call(request.command()).await?;
        self.read(&request, answer)
    }

    /// Like [`Self::ask`], with the reasons why jobs wait. An older broker gives none.
    pub(crate) async fn ask_why<T>(
        &self,
        request: Request<T>,
    ) -> Result<(T, Explanation), Failure> {
        let answer = self.call(Explanation::request(request.command())).await?;
        let explanation = Explanation::of(&answer).unwrap_or_default();
        Ok((self.read(&request, answer)?, explanation))
    }

    /// Reads the response to a request.
    pub(crate) fn read<T>(&self, request: &Request<T>, answer: Command) -> Result<T, Failure> {
        request.read(answer).map_err(|error| match error {
            Error::Refused { code: response::TOPIC_NOT_EXIST, .. } => {
                let topic = request.command().ext.get("topic").map(str::to_owned);
                self.failure(&error).caused_by(Cause::UnknownName(topic))
            }
            _ => self.failure(&error),
        })
    }

    /// Converts an error response to a failure.
    pub(crate) fn refused(&self, answer: &Command) -> Failure {
        self.failure(&Error::refusal(answer))
    }

    /// Words an error, with a hint where there is one.
    pub(crate) fn failure(&self, error: &Error) -> Failure {
        let Error::Refused { code, .. } = *error else {
            return Failure::failed(format!("the broker's answer cannot be read: {error}"));
        };
        let failure = Failure::failed(format!("the broker at {} refused: {error}", self.address));
        match code {
            response::TOPIC_NOT_EXIST => {
                failure.absent().caused_by(Cause::UnknownName(None)).hint("waybill topic list")
            }
            response::SUBSCRIPTION_GROUP_NOT_EXIST => {
                failure.absent().caused_by(Cause::UnknownName(None)).hint("waybill group list")
            }
            response::QUERY_NOT_FOUND => failure.absent(),
            response::ILLEGAL_OPERATION => failure.caused_by(Cause::WrongState),
            response::REQUEST_CODE_NOT_SUPPORTED => {
                failure.hint("a newer broker: this one does not support the request")
            }
            response::INVALID_PARAMETER if lacks_setting(failure.message()) => {
                failure.hint("a newer broker: this one does not know the setting")
            }
            _other => match credentials::advice(failure.message()) {
                Some(advice) => failure.hint(advice),
                None => failure,
            },
        }
    }
}

/// Recognises the remarks with which released brokers refuse a later setting.
fn lacks_setting(remark: &str) -> bool {
    let is_unknown = remark.contains("is not known") || remark.contains("is unknown");
    // `--unique on` comes with a window of 0, which they look at first.
    (is_unknown && remark.contains(r#"attribute "waybill."#))
        || remark.contains(r#"waybill.dedup.window.ms is "0""#)
        || (remark.contains("waybill.max.rate")
            && remark.contains('/')
            && !remark.contains("a minute"))
}

/// Decodes the JSON body of a response.
pub(crate) fn body<T: JsonBody>(answer: &Command) -> Result<T, Failure> {
    answer
        .json()
        .map_err(|error| Failure::failed(format!("the broker's answer cannot be read: {error}")))
}

#[cfg(test)]
mod tests;
