//! `waybill-operator`: reads its command line, starts, waits for a signal.

#![forbid(unsafe_code)]

use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use clap::{Parser, Subcommand};
use futures::FutureExt;
use kube::client::ClientBuilder;
use kube::{Client, Config};
use parking_lot::Mutex;
use prometheus_client::registry::Registry;
use tokio::net::TcpListener;
use tokio::runtime::{Builder, Runtime};
use tokio_util::sync::CancellationToken;
use tracing::{error, warn};
use waybill_net::listen::listen;
use waybill_operator::admin::{self, Limits, UnresponsiveBrokers};
use waybill_operator::api::ImagePullPolicy;
use waybill_operator::leader_election::{Election, Timing};
use waybill_operator::leadership_fence::LeadershipFence;
use waybill_operator::manifests::{Images, Policies};
use waybill_operator::metrics::Metrics;
use waybill_operator::reconcile::{
    Context, Events, Intervals, MarkedPods, PendingDeletions, Rollouts, UnwrittenUsers,
};
use waybill_operator::webhook::{self, Source, Webhook};
use waybill_operator::{Scope, crds, names, run};
use waybill_ops::admin::Admin;
use waybill_ops::clock::SystemClock;
use waybill_ops::logs::{self, LogFormat};
use waybill_ops::signal;

/// Delay between attempts to list the API groups.
const DISCOVERY_RETRY: Duration = Duration::from_secs(2);
/// Maximum concurrent DNS lookups; further lookups wait.
const LOOKUPS: usize = 8;
/// Stack size of a DNS lookup thread, in bytes.
const LOOKUP_STACK: usize = 256 << 10;

/// Waybill operator: manages brokers, proxies, topics and consumer groups from custom resources.
#[derive(Debug, Parser)]
#[command(version, about)]
struct Args {
    /// Log format: text or json
    #[arg(long, global = true, default_value_t)]
    log_format: LogFormat,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Reconcile the resources of a cluster until SIGTERM
    Run(Box<RunArgs>),
    /// Write the custom resource definitions, one file each
    Crds {
        /// Output directory, which must exist
        #[arg(long, default_value = "crds")]
        out: PathBuf,
    },
}

#[derive(Debug, clap::Args)]
struct RunArgs {
    /// Manage only this namespace; repeatable. Defaults to all namespaces
    #[arg(long, value_name = "NAMESPACE")]
    namespace: Vec<String>,
    /// Address and port of /healthz, /readyz and /metrics
    #[arg(long, default_value = "[::]:10925")]
    admin_listen: SocketAddr,
    /// Default image for brokers
    #[arg(long, value_name = "IMAGE", default_value = "")]
    broker_image: String,
    /// Default image for proxies and injected sidecars
    #[arg(long, value_name = "IMAGE", default_value = "")]
    sidecar_image: String,
    /// Default image for consoles
    #[arg(long, value_name = "IMAGE", default_value = "")]
    console_image: String,
    /// Default image pull policy: Always, IfNotPresent or Never
    #[arg(long, value_name = "POLICY", default_value = "IfNotPresent", value_parser = pull_policy)]
    image_pull_policy: ImagePullPolicy,
    /// Default image pull Secret, in each pod's namespace; repeatable
    #[arg(long, value_name = "NAME")]
    image_pull_secret: Vec<String>,
    /// Source of the user ID that pods run as: operator (65532), cluster, or auto (cluster on
    /// OpenShift)
    #[arg(long, value_name = "WHO", default_value = "auto")]
    pod_users: PodUsers,
    /// Network policy settings as JSON: operatorNamespace, namespaces, sameNamespace, brokersFrom,
    /// proxiesFrom, monitoringFrom. If absent, no network policies are created
    #[arg(long, value_name = "JSON", value_parser = policies)]
    network_policies: Option<Policies>,
    /// HTTPS address of the injection webhook; if absent, no sidecars are injected
    #[arg(long, value_name = "IP:PORT", requires = "webhook_service")]
    webhook_listen: Option<SocketAddr>,
    /// The Service through which the API server reaches the webhook
    #[arg(long, value_name = "NAMESPACE/NAME", value_parser = service)]
    webhook_service: Option<(String, String)>,
    /// The MutatingWebhookConfiguration that receives the webhook's CA bundle
    #[arg(long, value_name = "NAME")]
    webhook_configuration: Option<String>,
    /// Directory with an externally managed tls.crt and tls.key, for example from cert-manager
    #[arg(long, value_name = "DIRECTORY")]
    webhook_certificate_dir: Option<PathBuf>,
    /// Reconcile only while holding the Lease waybill-operator
    #[arg(long, default_value_t = true, action = clap::ArgAction::Set)]
    leader_election: bool,
    /// Namespace of the Lease. Defaults to POD_NAMESPACE from the environment, then to default
    #[arg(long, value_name = "NAMESPACE")]
    leader_election_namespace: Option<String>,
}

/// The source of the user ID that pods run as.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum PodUsers {
    Auto,
    Operator,
    Cluster,
}

fn service(text: &str) -> Result<(String, String), String> {
    let (namespace, name) = text.split_once('/').ok_or("expected NAMESPACE/NAME")?;
    Ok((namespace.to_owned(), name.to_owned()))
}

fn policies(text: &str) -> Result<Policies, String> {
    serde_json::from_str(text).map_err(|error| error.to_string())
}

fn pull_policy(text: &str) -> Result<ImagePullPolicy, String> {
    let all = [ImagePullPolicy::Always, ImagePullPolicy::IfNotPresent, ImagePullPolicy::Never];
    let known = all.into_iter().find(|policy| policy.as_str() == text);
    known.ok_or_else(|| "expected Always, IfNotPresent or Never".to_owned())
}

fn main() -> ExitCode {
    let args = Args::parse();
    logs::init(args.log_format, "info");
    let done = match args.command {
        Command::Crds { out } => crds::write(&out).map_err(|error| error.to_string()),
        Command::Run(args) => match runtime() {
            Ok(runtime) => runtime.block_on(start(*args)),
            Err(error) => Err(format!("the runtime could not be started: {error}")),
        },
    };
    match done {
        Ok(()) => ExitCode::SUCCESS,
        Err(reason) => {
            error!("{reason}");
            ExitCode::FAILURE
        }
    }
}

/// One thread is enough, because the operator mostly waits. DNS lookups have a few threads of their
/// own.
fn runtime() -> std::io::Result<Runtime> {
    Builder::new_current_thread()
        .enable_all()
        .max_blocking_threads(LOOKUPS)
        .thread_stack_size(LOOKUP_STACK)
        .build()
}

async fn start(args: RunArgs) -> Result<(), String> {
    let listener = listen(args.admin_listen).map_err(|error| error.to_string())?;
    let metrics = Metrics::default();
    let client = to_api_server(&metrics)
        .await
        .map_err(|error| format!("cannot create a client for the API server: {error}"))?;
    let mut asked_to_stop = Box::pin(signal::shutdown_requested());
    // The admin port stays ready for as long as the webhook serves: a Service with no other
    // endpoint still sends requests here.
    let (stop, closed) = (CancellationToken::new(), CancellationToken::new());
    let webhook = webhook(&args)?;
    let can_answer = webhook.as_ref().map(|_| Arc::<AtomicBool>::default());
    let ready = can_answer.clone();
    let ready = move || match &ready {
        Some(ready) if !ready.load(Ordering::Relaxed) => {
            Err("the webhook has no certificate yet".to_owned())
        }
        _ready => Ok(()),
    };
    let mut registry = Registry::default();
    metrics.register(&mut registry);
    let admin_port = Admin::new(Arc::new(Mutex::new(registry)), ready, || serde_json::Value::Null);
    let admin = tokio::spawn(admin_port.serve(listener, closed.clone()));
    let scope =
        if args.namespace.is_empty() { Scope::Cluster } else { Scope::Namespaces(args.namespace) };
    let cluster_chooses_users = tokio::select! {
        chooses = cluster_chooses_users(args.pod_users, &client) => chooses,
        () = &mut asked_to_stop => return Ok(()),
    };
    let context = Context {
        events: Events::new(client.clone()),
        client,
        clock: Arc::new(SystemClock::new()),
        limits: Limits::default(),
        unresponsive: UnresponsiveBrokers::default(),
        pending_deletions: PendingDeletions::default(),
        unwritten_users: UnwrittenUsers::default(),
        marked_pods: MarkedPods::default(),
        rollouts: Rollouts::default(),
        fence: LeadershipFence::default(),
        address: Arc::new(names::remoting),
        configuration: Arc::new(|address| {
            async move { admin::configuration(&address).await }.boxed()
        }),
        images: Images {
            broker: args.broker_image,
            sidecar: args.sidecar_image,
            console: args.console_image,
            pull_policy: args.image_pull_policy,
            pull_secrets: args.image_pull_secret,
            cluster_chooses_users,
        },
        metrics,
        scope: scope.clone(),
        policies: args.network_policies.map(Arc::new),
        intervals: Intervals::default(),
    };
    let namespace = args.leader_election_namespace.or_else(|| variable("POD_NAMESPACE"));
    let election = Election::new(
        context.client.clone(),
        namespace.as_deref().unwrap_or("default"),
        identity(),
        context.clock.clone(),
        Timing::default(),
    );
    let (webhook, webhook_listener) = webhook.unzip();
    let answering = webhook.clone().zip(webhook_listener).zip(can_answer).map(
        |((webhook, listener), ready)| {
            let serving = webhook::serve(
                listener,
                context.clone(),
                scope.clone(),
                webhook,
                ready,
                stop.clone(),
            );
            tokio::spawn(serving)
        },
    );
    let leading = {
        let stop = stop.clone();
        let fence =
            if args.leader_election { election.fence() } else { LeadershipFence::default() };
        let client = fence.guard(context.client.clone());
        let context = Context { events: Events::new(client.clone()), client, fence, ..context };
        async move {
            let work = |stop: CancellationToken| async move {
                context.metrics.set_leading();
                let certificates = async {
                    if let Some(webhook) = webhook {
                        webhook::run_certificate_renewal(context.clone(), webhook, stop.clone())
                            .await;
                    }
                };
                futures::future::join(run(scope, context.clone(), stop.clone()), certificates)
                    .await;
                context.metrics.clear_leading();
            };
            if args.leader_election {
                return election.lead(&stop, work).await;
            }
            work(stop).await;
            Ok(())
        }
    };
    let mut leading = tokio::spawn(leading);
    let ended = tokio::select! {
        () = asked_to_stop => {
            stop.cancel();
            leading.await
        }
        ended = &mut leading => ended,
    };
    stop.cancel();
    if let Some(answering) = answering {
        let _ended = answering.await;
    }
    closed.cancel();
    let _ended = admin.await;
    match ended {
        Ok(led) => led.map_err(|lost| lost.to_string()),
        Err(error) => Err(error.to_string()),
    }
}

/// Returns an API server client whose requests are counted.
async fn to_api_server(metrics: &Metrics) -> Result<Client, Box<dyn std::error::Error>> {
    let builder = ClientBuilder::try_from(Config::infer().await?)?;
    Ok(builder.with_layer(&metrics.requests()).build())
}

/// Resolves `--pod-users`. With `auto`, waits until the API server responds.
async fn cluster_chooses_users(specified: PodUsers, client: &Client) -> bool {
    loop {
        match specified {
            PodUsers::Operator => return false,
            PodUsers::Cluster => return true,
            PodUsers::Auto => match client.list_api_groups().await {
                Ok(found) => {
                    return found.groups.iter().any(|group| group.name == "security.openshift.io");
                }
                Err(error) => warn!(%error, "cannot list the API groups, retrying"),
            },
        }
        tokio::time::sleep(DISCOVERY_RETRY).await;
    }
}

/// Returns the webhook's settings and listener, if it is enabled.
fn webhook(args: &RunArgs) -> Result<Option<(Webhook, TcpListener)>, String> {
    let (Some(address), Some((namespace, service))) = (args.webhook_listen, &args.webhook_service)
    else {
        return Ok(None);
    };
    let listener = listen(address).map_err(|error| error.to_string())?;
    let webhook = Webhook {
        namespace: namespace.clone(),
        service: service.clone(),
        configuration: args.webhook_configuration.clone(),
        secret: format!("{service}-webhook"),
        source: args.webhook_certificate_dir.clone().map_or(Source::Own, Source::Directory),
    };
    Ok(Some((webhook, listener)))
}

/// Returns the identity for leader election. A container restarted in the same pod keeps it.
fn identity() -> String {
    let host = || variable("HOSTNAME").unwrap_or_else(|| "waybill-operator".to_owned());
    variable("POD_NAME").unwrap_or_else(|| format!("{}-{}", host(), std::process::id()))
}

fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}
