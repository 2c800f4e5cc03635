//! Finds the brokers of a cluster, and its endpoint, from the address of one of them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::join_all;
use waybill_admin::cluster;
use waybill_protocol::remoting::{ClusterOutline, HostStatus};
use waybill_sidecar::backend::routes::MASTER;

use super::pairing;
use crate::broker::{Broker, TlsOptions};
use crate::failure::Failure;

/// A broker answers from memory, and a frozen one should not hold up every command for long.
const TIMEOUT: Duration = Duration::from_secs(5);

/// One broker of a cluster.
#[derive(Debug)]
pub(crate) struct Member {
    /// Its name, or its address if it has not given one.
    pub(crate) name: String,
    pub(crate) address: String,
    /// The address of its log while it is silent and a peer hosts that.
    pub(crate) moved_to: Option<String>,
    pub(crate) is_answering: bool,
}

/// The response of the server at one address.
enum Reply {
    Broker(ClusterOutline),
    /// The addresses by broker name, from Apache's name server or an older broker.
    NameServer(BTreeMap<String, String>),
    /// An Apache broker, which knows of no others.
    Alone,
}

impl Reply {
    /// Returns the outline, which is empty for a server that has none.
    fn outline(&self) -> ClusterOutline {
        match self {
            Self::Broker(outline) => outline.clone(),
            Self::NameServer(_) | Self::Alone => ClusterOutline::default(),
        }
    }
}

/// The replies at the addresses that the user gave. At least one has succeeded.
pub(super) struct Entrance(Vec<(String, Result<Reply, Failure>)>);

fn client(address: &str) -> Broker {
    TlsOptions::default().broker(address, 1)
}

async fn outline(broker: &Broker) -> Result<Option<ClusterOutline>, Failure> {
    let request = cluster::outline().if_supported();
    broker.read(&request, broker.call_within(request.command(), TIMEOUT).await?)
}

async fn ask(address: &str) -> Result<Reply, Failure> {
    let server = client(address);
    if let Some(outline) = outline(&server).await? {
        return Ok(Reply::Broker(outline));
    }
    let Some(running) = server.ask(cluster::running().if_supported()).await? else {
        return Ok(Reply::Alone);
    };
    if running.cluster_addr_table.len() > 1 {
        let names: Vec<_> = running.cluster_addr_table.into_keys().collect();
        let message = format!("{address} serves several clusters: {}", names.join(", "));
        return Err(Failure::failed(message).hint("--cluster with the brokers of one: A,B"));
    }
    let brokers = running.broker_addr_table.into_iter();
    let masters: BTreeMap<_, _> = brokers
        .filter_map(|(name, mut it)| Some((name, it.broker_addrs.remove(&MASTER)?)))
        .collect();
    match masters.is_empty() {
        true => Err(Failure::unavailable(format!("the name server at {address} has no brokers"))),
        false => Ok(Reply::NameServer(masters)),
    }
}

impl Entrance {
    pub(super) async fn open(seeds: Vec<String>) -> Result<Self, Failure> {
        let replies = join_all(seeds.iter().map(|seed| ask(seed))).await;
        match replies.first() {
            Some(Err(failure)) if replies.iter().all(Result::is_err) => Err(failure.clone()),
            _some_reply => Ok(Self(seeds.into_iter().zip(replies).collect())),
        }
    }

    /// Opens the broker at the usual port of an endpoint's host, unless it has another endpoint.
    pub(super) async fn behind(endpoint: &str) -> Result<Self, Failure> {
        let address = pairing::usual_broker(endpoint);
        let unknown = format!("only the endpoint {endpoint} is named, and no broker");
        let failure = match ask(&address).await {
            Ok(reply) => match pairing::rival_endpoint(endpoint, &reply.outline()).await {
                None => return Ok(Self(vec![(address, Ok(reply))])),
                Some(rival) => {
                    Failure::usage(format!("{unknown}: the one at {address} goes with {rival}"))
                }
            },
            Err(failure) => failure.after(&unknown),
        };
        Err(failure.hint("--cluster, WAYBILL_CLUSTER or waybill context update NAME --cluster"))
    }

    fn first(&self) -> Option<(&str, &Reply)> {
        self.0.iter().find_map(|(address, reply)| Some((address.as_str(), reply.as_ref().ok()?)))
    }

    /// Returns the first address that has answered.
    pub(super) fn address(&self) -> Option<&str> {
        self.first().map(|(address, _)| address)
    }

    /// Returns the endpoint that the broker names, or else the usual one if that is not in doubt.
    pub(super) async fn endpoint(&self) -> Option<String> {
        let (address, reply) = self.first()?;
        let outline = reply.outline();
        let mut peers: Vec<_> =
            self.0.iter().map(|(seed, _)| seed).chain(&outline.brokers).collect();
        if let Reply::NameServer(masters) = reply {
            peers.extend(masters.values());
        }
        pairing::endpoint(address, &outline, &peers).await
    }

    /// Returns the configured addresses that are worth a request.
    fn listed(&self) -> BTreeSet<String> {
        let mut listed = BTreeSet::new();
        for (_, reply) in &self.0 {
            // A broker that is alone keeps the given address, which may be a forwarded port.
            if let Ok(Reply::Broker(outline)) = reply
                && outline.brokers.iter().any(|other| *other != outline.address)
            {
                listed.extend(outline.brokers.iter().cloned());
            }
        }
        listed.retain(|address| self.0.iter().all(|(seed, _)| seed != address));
        listed
    }

    /// Returns every broker once, sorted by name. Silent ones are included.
    pub(super) async fn members(self) -> Vec<Member> {
        let listed = self.listed();
        let calls = listed.iter().map(async |address| {
            let outline = outline(&client(address)).await;
            (address.clone(), outline.map(|it| it.map_or(Reply::Alone, Reply::Broker)))
        });
        let (mut members, mut silent) = (Vec::new(), BTreeSet::new());
        let mut announced = BTreeSet::new();
        // Listed addresses go first, because a given one may lead to another broker each time.
        for (address, reply) in join_all(calls).await.into_iter().chain(self.0) {
            let found = match reply {
                Ok(Reply::Broker(outline)) => vec![(outline.broker_name, outline.address, address)],
                Ok(Reply::NameServer(masters)) => {
                    masters.into_iter().map(|(name, at)| (name, at.clone(), at)).collect()
                }
                Ok(Reply::Alone) => vec![(address.clone(), address.clone(), address)],
                Err(_reported_by_the_command) => {
                    silent.insert(address);
                    continue;
                }
            };
            for (name, own_address, address) in found {
                if announced.insert((own_address, name.clone())) {
                    members.push(Member { name, address, moved_to: None, is_answering: true });
                }
            }
        }
        silent.retain(|address| announced.iter().all(|(own, _)| own != address));
        let silent = locate(silent, &members).await;
        members.extend(silent);
        members.sort_by(|a, b| a.name.cmp(&b.name));
        members
    }
}

/// Asks the answering brokers whether one of them hosts the logs of the silent ones.
async fn locate(silent: BTreeSet<String>, answering: &[Member]) -> Vec<Member> {
    if silent.is_empty() {
        return Vec::new();
    }
    let calls = answering.iter().map(async |member| client(&member.address).host_status().await);
    let hosts: Vec<HostStatus> = join_all(calls).await.into_iter().flatten().collect();
    let member = |address: String| {
        let peer = hosts.iter().flat_map(|host| &host.peers).find(|peer| peer.address == address);
        let owner = peer.and_then(|peer| HostStatus::owner(&hosts, &peer.name));
        Member {
            name: peer.map_or_else(|| address.clone(), |peer| peer.name.clone()),
            moved_to: owner.map(|(_, log)| log.address.clone()),
            address,
            is_answering: false,
        }
    };
    silent.into_iter().map(member).collect()
}
