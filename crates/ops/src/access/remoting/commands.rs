//! The operations behind the requests of `waybill` commands, which so need no super user. Pure.

use waybill_protocol::blocked::ONLY_UNFINISHED;
use waybill_protocol::internal::job_queue::{QueueRequest, check_name, queue_of, topics_of};
use waybill_protocol::internal::schedules::ScheduleRequest;
use waybill_protocol::remoting::codes::{canonical, own::*, request::*};
use waybill_protocol::remoting::inspect::{GroupQuery, ResetQuery, VIEW, View};
use waybill_protocol::remoting::{Command, SubscriptionGroupConfig};

use super::RequestPlan;
use super::effects::{Effect, body};
use crate::access::Operation::{self, *};

/// Returns the plan of a request that stays within the topics and groups that it names.
///
/// RocketMQ's tools get none, because they would take a filtered list for the whole.
pub(super) fn plan(request: &Command) -> Option<RequestPlan> {
    if !request.is_from_waybill() {
        return None;
    }
    let (plan, effect) = (RequestPlan::default(), Effect::of(request));
    let (group, topic) = (request.ext.get("consumerGroup"), request.ext.get("topic"));
    Some(match canonical(request.code) {
        GET_ALL_TOPIC_CONFIG => plan.filtered(),
        GET_ALL_SUBSCRIPTIONGROUP_CONFIG => match group {
            Some(group) => plan.filtered().operation(SeeGroup, group, ""),
            None => plan.filtered(),
        },
        GET_TOPIC_CONFIG => plan.operation(SeeTopic, "", topic?),
        DESCRIBE_MESSAGE => plan.filtered().operation(ReadTopic, "", topic?),
        // This counts all groups, whichever it names.
        COUNT_MESSAGES if request.ext.get(ONLY_UNFINISHED).is_some() => return None,
        COUNT_MESSAGES if effect == Effect::Read => whole_group(SeeGroup, ReadJobs, group?),
        LIST_LEASES if effect == Effect::Read => match topic {
            Some(topic) => plan.operation(ReadJobs, group?, topic),
            None => whole_group(SeeGroup, ReadJobs, group?),
        },
        INSPECT if request.ext.get(VIEW) == Some(GroupQuery::NAME) => {
            whole_group(SeeGroup, ReadJobs, &body::<GroupQuery>(request)?.group).filtered()
        }
        INSPECT if request.ext.get(VIEW) == Some(ResetQuery::NAME) => {
            let query: ResetQuery = body(request)?;
            plan.operation(ReadJobs, &query.group, &query.topic)
        }
        OPEN_JOB_QUEUE => match body::<QueueRequest>(request)? {
            QueueRequest::Find(queue) => plan.operation(ReadJobs, &queue, &queue),
            _ => return None,
        },
        READ_SCHEDULES => plan.operation(ReadJobs, topic?, topic?),
        CHANGE_SCHEDULES => match body::<ScheduleRequest>(request)? {
            // Only a sidecar or the operator may speak for an owner.
            ScheduleRequest::Declare(_) => return None,
            _ => plan.operation(Operation::Send, "", topic?),
        },
        LIST_DEAD_LETTERS => plan.operation(ReadDeadLetters, group?, ""),
        DISMISS_DEAD_LETTERS => plan.operation(Dismiss, group?, ""),
        REDRIVE_DEAD_LETTERS => whole_group(Dismiss, Redrive, group?),
        BATCH_CHANGE_MESSAGE_INVISIBLETIME if effect == Effect::Action => {
            plan.operation(ChangeJobs, group?, topic?)
        }
        INVOKE_BROKER_TO_RESET_OFFSET => {
            plan.operation(ChangeJobs, request.ext.get("group")?, topic?)
        }
        _ => return None,
    })
}

/// Returns the plan of a request by which `waybill queue` creates, changes or deletes a job queue.
pub(super) fn management(request: &Command) -> Option<RequestPlan> {
    if !request.is_from_waybill() {
        return None;
    }
    let queue = match canonical(request.code) {
        OPEN_JOB_QUEUE => match body::<QueueRequest>(request)? {
            QueueRequest::Complete(definition) => definition.group.group_name,
            _ => return None,
        },
        UPDATE_AND_CREATE_SUBSCRIPTIONGROUP => body::<SubscriptionGroupConfig>(request)?.group_name,
        DELETE_SUBSCRIPTIONGROUP => request.ext.get("groupName")?.to_owned(),
        DELETE_TOPIC_IN_BROKER => {
            let topic = request.ext.get("topic")?;
            let queue = queue_of(topic).into_owned();
            if !topics_of(&queue).iter().any(|own| own == topic) {
                return None;
            }
            queue
        }
        _ => return None,
    };
    check_name(&queue).ok()?;
    let mut plan = RequestPlan::default().operation(ManageQueue, &queue, &queue);
    plan.managed_queue = Some(queue.into());
    Some(plan)
}

fn whole_group(on_group: Operation, on_topics: Operation, group: &str) -> RequestPlan {
    let mut plan = RequestPlan::default().operation(on_group, group, "");
    plan.in_every_topic = Some((on_topics, group.into()));
    plan
}
