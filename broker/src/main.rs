//! The broker as a process: read the configuration, start, wait for a signal, drain.

#![forbid(unsafe_code)]

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;

use clap::{CommandFactory, Parser};
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;
use tracing::{error, info};
use waybill_broker::server::Ports;
use waybill_broker::takeover::{self, HostError};
use waybill_broker::{BrokerConfig, FlushDiskType, Node, OpenError};
use waybill_net::listen::listen;
use waybill_ops::address::to_listen_on;
use waybill_ops::config::broker::usual_ports_requested;
use waybill_ops::config::{self, ConfigError, Invalid, Live, Validate};
use waybill_ops::logs::{self, LogFormat};
use waybill_ops::signal;
use waybill_protocol::internal::logs::{KNOWN_LOGS_FILE, LogMemory};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// The hint appended to configuration errors.
const KEYS: &str = "docs/configuration-broker.md lists all keys";

/// Exit status for an invalid configuration.
const BAD_CONFIG: u8 = 64;

const EXIT_CODES: &str = "\
Example:
  waybill-broker --store /var/lib/waybill --listen '[::]:10911' --host broker-0.brokers

Exit codes:
  0   stopped on request
  1   runtime failure, such as a port in use or a store that cannot be opened
  2   wrong usage
  64  the configuration or its object store cannot be used";

/// Waybill broker: stores messages and delivers them under leases.
#[derive(Debug, Parser)]
#[command(version, about, after_help = EXIT_CODES)]
struct Args {
    /// Configuration file: YAML or JSON with RocketMQ's key names (see
    /// docs/configuration-broker.md), or a RocketMQ broker.conf
    #[arg(long, short)]
    config: Option<PathBuf>,
    /// Directory of the store
    #[arg(long)]
    store: Option<PathBuf>,
    /// Address and port of the remoting listener; port 0 picks a free one
    #[arg(long, value_name = "IP:PORT", value_parser = to_listen_on)]
    listen: Option<SocketAddr>,
    /// Also listen on 9876 and on the remoting port minus 2, as Apache's servers do, unless the
    /// file sets namesrvListenPort or vipChannelEnabled. WAYBILL_USUAL_PORTS=true does the same
    #[arg(long)]
    usual_ports: bool,
    /// Address and port of /healthz, /readyz, /metrics and /config
    #[arg(long, value_name = "IP:PORT", value_parser = to_listen_on)]
    admin_listen: Option<SocketAddr>,
    /// Host name advertised to clients
    #[arg(long)]
    host: Option<String>,
    /// Name of this broker
    #[arg(long)]
    name: Option<String>,
    /// When to confirm writes: sync (once on disk) or async (once passed to the operating system)
    #[arg(long, value_parser = ["sync", "async"])]
    flush: Option<String>,
    /// Move the log from its object store back into the directory of the store, and exit
    #[arg(long)]
    move_out: bool,
    /// Log lines as text or json
    #[arg(long, default_value_t)]
    log_format: LogFormat,
}

fn main() -> ExitCode {
    let args = Args::parse();
    logs::init(args.log_format, "info");
    let moves_out = args.move_out;
    let known_logs = args.config.as_deref().map(read_known_logs).unwrap_or_default();
    let file = match read_config(args) {
        Ok(file) => Arc::new(file),
        Err(reason) => {
            error!("{reason}");
            return ExitCode::from(BAD_CONFIG);
        }
    };
    if let Some(reason) = file.get().foreign_store_error() {
        error!("{reason}");
        return ExitCode::from(BAD_CONFIG);
    }
    if let Err(reason) = waybill_ops::budget::limit_process(waybill_broker::limits::memory_budget) {
        error!("{reason}");
        return ExitCode::from(BAD_CONFIG);
    }
    let runtime = match waybill_ops::runtime::build() {
        Ok(runtime) => runtime,
        Err(error) => {
            error!(%error, "the runtime could not be started");
            return ExitCode::FAILURE;
        }
    };
    let ended = match moves_out {
        true => runtime.block_on(move_out(&file.get())).map(|()| ExitCode::SUCCESS),
        false => runtime.block_on(run(file, known_logs)),
    };
    // Do not wait for a store that is still opening.
    runtime.shutdown_background();
    match ended {
        Ok(code) => code,
        Err(HostError::Unusable(reason)) => {
            error!("{reason}; see docs/object-store.md");
            ExitCode::from(BAD_CONFIG)
        }
        Err(reason) => {
            error!("{reason}");
            ExitCode::FAILURE
        }
    }
}

fn read_config(args: Args) -> Result<Live<BrokerConfig>, String> {
    let with_hint = |error: ConfigError| format!("{error}; {KEYS}");
    let mut config = match &args.config {
        None => BrokerConfig::default(),
        Some(path) => config::read::<BrokerConfig>(path).map_err(with_hint)?,
    };
    overlay(&args, &mut config);
    // The file and defaults were valid, so any error comes from the command line.
    if let Err(invalid) = config.validate() {
        let reason = format!("{} {}", invalid.key, invalid.reason);
        Args::command().error(clap::error::ErrorKind::ValueValidation, reason).exit()
    }
    let usual_ports = args.usual_ports || usual_ports_requested()?;
    let Some(path) = args.config.clone() else {
        if usual_ports {
            config.default_to_usual_ports(&|_| false);
        }
        return Ok(Live::fixed(config));
    };
    let loaded = Live::load_with_defaults(path, Vec::new(), move |config, is_set| {
        overlay(&args, config);
        if usual_ports {
            config.default_to_usual_ports(is_set);
        }
    });
    loaded.map_err(with_hint)
}

/// Overrides the file with command-line options.
fn overlay(args: &Args, config: &mut BrokerConfig) {
    if let Some(store) = &args.store {
        config.store_path_root_dir.clone_from(store);
    }
    if let Some(listen) = args.listen {
        config.bind_address = listen.ip();
        config.listen_port = listen.port();
    }
    if args.admin_listen.is_some() {
        config.admin_listen = args.admin_listen;
    }
    if let Some(host) = &args.host {
        config.broker_host.clone_from(host);
    }
    if let Some(name) = &args.name {
        config.broker_name.clone_from(name);
    }
    match args.flush.as_deref() {
        Some("sync") => config.flush_disk_type = FlushDiskType::Sync,
        Some("async") => config.flush_disk_type = FlushDiskType::Async,
        _ => {}
    }
}

/// Returns the listeners of the remoting port and the admin port.
fn bind(config: &BrokerConfig) -> Result<(Ports, Option<TcpListener>), String> {
    let bind = |address| listen(address).map_err(|error| error.to_string());
    let listener = bind(SocketAddr::new(config.bind_address, config.listen_port))?;
    let admin = config.admin_listen.map(bind).transpose()?;
    if let Ok(address) = listener.local_addr() {
        waybill_ops::access::warn_if_open(address, config.authentication_enabled);
    }
    Ok((Ports::with_aliases(listener, config), admin))
}

async fn move_out(config: &BrokerConfig) -> Result<(), HostError> {
    tokio::select! {
        moved = takeover::move_out(config) => moved?,
        () = signal::shutdown_requested() => {
            return Err(HostError::Failed("the move was interrupted; repeat it".into()));
        }
    }
    info!("the log is on the volume; start the broker without objectStoreUrl");
    Ok(())
}

/// Reads the file that the operator puts beside the configuration. Elsewhere there is none.
fn read_known_logs(config: &Path) -> LogMemory {
    let path = config.with_file_name(KNOWN_LOGS_FILE);
    let Ok(text) = std::fs::read(&path) else { return LogMemory::default() };
    serde_json::from_slice(&text).unwrap_or_else(|error| {
        error!(%error, path = %path.display(), "cannot read the ids of the brokers' logs");
        LogMemory::default()
    })
}

async fn run(file: Arc<Live<BrokerConfig>>, known_logs: LogMemory) -> Result<ExitCode, HostError> {
    let config = (*file.get()).clone();
    let (ports, admin) = bind(&config).map_err(HostError::Failed)?;
    // Install the handler first: PID 1 of a container ignores signals that it does not handle.
    let mut asked_to_stop = Box::pin(signal::shutdown_requested());
    let open = move || Node::open_with_known_logs(config, known_logs);
    let opened = tokio::select! {
        opened = tokio::task::spawn_blocking(open) => opened,
        // Replaying the log can take long, and is safe to abandon as no request has been served
        // yet.
        () = &mut asked_to_stop => return Ok(ExitCode::SUCCESS),
    };
    let node = match opened.map_err(|error| HostError::Failed(error.to_string()))? {
        Ok(node) => node,
        Err(OpenError::File(Invalid { key, reason })) => {
            match key.starts_with("tls") {
                true => error!("{reason}; see tlsServerCertPath and tlsServerKeyPath"),
                false => error!("{reason}; see docs/access-control.md"),
            }
            return Ok(ExitCode::from(BAD_CONFIG));
        }
        Err(OpenError::Objects(error)) => return Err(error),
        Err(OpenError::Volume(error)) => return Err(HostError::Failed(error.to_string())),
    };
    if let Some(listener) = admin {
        let admin = node.admin(Arc::clone(&file), |_| {});
        tokio::spawn(admin.serve(listener, CancellationToken::new()));
    }
    let stop = CancellationToken::new();
    let serving = node.serve(ports, stop.clone());
    let mut generations = file.subscribe();
    tokio::spawn(Arc::clone(&file).watch(stop.clone()));
    tokio::spawn(async move {
        while generations.changed().await.is_ok() {
            node.reload(&file.get());
        }
    });
    tokio::spawn(async move {
        asked_to_stop.await;
        stop.cancel();
    });
    serving.await.map(|()| ExitCode::SUCCESS)
}
