//! What all logs of a process share: its certificate, its users, its own keys and some bounds.

use std::sync::Arc;
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use futures::future::join_all;
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;
use waybill_net::remoting::decisions::DecisionRetries;
use waybill_net::remoting::{SigningTransport, Transport};
use waybill_net::tls::Acceptor;
use waybill_ops::access::remoting::Credentials;
use waybill_ops::access::{Access, ManagedUsers};
use waybill_ops::config::sidecar::addresses;
use waybill_ops::config::{Invalid, Live};
use waybill_ops::logs::LogLimiter;
use waybill_ops::unread::UnreadRejections;
use waybill_protocol::internal::logs::LogMemory;
use waybill_protocol::remoting::codes::{own, response};
use waybill_protocol::remoting::{Command, UNLESS_TAG};

use crate::config::{self, BrokerConfig, EffectiveConfig};
use crate::limits::{CLUSTER_CALL_TIMEOUT, FORWARDED_DECISIONS_MAX, REQUESTS_PER_CONNECTION_MAX};

/// Interval between checks for a new certificate.
const CERTIFICATE_INTERVAL: Duration = Duration::from_secs(1);
/// Interval between requests for the users of the other brokers.
const USERS_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Clone)]
pub(crate) struct Gate {
    pub(crate) config: EffectiveConfig,
    pub(crate) tls: Option<Acceptor>,
    pub(crate) access: Access,
    pub(crate) unread: UnreadRejections,
    pub(crate) decision_retries: Arc<DecisionRetries>,
    /// One permit per decision on its way to another broker. A burst waits for them, and the bound
    /// on a connection's requests then slows its sender down.
    pub(crate) decision_calls: Arc<Semaphore>,
    /// The logs that the operator remembered when the process started.
    pub(crate) known_logs: Arc<LogMemory>,
    credentials: Option<Arc<Live<Credentials>>>,
    refusals: Arc<Mutex<LogLimiter>>,
    /// Cancelled once the other brokers have been asked for their users.
    first_fetch: CancellationToken,
}

fn invalid<E: ToString>(key: &'static str) -> impl Fn(E) -> Invalid {
    move |error| Invalid::new(key, error.to_string())
}

impl Gate {
    pub(crate) fn load(config: BrokerConfig) -> Result<Self, Invalid> {
        let config: EffectiveConfig = Arc::new(ArcSwap::from_pointee(config));
        let now = config.load_full();
        Ok(Self {
            tls: config::tls_acceptor(&now).map_err(invalid("tlsServerCertPath"))?,
            access: config::access(Arc::clone(&config)).map_err(invalid("usersFilePath"))?,
            credentials: config::credentials(&now).map_err(invalid("brokerCredentialsPath"))?,
            unread: UnreadRejections::default(),
            decision_retries: Arc::new(DecisionRetries::new(REQUESTS_PER_CONNECTION_MAX)),
            decision_calls: Arc::new(Semaphore::new(FORWARDED_DECISIONS_MAX)),
            refusals: Arc::default(),
            known_logs: Arc::default(),
            first_fetch: CancellationToken::new(),
            config,
        })
    }

    /// Returns connections to other brokers, with a limit of their own on requests in flight.
    pub(crate) fn connect(&self) -> Result<Arc<dyn Transport>, Invalid> {
        let transport = config::cluster_transport(Arc::clone(&self.config))
            .map_err(invalid("tlsClientTrustCertPath"))?;
        Ok(SigningTransport::optional(transport, self.credentials.clone()))
    }

    /// Merges the users that tools manage at the other brokers, as far as those respond.
    pub(crate) async fn fetch_users(&self, transport: &dyn Transport) {
        let config = self.config.load_full();
        let mut others = addresses(&config.cluster_brokers);
        others.extend(config.peers().into_iter().map(|(_, address)| address.to_owned()));
        others.sort_unstable();
        others.dedup();
        join_all(others.iter().map(|address| self.fetch_users_of(transport, address))).await;
    }

    async fn fetch_users_of(&self, transport: &dyn Transport, address: &str) {
        let mut request = Command::request(own::GET_MANAGED_USERS);
        request.ext.set(UNLESS_TAG, self.access.managed().tag());
        let Ok(answer) = transport.call(address, request, CLUSTER_CALL_TIMEOUT).await else {
            return;
        };
        if answer.code == response::NO_PERMISSION
            && self.refusals.lock().record(Instant::now()).is_some()
        {
            tracing::warn!(
                address,
                "cannot read another broker's users, so those deleted there stay valid here: \
                 brokerCredentialsPath must name a super user"
            );
        }
        if answer.code == response::SUCCESS && !answer.body.is_empty() {
            match ManagedUsers::decode(&answer.body) {
                Ok(users) => self.access.update_managed(|known| known.merged(&users)),
                Err(error) => tracing::warn!(address, "{error}"),
            }
        }
    }

    /// Holds a managed user's request at the start, because the log may have missed a deletion.
    ///
    /// The file's users pass, so brokers that start together can answer each other.
    pub(crate) async fn wait_for_users(&self, request: &Command) {
        if !self.first_fetch.is_cancelled() && self.access.names_managed_user(request) {
            let waiting = tokio::time::timeout(CLUSTER_CALL_TIMEOUT, self.first_fetch.cancelled());
            // Boxed, so that this rare wait does not enlarge every request's future.
            Box::pin(waiting).await.unwrap_or_default();
        }
    }

    async fn follow_users(self, transport: Arc<dyn Transport>) {
        loop {
            self.fetch_users(&*transport).await;
            self.first_fetch.cancel();
            tokio::time::sleep(USERS_INTERVAL).await;
        }
    }

    /// Reloads the files and follows the users of the other brokers, until `stop`.
    pub(crate) fn watch(&self, stop: &CancellationToken) {
        if let Some(tls) = self.tls.clone() {
            tokio::spawn(tls.watch(CERTIFICATE_INTERVAL, stop.clone()));
        }
        tokio::spawn(self.access.clone().watch(stop.clone()));
        if self.access.is_enabled() {
            match self.connect() {
                Ok(transport) => {
                    let following = self.clone().follow_users(transport);
                    tokio::spawn(stop.clone().run_until_cancelled_owned(following));
                }
                Err(Invalid { key, reason }) => {
                    tracing::error!(key, "cannot follow the users of other brokers: {reason}");
                    self.first_fetch.cancel();
                }
            }
        }
        if let Some(credentials) = self.credentials.clone() {
            tokio::spawn(credentials.watch(stop.clone()));
        }
    }
}
