//! Requests that search for messages.

use bytes::BytesMut;
use waybill_ops::access::Operation;
use waybill_protocol::internal::inherited::withhold_described;
use waybill_protocol::remoting::{
    Command, Header, QueryMessageRequestHeader, QueryMessageResponseHeader, UNIQUE_KEY_QUERY,
    ViewMessageRequestHeader,
};

use crate::Broker;
use crate::core::{MessageSelector, Query};
use crate::error::BrokerError;
use crate::limits;
use crate::server::access::visibility;
use crate::server::conventions::shown;
use crate::server::{HandlerResult, is_from_rocketmq, ok, optional_number};

/// QUERY_MESSAGE. An incomplete search sets the Waybill fields `cutAt` and `oldestFirst`,
/// and `heldCut` if it left out delayed messages.
pub(crate) async fn by_key(broker: &Broker, command: &Command) -> HandlerResult {
    let header: QueryMessageRequestHeader = command.header()?;
    let by_id =
        command.ext.get(UNIQUE_KEY_QUERY).is_some_and(|text| text.eq_ignore_ascii_case("true"));
    let max = usize::try_from(header.max_num).unwrap_or(0).clamp(1, limits::QUERY_MESSAGES_MAX);
    let query = Query {
        topic: header.topic,
        wanted: if by_id {
            MessageSelector::Id(header.key)
        } else {
            MessageSelector::Key(header.key)
        },
        since_ms: header.begin_timestamp,
        until_ms: header.end_timestamp.min(i64::MAX - 1),
        max,
    };
    let found = broker.core().inspect.query(&query).await?;
    let (mut body, mut cut_at) = (BytesMut::new(), found.cut_at);
    for one in found.visible().iter().take(max) {
        let message = one.delivered()?;
        if !body.is_empty() && body.len() + message.len() > limits::POP_MAX_BYTES {
            cut_at = Some(one.entry.store_time_ms);
            break;
        }
        body.extend_from_slice(&message);
    }
    let last = found.matches.iter().map(|found| found.entry.position).max().unwrap_or(0);
    let seen = QueryMessageResponseHeader {
        index_last_update_timestamp: broker.core().state.date(),
        index_last_update_phyoffset: last.cast_signed(),
    };
    let lacks_delayed = found.is_scan && broker.core().inspect.has_delayed(&query.topic);
    let is_partial = cut_at.is_some() || lacks_delayed;
    let mut answer = match body.is_empty() {
        true if is_partial => {
            let reason = "the search stopped early, so the message may exist; narrow the period, \
                          or retry once waybill_store_unindexed_messages is 0";
            // Waybill's programs read `cutAt` and go on.
            match is_from_rocketmq(command) {
                true => BrokerError::Internal(reason.into()).to_response(),
                false => BrokerError::NotFound(reason.into()).to_response(),
            }
        }
        true => BrokerError::NotFound("can not find message, maybe time range not correct".into())
            .to_response(),
        false => ok().with_body(shown(broker, command, &query.topic, body.freeze())),
    };
    seen.encode(&mut answer.ext);
    if lacks_delayed {
        answer.ext.set("heldCut", "true");
    }
    if let Some(cut_at) = cut_at {
        answer.ext.set_number("cutAt", cut_at);
        answer.ext.set("oldestFirst", if found.oldest_first { "true" } else { "false" });
    }
    Ok(answer)
}

/// VIEW_MESSAGE_BY_ID.
pub(crate) async fn by_position(broker: &Broker, command: &Command) -> HandlerResult {
    let header: ViewMessageRequestHeader = command.header()?;
    let none =
        || BrokerError::Internal(format!("can not find message by the offset, {}", header.offset));
    let position = u64::try_from(header.offset).map_err(|_| none())?;
    let (topic, found) = broker.core().inspect.visible_at(position).await?.ok_or_else(none)?;
    if header
        .topic
        .as_deref()
        .is_some_and(|wanted| !wanted.is_empty() && wanted != topic.config.topic_name)
    {
        return Err(none());
    }
    Ok(ok().with_body(shown(broker, command, &topic.config.topic_name, found.delivered()?)))
}

/// DESCRIBE_MESSAGE, a Waybill request used by `waybill message query` and `describe`.
pub(crate) async fn describe(broker: &Broker, command: &Command) -> HandlerResult {
    let text =
        |name: &str| command.ext.get(name).filter(|text| !text.is_empty()).map(str::to_owned);
    let missing = |what: &str| BrokerError::InvalidParameter(format!("{what} is missing"));
    let wanted = match (text("messageId"), text("key")) {
        (Some(id), _) => MessageSelector::Id(id),
        (None, Some(key)) => MessageSelector::Key(key),
        (None, None) => return Err(missing("messageId or key")),
    };
    let max: usize = optional_number(command, "maxNum")?.unwrap_or(limits::QUERY_MESSAGES_MAX);
    let query = Query {
        topic: text("topic").ok_or_else(|| missing("topic"))?,
        wanted,
        since_ms: optional_number(command, "beginTimestamp")?.unwrap_or(0),
        until_ms: optional_number(command, "endTimestamp")?.unwrap_or(i64::MAX).min(i64::MAX - 1),
        max: max.clamp(1, limits::QUERY_MESSAGES_MAX),
    };
    let mut answer = broker.core().inspect.describe(&query).await?;
    let is_visible = visibility(broker, command, Operation::SeeGroup);
    for message in answer.messages.iter_mut().filter(|it| !it.groups.is_empty()) {
        message.groups.retain(|state| is_visible(&state.group));
        // An empty list would say that no group reads the topic.
        if message.groups.is_empty() {
            let reason = format!("the user may not see any group that reads {}", query.topic);
            return Err(BrokerError::NoPermission(reason));
        }
    }
    let may_read = visibility(broker, command, Operation::ReadTopic);
    for message in &mut answer.messages {
        withhold_described(message, &may_read);
    }
    Ok(super::explain::messages(broker, command, &answer, answer.messages.iter()))
}
