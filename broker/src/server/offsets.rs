//! Consumer offsets and the bounds of queues.

use waybill_protocol::remoting::{
    Command, Language, OffsetResponseHeader, QueryConsumerOffsetRequestHeader, QueueRequestHeader,
    SearchOffsetRequestHeader, UpdateConsumerOffsetRequestHeader,
};

use super::clients::may_be_absent_member;
use super::pull::mode_of;
use super::{HandlerResult, Peer, is_from_rocketmq, ok, ok_with, queue_number};
use crate::Broker;
use crate::core::manage::lite_reset::{WakePolls, split_queue_name};
use crate::core::receive::pull::offsets::Committer;
use crate::core::{PullMode, Reset, ResetTo};
use crate::error::BrokerError;

/// The requested end of a queue.
#[derive(Debug, Clone, Copy)]
pub(super) enum Bound {
    /// The lowest stored offset.
    Min,
    /// One past the highest.
    Max,
}

/// Treats a topic that its first message will create as empty, since its route already exists.
fn or_empty<T: Default>(
    broker: &Broker,
    command: &Command,
    result: Result<T, BrokerError>,
) -> Result<T, BrokerError> {
    match result {
        Err(BrokerError::TopicNotFound(name))
            if is_from_rocketmq(command) && broker.core().state.future_topic(&name).is_some() =>
        {
            Ok(T::default())
        }
        result => result,
    }
}

/// QUERY_CONSUMER_OFFSET.
///
/// As in Apache, a new group starts at 0 in a queue that still has its first message, so that it
/// misses nothing in a new topic or queue. Otherwise `consumeFromWhere` decides in the client.
pub(super) fn query(broker: &Broker, peer: &Peer, command: &Command) -> HandlerResult {
    let header: QueryConsumerOffsetRequestHeader = command.header()?;
    let queue = queue_number(header.queue_id)?;
    let (core, group) = (broker.core(), &header.consumer_group);
    let stored = match core.receive.consumer_offset(group, &header.topic, queue) {
        // The group may still be created. After an error, the client would skip the backlog.
        Err(BrokerError::GroupNotFound(_)) if is_from_rocketmq(command) => None,
        stored => or_empty(broker, command, stored)?,
    };
    let by_time = broker
        .clients()
        .member(group, peer.connection)
        .is_some_and(|member| member.consume_from_where == "CONSUME_FROM_TIMESTAMP");
    let from_zero = stored.is_none()
        && is_from_rocketmq(command)
        && !by_time
        && header.set_zero_if_not_found != Some(false)
        && or_empty(broker, command, core.receive.bounds(&header.topic, queue))?.0 == 0
        && (broker.effective_config().new_groups_start_at_zero
            || core.state.catalog().topic(&header.topic).is_none()
            || core.receive.is_new_queue(&header.topic, queue)?);
    match stored.or(from_zero.then_some(0)) {
        Some(offset) => Ok(ok_with(&OffsetResponseHeader { offset: offset.cast_signed() })),
        None => Err(BrokerError::NotFound(format!(
            "group {} has no offset in queue {queue} of {}",
            header.consumer_group, header.topic
        ))),
    }
}

/// UPDATE_CONSUMER_OFFSET.
///
/// Consumers repeat their commits one-way on a timer, so theirs may be stale. A tool waits for the
/// response and means its offset, whichever way that moves the group. So does Java code beside a
/// push consumer, which shares its connection. Other languages do not all mark one-way requests,
/// so until an absent member's next heartbeat, a commit in its language counts as its own.
pub(super) async fn update(broker: &Broker, peer: &Peer, command: &Command) -> HandlerResult {
    let header: UpdateConsumerOffsetRequestHeader = command.header()?;
    let (group, topic, queue) =
        (header.consumer_group, header.topic, queue_number(header.queue_id)?);
    let offset = u64::try_from(header.commit_offset).map_err(|_| {
        BrokerError::InvalidParameter(format!("commitOffset {} is below 0", header.commit_offset))
    })?;
    if let Some(names) = split_queue_name(&topic) {
        // Only tools commit in a lite topic, as the first step of a reset.
        let reset =
            Reset { group, topic: topic.clone(), queue: Some(queue), to: ResetTo::Offset(offset) };
        Box::pin(super::admin::reset::reset_lite(broker, &reset, names, WakePolls::Later)).await?;
        return Ok(ok());
    }
    super::route::check_routed(broker, command, &topic)?;
    let core = broker.core();
    let consumer = {
        let mut clients = broker.clients();
        let is_consumer = command.is_oneway()
            || clients.member(&group, peer.connection).is_some()
            || may_be_absent_member(&clients, &group, command);
        is_consumer
            .then(|| mode_of(clients.working_member(core.state.now(), &group, peer.connection)))
    };
    let may_seek = consumer == Some(PullMode::Seek);
    let is_meant = command.language == Language::Java && !command.is_oneway();
    let by = match (may_seek, is_meant) {
        (false, _) => Committer::Follower,
        (true, false) => Committer::Seeker,
        (true, true) => Committer::Application,
    };
    let committed = core.receive.commit_position((&group, &topic, queue), offset, by);
    let position = if offset == 0 { or_empty(broker, command, committed) } else { committed }?;
    // A one-way commit blocks its connection and confirms nothing.
    if command.is_oneway() {
        return Ok(ok());
    }
    if may_seek && (position > offset || (is_meant && position < offset)) {
        return Err(BrokerError::InvalidParameter(format!(
            "group {group} is at {position}, and a reset or its other consumers keep it from \
             going to {offset}; reset the group"
        )));
    }
    if (consumer.is_none() || is_meant) && position != offset && is_from_rocketmq(command) {
        core.manage
            .reset(&Reset { group, topic, queue: Some(queue), to: ResetTo::Commit(offset) })
            .await?;
    }
    core.state.store().barrier().await?;
    Ok(ok())
}

pub(super) fn bound(broker: &Broker, command: &Command, which: Bound) -> HandlerResult {
    let header: QueueRequestHeader = command.header()?;
    let bounds = broker.core().receive.bounds(&header.topic, queue_number(header.queue_id)?);
    let (min, max) = or_empty(broker, command, bounds)?;
    let offset = match which {
        Bound::Min => min,
        Bound::Max => max,
    };
    Ok(ok_with(&OffsetResponseHeader { offset: offset.cast_signed() }))
}

pub(super) async fn search(broker: &Broker, command: &Command) -> HandlerResult {
    let header: SearchOffsetRequestHeader = command.header()?;
    let upper = header.boundary_type.is_some_and(|boundary| boundary.eq_ignore_ascii_case("upper"));
    let queue = queue_number(header.queue_id)?;
    let core = broker.core();
    let offset = match split_queue_name(&header.topic) {
        Some(names) if !upper => {
            Box::pin(core.manage.search_lite_offset(names, header.timestamp)).await
        }
        _ => core.receive.search_offset(&header.topic, queue, header.timestamp, upper),
    };
    let offset = or_empty(broker, command, offset)?;
    Ok(ok_with(&OffsetResponseHeader { offset: offset.cast_signed() }))
}

/// GET_EARLIEST_MSG_STORETIME. As in Apache, an empty queue yields -1.
pub(super) fn earliest(broker: &Broker, command: &Command) -> HandlerResult {
    let header: QueueRequestHeader = command.header()?;
    let time =
        broker.core().receive.earliest_store_time(&header.topic, queue_number(header.queue_id)?)?;
    let mut answer = ok();
    answer.ext.set_number("timestamp", time.unwrap_or(-1));
    Ok(answer)
}
