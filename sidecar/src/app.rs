//! Assembles and runs the whole sidecar.

use std::{io, net::SocketAddr, sync::Arc, time::Duration};

use futures::{FutureExt, future::BoxFuture};
use parking_lot::Mutex;
use prometheus_client::registry::Registry;
use tokio::{
    net::TcpListener,
    time::{Instant, sleep, timeout, timeout_at},
};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use waybill_net::tls::{CertificateError, CertificateSource};
use waybill_ops::{
    admin::Admin,
    budget::{CONNECTIONS, WAITS},
    clock::Clock,
    config::{ConfigError, Live},
};

use crate::{
    access::Access,
    backend::{BackendMetrics, MessageService, Transport, UserFollower, Voucher},
    clients::Sessions,
    config::{Config, ShutdownPolicy, effective, report_changes},
    effective_config::with_groups,
    grpc::{self, GrpcServices, TransactionChecks},
    http,
    messaging::{Messaging, Metrics, ServiceParts},
    readiness::{Readiness, check_worker},
    receipts::{DrainPolicy, Policy, Receipts},
    remoting::{self, RemotingPort},
    serve::{ClientIo, Limits, ServeMetrics, Tls, incoming},
};

/// Added to the longest poll. After that time, a pop cannot belong to a poll that began before its
/// client left.
const POLL_MARGIN_MS: i64 = 40_000;
/// Time allowed for the server to exit after its connections are closed.
const CUT_TIME: Duration = Duration::from_secs(1);

/// The sidecar's sockets. Port 0 picks a free port, which [`App::grpc_address`] returns.
pub struct Listeners {
    /// Serves clients.
    pub grpc: TcpListener,
    /// Serves probes, metrics and the effective configuration; `None` disables them.
    pub admin: Option<TcpListener>,
}

/// An error from [`App::build`].
#[derive(Debug, thiserror::Error)]
pub enum BuildError {
    /// The certificate cannot be used.
    #[error(transparent)]
    Certificate(#[from] CertificateError),
    /// The users file cannot be used.
    #[error(transparent)]
    Users(#[from] ConfigError),
    /// A listener is broken.
    #[error("cannot listen: {0}")]
    Listen(#[from] io::Error),
    /// The gRPC services cannot be built.
    #[error("cannot describe the services: {0}")]
    Services(#[from] tonic_reflection::server::Error),
}

/// The result of a shutdown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ShutdownOutcome {
    /// All calls finished, and every lease was released or left to expire.
    Clean,
    /// The grace period ended before all calls had finished.
    CutShort,
}

/// A sidecar that is ready to run.
///
/// It takes any transport to brokers, so tests and `waybill standalone` run the production code.
pub struct App {
    config: Arc<Live<Config>>,
    started_with: Arc<Config>,
    listeners: Listeners,
    remoting: Option<(TcpListener, RemotingPort)>,
    grpc_address: SocketAddr,
    admin_address: Option<SocketAddr>,
    registry: Arc<Mutex<Registry>>,
    messaging: Arc<Messaging>,
    messages: MessageService,
    receipts: Receipts,
    sessions: Sessions,
    access: Access,
    transaction_checks: TransactionChecks,
    served: GrpcServices,
    serve_metrics: ServeMetrics,
    tls: Tls,
    readiness: Readiness,
    shares_pod: bool,
    /// Stops new deliveries.
    draining: CancellationToken,
    /// Stops long polls, telemetry streams, the accept loop and liveness reports to brokers.
    calls_stop: CancellationToken,
    /// Stops all other tasks once the calls have finished.
    rest_stop: CancellationToken,
}

impl App {
    /// Builds a sidecar. Must be called within a tokio runtime.
    ///
    /// # Errors
    /// The certificate or the users file cannot be used, or a listener is broken.
    pub async fn build(
        config: Arc<Live<Config>>,
        transport: Arc<dyn Transport>,
        clock: Arc<dyn Clock>,
        listeners: Listeners,
    ) -> Result<Self, BuildError> {
        let started_with = config.get();
        let [draining, calls_stop, rest_stop] = std::array::from_fn(|_| CancellationToken::new());
        let tls = tls(&started_with)?;
        let access = Access::new(Arc::clone(&config))?;
        let backend_metrics = BackendMetrics::default();
        let messages = MessageService::new(
            transport,
            Arc::clone(&config),
            Arc::clone(&clock),
            backend_metrics.clone(),
        );
        let receipts =
            Receipts::start(policy(&started_with), Arc::new(messages.clone()), rest_stop.clone());
        let voucher = Arc::new(Voucher::new(messages.clone()));
        let sessions =
            Sessions::new(receipts.clone(), voucher, Arc::clone(&config), Arc::clone(&clock));
        let call_metrics = Metrics::default();
        let messaging = Messaging::new(ServiceParts {
            messages: messages.clone(),
            receipts: receipts.clone(),
            sessions: sessions.clone(),
            access: access.clone(),
            config: Arc::clone(&config),
            clock,
            metrics: call_metrics.clone(),
            draining: draining.clone(),
            stop: calls_stop.clone(),
        });
        let transaction_checks =
            TransactionChecks::new(messages.clone(), sessions.clone(), call_metrics.clone());
        let mut served = grpc::router(Arc::clone(&messaging), &started_with).await?;
        served.router.serve_other_calls(http::handler(Arc::clone(&messaging)));
        let serve_metrics = ServeMetrics::default();
        let mut registry = Registry::default();
        backend_metrics.register(&mut registry);
        call_metrics.register(&mut registry);
        access.register(&mut registry);
        receipts.register_metrics(&mut registry);
        serve_metrics.register(&mut registry);
        config.register(&mut registry);
        let remoting = match remoting::bind(&started_with)? {
            Some(listener) => Some((listener, RemotingPort::new(Arc::clone(&messaging))?)),
            None => None,
        };
        let grpc_address = listeners.grpc.local_addr()?;
        let admin_address = listeners.admin.as_ref().map(TcpListener::local_addr).transpose()?;
        Ok(Self {
            config,
            started_with,
            listeners,
            remoting,
            grpc_address,
            admin_address,
            registry: Arc::new(Mutex::new(registry)),
            messaging,
            messages,
            receipts,
            sessions,
            access,
            transaction_checks,
            served,
            serve_metrics,
            tls,
            readiness: Readiness::default(),
            shares_pod: false,
            draining,
            calls_stop,
            rest_stop,
        })
    }

    /// Returns the address that clients connect to.
    #[must_use]
    pub fn grpc_address(&self) -> SocketAddr {
        self.grpc_address
    }

    /// Returns the address for remoting clients, if `remotingListenPort` is on.
    #[must_use]
    pub fn remoting_address(&self) -> Option<SocketAddr> {
        self.remoting.as_ref().and_then(|(listener, _)| listener.local_addr().ok())
    }

    /// Returns the address of the admin port, if any.
    #[must_use]
    pub fn admin_address(&self) -> Option<SocketAddr> {
        self.admin_address
    }

    /// Returns the token that stops deliveries for good, ahead of a shutdown. Renewals, acks and
    /// sends continue.
    #[must_use]
    pub fn deliveries(&self) -> CancellationToken {
        self.draining.clone()
    }

    /// Returns the token that asks the workers to finish their jobs and exit.
    #[must_use]
    pub fn pod_deleted(&self) -> CancellationToken {
        self.messaging.pod_deleted.clone()
    }

    /// States that the sidecar normally stops after its clients. If a consumer is still connected
    /// then, only the sidecar restarts, so the leases stay whatever `shutdownPolicy` says.
    pub fn share_pod_with_clients(&mut self) {
        self.shares_pod = true;
    }

    /// Returns the core, for a further adapter in the same process.
    #[must_use]
    pub fn messaging(&self) -> Arc<Messaging> {
        Arc::clone(&self.messaging)
    }

    /// Returns the admin endpoints, for a process that shares one admin port among its parts.
    #[must_use]
    pub fn admin(&self) -> Admin {
        let (started_with, live) = (Arc::clone(&self.started_with), Arc::clone(&self.config));
        let (messages, access, readiness) =
            (self.messages.clone(), self.access.clone(), self.readiness.clone());
        let config = move || {
            let mut shown = with_groups(effective(&started_with, &live), &live.get(), &messages);
            if let Some(shown) = shown.as_object_mut() {
                shown.insert("users".to_owned(), access.status());
            }
            shown
        };
        let sessions = self.sessions.clone();
        Admin::new(Arc::clone(&self.registry), move || readiness.check(), config)
            .with_worker_check(Arc::new(move || check_worker(sessions.members())))
    }

    /// Serves until `stop`, then shuts down.
    ///
    /// The sidecar first reports not ready but keeps serving for `shutdownNoticeSeconds`. It then
    /// drains within `grpcShutdownTimeSeconds`: it stops delivering, accepts acks until clients
    /// have no leases left, finishes the open calls and applies `shutdownPolicy` to the remaining
    /// leases.
    pub fn run(self, stop: CancellationToken) -> BoxFuture<'static, ShutdownOutcome> {
        // Unboxed, the whole gRPC server would be compiled again in each crate that runs it.
        Box::pin(self.serve_until(stop))
    }

    async fn serve_until(self, stop: CancellationToken) -> ShutdownOutcome {
        let admin = self.admin();
        let Self { config, started_with, listeners, receipts, served, readiness, .. } = self;
        let (calls_stop, rest_stop) = (self.calls_stop, self.rest_stop);
        let cut = CancellationToken::new();
        WAITS.allow_waits(crate::limits::WAITS);
        let connections = incoming(
            listeners.grpc,
            self.tls.clone(),
            limits(&started_with).shared_in(&CONNECTIONS, &started_with),
            self.serve_metrics,
            calls_stop.clone(),
            cut.clone(),
        );
        let mut background = tokio::task::JoinSet::new();
        if let Some((listener, port)) = self.remoting {
            background.spawn(port.serve(listener, self.tls.clone(), limits(&started_with)));
        }
        background.spawn(Arc::clone(&config).watch(rest_stop.clone()));
        background.spawn(report_changes(
            Arc::clone(&started_with),
            Arc::clone(&config),
            rest_stop.clone(),
        ));
        background.spawn(follow_policy(Arc::clone(&config), receipts.clone(), rest_stop.clone()));
        background.spawn(
            self.tls.watch(millis(started_with.tls_cert_watch_interval_ms), rest_stop.clone()),
        );
        // Stops with the calls: clients whose streams are closed look lost, but are only moving to
        // another sidecar.
        background.spawn(self.sessions.clone().run(calls_stop.clone()));
        let sessions = self.messaging.follow_sessions();
        background.spawn(calls_stop.clone().run_until_cancelled_owned(sessions).map(drop));
        background.spawn(self.transaction_checks.run(calls_stop.clone()));
        if self.access.is_enabled() {
            background.spawn(self.messages.clone().report_wrong_keys(calls_stop.clone()));
        }
        background.spawn(self.access.clone().watch(rest_stop.clone()));
        let following = follow_brokers(readiness.clone(), self.messages.clone(), self.access);
        background.spawn(rest_stop.clone().run_until_cancelled_owned(following).map(drop));
        if let Some(listener) = listeners.admin {
            background.spawn(admin.serve(listener, rest_stop.clone()));
        }
        tracing::info!(address = %self.grpc_address, "serving clients");

        let mut server = tokio::spawn(serve(served, connections, calls_stop.clone()));
        stop.cancelled().await;
        readiness.draining();
        let notice = Duration::from_secs(config.get().shutdown_notice_seconds.unsigned_abs());
        if !notice.is_zero() {
            tracing::info!(notice_s = notice.as_secs(), "stopping");
            sleep(notice).await;
        }
        tracing::info!("draining");
        self.draining.cancel();
        let grace = Duration::from_secs(config.get().grpc_shutdown_time_seconds.unsigned_abs());
        let deadline = Instant::now() + grace;
        let for_clients = grace * 3 / 4;
        // The last quarter is too short for a slow disk. Its calls time out, and are not cut off.
        let hurry = sleep(for_clients).map(move |()| self.messages.end_extra_waits());
        background.spawn(rest_stop.clone().run_until_cancelled_owned(hurry).map(drop));
        receipts.wait_for_clients(for_clients).await;
        let restarts = self.shares_pod && self.sessions.has_connected_consumer();
        calls_stop.cancel();
        let finished = timeout_at(deadline, &mut server).await.is_ok();
        if !finished {
            cut.cancel();
            // Calls end at once without their connections, and their results do not matter.
            let _ = timeout(CUT_TIME, server).await;
        }
        let left = deadline.saturating_duration_since(Instant::now());
        let policy = match config.get().shutdown_policy {
            ShutdownPolicy::Release if !restarts => DrainPolicy::Release,
            ShutdownPolicy::Release | ShutdownPolicy::Leave => DrainPolicy::LeaveToLease,
        };
        let report = receipts.drain(policy, left).await;
        tracing::info!(calls_finished = finished, ?report, "drained");
        rest_stop.cancel();
        while background.join_next().await.is_some() {}
        if finished { ShutdownOutcome::Clean } else { ShutdownOutcome::CutShort }
    }
}

/// Makes the sidecar ready, and then follows the users that tools manage.
async fn follow_brokers(readiness: Readiness, messages: MessageService, access: Access) {
    let users = UserFollower::new(messages.clone(), access);
    readiness.find_brokers(messages, &users).await;
    users.follow().await;
}

/// Serves until `stop`, then finishes the calls in progress.
async fn serve(
    served: GrpcServices,
    connections: ReceiverStream<io::Result<ClientIo>>,
    stop: CancellationToken,
) {
    let GrpcServices { router, health } = served;
    let stopping = stop.clone();
    tokio::spawn(async move {
        stopping.cancelled().await;
        health.set_service_status("", tonic_health::ServingStatus::NotServing).await;
        health.set_service_status(grpc::SERVICE, tonic_health::ServingStatus::NotServing).await;
    });
    router.serve(connections, stop).await;
}

fn tls(config: &Config) -> Result<Tls, CertificateError> {
    match (config.tls_cert_path.is_empty(), config.tls_test_mode_enable) {
        (true, false) => Ok(Tls::off()),
        (true, true) => Tls::new(CertificateSource::SelfSigned),
        (false, _) => Tls::new(CertificateSource::Files {
            certificate: config.tls_cert_path.clone().into(),
            key: config.tls_key_path.clone().into(),
        }),
    }
}

fn limits(config: &Config) -> Limits {
    Limits {
        connections: usize::try_from(config.grpc_max_connections).unwrap_or(1),
        handshakes: usize::try_from(config.tls_max_concurrent_handshakes).unwrap_or(1),
        handshake_timeout: millis(config.tls_handshake_timeout_ms),
        proxy_protocol: config.proxy_protocol_enable,
    }
}

/// Derives the receipt manager's policy from the configuration.
fn policy(config: &Config) -> Policy {
    Policy {
        renew_ahead_ms: config.renew_ahead_time_ms,
        renew_max_time_ms: config.renew_max_time_ms,
        max_renew_retry_times: u32::try_from(config.max_renew_retry_times).unwrap_or_default(),
        clear_invisible_ms: config.invisible_time_ms_when_clear,
        remember_gone_ms: config.grpc_client_consumer_max_long_polling_timeout_ms + POLL_MARGIN_MS,
        max_handles: u32::try_from(config.receipt_handle_max_num).unwrap_or(1),
        max_handles_per_client: u32::try_from(config.receipt_handle_max_num_per_client)
            .unwrap_or(1),
        max_batch: usize::try_from(config.batch_change_invisible_time_max_num).unwrap_or(1),
        // Only a safety net: the backend times out earlier and reports a result for each handle.
        request_timeout_ms: config.backend_connect_timeout_ms
            + 2 * config.backend_request_timeout_ms,
        ..Policy::default()
    }
}

/// Forwards configuration changes to the receipt manager.
async fn follow_policy(config: Arc<Live<Config>>, receipts: Receipts, stop: CancellationToken) {
    let mut generations = config.subscribe();
    loop {
        tokio::select! {
            () = stop.cancelled() => return,
            changed = generations.changed() => if changed.is_err() { return },
        }
        receipts.set_policy(policy(&config.get()));
    }
}

fn millis(value: i64) -> Duration {
    Duration::from_millis(u64::try_from(value).unwrap_or_default())
}
