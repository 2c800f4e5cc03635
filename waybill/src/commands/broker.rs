//! `waybill broker`: logs in an object store, their hosts, lost logs, and announced addresses.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

use futures::future::join_all;
use serde::Serialize;
use serde_json::json;
use waybill_admin::logs;
use waybill_broker::BrokerConfig;
use waybill_broker::takeover;
use waybill_ops::config::{self, Validate};
use waybill_protocol::remoting::{HostStatus, HostedLog};

use crate::broker::Address;
use crate::failure::Failure;
use crate::output::{self, Format};
use crate::standalone::Announced;
use crate::timestamp;

/// Taking a log includes fetching its index.
const TAKE_TIMEOUT: Duration = Duration::from_secs(120);

#[derive(Debug, clap::Subcommand)]
pub(crate) enum Command {
    /// Show which process hosts which log, for a broker and its takeoverPeers
    #[command(after_help = "Example:\n  waybill broker list --broker broker-0.brokers:10911")]
    List(Address),
    /// Make the process at --broker host a log
    #[command(after_help = "\
Example:
  waybill broker take broker-1 --broker broker-0.brokers:10911

An owner that responds finishes its requests first; any other is fenced. No confirmed message is
lost either way. The log returns to its own broker when that restarts or takes it.")]
    Take {
        /// The log's broker name, from takeoverPeers
        log: String,
        #[command(flatten)]
        address: Address,
    },
    /// Move a log out of its object store, back to a volume
    #[command(after_help = "\
Example:
  waybill broker move-out --config broker.yaml

Stop the broker first. The directory must have space for the whole log. A peer that hosts the log
loses it, and none can take it afterwards. Then start the broker without objectStoreUrl,
objectStoreEndpoint and takeoverPeers. An interrupted move can be repeated.")]
    MoveOut {
        /// The broker's configuration file, still with objectStoreUrl
        #[arg(long, value_name = "FILE")]
        config: PathBuf,
        /// Directory of the store, instead of storePathRootDir
        #[arg(long, value_name = "DIRECTORY")]
        store: Option<PathBuf>,
        /// Name of the broker, instead of brokerName
        #[arg(long)]
        name: Option<String>,
    },
    /// Give up a log that a broker has lost, with all jobs that were in it
    #[command(after_help = "\
Example:
  waybill broker accept-loss 3f9a61c07be2d845 --cluster broker-0.brokers:10911

The broker's log and `waybill top` name the id. The broker then stops reporting the loss, and
serves again.")]
    AcceptLoss {
        /// The id of the lost log
        id: String,
        #[command(flatten)]
        address: Address,
    },
    /// Set the address that the broker gives to clients, such as a container's mapped port
    #[command(after_help = "\
Example:
  docker exec waybill /waybill broker announce localhost:32768

The broker keeps listening where it did, and keeps the address across restarts. A broker with an
object store takes its address only from its file. See docs/containers.md.")]
    Announce {
        /// Host, and the mapped port, at which clients reach the broker
        #[arg(value_name = "HOST[:PORT]", value_parser = Announced::parse)]
        announced: Announced,
        #[command(flatten)]
        address: Address,
    },
}

#[derive(Serialize)]
struct Row {
    host: String,
    #[serde(flatten)]
    log: HostedLog,
}

#[derive(Default, Serialize)]
struct Listing {
    logs: Vec<Row>,
    unhosted: Vec<String>,
    unreachable: Vec<String>,
}

impl Command {
    pub(crate) async fn run(self, format: Format) -> Result<(), Failure> {
        match self {
            Self::List(address) => output::print(format, &list(&address).await?, Listing::text),
            Self::Take { log, address } => {
                output::print(format, &take(&address, &log).await?, |Row { host, log }| {
                    format!("{host} hosts {} at {}, epoch {}", log.name, log.address, log.epoch)
                })
            }
            Self::AcceptLoss { id, address } => {
                let name = accept_loss(&address, &id).await?;
                output::print(format, &json!({ "broker": name, "log": id }), |_| {
                    format!("{name} has given up the log {id}")
                })
            }
            Self::Announce { announced: Announced { host, port }, address } => {
                address.needs_one("broker announce")?;
                address.broker().ask(waybill_admin::config::announce(&host, port)).await?;
                output::print(format, &json!({ "host": host, "port": port }), |_| match port {
                    Some(port) => format!("routes now name host {host} and port {port}"),
                    None => format!("routes now name host {host}"),
                })
            }
            Self::MoveOut { config: path, store, name } => {
                let mut config: BrokerConfig =
                    config::read(&path).map_err(|error| Failure::config(error.to_string()))?;
                config.store_path_root_dir = store.unwrap_or(config.store_path_root_dir);
                config.broker_name = name.unwrap_or(config.broker_name);
                config
                    .validate()
                    .map_err(|it| Failure::usage(format!("{} {}", it.key, it.reason)))?;
                let (name, directory) =
                    (&config.broker_name, config.store_path_root_dir.display().to_string());
                output::progress(format, &format!("fetching the log of {name} …"));
                takeover::move_out(&config).await?;
                output::print(format, &json!({ "name": name, "directory": directory }), |_| {
                    format!(
                        "the log of {name} is in {directory}; start it without objectStoreUrl, \
                         the other objectStore keys and takeoverPeers"
                    )
                })
            }
        }
    }
}

/// Returns the broker that had lost the log.
async fn accept_loss(address: &Address, id: &str) -> Result<String, Failure> {
    let results = address.each(async |broker| broker.ask(logs::accept_loss(id)).await).await?;
    if let Some((name, _)) = results.found.into_iter().find(|(_, answer)| answer.is_some()) {
        return Ok(name);
    }
    results.outcome?;
    Err(Failure::failed(format!("no broker that was asked has lost a log with the id {id}"))
        .hint("`waybill top` names the broker and the id"))
}

async fn take(address: &Address, log: &str) -> Result<Row, Failure> {
    address.needs_one("broker take")?;
    let broker = address.broker();
    let host = broker.host_status().await?.name;
    Ok(Row { host, log: broker.ask_host(logs::take(log), TAKE_TIMEOUT).await? })
}

async fn list(address: &Address) -> Result<Listing, Failure> {
    let first = address.broker().host_status().await?;
    let peers: Vec<_> = first.peers.iter().filter(|it| it.name != first.name).cloned().collect();
    let calls = peers.iter().map(async |peer| address.broker_at(&peer.address).host_status().await);
    let mut names = BTreeSet::from([first.name.clone()]);
    let (mut listing, mut hosts) = (Listing::default(), vec![first]);
    for (peer, status) in peers.iter().zip(join_all(calls).await) {
        names.insert(peer.name.clone());
        match status {
            Ok(status) => hosts.push(status),
            Err(_) => listing.unreachable.push(peer.name.clone()),
        }
    }
    for name in names {
        let moving = || hosts.iter().find_map(|host| Some((host, host.log(&name)?)));
        match HostStatus::owner(&hosts, &name).or_else(moving) {
            Some((host, log)) => {
                listing.logs.push(Row { host: host.name.clone(), log: log.clone() })
            }
            None => listing.unhosted.push(name),
        }
    }
    Ok(listing)
}

impl Listing {
    fn text(&self) -> String {
        let rows = self.logs.iter().map(|Row { host, log }| {
            [
                log.name.clone(),
                host.clone(),
                log.address.clone(),
                log.epoch.to_string(),
                format!("{:?}", log.state).to_lowercase(),
                timestamp::text(log.since_ms),
                log.reason.clone(),
            ]
        });
        let mut text =
            output::table(["LOG", "HOST", "ADDRESS", "EPOCH", "STATE", "SINCE", "REASON"], rows);
        for (title, names) in [
            ("brokers that do not answer", &self.unreachable),
            ("logs that no answering broker hosts", &self.unhosted),
        ] {
            if !names.is_empty() {
                text.push_str(&format!("{title}: {}\n", names.join(", ")));
            }
        }
        text
    }
}
