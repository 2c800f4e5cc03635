//! `waybill console`: web pages over one or more brokers.
//!
//! Pages are rendered on the server and work without script. `server` accepts requests, `access`
//! admits them, `pages` read, and `actions` write by running the commands that they show.

mod access;
mod actions;
mod arguments;
mod base_path;
mod functions;
mod job_search;
mod job_source;
mod layout;
mod pages;
mod plot;
mod problem;
mod queue_set;
mod server;
mod visit;
mod widgets;

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::net::TcpListener;
use tokio::sync::{Notify, Semaphore};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use waybill_net::listen::listen;
use waybill_net::tls::{Acceptor, CertificateSource};
use waybill_ops::access::Users;
use waybill_ops::address::to_listen_on;
use waybill_ops::config::Live;
use waybill_ops::logs::{self, LogFormat};
use waybill_ops::signal::shutdown_requested;

pub(crate) use self::base_path::BasePath;
use self::functions::FunctionSampler;
use self::functions::history::FunctionHistory;
use crate::address::reachable;
use crate::failure::Failure;
use crate::monitor::{Brokers, Cluster, FIRST_INTERVAL, Monitor, pace};
use crate::output::{self, Format};

const DEFAULT_ADDRESS: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 8090);
const SAMPLE_INTERVAL: Duration = Duration::from_secs(5);
const CERTIFICATE_INTERVAL: Duration = Duration::from_secs(5);
/// Pages rendered at once, which bounds the load on brokers and the memory for bodies.
const RENDERS_MAX: usize = 8;

#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  waybill console
  waybill console --broker broker-0:10911 --broker broker-1:10911
  waybill console --listen 0.0.0.0:8090 --users-file users.yaml --tls-cert tls.crt --tls-key tls.key

The console runs until Ctrl-C or SIGTERM. `waybill standalone` includes one.")]
pub(crate) struct Args {
    /// Address for browsers; by default 127.0.0.1:8090, or a free port if that is taken
    #[arg(long, value_name = "IP:PORT", value_parser = to_listen_on)]
    listen: Option<SocketAddr>,
    /// The path below which a proxy serves the console, such as /waybill; by default that of the
    /// header X-Forwarded-Prefix
    #[arg(long, value_name = "PATH", value_parser = BasePath::parse)]
    base_path: Option<BasePath>,
    #[command(flatten)]
    brokers: Brokers,
    /// The sidecars' users file, reloaded when it changes; required beyond loopback
    #[arg(long, value_name = "FILE")]
    users_file: Option<PathBuf>,
    /// Serve HTTPS with the certificate chain in this PEM file, reloaded when it changes
    #[arg(long, value_name = "FILE", requires = "tls_key")]
    tls_cert: Option<PathBuf>,
    /// PEM file with the certificate's private key
    #[arg(long, value_name = "FILE", requires = "tls_cert")]
    tls_key: Option<PathBuf>,
    /// Format of the log on standard error: text or json
    #[arg(long, value_name = "FORMAT", default_value_t = LogFormat::Text)]
    log_format: LogFormat,
}

impl Args {
    pub(crate) async fn run(self, format: Format) -> Result<(), Failure> {
        logs::init(self.log_format, "info");
        let certificate = self
            .tls_cert
            .zip(self.tls_key)
            .map(|(certificate, key)| CertificateSource::Files { certificate, key });
        let options = Options {
            listen: self.listen,
            base_path: self.base_path.unwrap_or_default(),
            users_file: self.users_file,
            endpoint: None,
            certificate,
        };
        let console = Console::bind(self.brokers.into(), options)?;
        let (asked_to_stop, stop) = (shutdown_requested(), CancellationToken::new());
        output::write(&match format {
            Format::Text => format!("The console is at {}; Ctrl-C stops it.\n", console.url()),
            Format::Json => format!("{}\n", serde_json::json!({"console": console.url()})),
        })?;
        tokio::join!(console.serve(stop.clone()), async {
            asked_to_stop.await;
            stop.cancel();
        });
        Ok(())
    }
}

pub(crate) struct Options {
    pub(crate) listen: Option<SocketAddr>,
    pub(crate) base_path: BasePath,
    pub(crate) users_file: Option<PathBuf>,
    /// The address for clients, if known. It appears in commands.
    pub(crate) endpoint: Option<String>,
    pub(crate) certificate: Option<CertificateSource>,
}

/// The state that all requests share.
struct State {
    monitor: Monitor,
    functions: Mutex<FunctionHistory>,
    arguments: arguments::ArgumentCache,
    base_path: BasePath,
    /// Requests an early sample, after an action.
    resample: Notify,
    users: Option<Arc<Live<Users>>>,
    endpoint: Option<String>,
    sign_ins: waybill_ops::access::Throttle,
    tickets: actions::Tickets,
    renders: Semaphore,
}

/// A console that is bound to its port.
pub(crate) struct Console {
    listener: TcpListener,
    address: SocketAddr,
    tls: Option<Acceptor>,
    state: Arc<State>,
}

impl Console {
    pub(crate) fn bind(cluster: Cluster, options: Options) -> Result<Self, Failure> {
        let is_exposed = options.listen.is_some_and(|address| !address.ip().is_loopback());
        if is_exposed && options.users_file.is_none() {
            return Err(Failure::usage("a console beyond loopback needs users")
                .hint("--users-file; for standalone, authenticationEnabled in --sidecar-config"));
        }
        if is_exposed && options.certificate.is_none() {
            tracing::warn!("the console receives secret keys in plain text; put it behind TLS");
        }
        let users =
            options.users_file.map(|file| Live::load_adjusted(file, Users::index).map(Arc::new));
        let users = users.transpose().map_err(|error| Failure::config(error.to_string()))?;
        let tls = options.certificate.map(|source| Acceptor::new(source, &[b"http/1.1"]));
        let tls = tls.transpose().map_err(|error| Failure::config(error.to_string()))?;
        let failed = |error: std::io::Error| {
            Failure::failed(error.to_string())
                .hint("another address for the console; port 0 picks a free one")
        };
        let listener = match options.listen {
            Some(address) => listen(address),
            None => listen(DEFAULT_ADDRESS)
                .or_else(|_taken| listen(SocketAddr::new(DEFAULT_ADDRESS.ip(), 0))),
        };
        let listener = listener.map_err(failed)?;
        let state = Arc::new(State {
            monitor: Monitor::new(cluster),
            functions: Mutex::default(),
            arguments: arguments::ArgumentCache::default(),
            base_path: options.base_path,
            resample: Notify::new(),
            users,
            endpoint: options.endpoint,
            sign_ins: waybill_ops::access::Throttle::default(),
            tickets: actions::Tickets::default(),
            renders: Semaphore::new(RENDERS_MAX),
        });
        Ok(Self { address: listener.local_addr().map_err(failed)?, listener, tls, state })
    }

    pub(crate) fn url(&self) -> String {
        let scheme = if self.tls.is_some() { "https" } else { "http" };
        format!("{scheme}://{}{}", reachable(self.address), self.state.base_path.as_str())
    }

    /// Serves until `stop`, then lets running actions finish.
    pub(crate) async fn serve(self, stop: CancellationToken) {
        if let Some(users) = self.state.users.clone() {
            tokio::spawn(users.watch(stop.clone()));
        }
        if let Some(tls) = self.tls.clone() {
            tokio::spawn(tls.watch(CERTIFICATE_INTERVAL, stop.clone()));
        }
        tokio::spawn(stop.clone().run_until_cancelled_owned(sample(Arc::clone(&self.state))));
        server::serve(self.listener, self.tls, &self.state, &stop).await;
        self.state.tickets.drain().await;
    }
}

async fn sample(state: Arc<State>) {
    let mut functions = FunctionSampler::default();
    state.monitor.sample().await;
    functions.sample(&state).await;
    loop {
        // Rates need some time between samples, however many actions there are.
        sleep(FIRST_INTERVAL).await;
        let pause = pace(SAMPLE_INTERVAL, state.monitor.sample().await) - FIRST_INTERVAL;
        functions.sample(&state).await;
        let _elapsed = timeout(pause, state.resample.notified()).await;
    }
}
