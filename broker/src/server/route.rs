//! GET_ROUTEINFO_BY_TOPIC and GET_BROKER_CLUSTER_INFO: a broker is the name server of its own
//! topics.

use std::collections::BTreeMap;

use waybill_protocol::remoting::{
    BrokerData, ClusterInfo, Command, GetRouteInfoRequestHeader, QueueData, TopicConfig,
    TopicRouteData,
};

use super::{HandlerResult, ok_json};
use crate::Broker;
use crate::error::BrokerError;

/// Returns a topic's settings, or those with which a first send would create it.
///
/// A lookup never creates the topic, because consumers also look up names and may misspell them.
pub(super) fn topic(broker: &Broker, name: &str) -> Result<TopicConfig, BrokerError> {
    let core = broker.core();
    let known = core.catalog().topic(name).map(|topic| topic.config.clone());
    known
        .or_else(|| core.auto_topic_config(name, 0))
        .ok_or_else(|| BrokerError::TopicNotFound(name.to_owned()))
}

pub(super) fn route(broker: &Broker, command: &Command) -> HandlerResult {
    let header: GetRouteInfoRequestHeader = command.header()?;
    let config = broker.effective_config();
    // Proxies discover brokers by looking up a topic named after the broker or cluster.
    let (read, write, perm) =
        if header.topic == config.broker_name || header.topic == config.broker_cluster_name {
            (1, 1, config.permission())
        } else {
            let topic = topic(broker, &header.topic)?;
            (topic.read_queue_nums, topic.write_queue_nums, topic.perm & config.permission())
        };
    let queue_data = QueueData {
        broker_name: config.broker_name.clone(),
        read_queue_nums: read,
        write_queue_nums: write,
        perm,
        topic_sys_flag: 0,
    };
    Ok(ok_json(&TopicRouteData {
        queue_datas: vec![queue_data],
        broker_datas: vec![broker_data(broker)],
        ..TopicRouteData::default()
    }))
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

fn broker_data(broker: &Broker) -> BrokerData {
    BrokerData {
        cluster: broker.config().broker_cluster_name.clone(),
        broker_name: broker.config().broker_name.clone(),
        broker_addrs: BTreeMap::from([(0, broker.announced_address())]),
        ..BrokerData::default()
    }
}
