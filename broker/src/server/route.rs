//! The broker as a name server: for its own topics and, with `clusterBrokers`, for all.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

use futures::future::join_all;
use tracing::info;
use waybill_net::remoting::Transport;
use waybill_net::remoting::cluster::{ORDERED, OWN_QUEUES, THIS_BROKER_ONLY};
use waybill_ops::config::sidecar::addresses;
use waybill_protocol::names::RETRY_PREFIX;
use waybill_protocol::remoting::codes::{request, response};
use waybill_protocol::remoting::{
    BrokerData, ClusterInfo, ClusterOutline, Command, GetRouteInfoRequestHeader, MAX_EXT_FIELDS,
    QueueData, TopicConfig, TopicRouteData,
};
use waybill_protocol::topic::perm;

use super::{HandlerResult, is_from_rocketmq, job_queues, ok, ok_json, required_field};
use crate::Broker;
use crate::config::BrokerConfig;
use crate::error::BrokerError;
use crate::limits;

/// The topic whose route clients use for a topic without one.
const DEFAULT_TOPIC: &str = "TBW102";
/// Follows the cluster's name in the topic to which replies are addressed.
const REPLY_SUFFIX: &str = "_REPLY_TOPIC";
/// Responses that would look complete without this broker's part.
const TOPIC_LISTS: [i32; 3] = [
    request::GET_ALL_TOPIC_LIST_FROM_NAMESERVER,
    request::GET_TOPICS_BY_CLUSTER,
    request::GET_SYSTEM_TOPIC_LIST_FROM_NS,
];

/// Merges this broker's response with those of the other brokers.
pub(super) async fn with_cluster(
    broker: &Broker,
    command: &Command,
    own: HandlerResult,
) -> HandlerResult {
    let mut responses = match own {
        Err(error) if TOPIC_LISTS.contains(&command.code) => return Err(error),
        own => vec![own.unwrap_or_else(|error| error.to_response())],
    };
    responses.extend(call_cluster(broker, command).await);
    let others = others(&broker.effective_config(), &broker.announced_address(), command);
    broker
        .routes
        .merge(command, 1 + others.len(), responses)
        .ok_or_else(|| BrokerError::Internal("no broker's response can be decoded".into()))
}

/// Passes a client's request to the other brokers. As in a name server, a silent one is left out.
pub(super) async fn call_cluster(broker: &Broker, command: &Command) -> Vec<Command> {
    let (config, address) = (broker.effective_config(), broker.announced_address());
    call_others(&*broker.cluster, &config, &address, command).await
}

/// Like [`call_cluster`], for the process at `own_address`.
pub(crate) async fn call_others(
    transport: &dyn Transport,
    config: &BrokerConfig,
    own_address: &str,
    command: &Command,
) -> Vec<Command> {
    let others = others(config, own_address, command);
    let Some(request) = for_one_broker(command) else { return Vec::new() };
    let limit = limits::CLUSTER_CALL_TIMEOUT;
    let calls = others.iter().map(|address| transport.call(address, request.clone(), limit));
    join_all(calls).await.into_iter().flatten().collect()
}

/// Returns the request as a peer gets it: with a response, and not to be passed on again.
pub(super) fn for_one_broker(command: &Command) -> Option<Command> {
    let mut request = Command { flag: 0, ..command.clone() };
    request.ext.set(THIS_BROKER_ONLY, "true");
    // One field too many would make the other broker close the connection. Signing adds two.
    (request.ext.len() + 2 <= MAX_EXT_FIELDS).then_some(request)
}

/// Returns the addresses to which a request is passed on.
pub(crate) fn others(config: &BrokerConfig, own_address: &str, command: &Command) -> Vec<String> {
    if !is_from_rocketmq(command) || command.ext.get(THIS_BROKER_ONLY).is_some() {
        return Vec::new();
    }
    let mut others = addresses(&config.cluster_brokers);
    others.retain(|address| address != own_address);
    others
}

/// Like [`topic`], for RocketMQ's own clients and tools.
pub(super) fn client_topic(broker: &Broker, name: &str) -> Result<TopicConfig, BrokerError> {
    let known = broker.core().state.catalog().topic(name).map(|topic| topic.config.clone());
    known
        .or_else(|| routed_before_use(broker, name))
        .ok_or_else(|| BrokerError::TopicNotFound(name.to_owned()))
}

/// Rejects the request of a RocketMQ client or tool if, for them, the topic does not exist.
pub(super) fn check_routed(
    broker: &Broker,
    request: &Command,
    name: &str,
) -> Result<(), BrokerError> {
    match is_from_rocketmq(request) && broker.core().state.catalog().topic(name).is_none() {
        true => client_topic(broker, name).map(drop),
        false => Ok(()),
    }
}

/// Returns the settings that RocketMQ's clients see for a missing topic.
///
/// They test for a topic by its route, and their producers create it through [`DEFAULT_TOPIC`].
/// Tools test for a group by the route of its retry topic.
fn routed_before_use(broker: &Broker, name: &str) -> Option<TopicConfig> {
    let is_missing = |group: &str| broker.core().state.catalog().group(group).is_none();
    match broker.effective_config().route_uncreated_topics {
        true => broker.core().state.future_topic(name),
        false if name.strip_prefix(RETRY_PREFIX).is_some_and(is_missing) => None,
        false => broker.core().state.implicit_topic(name),
    }
}

/// Returns a topic's settings, or those with which a first send would create it.
///
/// A lookup never creates the topic, because consumers also look up names and may misspell them.
pub(super) fn topic(broker: &Broker, name: &str) -> Result<TopicConfig, BrokerError> {
    let core = broker.core();
    let known = core.state.catalog().topic(name).map(|topic| topic.config.clone());
    known
        .or_else(|| core.state.auto_topic_config(name, 0))
        .ok_or_else(|| BrokerError::TopicNotFound(name.to_owned()))
}

pub(super) async fn route(broker: &Broker, command: &Command) -> HandlerResult {
    let header: GetRouteInfoRequestHeader = command.header()?;
    let is_missing = broker.core().state.catalog().topic(&header.topic).is_none();
    let leads_to_first_use =
        !is_from_rocketmq(command) || broker.effective_config().route_uncreated_topics;
    if is_missing && leads_to_first_use {
        job_queues::adopt(broker, &header.topic).await?;
    }
    let config = broker.effective_config();
    // Proxies discover brokers by looking up a topic named after the broker or cluster.
    let (read, write, perm) =
        if header.topic == config.broker_name || header.topic == config.broker_cluster_name {
            (1, 1, config.permission())
        } else if header.topic == DEFAULT_TOPIC && config.auto_create_topic_enable {
            let queues = config.default_topic_queue_nums.cast_signed();
            (queues, queues, config.permission() | perm::INHERIT)
        } else if is_from_rocketmq(command)
            && header.topic.strip_suffix(REPLY_SUFFIX) == Some(&config.broker_cluster_name)
        {
            (1, 1, config.permission())
        } else {
            let find = if is_from_rocketmq(command) { client_topic } else { topic };
            let topic = find(broker, &header.topic)?;
            (topic.read_queue_nums, topic.write_queue_nums, topic.perm & config.permission())
        };
    let known = broker.core().state.catalog().topic(&header.topic);
    // A queue that is moving away only finishes the jobs that are running here.
    let perm = if broker.core().state.other_home(&header.topic).is_some() { 0 } else { perm };
    let queue_data = QueueData {
        broker_name: config.broker_name.clone(),
        read_queue_nums: read,
        write_queue_nums: write,
        perm: if broker.routes_writable.load(Ordering::Relaxed) {
            perm
        } else {
            perm & !perm::WRITE
        },
        topic_sys_flag: known.as_ref().map_or(0, |it| it.config.topic_sys_flag),
    };
    let mut answer = ok_json(&TopicRouteData {
        queue_datas: vec![queue_data],
        broker_datas: vec![broker_data(broker)],
        ..TopicRouteData::default()
    });
    let is_ordered = known.is_some_and(|it| it.config.order);
    answer.ext.set(OWN_QUEUES, if is_ordered { ORDERED } else { "" });
    Ok(answer)
}

/// Returns the settings of a topic to which routes lead tools before its first use creates it.
pub(super) fn uncreated_topic(
    broker: &Broker,
    command: &Command,
    name: &str,
) -> Option<TopicConfig> {
    routed_before_use(broker, name).filter(|_| {
        is_from_rocketmq(command) && broker.core().state.catalog().topic(name).is_none()
    })
}

/// WIPE_WRITE_PERM_OF_BROKER and ADD_WRITE_PERM_OF_BROKER.
///
/// As in Apache, only routes change, until the next start. Sends by an older route still succeed.
pub(super) fn set_writable(broker: &Broker, command: &Command, writable: bool) -> HandlerResult {
    let name = required_field(command, "brokerName")?;
    if name != broker.name() {
        let remark = format!("broker[{name:.127}] not exist or not reachable, see clusterList");
        return Ok(Command::response(response::BROKER_NOT_EXIST, remark));
    }
    broker.routes_writable.store(writable, Ordering::Relaxed);
    info!(writable, "a tool changed the write permission in this broker's routes");
    let mut answer = ok();
    let field = if writable { "addTopicCount" } else { "wipeTopicCount" };
    answer.ext.set_number(field, broker.core().state.catalog().topics().len());
    Ok(answer)
}

pub(super) fn cluster_info(broker: &Broker) -> Command {
    let config = broker.config();
    ok_json(&ClusterInfo {
        broker_addr_table: BTreeMap::from([(config.broker_name.clone(), broker_data(broker))]),
        cluster_addr_table: BTreeMap::from([(
            config.broker_cluster_name.clone(),
            vec![config.broker_name.clone()],
        )]),
    })
}

/// Unlike [`cluster_info`], this lists silent brokers too, so that a command can report them.
pub(super) fn cluster_outline(broker: &Broker) -> Command {
    let config = broker.effective_config();
    let mut brokers = addresses(&config.cluster_brokers);
    if brokers.is_empty() {
        brokers.extend(config.peers().into_iter().map(|(_, address)| address.to_owned()));
    }
    ok_json(&ClusterOutline {
        broker_name: broker.name().to_owned(),
        address: broker.announced_address(),
        brokers,
        endpoint: config.client_endpoint.clone(),
    })
}

fn broker_data(broker: &Broker) -> BrokerData {
    BrokerData {
        cluster: broker.config().broker_cluster_name.clone(),
        broker_name: broker.config().broker_name.clone(),
        broker_addrs: BTreeMap::from([(0, broker.announced_address())]),
        ..BrokerData::default()
    }
}

/// RESOLVE_NAME.
pub(super) fn resolve_name(broker: &Broker, command: &Command) -> HandlerResult {
    Ok(ok_json(&broker.core().state.resolve_name(&command.json()?)))
}
