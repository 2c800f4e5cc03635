//! HEART_BEAT, UNREGISTER_CLIENT, GET_CONSUMER_LIST_BY_GROUP, VOUCH_FOR_CLIENTS,
//! CONFIRM_DELIVERIES and REPORT_WRONG_KEYS.

use tracing::warn;
use waybill_ops::access::remoting::Principal;
use waybill_protocol::internal::members::{MEMBERS_VERSION, SidecarReport};
use waybill_protocol::internal::sessions::is_session;
use waybill_protocol::names::retry_topic_of_group;
use waybill_protocol::remoting::inspect::WORK_LIMIT;
use waybill_protocol::remoting::{
    Command, ConfirmedDeliveries, ConsumerList, GetConsumerListByGroupRequestHeader, HeartbeatData,
    JsonBody, Language, SILENT, UnregisterClientRequestHeader, WrongKeyReport,
};

use super::{HandlerResult, Peer, bounded_body, is_from_rocketmq, ok, ok_json};
use crate::Broker;
use crate::clients::registry::{Client, Clients, is_broadcasting};
use crate::core::workers::ReportSource;
use crate::error::BrokerError;
use crate::limits;

pub(super) async fn heartbeat(broker: &Broker, peer: &Peer, command: &Command) -> HandlerResult {
    let data = HeartbeatData::from_any_client(bounded_body(command)?)?;
    let groups: Vec<(String, Option<String>)> = data
        .consumer_data_set
        .iter()
        .map(|consumer| {
            let retries = retry_topic_of_group(&consumer.group_name);
            let reads = consumer.subscription_data_set.iter().any(|one| one.topic == retries);
            (consumer.group_name.clone(), reads.then_some(retries))
        })
        .collect();
    // Register first, so that a heartbeat beyond the limits creates nothing.
    register(broker, Client::new(peer, command, data), groups.iter().map(|(group, _)| group))?;
    let core = broker.core();
    for (group, retry_topic) in groups {
        if broker.effective_config().auto_create_subscription_group {
            Box::pin(super::job_queues::adopt_for_group(broker, &group)).await?;
            core.state.group_for_pop(&group).await?;
        }
        // Tools find groups by their retry topics.
        if let Some(topic) = retry_topic {
            core.state.create_future_topic(&topic).await?;
        }
    }
    broker.publish_client_changes();
    Ok(ok())
}

/// Records a heartbeat, and warns if it joins a group in which its client id is in use.
fn register<'a>(
    broker: &Broker,
    client: Client,
    groups: impl Iterator<Item = &'a String>,
) -> Result<(), BrokerError> {
    let mut clients = broker.clients();
    for group in groups.filter(|group| clients.member(group, client.connection).is_none()) {
        let mut others = clients.connections(group, &client.id);
        if let Some((other, _)) = others.find(|(_, settings)| !is_broadcasting(settings)) {
            warn!(
                group,
                client = client.id,
                first = %other.address,
                second = %client.address,
                "two connections have one client id; unless the client has just reconnected, two \
                 consumers get the same messages: give each an instanceName of its own"
            );
        }
    }
    clients.heartbeat(broker.now(), client)
}

pub(super) fn unregister(broker: &Broker, peer: &Peer, command: &Command) -> HandlerResult {
    let header: UnregisterClientRequestHeader = command.header()?;
    broker.clients().unregister(
        peer.connection,
        Principal::of(command).map(|principal| principal.user).as_deref(),
        &header.client_id,
        header.consumer_group.as_deref(),
        header.producer_group.as_deref(),
    );
    broker.publish_client_changes();
    Ok(ok())
}

/// Returns whether a request that expects a response may be that of an absent member.
///
/// It names no client, so its language decides. RocketMQ's tools are written in Java, whose
/// consumers show themselves by one-way commits.
pub(super) fn may_be_absent_member(clients: &Clients, group: &str, command: &Command) -> bool {
    command.language != Language::Java
        && is_from_rocketmq(command)
        && clients.awaits_member(group, command.language)
}

pub(super) fn consumers(broker: &Broker, peer: &Peer, command: &Command) -> HandlerResult {
    let header: GetConsumerListByGroupRequestHeader = command.header()?;
    let (mut clients, group) = (broker.clients(), &header.consumer_group);
    // After a kill of its sidecar, this may be the first request of Go's client.
    if clients.member(group, peer.connection).is_none()
        && may_be_absent_member(&clients, group, command)
    {
        clients.show_life(broker.now(), group, peer.connection);
    }
    let ids = clients.sharers(group);
    drop(clients);
    if ids.is_empty() {
        return Err(BrokerError::NoConsumer(header.consumer_group));
    }
    Ok(ok_json(&ConsumerList { consumer_id_list: ids }))
}

pub(super) fn vouch(broker: &Broker, peer: &Peer, command: &Command) -> HandlerResult {
    let report: SidecarReport = command.json()?;
    let body = &report.liveness.clients;
    if body.sidecar_id.is_empty() {
        return Err(BrokerError::InvalidParameter("sidecarId is empty".into()));
    }
    let count = body.alive.len() + body.gone.len().max(report.reached_ms.len()) + body.left.len();
    if count > limits::VOUCHES_PER_REQUEST_MAX {
        let max = limits::VOUCHES_PER_REQUEST_MAX;
        return Err(BrokerError::InvalidParameter(format!(
            "{count} clients in one request, the limit is {max}"
        )));
    }
    let source = ReportSource {
        connection: peer.connection,
        closed: peer.closed.clone(),
        address: if peer.connection == 0 { None } else { Some(peer.address.ip()) },
        started_ms: broker.sidecar_start_ms(command),
        work_limit_ms: command.ext.get(WORK_LIMIT).and_then(|text| text.parse().ok()),
        is_silence: command.ext.get(SILENT).is_some(),
    };
    let ended = body.gone.iter().chain(&body.left);
    let ended_sessions = Vec::from_iter(ended.filter(|id| is_session(id)).cloned());
    let core = broker.core();
    let (handover, version) = core.settle.apply_report(&source, report)?;
    for id in &ended_sessions {
        if !handover.answer.elsewhere.contains(id) {
            core.schedules.end_session(id);
        }
    }
    let mut response = ok_json(&handover);
    if let Some(version) = version {
        response.ext.set_number(MEMBERS_VERSION, version);
    }
    Ok(response)
}

pub(super) async fn confirm_deliveries(broker: &Broker, command: &Command) -> HandlerResult {
    let body = ConfirmedDeliveries::from_json(bounded_body(command)?)?;
    broker.core().settle.confirm_deliveries(&body).await?;
    Ok(ok())
}

pub(super) fn report_wrong_keys(broker: &Broker, peer: &Peer, command: &Command) -> HandlerResult {
    let WrongKeyReport { sidecar, users } = WrongKeyReport::from_json(bounded_body(command)?)?;
    // A sidecar in this process shares the broker's own record.
    if peer.connection != 0 {
        let sidecar = if sidecar.is_empty() { peer.address.ip().to_string() } else { sidecar };
        broker.clients().wrong_keys.record(broker.now(), &sidecar, users)?;
    }
    Ok(ok())
}
