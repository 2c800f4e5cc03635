//! Brokers and sidecars with one group, and without faults of their own, for mixes and scripts.

use std::path::Path;
use std::sync::Arc;

use waybill_protocol::group_settings::{Attributes, LITE_PARENT, RESULTS};
use waybill_protocol::message::properties;
use waybill_protocol::remoting::codes::{request, response};
use waybill_protocol::remoting::{
    Command, CreateTopicRequestHeader, SendMessageRequestHeader, SubscriptionGroupConfig,
};

use crate::broker::BrokerNode;
use crate::net::Net;
use crate::sidecar::SidecarNode;
use crate::sim::Sim;

pub(crate) const GROUP: &str = "workers";
pub(crate) const TOPICS: [&str; 2] = ["jobs", "more"];
pub(crate) const TENANTS: i64 = 3;
/// The default of a group.
pub(crate) const RETRIES: i32 = 16;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TopicType {
    Normal,
    Priority,
    Fifo,
    /// Each tenant has a lite topic.
    Lite,
}

/// The topics and the group that every broker has.
pub(crate) struct Catalog {
    pub(crate) topics: usize,
    pub(crate) queues: i32,
    pub(crate) topic_type: TopicType,
    pub(crate) attributes: Attributes,
    pub(crate) retries: i32,
}

/// The place of a job among the others.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Placement {
    pub(crate) topic: usize,
    pub(crate) broker: usize,
    /// Also its message group.
    pub(crate) tenant: i64,
    pub(crate) level: i64,
}

pub(crate) struct Cluster {
    pub(crate) sim: Arc<Sim>,
    pub(crate) net: Arc<Net>,
    pub(crate) sidecars: Vec<Arc<SidecarNode>>,
    catalog: Catalog,
}

impl Cluster {
    pub(crate) async fn start(sim: &Arc<Sim>, catalog: Catalog, dir: &Path) -> Self {
        let new_broker = |number: usize| BrokerNode::new(sim, number, dir.join(number.to_string()));
        let net = Net::new(sim, (0..sim.plan.brokers).map(new_broker).collect());
        for broker in net.brokers() {
            broker.start().await;
            prepare(&catalog, broker).await;
        }
        let sidecars: Vec<_> =
            (0..sim.plan.sidecars).map(|it| SidecarNode::new(sim, &net, it, dir)).collect();
        for sidecar in &sidecars {
            sidecar.start().await;
        }
        Self { sim: sim.clone(), net, sidecars, catalog }
    }

    /// Replaces the group's settings, on one broker after the other.
    pub(crate) async fn update_group(&self, attributes: &Attributes) {
        self.sim.log("admin", format_args!("sets {attributes:?}"));
        let removed = self.catalog.attributes.keys().filter(|key| !attributes.contains_key(*key));
        let mut changes: Attributes =
            removed.map(|key| (format!("-{key}"), String::new())).collect();
        changes.extend(attributes.clone());
        for broker in self.net.brokers() {
            set_group(&self.catalog, changes.clone(), broker).await;
        }
    }

    pub(crate) fn is_lite(&self) -> bool {
        self.catalog.topic_type == TopicType::Lite
    }

    /// Sends a job straight to its broker.
    pub(crate) async fn send(&self, body: &str, job: Placement) {
        let tenant = job.tenant.to_string();
        let mut raw = String::new();
        properties::set(&mut raw, "tenant", &tenant);
        // A status finds the job by this id.
        if self.catalog.attributes.contains_key(RESULTS.key) {
            properties::set(&mut raw, properties::UNIQ_KEY, body);
        }
        let mut queue = job.tenant;
        match self.catalog.topic_type {
            TopicType::Normal => {
                queue = self.sim.rng().within(0..=i64::from(self.catalog.queues) - 1);
            }
            TopicType::Priority => {
                properties::set(&mut raw, properties::PRIORITY, &job.level.to_string())
            }
            TopicType::Fifo => properties::set(&mut raw, properties::SHARDING_KEY, &tenant),
            TopicType::Lite => properties::set(&mut raw, properties::LITE_TOPIC, &tenant),
        }
        let header = SendMessageRequestHeader {
            topic: TOPICS[job.topic].into(),
            queue_id: queue as i32,
            properties: Some(raw),
            ..Default::default()
        };
        let send = Command::request(request::SEND_MESSAGE_V2).with_header(&header);
        succeed(&self.net.brokers()[job.broker], send.with_body(body.to_owned())).await;
        self.sim.log("producer", format_args!("sent {body} to broker-{}", job.broker));
    }
}

async fn succeed(broker: &BrokerNode, command: Command) {
    let answer = broker.call_unaudited(command).await.expect("an answer");
    assert_eq!(answer.code, response::SUCCESS, "{:?}", answer.remark);
}

async fn prepare(catalog: &Catalog, broker: &BrokerNode) {
    for name in &TOPICS[..catalog.topics] {
        let topic_type = format!("{:?}", catalog.topic_type).to_uppercase();
        let attributes = Some(format!("+message.type={topic_type}"));
        let topic = CreateTopicRequestHeader {
            attributes,
            ..CreateTopicRequestHeader::new(*name, catalog.queues)
        };
        succeed(broker, Command::request(request::UPDATE_AND_CREATE_TOPIC).with_header(&topic))
            .await;
    }
    set_group(catalog, catalog.attributes.clone(), broker).await;
}

async fn set_group(catalog: &Catalog, mut attributes: Attributes, broker: &BrokerNode) {
    if catalog.topic_type == TopicType::Lite {
        attributes.insert(LITE_PARENT.key.into(), TOPICS[0].into());
    }
    let group = SubscriptionGroupConfig {
        group_name: GROUP.into(),
        retry_max_times: catalog.retries,
        consume_message_orderly: catalog.topic_type == TopicType::Fifo,
        attributes,
        ..Default::default()
    };
    let create = Command::request(request::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP);
    succeed(broker, create.with_json(&group)).await;
}
