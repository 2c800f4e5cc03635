//! Calls the other brokers, wherever their logs are, without waiting for a dead one each time.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use tokio::time::Instant;
use waybill_net::remoting::cluster::drop_deposed;
use waybill_net::remoting::decisions::final_response;
use waybill_ops::config::sidecar::addresses;
use waybill_protocol::internal::job_queue::Placement;
use waybill_protocol::remoting::codes::{request, response};
use waybill_protocol::remoting::{ClusterInfo, Command, JsonBody};

use crate::config::BrokerConfig;
use crate::peer_list::PeerList;
use crate::{Broker, limits};

/// The wait for another broker. Producers wait for three seconds.
const TIMEOUT: Duration = Duration::from_secs(1);
/// A list that lacks a broker is kept for this many times as long as it took to make.
const PATIENCE: u32 = 10;

pub(super) fn has_any(broker: &Broker) -> bool {
    let config = broker.effective_config();
    !(config.cluster_brokers.is_empty() && config.takeover_peers.is_empty())
}

/// Returns whether other brokers may have a part of this topic.
pub(super) fn share(broker: &Broker, topic: &str) -> bool {
    has_any(broker) && !broker.core().state.is_only_broker(topic)
}

/// The brokers of the cluster, including this one.
pub(super) struct Members {
    /// Those that responded to the last lookup.
    pub(super) names: BTreeSet<String>,
    /// The number of all.
    pub(super) size: usize,
}

impl Members {
    /// Returns whether it is certain that the cluster has no such broker.
    pub(super) fn is_gone(&self, name: &str) -> bool {
        self.names.len() == self.size && !self.names.contains(name)
    }
}

pub(super) async fn members(broker: &Broker) -> Members {
    let list = current(broker, None).await;
    let mut names = BTreeSet::from_iter(list.brokers.keys().cloned());
    names.insert(broker.name().to_owned());
    Members { size: names.len() + list.missing, names }
}

/// Returns the number of configured addresses, which may include the broker's own.
pub(super) fn listed(broker: &Broker) -> usize {
    sources(&broker.effective_config()).len()
}

/// Returns the address at which another broker was last found.
pub(super) async fn address(broker: &Broker, name: &str) -> Option<String> {
    current(broker, None).await.brokers.get(name).cloned()
}

/// Returns the configured addresses, which may include the broker's own.
pub(super) fn sources(config: &BrokerConfig) -> BTreeSet<String> {
    if !config.cluster_brokers.is_empty() {
        return addresses(&config.cluster_brokers).into_iter().collect();
    }
    config.peers().into_iter().map(|(_, address)| address.to_owned()).collect()
}

/// Returns the responses of the other brokers, and whether all have responded.
pub(super) async fn ask<B: JsonBody>(broker: &Broker, request: &Command) -> (Vec<B>, bool) {
    ask_with(broker, request, TIMEOUT, read_body).await
}

/// Like [`ask`], for the brokers that may have a part of this topic.
pub(super) async fn ask_about<B: JsonBody>(
    broker: &Broker,
    topic: &str,
    request: &Command,
) -> (Vec<B>, bool) {
    ask_about_with(broker, topic, request, TIMEOUT, read_body).await
}

fn read_body<B: JsonBody>(answer: &Command) -> Option<B> {
    if answer.code == response::SUCCESS { answer.json().ok() } else { None }
}

/// Like [`ask_with`], for the brokers that may have a part of this topic.
pub(super) async fn ask_about_with<B>(
    broker: &Broker,
    topic: &str,
    request: &Command,
    timeout: Duration,
    read: impl Fn(&Command) -> Option<B>,
) -> (Vec<B>, bool) {
    let placement = broker.core().state.catalog().homes.placement(topic);
    let Some(placement) = placement.filter(|placement| placement.home.is_some()) else {
        return ask_with(broker, request, timeout, read).await;
    };
    let mut names = BTreeSet::from_iter(placement.brokers().cloned());
    names.remove(broker.name());
    if names.is_empty() {
        return (Vec::new(), true);
    }
    // After a move that this broker has missed, the former home would deny every job.
    let read_current = move |answer: &Command| {
        if Placement::version_in(answer) > Some(placement.version) { None } else { read(answer) }
    };
    ask_some(broker, Some(&names), request, timeout, read_current).await
}

/// Like [`ask`]. A broker has responded if `read` accepts its response.
pub(super) async fn ask_with<B>(
    broker: &Broker,
    request: &Command,
    timeout: Duration,
    read: impl Fn(&Command) -> Option<B>,
) -> (Vec<B>, bool) {
    ask_some(broker, None, request, timeout, read).await
}

/// Asks the brokers with these names, or else all.
async fn ask_some<B>(
    broker: &Broker,
    names: Option<&BTreeSet<String>>,
    request: &Command,
    timeout: Duration,
    read: impl Fn(&Command) -> Option<B>,
) -> (Vec<B>, bool) {
    let (mut answers, mut answered, mut tried) = (Vec::new(), BTreeSet::new(), BTreeSet::new());
    let mut list = current(broker, None).await;
    // After a failure, the log may have moved to another address.
    for is_last in [false, true] {
        let mut open: Vec<_> = list.brokers.clone().into_iter().collect();
        open.retain(|peer| names.is_none_or(|names| names.contains(&peer.0)));
        open.retain(|peer| !answered.contains(&peer.0) && tried.insert(peer.clone()));
        let calls = open.iter().map(|(_, at)| broker.cluster.call(at, request.clone(), timeout));
        let mut may_have_moved = false;
        for ((name, _), result) in open.iter().zip(join_all(calls).await) {
            match result {
                Ok(answer) => {
                    if let Some(body) = read(&answer) {
                        answers.push(body);
                        answered.insert(name.clone());
                    }
                    may_have_moved |= answer.code == response::SERVICE_NOT_AVAILABLE;
                }
                Err(_) => may_have_moved = true,
            }
        }
        if is_last || !may_have_moved {
            break;
        }
        list = current(broker, Some(&list)).await;
    }
    let are_all = match names {
        Some(names) => names.is_subset(&answered),
        None => list.retry_at.is_none() && list.brokers.keys().all(|it| answered.contains(it)),
    };
    (answers, are_all)
}

/// Returns the response of the broker with this name, or `None` if the cluster has no such broker.
///
/// # Errors
/// The reason why that broker cannot respond now. A later call may succeed.
pub(super) async fn call(
    broker: &Broker,
    name: &str,
    request: &Command,
) -> Result<Option<Command>, String> {
    let list = current(broker, None).await;
    let Some(address) = list.brokers.get(name) else {
        let hint = "it is not among the brokers that respond; check clusterBrokers and \
                    brokerCredentialsPath";
        return list.retry_at.map_or(Ok(None), |_| Err(hint.to_owned()));
    };
    let called = broker.cluster.call(address, request.clone(), limits::CLUSTER_CALL_TIMEOUT).await;
    let answer = final_response(called);
    if answer.is_err() {
        // The log may have moved to another address.
        current(broker, Some(&list)).await;
    }
    answer.map(Some)
}

/// Returns the list of brokers, made anew if it is outdated or is the one that has `failed`.
async fn current(broker: &Broker, failed: Option<&Arc<PeerList>>) -> Arc<PeerList> {
    let sources = sources(&broker.effective_config());
    let mut known = broker.peers.lock().await;
    if let Some(list) = &*known
        && list.sources == sources
        && list.retry_at.is_none_or(|at| Instant::now() < at)
        && !failed.is_some_and(|failed| Arc::ptr_eq(failed, list))
    {
        return Arc::clone(list);
    }
    let own_source = known.as_ref().and_then(|list| list.own_source.clone());
    Arc::clone(known.insert(Arc::new(look_up(broker, sources, own_source).await)))
}

async fn look_up(
    broker: &Broker,
    sources: BTreeSet<String>,
    mut own_source: Option<String>,
) -> PeerList {
    let (began, code) = (Instant::now(), request::GET_BROKER_CLUSTER_INFO);
    let calls = sources.iter().map(|at| broker.cluster.call(at, Command::request(code), TIMEOUT));
    let mut results = join_all(calls).await;
    drop_deposed(code, results.iter_mut().flatten());
    let mut brokers = BTreeMap::new();
    for (source, result) in sources.iter().zip(results) {
        let Some(info) = result.ok().and_then(|it| it.json::<ClusterInfo>().ok()) else { continue };
        if info.broker_addr_table.contains_key(broker.name()) {
            own_source = Some(source.clone());
        } else if own_source.as_ref() == Some(source) {
            own_source = None;
        }
        // A broker on a volume is where it responded, whatever address it gives to clients.
        let is_here = !broker.core().state.store().has_objects();
        for (name, data) in info.broker_addr_table {
            let announced = data.broker_addrs.into_values().next();
            brokers.extend(
                if is_here { Some(source.clone()) } else { announced }.map(|at| (name, at)),
            );
        }
    }
    // Under load, the broker's own response can be late. It must not count as a further broker.
    own_source = own_source.filter(|source| sources.contains(source));
    if let Some(source) = &own_source {
        brokers.insert(broker.name().to_owned(), source.clone());
    }
    // Each process has one log of its own, whichever process responds for it.
    let retry_at =
        (brokers.len() < sources.len()).then(|| Instant::now() + began.elapsed() * PATIENCE);
    let missing = sources.len().saturating_sub(brokers.len());
    brokers.remove(broker.name());
    PeerList { sources, brokers, own_source, missing, retry_at }
}
