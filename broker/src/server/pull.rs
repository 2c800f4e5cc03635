//! PULL_MESSAGE, LITE_PULL_MESSAGE and CHECK_CLIENT_CONFIG.

use std::time::Duration;

use waybill_ops::access::remoting::{READER, TOOLS_GROUP};
use waybill_protocol::remoting::codes::response;
use waybill_protocol::remoting::{
    Command, ConsumerData, JsonBody, PullMessageRequestHeader as PullHeader,
    PullMessageResponseHeader, SubscriptionCheck, SubscriptionData,
};

use super::conventions::shown;
use super::{HandlerResult, Peer, bounded_body, ok, queue_number};
use crate::Broker;
use crate::clients::registry::{Clients, is_broadcasting, subscription_of};
use crate::core::receive::pull::PullAnswer;
use crate::core::{Filter, Pull, PullMode, PullStatus};
use crate::error::BrokerError;
use crate::limits;

/// The bit of `sysFlag` that marks the pulls of a lite pull consumer.
const LITE_PULL: i32 = 16;

/// The filter and mode of one pull.
struct Subscription {
    kind: Option<String>,
    expression: Option<String>,
    mode: PullMode,
    /// The subscription of the member that has been connected longest, if it reads otherwise.
    of_first_member: Option<Box<SubscriptionData>>,
}

pub(super) async fn pull(broker: &Broker, peer: &Peer, command: &Command) -> HandlerResult {
    let header: PullHeader = command.header()?;
    let invalid = |name: &str, value: i64, min: i64| {
        BrokerError::InvalidParameter(format!("{name} is {value}, expected at least {min}"))
    };
    let queue = queue_number(header.queue_id)?;
    let offset = u64::try_from(header.queue_offset)
        .map_err(|_| invalid("queueOffset", header.queue_offset, 0))?;
    let positive = |number: i32| usize::try_from(number).ok().filter(|number| *number > 0);
    let max = positive(header.max_msg_nums)
        .ok_or_else(|| invalid("maxMsgNums", header.max_msg_nums.into(), 1))?;
    let subscription = match subscription(broker, peer, &header) {
        Ok(subscription) => subscription,
        Err(code) => {
            let PullHeader { consumer_group, topic, .. } = header;
            let remark = format!(
                "the current subscription of group {consumer_group} to {topic} is unknown; \
                 send a heartbeat"
            );
            return Ok(Command::response(code, remark));
        }
    };
    super::route::check_routed(broker, command, &header.topic)?;
    let flagged =
        |bit, value: i64| u64::try_from(value).ok().filter(|_| header.sys_flag & bit != 0);
    let wait_ms = flagged(PullHeader::SUSPEND, header.suspend_timeout_millis).unwrap_or(0);
    let bytes_max = header.max_msg_bytes.and_then(positive).unwrap_or(usize::MAX);
    let filter = Filter::parse(subscription.kind.as_deref(), subscription.expression.as_deref())?;
    if let Some(first) = &subscription.of_first_member {
        check_same_filter(&header, &filter.text(subscription.expression.as_deref()), first)?;
    }
    let filter = filter.for_reader(command.ext.get(READER), &header.topic);
    let pull = Pull {
        commit: flagged(PullHeader::COMMIT, header.commit_offset),
        group: header.consumer_group,
        topic: header.topic,
        queue,
        offset,
        max: max.min(limits::PULL_MAX_MESSAGES),
        bytes_max: bytes_max.min(limits::POP_MAX_BYTES),
        filter,
        mode: subscription.mode,
        wait: Duration::from_millis(wait_ms).min(limits::PULL_WAIT_MAX),
    };
    let moved = (pull.mode == PullMode::Broadcast)
        .then(|| broker.clients().moves.take(peer.connection, (&pull.group, &pull.topic, queue)));
    let answer = match moved.flatten() {
        // After PULL_OFFSET_MOVED, the client would start again at the offset in its own file.
        Some(next) => {
            PullAnswer::skipping_to(next, broker.core().receive.bounds(&pull.topic, queue)?)
        }
        None => broker.core().receive.pull(&pull, &peer.closed).await?,
    };
    let (code, remark) = match answer.status {
        PullStatus::Found => (response::SUCCESS, "FOUND"),
        PullStatus::Nothing => (response::PULL_NOT_FOUND, "OFFSET_OVERFLOW_ONE"),
        PullStatus::Skipped => (response::PULL_RETRY_IMMEDIATELY, "NO_MATCHED_MESSAGE"),
        PullStatus::Moved => (response::PULL_OFFSET_MOVED, "OFFSET_RESET"),
    };
    let header = PullMessageResponseHeader {
        suggest_which_broker_id: 0,
        next_begin_offset: answer.next.cast_signed(),
        min_offset: answer.min.cast_signed(),
        max_offset: answer.end.cast_signed(),
    };
    let body = shown(broker, command, &pull.topic, answer.body);
    Ok(Command::response(code, remark).with_header(&header).with_body(body))
}

/// Takes the filter from the request or else from a heartbeat. Fails with a response code.
fn subscription(broker: &Broker, peer: &Peer, header: &PullHeader) -> Result<Subscription, i32> {
    let group = header.consumer_group.as_str();
    let mut clients = broker.clients();
    let mode = mode_of_pull(&mut clients, broker.now(), peer.connection, header);
    let (kind, expression) = if header.sys_flag & PullHeader::SUBSCRIPTION != 0 {
        (header.expression_type.clone(), header.subscription.clone())
    } else {
        let known =
            clients.pull_subscription((group, &header.topic), peer.connection, header.sub_version);
        let known = known.ok_or(response::SUBSCRIPTION_NOT_EXIST)?;
        // An outdated filter would skip messages for good.
        if known.sub_version < header.sub_version {
            return Err(response::SUBSCRIPTION_NOT_LATEST);
        }
        (Some(known.expression_type.clone()), Some(known.sub_string.clone()))
    };
    let mut of_first_member = None;
    if matches!(mode, PullMode::Follow | PullMode::Subscribe)
        && let Some((connection, first)) = first_subscriber(&clients, group, &header.topic)
        && connection != peer.connection
        && expression.as_ref() != Some(&first.sub_string)
    {
        of_first_member = Some(Box::new(first.clone()));
    }
    Ok(Subscription { kind, expression, mode, of_first_member })
}

/// Returns the oldest connection of a member that shares a topic's queues, and its subscription.
fn first_subscriber<'a>(
    clients: &'a Clients,
    group: &'a str,
    topic: &str,
) -> Option<(u64, &'a SubscriptionData)> {
    let mut sharing = clients.members(group).filter(|(_, member)| !is_broadcasting(member));
    sharing.find_map(|(client, member)| Some((client.connection, subscription_of(member, topic)?)))
}

/// Refuses a second filter, whose commits would pass the messages that the first member wants.
///
/// In a rollout, the queues of the new members wait until the last old one has disconnected.
fn check_same_filter(
    pull: &PullHeader,
    text: &str,
    first: &SubscriptionData,
) -> Result<(), BrokerError> {
    let expression = Some(first.sub_string.as_str());
    // A member with an invalid filter gets no messages, and must not keep the others from theirs.
    let Ok(filter) = Filter::parse(Some(&first.expression_type), expression) else { return Ok(()) };
    let first_text = filter.text(expression);
    if first_text == text {
        return Ok(());
    }
    Err(BrokerError::IllegalFilter(format!(
        "another member of group {} pulls {} with the filter {first_text:.200}; wait until it has \
         left, or give each filter its own group",
        pull.consumer_group, pull.topic
    )))
}

/// Tells the kind of consumer from heartbeats. In doubt it is one that skips nothing.
fn mode_of_pull(
    clients: &mut Clients,
    now_ms: i64,
    connection: u64,
    pull: &PullHeader,
) -> PullMode {
    let group = pull.consumer_group.as_str();
    if group == TOOLS_GROUP {
        return PullMode::Browse;
    }
    if let Some(member) = clients.member(group, connection) {
        let subscribes = || subscription_of(member, &pull.topic).is_some();
        return match mode_of(Some(member)) {
            PullMode::Seek if pull.sys_flag & LITE_PULL != 0 && subscribes() => PullMode::Subscribe,
            mode => mode,
        };
    }
    let mode = mode_of(clients.working_member(now_ms, group, connection));
    // Pull consumers always bring their filter, and may do so before their first heartbeat.
    let may_have_own_offsets = || {
        pull.sys_flag & PullHeader::SUBSCRIPTION != 0
            || clients.all_settings(group).any(is_broadcasting)
    };
    if mode == PullMode::Follow && may_have_own_offsets() { PullMode::Seek } else { mode }
}

pub(super) fn mode_of(member: Option<&ConsumerData>) -> PullMode {
    match member {
        Some(member) if is_broadcasting(member) => PullMode::Broadcast,
        Some(member) if member.consume_type != "CONSUME_ACTIVELY" => PullMode::Follow,
        _ => PullMode::Seek,
    }
}

pub(super) fn check_subscription(command: &Command) -> HandlerResult {
    let wanted = SubscriptionCheck::from_json(bounded_body(command)?)?.subscription_data;
    Filter::parse(Some(&wanted.expression_type), Some(&wanted.sub_string)).map(|_| ok())
}
