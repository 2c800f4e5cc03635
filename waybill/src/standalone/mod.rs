//! `waybill standalone`: a broker and a sidecar in one process, connected by function calls.

mod announce;
mod banner;
mod embedded;

use std::future::Future;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::net::TcpListener;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;
use waybill_broker::server::Ports as BrokerPorts;
use waybill_broker::{BrokerConfig, FlushDiskType};
use waybill_net::listen::listen;
use waybill_ops::access::warn_if_open;
use waybill_ops::address::to_listen_on;
use waybill_ops::admin::Admin;
use waybill_ops::clock::SystemClock;
use waybill_ops::config::broker::usual_ports_requested;
use waybill_ops::config::{ConfigError, Invalid, IsSet, Live, Validate};
use waybill_ops::logs::{self, LogFormat};
use waybill_ops::signal::shutdown_requested;
use waybill_sidecar::config::Config as SidecarConfig;
use waybill_sidecar::{App, BuildError, Listeners, ShutdownOutcome};

pub(crate) use self::announce::Announced;
use crate::address::reachable;
use crate::console::{self, Console};
use crate::failure::Failure;
use crate::monitor::Cluster;
use crate::output::{self, Format};

/// The default of `--broker-listen`.
const BROKER_ADDRESS: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 10_911);
/// Interval between readiness checks during startup.
const READY_POLL: Duration = Duration::from_millis(5);
/// A startup that takes longer than this is reported.
const SLOW_START: Duration = Duration::from_secs(2);

/// Broker keys that the file must not set, with the reason. Together with
/// [`Args::auto_create_keys`], these are the keys that `Args::broker_config` always sets.
const BROKER_FIXED_KEYS: [(&str, &str); 9] = [
    ("storePathRootDir", "standalone sets this with --data-dir"),
    ("bindAddress", "standalone sets this with --broker-listen"),
    ("listenPort", "standalone sets this with --broker-listen"),
    ("adminListen", "standalone sets this with --admin-listen"),
    ("flushDiskType", "standalone sets this with --flush"),
    ("autoCreateTopicMessageType", "standalone creates topics of type MIXED"),
    ("authenticationEnabled", "standalone takes this from --sidecar-config"),
    ("authorizationEnabled", "standalone takes this from --sidecar-config"),
    ("usersFilePath", "standalone takes this from --sidecar-config"),
];

/// Sidecar keys that the file must not set because `Args::sidecar_config` does, with the reason.
const SIDECAR_FIXED_KEYS: [(&str, &str); 5] = [
    ("grpcServerHost", "standalone sets this with --listen"),
    ("grpcServerPort", "standalone sets this with --listen"),
    ("adminServerHost", "standalone sets this with --admin-listen"),
    ("adminServerPort", "standalone sets this with --admin-listen"),
    ("namesrvAddr", "standalone's sidecar uses the broker of the same process"),
];

#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  waybill standalone
  waybill standalone --data-dir /var/lib/waybill --listen '[::]:8081'
  waybill standalone --listen 127.0.0.1:0 --broker-listen 127.0.0.1:0 --admin-listen 127.0.0.1:0 --output json

The server runs until Ctrl-C or SIGTERM. RUST_LOG sets the log level, for example RUST_LOG=info.")]
pub(crate) struct Args {
    /// Directory for the server's data; created if missing
    #[arg(long, value_name = "DIRECTORY", default_value = "waybill-data")]
    data_dir: PathBuf,
    /// Address for clients (gRPC and HTTP, plain text and TLS); port 0 picks a free port
    #[arg(long, value_name = "IP:PORT", default_value = "127.0.0.1:8081")]
    #[arg(value_parser = to_listen_on)]
    listen: SocketAddr,
    /// Address of the broker, for admin commands, and as the name server of 4.x clients; by
    /// default 127.0.0.1:10911 with --usual-ports
    #[arg(long, value_name = "IP:PORT", value_parser = to_listen_on)]
    broker_listen: Option<SocketAddr>,
    /// Also listen on 9876 and on the broker's port minus 2, as Apache's servers do; a port in use
    /// is skipped. WAYBILL_USUAL_PORTS=true does the same
    #[arg(long)]
    usual_ports: bool,
    /// Host, and the broker's mapped port, at which clients reach a container; by default
    /// WAYBILL_ANNOUNCE. See docs/containers.md
    #[arg(long, value_name = "HOST[:PORT]", value_parser = Announced::parse)]
    announce: Option<Announced>,
    /// Address for health checks, metrics and the effective configuration
    #[arg(long, value_name = "IP:PORT", default_value = "127.0.0.1:8082")]
    #[arg(value_parser = to_listen_on)]
    admin_listen: SocketAddr,
    /// Address of the web console; by default 127.0.0.1:8090, or a free port if that is taken.
    /// Beyond loopback, the sidecar must have authenticationEnabled
    #[arg(long, value_name = "IP:PORT", value_parser = to_listen_on)]
    console_listen: Option<SocketAddr>,
    /// Serve no web console
    #[arg(long, conflicts_with = "console_listen")]
    no_console: bool,
    /// When a send is confirmed
    #[arg(long, value_enum, default_value_t)]
    flush: Flush,
    /// Same as --no-auto-create-topics and --no-auto-create-groups together
    #[arg(long)]
    no_auto_create: bool,
    /// Reject messages to unknown topics; by default the first message creates its topic
    #[arg(long)]
    no_auto_create_topics: bool,
    /// Reject unknown consumer groups; by default the first receive creates its group
    #[arg(long)]
    no_auto_create_groups: bool,
    /// YAML file or broker.conf for the broker's other settings, reloaded when it changes;
    /// docs/configuration-broker.md lists them
    #[arg(long, value_name = "FILE")]
    broker_config: Option<PathBuf>,
    /// YAML file or rmq-proxy.json for the sidecar's other settings, reloaded when it changes;
    /// docs/configuration-sidecar.md lists them
    #[arg(long, value_name = "FILE")]
    sidecar_config: Option<PathBuf>,
    /// Format of the log on standard error: text or json
    #[arg(long, value_name = "FORMAT", default_value_t = LogFormat::Text)]
    log_format: LogFormat,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, clap::ValueEnum)]
enum Flush {
    /// Once the message is on disk; it survives a power failure
    #[default]
    Sync,
    /// Once the operating system has it; faster, and survives a process crash but not a machine
    /// crash
    Async,
}

/// The three listeners. They are bound first, because a port in use is the likeliest mistake.
struct Ports {
    clients: TcpListener,
    broker: TcpListener,
    admin: TcpListener,
}

impl Args {
    pub(crate) async fn run(mut self, format: Format) -> Result<(), Failure> {
        let audit = waybill_ops::access::audit::NAMED_USERS_FILTER;
        logs::init(self.log_format, &format!("warn,{audit}"));
        self.usual_ports |= usual_ports_requested().map_err(Failure::config)?;
        self.usual_ports |= self.broker_listen.is_none();
        if self.announce.is_none() {
            self.announce = Announced::from_environment()?;
        }
        self.serve(format).await
    }

    async fn serve(self, format: Format) -> Result<(), Failure> {
        waybill_ops::budget::limit_process(waybill_broker::limits::memory_budget)
            .map_err(Failure::config)?;
        let ports = self.bind()?;
        let addresses = ports.addresses()?;
        let sidecar_config = Arc::new(self.sidecar_config(&addresses)?);
        let broker_config = Arc::new(self.broker_config(&addresses, sidecar_config.get())?);
        let exposed = [addresses.clients, addresses.broker].into_iter();
        if let Some(address) = exposed.min_by_key(|address| address.ip().is_loopback()) {
            warn_if_open(address, sidecar_config.get().authentication_enabled);
        }
        let broker = embedded::open((*broker_config.get()).clone(), &self.data_dir)?;
        // The sidecar was away too.
        broker.wait_for_reconnects();
        let broker_ports = BrokerPorts::with_aliases(ports.broker, &broker_config.get());
        let name_server = broker_ports.name_server();
        let object_store = broker_config.get().object_store_url.clone();
        tokio::spawn(embedded::follow(
            broker.clone(),
            broker_config.clone(),
            sidecar_config.clone(),
        ));

        let console = self.console(&broker, &sidecar_config.get(), &addresses)?;
        let console_url = console.as_ref().map(Console::url);

        let listeners = Listeners { grpc: ports.clients, admin: None };
        let transport = Arc::new(embedded::transport(&broker));
        let app = App::build(sidecar_config, transport, Arc::new(SystemClock::new()), listeners)
            .await
            .map_err(|error| match error {
                BuildError::Users(error) => Failure::config(error.to_string()),
                error => Failure::failed(error.to_string()),
            })?;
        let admin = Admin::joined([
            ("broker", broker.admin(broker_config, embedded::repeat_keys)),
            ("sidecar", app.admin()),
        ]);

        // Listen for signals before serving: one may arrive as soon as the server is up.
        let mut asked_to_stop = pin!(shutdown_requested());
        let [sidecar_stop, broker_stop, admin_stop] = [(); 3].map(|()| CancellationToken::new());
        let mut broker_runs = tokio::spawn(broker.serve(broker_ports, broker_stop.clone()));
        let sidecar_runs = tokio::spawn(app.run(sidecar_stop.clone()));
        let admin_runs = tokio::spawn(admin.clone().serve(ports.admin, admin_stop.clone()));
        let console_runs = console.map(|console| tokio::spawn(console.serve(sidecar_stop.clone())));

        let running = banner::Banner::new(
            &addresses,
            &self.data_dir,
            self.flush == Flush::Sync,
            self.creates_topics(),
            self.creates_groups(),
        )
        .with_console(console_url)
        .with_object_store(object_store)
        .with_name_server(name_server);
        let started = async {
            ready(&admin, format).await;
            running.print(format)
        };
        // A signal during startup also stops the server.
        tokio::select! {
            started = started => {
                started?;
                asked_to_stop.await;
            }
            () = &mut asked_to_stop => {}
            ended = &mut broker_runs => {
                return Ok(ended.map_err(|error| Failure::failed(error.to_string()))??);
            }
        }
        tokio::time::sleep(crate::shutdown::SIGNAL_ECHO).await;
        output::progress(format, "stopping: finishing current requests …");
        let drained = async {
            sidecar_stop.cancel();
            let ended = sidecar_runs.await;
            if let Some(console_runs) = console_runs {
                let _served = console_runs.await;
            }
            broker_stop.cancel();
            let closed = broker_runs.await;
            admin_stop.cancel();
            let _served = admin_runs.await;
            closed.map_err(|error| {
                Failure::failed(format!("the broker did not stop cleanly: {error}"))
            })??;
            ended.map_err(|error| {
                Failure::failed(format!("the sidecar did not stop cleanly: {error}"))
            })
        };
        tokio::select! {
            ended = drained => match ended? {
                ShutdownOutcome::Clean => Ok(()),
                ShutdownOutcome::CutShort => Err(Failure::failed("some calls were cut off: the grace period ended")),
            },
            () = shutdown_requested() => Err(Failure::failed("asked to stop twice: stopped at once")),
        }
    }

    /// Binds the console, which asks for credentials whenever the sidecar does.
    fn console(
        &self,
        broker: &waybill_broker::Node,
        sidecar: &SidecarConfig,
        addresses: &Addresses,
    ) -> Result<Option<Console>, Failure> {
        if self.no_console {
            return Ok(None);
        }
        let transport = Arc::new(embedded::transport(broker));
        let client =
            crate::broker::Broker::local(transport, reachable(addresses.broker).to_string());
        let options = console::Options {
            listen: self.console_listen,
            base_path: console::BasePath::default(),
            users_file: sidecar
                .authentication_enabled
                .then(|| PathBuf::from(&sidecar.users_file_path)),
            endpoint: Some(reachable(addresses.clients).to_string()),
            certificate: None,
        };
        Console::bind(Cluster::single(client), options).map(Some)
    }

    fn bind(&self) -> Result<Ports, Failure> {
        Ok(Ports {
            clients: bind(self.listen, "--listen")?,
            broker: bind(self.broker_listen.unwrap_or(BROKER_ADDRESS), "--broker-listen")?,
            admin: bind(self.admin_listen, "--admin-listen")?,
        })
    }

    /// Loads the broker's settings and applies the command line options over them.
    fn broker_config(
        &self,
        addresses: &Addresses,
        sidecar: Arc<SidecarConfig>,
    ) -> Result<Live<BrokerConfig>, Failure> {
        let adjust = {
            let (listen, admin, clients) = (addresses.broker, addresses.admin, addresses.clients);
            let (data_dir, flush) = (self.data_dir.clone(), self.flush);
            let (topics, groups) = (self.creates_topics(), self.creates_groups());
            let (usual_ports, announced) = (self.usual_ports, self.announce.clone());
            move |config: &mut BrokerConfig, is_set: IsSet<'_>| {
                config.store_path_root_dir.clone_from(&data_dir);
                config.bind_address = listen.ip();
                config.listen_port = listen.port();
                if let Some(announced) = &announced {
                    announced.adjust_broker(config);
                } else if !is_set("brokerIP1") {
                    config.broker_host = reachable(listen).ip().to_string();
                }
                if usual_ports {
                    config.default_to_usual_ports(is_set);
                }
                if !is_set("clientEndpoint") {
                    config.client_endpoint =
                        SocketAddr::new(clients.ip(), clients.port()).to_string();
                }
                config.admin_listen = Some(admin);
                config.flush_disk_type = match flush {
                    Flush::Sync => FlushDiskType::Sync,
                    Flush::Async => FlushDiskType::Async,
                };
                config.auto_create_topic_enable = topics;
                config.auto_create_topic_message_type = "MIXED".to_owned();
                config.auto_create_subscription_group = groups;
                config.authentication_enabled = sidecar.authentication_enabled;
                config.authorization_enabled = sidecar.authorization_enabled;
                config.strict_logins_enabled |= sidecar.strict_logins_enabled;
                config.users_file_path.clone_from(&sidecar.users_file_path);
            }
        };
        let mut fixed_keys = invalid(&BROKER_FIXED_KEYS);
        fixed_keys.extend(self.auto_create_keys());
        fixed_keys.push(Invalid::new("takeoverPeers", "standalone runs alone; use waybill-broker"));
        load(
            self.broker_config.as_ref(),
            "docs/configuration-broker.md lists all keys",
            fixed_keys,
            adjust,
        )
    }

    fn creates_topics(&self) -> bool {
        !self.no_auto_create && !self.no_auto_create_topics
    }

    fn creates_groups(&self) -> bool {
        !self.no_auto_create && !self.no_auto_create_groups
    }

    /// Returns the auto-create keys that the file must not set, each naming the option to use.
    fn auto_create_keys(&self) -> [Invalid; 2] {
        let explain = |key: &str, what: &str, option: &str, creates: bool| {
            let given = if self.no_auto_create { "--no-auto-create" } else { option };
            let reason = match creates {
                true => format!("standalone creates {what}; {option} switches that off"),
                false => {
                    format!("standalone creates no {what} because of {given}; remove that option")
                }
            };
            Invalid::new(key, reason)
        };
        [
            explain(
                "autoCreateTopicEnable",
                "topics at their first message",
                "--no-auto-create-topics",
                self.creates_topics(),
            ),
            explain(
                "autoCreateSubscriptionGroup",
                "groups at their first receive",
                "--no-auto-create-groups",
                self.creates_groups(),
            ),
        ]
    }

    fn sidecar_config(&self, addresses: &Addresses) -> Result<Live<SidecarConfig>, Failure> {
        let (clients, broker, admin) = (addresses.clients, addresses.broker, addresses.admin);
        let keys = "docs/configuration-sidecar.md lists all keys";
        let announced = self.announce.clone();
        load(
            self.sidecar_config.as_ref(),
            keys,
            invalid(&SIDECAR_FIXED_KEYS),
            move |config: &mut SidecarConfig, is_set: IsSet<'_>| {
                // Both ends are Waybill's, so no broker can lack support for batches.
                config.enable_batch_ack |= !is_set("enableBatchAck");
                config.enable_batch_change_invisible_time |=
                    !is_set("enableBatchChangeInvisibleTime");
                // Whoever reaches this port can then reach the broker's too.
                config.queue_management_enabled |=
                    !is_set("queueManagementEnabled") && clients.ip().is_loopback();
                if let Some(announced) = &announced {
                    announced.adjust_sidecar(config, is_set);
                }
                config.grpc_server_host = clients.ip().to_string();
                config.grpc_server_port = clients.port().into();
                config.admin_server_host = admin.ip().to_string();
                config.admin_server_port = admin.port().into();
                // Every address leads to the broker in this process.
                config.namesrv_addr = reachable(broker).to_string();
            },
        )
    }
}

/// Where the process listens.
#[derive(Debug, Clone, Copy)]
struct Addresses {
    clients: SocketAddr,
    broker: SocketAddr,
    admin: SocketAddr,
}

impl Ports {
    fn addresses(&self) -> Result<Addresses, Failure> {
        let of = |listener: &TcpListener| {
            listener.local_addr().map_err(|error| Failure::failed(error.to_string()))
        };
        Ok(Addresses {
            clients: of(&self.clients)?,
            broker: of(&self.broker)?,
            admin: of(&self.admin)?,
        })
    }
}

fn bind(address: SocketAddr, option: &str) -> Result<TcpListener, Failure> {
    listen(address).map_err(|error| {
        Failure::failed(error.to_string()).hint(format!(
            "{option} with another address; port 0 picks a free one. Or stop an earlier server"
        ))
    })
}

fn invalid(fixed_keys: &[(&str, &str)]) -> Vec<Invalid> {
    fixed_keys.iter().map(|(key, by)| Invalid::new(*key, *by)).collect()
}

/// Loads a file, or the defaults, and applies `adjust`. `keys` is a hint at the key reference;
/// `fixed_keys` lists the keys that the file must not set, with reasons.
fn load<T>(
    path: Option<&PathBuf>,
    keys: &str,
    fixed_keys: Vec<Invalid>,
    adjust: impl Fn(&mut T, IsSet<'_>) + Send + Sync + 'static,
) -> Result<Live<T>, Failure>
where
    T: Default + serde::de::DeserializeOwned + Validate,
{
    let wrong = |invalid: Invalid| Failure::config(format!("{}: {}", invalid.key, invalid.reason));
    match path {
        Some(path) => Live::load_with_defaults(path, fixed_keys, adjust)
            .map_err(|error: ConfigError| Failure::config(error.to_string()).hint(keys)),
        None => {
            let mut config = T::default();
            adjust(&mut config, &|_| false);
            config.validate().map_err(wrong)?;
            Ok(Live::fixed(config))
        }
    }
}

/// Waits until broker and sidecar are ready, and reports the reason if that takes long.
fn ready(admin: &Admin, format: Format) -> impl Future<Output = ()> {
    let (began, mut reported) = (Instant::now(), false);
    async move {
        while let Err(reason) = admin.ready() {
            if !reported && began.elapsed() > SLOW_START {
                output::progress(format, &format!("still starting: {reason}"));
                reported = true;
            }
            sleep(READY_POLL).await;
        }
    }
}
