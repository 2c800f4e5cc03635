//! The requests that set a group's offsets.

use std::collections::BTreeMap;

use waybill_protocol::names::RETRY_PREFIX;
use waybill_protocol::remoting::queue_table;
use waybill_protocol::remoting::{Command, MessageQueue, ResetOffsetRequestHeader};

use crate::Broker;
use crate::clients::registry::is_broadcasting;
use crate::core::manage::lite_reset::{WakePolls, split_queue_name};
use crate::core::{Reset, ResetTo};
use crate::error::BrokerError;
use crate::server::{HandlerResult, ok, queue_number, required_field};

/// INVOKE_BROKER_TO_RESET_OFFSET. Ignores `isForce`, which concerns client-managed offsets.
pub(crate) async fn reset(broker: &Broker, command: &Command) -> HandlerResult {
    let header: ResetOffsetRequestHeader = command.header()?;
    let queue = header.queue_id.filter(|queue| *queue != -1).map(queue_number).transpose()?;
    let to = match header.offset.and_then(|offset| u64::try_from(offset).ok()) {
        Some(offset) => ResetTo::Offset(offset),
        None if header.timestamp < 0 => ResetTo::Latest,
        None => ResetTo::Time(header.timestamp),
    };
    let reset = Reset { group: header.group, topic: header.topic, queue, to };
    let offsets = match split_queue_name(&reset.topic) {
        Some(names) => BTreeMap::from_iter(
            reset_lite(broker, &reset, names, WakePolls::Now).await?.map(|at| (0, at)),
        ),
        None => broker.core().manage.reset(&reset).await?,
    };
    let mut clients = broker.clients();
    let broadcasting = clients.members(&reset.group).filter(|(_, member)| is_broadcasting(member));
    let connections: Vec<u64> = broadcasting.map(|(client, _)| client.connection).collect();
    clients.moves.add(&connections, (&reset.group, &reset.topic), &offsets)?;
    drop(clients);
    let rows: Vec<(MessageQueue, u64)> = offsets
        .into_iter()
        .map(|(queue, offset)| {
            let queue_id = queue.cast_signed();
            (
                MessageQueue {
                    broker_name: broker.name().to_owned(),
                    queue_id,
                    topic: reset.topic.clone(),
                },
                offset,
            )
        })
        .collect();
    Ok(ok().with_body(queue_table::write("offsetTable", &rows, &[])?))
}

/// Resets a group in one lite topic. Returns its offset, or `None` if another broker may have it.
pub(in crate::server) async fn reset_lite(
    broker: &Broker,
    reset: &Reset,
    (parent, name): (&str, &str),
    wake: WakePolls,
) -> Result<Option<u64>, BrokerError> {
    let offset = broker.core().manage.reset_lite(reset, (parent, name), wake).await?;
    // Without a queue, tools ask every broker.
    let is_meant = reset.queue.is_some() || broker.effective_config().cluster_brokers.is_empty();
    if offset.is_none() && is_meant {
        return Err(BrokerError::NotFound(format!(
            "this broker has no lite topic {name:.255} in {parent}; check the name and the broker"
        )));
    }
    Ok(offset)
}

/// CLONE_GROUP_OFFSET: resets a group to the offsets of another, in one topic or in all.
pub(crate) async fn clone_offsets(broker: &Broker, command: &Command) -> HandlerResult {
    let (from, to) = (required_field(command, "srcGroup")?, required_field(command, "destGroup")?);
    let wanted = command.ext.get("topic").filter(|name| !name.trim().is_empty());
    let core = broker.core();
    let mut topics =
        core.inspect.topics_by_group(Some(from)).into_values().next().unwrap_or_default();
    topics.retain(|name| wanted.map_or(!name.starts_with(RETRY_PREFIX), |wanted| wanted == name));
    // Tools ask every broker, and another one may have the offsets.
    if topics.is_empty() && broker.effective_config().cluster_brokers.is_empty() {
        let place = wanted.unwrap_or("any topic");
        let reason = format!("group {from:.255} has no offsets in {place:.255}");
        return Err(BrokerError::NotFound(reason));
    }
    for topic in topics {
        core.state.group_for_pop(to).await?;
        let queues = core.state.catalog().topic(&topic).map_or(0, |it| it.config.read_queue_nums);
        for queue in 0..queues.cast_unsigned() {
            let Some(offset) = core.receive.consumer_offset(from, &topic, queue)? else { continue };
            let offset = ResetTo::Offset(offset.max(core.receive.bounds(&topic, queue)?.0));
            let (group, topic) = (to.to_owned(), topic.clone());
            core.manage.reset(&Reset { group, topic, queue: Some(queue), to: offset }).await?;
        }
    }
    Ok(ok())
}
