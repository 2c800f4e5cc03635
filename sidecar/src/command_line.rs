//! Parses the command line and starts the sidecar.

use std::{
    env,
    io::Write,
    net::{IpAddr, SocketAddr},
    path::PathBuf,
    process::ExitCode,
    sync::Arc,
};

use clap::Parser;
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;
use waybill_net::listen::listen;
use waybill_ops::{
    address::to_listen_on,
    clock::SystemClock,
    config::{Live, Validate},
    logs::LogFormat,
    signal::shutdown_requested,
};
use waybill_sidecar::{
    App, BuildError, Listeners,
    backend::{RemoteTransport, SigningTransport, Transport, remote_options, tls_provider},
    config::Config,
    drain_socket,
};

use crate::orphan::{self, OrphanTransport};

const EXIT_CODES: &str = "\
Example:
  waybill-sidecar --namesrv-addr broker-0.brokers:10911 --listen '[::]:8081'

Exit codes:
  0   stopped on request
  1   external failure, such as a port in use
  2   wrong usage
  64  the configuration cannot be used";

/// The environment variable that Apache's proxy and clients also read.
const NAMESRV_ADDR: &str = "NAMESRV_ADDR";

/// The gRPC endpoint for RocketMQ 5 clients, in front of Waybill or Apache RocketMQ brokers.
///
/// TLS and plaintext are served on the same port. The configuration file is reloaded when it
/// changes. On SIGTERM or Ctrl-C the sidecar finishes the calls in progress and exits.
#[derive(Debug, Parser)]
#[command(name = "waybill-sidecar", version, after_help = EXIT_CODES)]
pub(crate) struct CommandLine {
    /// YAML configuration file; docs/configuration-sidecar.md lists the keys.
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Name servers or Waybill brokers as host:port or [IPv6]:port, separated by `;` or `,`.
    /// Overrides namesrvAddr in the file; the environment variable NAMESRV_ADDR is used when
    /// neither is given.
    #[arg(long, value_name = "ADDRESSES", value_parser = addresses)]
    namesrv_addr: Option<String>,
    /// Address for clients, such as [::]:8081. Overrides grpcServerHost and grpcServerPort in the
    /// file.
    #[arg(long, value_name = "IP:PORT", value_parser = to_listen_on)]
    listen: Option<SocketAddr>,
    /// Address for health checks, metrics and the effective configuration, such as [::]:8082.
    /// Overrides adminServerHost and adminServerPort in the file.
    #[arg(long, value_name = "IP:PORT", value_parser = to_listen_on)]
    admin_listen: Option<SocketAddr>,
    /// Jobs that each push or POP consumer runs at once, or 0 if that is unknown. Overrides
    /// consumerConcurrency in the file.
    #[arg(long, value_name = "N")]
    consumer_concurrency: Option<u16>,
    /// Log format: text or json.
    #[arg(long, value_name = "FORMAT", default_value_t = LogFormat::Text)]
    pub(crate) log_format: LogFormat,
    /// Tells the running sidecar to deliver no more messages, and exits. That sidecar keeps
    /// renewing leases. Both processes need the same name in WAYBILL_DRAIN_SOCKET.
    #[arg(long)]
    stop_deliveries: bool,
    /// Prints docs/configuration-sidecar.md and exits.
    #[arg(long)]
    pub(crate) print_config_docs: bool,
}

/// Validates `--namesrv-addr` by the same rule as namesrvAddr in the file.
fn addresses(text: &str) -> Result<String, String> {
    let allowed =
        Config::keys().into_iter().find(|key| key.name == "namesrvAddr").map(|key| key.allowed);
    match allowed {
        Some(allowed) if !allowed.accepts(&text.into()) => Err(format!("use {allowed}")),
        _allowed => Ok(text.to_owned()),
    }
}

/// A startup failure.
pub(crate) enum Failure {
    /// The configuration is invalid and must be corrected.
    Config(String),
    /// Any other failure.
    Other(String),
}

/// Runs until a signal.
pub(crate) async fn start(command_line: &CommandLine) -> Result<(), Failure> {
    let socket = env::var(drain_socket::VARIABLE).ok().filter(|name| !name.is_empty());
    if command_line.stop_deliveries {
        return stop_deliveries(socket).await;
    }
    let config = Arc::new(command_line.read_config()?);
    let now = config.get();
    waybill_ops::budget::limit_process(waybill_sidecar::limits::memory_budget)
        .map_err(Failure::Config)?;
    let grpc = bind(&now.grpc_server_host, now.grpc_server_port, "grpcServerPort or --listen")?;
    let admin =
        bind(&now.admin_server_host, admin_port(&now), "adminServerPort or --admin-listen")?;
    if let Ok(address) = grpc.local_addr() {
        waybill_ops::access::warn_if_open(address, now.authentication_enabled);
    }
    let stop = CancellationToken::new();
    let mut transport = transport(&config, &stop)?;
    let injected = env::var(orphan::VARIABLE).ok().map(|service| {
        let wrapper = Arc::new(OrphanTransport::new(Arc::clone(&transport)));
        transport = wrapper.clone();
        (wrapper, service)
    });
    let listeners = Listeners { grpc, admin: Some(admin) };
    let mut app = App::build(config, transport, Arc::new(SystemClock::new()), listeners)
        .await
        .map_err(|error| match error {
            BuildError::Certificate(error) => {
                Failure::Config(format!("{error}; see tlsCertPath and tlsKeyPath"))
            }
            BuildError::Users(error) => Failure::Config(format!("{error}; see usersFilePath")),
            error => Failure::Other(error.to_string()),
        })?;
    if let Some((wrapper, service)) = injected {
        app.share_pod_with_clients();
        tokio::spawn(wrapper.watch(service, app.deliveries()));
    }
    // A sandbox may lack such sockets, which is no reason to leave the pod without messaging.
    if let Some(Err(error)) = socket.map(|name| drain_socket::listen(&name, app.deliveries())) {
        let variable = drain_socket::VARIABLE;
        tracing::warn!(%error, "cannot listen on {variable}; deliveries stop only at shutdown");
    }
    if env::var(drain_socket::ANNOUNCE_VARIABLE).is_ok_and(|value| value == "true") {
        let (deliveries, deleted) = (app.deliveries(), app.pod_deleted());
        tokio::spawn(drain_socket::announce_deletion(deliveries, stop.clone(), deleted));
    }
    // Install the signal handler first: a signal may arrive as soon as the sidecar serves.
    let asked_to_stop = shutdown_requested();
    let running = tokio::spawn(app.run(stop.clone()));
    asked_to_stop.await;
    stop.cancel();
    running.await.map(|_ended| ()).map_err(|error| Failure::Other(error.to_string()))
}

async fn stop_deliveries(socket: Option<String>) -> Result<(), Failure> {
    let variable = drain_socket::VARIABLE;
    let name = socket.ok_or_else(|| {
        Failure::Config(format!("{variable} is not set; give it the running sidecar's value"))
    })?;
    drain_socket::request(&name)
        .await
        .map_err(|error| Failure::Other(format!("no sidecar answers on {variable}: {error}")))
}

/// Returns the admin port. RocketMQ's proxy has none, so its files may use the default for clients.
fn admin_port(config: &Config) -> i64 {
    let port = config.admin_server_port;
    let is_taken = [config.grpc_server_port, config.remoting_listen_port].contains(&port);
    if is_taken && port == Config::default().admin_server_port {
        tracing::warn!(
            "clients use port {port}, so the admin port is a free one; set adminServerPort"
        );
        return 0;
    }
    port
}

/// Builds the transport to the brokers.
fn transport(
    live: &Arc<Live<Config>>,
    stop: &CancellationToken,
) -> Result<Arc<dyn Transport>, Failure> {
    let config = live.get();
    let tls = tls_provider(Arc::clone(live));
    match tls() {
        Err(error) => return Err(Failure::Config(format!("{error}; see tlsClientTrustCertPath"))),
        Ok(Some(_)) if config.tls_client_trust_cert_path.is_empty() => {
            tracing::warn!(
                "TLS certificates of brokers are not verified: tlsClientTrustCertPath is not set"
            );
        }
        Ok(_) => {}
    }
    let remote = Arc::new(RemoteTransport::new(remote_options(&config)).with_tls(tls));
    if config.broker_credentials_path.is_empty() {
        return Ok(remote);
    }
    match SigningTransport::new(remote, &config.broker_credentials_path, stop.clone()) {
        Ok(signing) => Ok(Arc::new(signing)),
        Err(error) => Err(Failure::Config(format!("{error}; see brokerCredentialsPath"))),
    }
}

impl CommandLine {
    /// Loads the configuration file, if any, and applies the command line on top.
    fn read_config(&self) -> Result<Live<Config>, Failure> {
        let overrides = self.overrides();
        let Some(path) = &self.config else {
            let mut config = Config::default();
            overrides(&mut config);
            return match config.validate() {
                Ok(()) => Ok(Live::fixed(config)),
                Err(invalid) => Err(Failure::Config(format!(
                    "{}: {}{}",
                    invalid.key,
                    invalid.reason,
                    hint(&invalid.key)
                ))),
            };
        };
        Live::load_adjusted(path, overrides).map_err(|error| {
            Failure::Config(format!("{error}{}", hint(error.key().unwrap_or_default())))
        })
    }

    fn overrides(&self) -> impl Fn(&mut Config) + Send + Sync + 'static {
        let (namesrv_addr, listen, admin) =
            (self.namesrv_addr.clone(), self.listen, self.admin_listen);
        let from_environment = env::var(NAMESRV_ADDR).unwrap_or_default();
        let concurrency = self.consumer_concurrency;
        move |config| {
            if let Some(number) = concurrency {
                config.consumer_concurrency = number.into();
            }
            if let Some(addresses) = &namesrv_addr {
                config.namesrv_addr.clone_from(addresses);
            } else if config.namesrv_addr.is_empty() {
                config.namesrv_addr.clone_from(&from_environment);
            }
            if let Some(address) = listen {
                config.grpc_server_host = address.ip().to_string();
                config.grpc_server_port = address.port().into();
            }
            if let Some(address) = admin {
                config.admin_server_host = address.ip().to_string();
                config.admin_server_port = address.port().into();
            }
        }
    }
}

/// Returns advice to append to the error for an invalid key.
fn hint(key: &str) -> &'static str {
    if key == "namesrvAddr" {
        "; give the addresses of the name servers or brokers, for example: waybill-sidecar \
         --namesrv-addr 127.0.0.1:9876"
    } else {
        "; docs/configuration-sidecar.md lists all keys"
    }
}

/// Binds a listener. The host and port were validated with the configuration.
fn bind(host: &str, port: i64, setting: &str) -> Result<TcpListener, Failure> {
    let ip: IpAddr = host.parse().map_err(|error| Failure::Config(format!("{host}: {error}")))?;
    let port = u16::try_from(port).map_err(|error| Failure::Config(format!("{port}: {error}")))?;
    listen(SocketAddr::new(ip, port))
        .map_err(|error| Failure::Other(format!("{error}; choose another with {setting}")))
}

/// Writes to standard output, ignoring a broken pipe.
pub(crate) fn print(text: &str) -> ExitCode {
    match std::io::stdout().write_all(text.as_bytes()) {
        Err(error) if error.kind() != std::io::ErrorKind::BrokenPipe => ExitCode::FAILURE,
        _ => ExitCode::SUCCESS,
    }
}
