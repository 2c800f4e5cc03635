//! Sharing queues among a group's members: notifications, locks and assignments.

use waybill_protocol::message::java_hash;
use waybill_protocol::names::RETRY_PREFIX;
use waybill_protocol::remoting::codes::request;
use waybill_protocol::remoting::{
    AssignmentQuery, Command, JsonBody, LockedQueues, MessageQueue, QueueAssignment,
    QueueAssignments, QueueLockBody, RequestModeBody,
};

use super::{HandlerResult, bounded_body, ok, ok_json, route};
use crate::Broker;
use crate::clients::registry::is_broadcasting;
use crate::core::receive::pull::{POP, is_popping, mode_attribute};
use crate::error::BrokerError;
use crate::limits;

const PULL: &str = "PULL";

impl Broker {
    /// Saves the changes of members, topics and locks, and notifies the groups that they concern.
    pub(crate) fn publish_client_changes(&self) {
        let (core, mut notifications) = (self.core(), Vec::new());
        let mut clients = self.clients();
        // The store reports its own failure, and the next call tries again.
        let _saved = clients.save(core.state.store());
        for group in std::mem::take(&mut clients.unbalanced) {
            let known = core.state.catalog().group(&group);
            if known.is_some_and(|known| !known.config.notify_consumer_ids_changed_enable) {
                continue;
            }
            let mut notification = Command::request(request::NOTIFY_CONSUMER_IDS_CHANGED);
            notification.ext.set("consumerGroup", &group);
            for (client, member) in clients.members(&group) {
                if !is_broadcasting(member) && !member.subscription_data_set.is_empty() {
                    notifications.push((client.channel.clone(), notification.clone()));
                }
            }
        }
        drop(clients);
        for (channel, notification) in notifications {
            // A client that misses the notification rebalances within 20 seconds anyway.
            let _queued = channel.send(notification);
        }
    }
}

/// LOCK_BATCH_MQ. The response omits queues that do not exist or that another client owns.
pub(super) async fn lock(broker: &Broker, command: &Command) -> HandlerResult {
    let (group, QueueLockBody { client_id, mq_set: mut queues, .. }) = parse(broker, command)?;
    queues.retain(|queue| {
        let topic = route::client_topic(broker, &queue.topic);
        topic.is_ok_and(|topic| (0..topic.read_queue_nums).contains(&queue.queue_id))
    });
    let (core, key) =
        (broker.core(), |queue: &MessageQueue| (group, queue.topic.clone(), queue.queue_id));
    let commit = {
        let (now, mut clients) = (core.state.now(), broker.clients());
        queues.retain(|queue| clients.locks.lock(now, key(queue), &client_id));
        if queues.iter().all(|queue| clients.locks.is_durable(&key(queue))) {
            return Ok(ok_json(&LockedQueues { queues }));
        }
        clients.save(core.state.store())?;
        core.state.store().barrier()
    };
    commit.await?;
    let mut clients = broker.clients();
    queues.retain(|queue| clients.locks.confirm(&key(queue), &client_id));
    Ok(ok_json(&LockedQueues { queues }))
}

/// UNLOCK_BATCH_MQ.
pub(super) fn unlock(broker: &Broker, command: &Command) -> HandlerResult {
    let (group, body) = parse(broker, command)?;
    let mut clients = broker.clients();
    for queue in body.mq_set {
        if clients.locks.unlock(&(group, queue.topic, queue.queue_id), &body.client_id) {
            // The periodic notification spares the next owner its 20-second wait.
            clients.unbalanced.insert(body.consumer_group.clone());
        }
    }
    // A release that is not saved only makes the next owner wait after a restart.
    let _saved = clients.save(broker.core().state.store());
    Ok(ok())
}

/// Returns the group's id and the body, without the queues of other brokers.
fn parse(broker: &Broker, command: &Command) -> Result<(u32, QueueLockBody), BrokerError> {
    let mut body = QueueLockBody::from_json(bounded_body(command)?)?;
    let max = limits::CLIENT_ID_BYTES_MAX;
    if !(1..=max).contains(&body.client_id.len()) {
        let reason = format!("clientId is empty or has more than {max} bytes");
        return Err(BrokerError::InvalidParameter(reason));
    }
    body.mq_set.retain(|queue| queue.broker_name == broker.name());
    match broker.core().state.catalog().group(&body.consumer_group) {
        Some(group) => Ok((group.id, body)),
        None => Err(BrokerError::GroupNotFound(body.consumer_group)),
    }
}

/// QUERY_ASSIGNMENT, for the queues of this broker.
pub(super) fn assign(broker: &Broker, command: &Command) -> HandlerResult {
    let query = AssignmentQuery::from_json(bounded_body(command)?)?;
    let queues = route::client_topic(broker, &query.topic)?.read_queue_nums;
    let group = broker.core().state.catalog().group(&query.consumer_group);
    let group = group.ok_or_else(|| BrokerError::GroupNotFound(query.consumer_group.clone()))?;
    let (mode, ids): (_, Vec<i32>) = if query.message_model == "BROADCASTING" {
        (PULL, (0..queues).collect())
    } else if is_popping(&broker.effective_config(), &group.config, &query.topic) {
        // Leases let all members share all queues.
        (POP, vec![-1])
    } else {
        // Each broker starts with another member, or the first members would get all remainders.
        let members = broker.clients().sharers(&query.consumer_group);
        let first = java_hash(broker.name()).cast_unsigned() as usize % members.len().max(1);
        let owners = (0..queues).zip(members.iter().cycle().skip(first));
        (PULL, owners.filter(|(_, owner)| **owner == query.client_id).map(|(id, _)| id).collect())
    };
    let assignment = |queue_id| {
        let (broker_name, topic) = (broker.name().to_owned(), query.topic.clone());
        let message_queue = MessageQueue { broker_name, queue_id, topic };
        QueueAssignment { message_queue, mode: mode.to_owned() }
    };
    let message_queue_assignments = ids.into_iter().map(assignment).collect();
    Ok(ok_json(&QueueAssignments { message_queue_assignments }))
}

/// SET_MESSAGE_REQUEST_MODE. The mode is stored as an attribute of the group.
pub(super) async fn set_mode(broker: &Broker, command: &Command) -> HandlerResult {
    let RequestModeBody { topic, consumer_group: group, mode } =
        RequestModeBody::from_json(bounded_body(command)?)?;
    if mode != PULL && mode != POP {
        return Err(BrokerError::InvalidParameter("mode must be PULL or POP".into()));
    }
    if topic.starts_with(RETRY_PREFIX) {
        return Err(BrokerError::NoPermission("a retry topic is always pulled".into()));
    }
    let core = broker.core();
    // Only existing topics, which bounds the number of attributes.
    core.receive.bounds(&topic, 0)?;
    core.state.group_for_pop(&group).await?;
    core.manage
        .put_group(&group, |old| {
            let mut config =
                old.cloned().ok_or_else(|| BrokerError::GroupNotFound(group.clone()))?;
            config.attributes.insert(mode_attribute(&topic), mode);
            Ok(config)
        })
        .await?;
    broker.clients().unbalanced.insert(group);
    broker.publish_client_changes();
    Ok(ok())
}
