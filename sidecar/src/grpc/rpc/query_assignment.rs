//! QueryAssignment: lists the queues that a push consumer should read.
//!
//! Every consumer gets all queues, because the broker distributes messages rather than queues.

use waybill_protocol::grpc::v2::{
    Assignment, Broker, Endpoints, MessageQueue, Permission, QueryAssignmentRequest,
    QueryAssignmentResponse, Resource,
};
use waybill_protocol::lite::parent_of;

use super::query_route::{permission, reachable};
use crate::backend::BackendError;
use crate::backend::routes::{MASTER, TopicRoute};
use crate::grpc::namespace;
use crate::grpc::{errors, metadata::GrpcCaller, validate};
use crate::limits;
use crate::messaging::{Messaging, Problem};

/// Stands for all queues of a broker.
const ANY_QUEUE: i32 = -1;

pub(in crate::grpc) async fn answer(
    context: &Messaging,
    caller: &GrpcCaller,
    request: QueryAssignmentRequest,
) -> Result<QueryAssignmentResponse, Problem> {
    if caller.python {
        context.sessions.record_assignment(&caller.client_id);
    }
    let topic = validate::topic(request.topic.as_ref())?;
    let group = validate::group(request.group.as_ref())?;
    let endpoints = reachable(validate::endpoints(request.endpoints)?, &context.config.get());
    let route = context.messages.route(topic).await?;
    let fifo = match context.messages.group_config(group, Some(topic)).await {
        // The lite topics of a broker are not spread over its queues.
        Ok(config) => config.consume_message_orderly && parent_of(&config.attributes).is_none(),
        Err(BackendError::GroupNotFound(_)) => false,
        Err(error) => return Err(error.into()),
    };
    let shown = request.topic.as_ref().map(namespace::shown).unwrap_or_default();
    let assignments = assignments(&route, &shown, &endpoints, fifo);
    if assignments.is_empty() {
        return Err(Problem::NoReadableQueue);
    }
    Ok(QueryAssignmentResponse { status: Some(errors::ok()), assignments })
}

fn assignments(
    route: &TopicRoute,
    topic: &Resource,
    endpoints: &Endpoints,
    fifo: bool,
) -> Vec<Assignment> {
    let mut found = Vec::new();
    for data in &route.queues {
        let permission = permission(data);
        let has_master = route.brokers.iter().any(|broker| {
            broker.broker_name == data.broker_name && broker.broker_addrs.contains_key(&MASTER)
        });
        let readable = matches!(permission, Permission::Read | Permission::ReadWrite)
            && data.read_queue_nums > 0;
        if !has_master || !readable {
            continue;
        }
        let ids = if fifo { 0..data.read_queue_nums } else { ANY_QUEUE..ANY_QUEUE + 1 };
        for id in ids.take(limits::ROUTE_QUEUES.saturating_sub(found.len())) {
            let broker = Broker {
                name: data.broker_name.clone(),
                id: 0,
                endpoints: Some(endpoints.clone()),
            };
            let queue = MessageQueue {
                topic: Some(topic.clone()),
                id,
                permission: permission.into(),
                broker: Some(broker),
                accept_message_types: Vec::new(),
            };
            found.push(Assignment { message_queue: Some(queue) });
        }
    }
    found
}
