//! SEND_REPLY_MESSAGE: passes a reply to the producer that waits for it. Replies are not stored.

use waybill_net::remoting::cluster::merge;
use waybill_protocol::message::properties;
use waybill_protocol::remoting::codes::{request, response};
use waybill_protocol::remoting::{Command, SendMessageRequestHeader, SendMessageResponseHeader};

use super::{HandlerResult, Peer, conventions, route};
use crate::Broker;
use crate::error::BrokerError;
use crate::limits;

pub(super) async fn reply(broker: &Broker, peer: &Peer, command: &Command) -> HandlerResult {
    let mut header = match command.code {
        request::SEND_REPLY_MESSAGE => SendMessageRequestHeader::decode_v1(&command.ext)?,
        _ => SendMessageRequestHeader::decode_v2(&command.ext)?,
    };
    let (raw, body_max) =
        (header.properties.get_or_insert_default(), broker.effective_config().max_message_size);
    if command.body.len() > body_max || raw.len() > limits::PROPERTIES_BYTES_MAX {
        return Err(BrokerError::Illegal(format!(
            "a reply may have {body_max} bytes of body and {} bytes of properties",
            limits::PROPERTIES_BYTES_MAX
        )));
    }
    let Some(client) = properties::get(raw, properties::REPLY_TO_CLIENT).map(str::to_owned) else {
        return Err(BrokerError::Illegal("the reply has no property REPLY_TO_CLIENT".into()));
    };
    let failed = |reason: &str| {
        Command::response(response::SYSTEM_ERROR, format!("cannot reply to {client}: {reason}"))
    };
    let channel = broker.clients().channel(&client);
    let Some(channel) = channel else {
        // The requester is connected only to the brokers that have its topics.
        let elsewhere = merge(command.code, route::call_cluster(broker, command).await);
        return Ok(elsewhere.unwrap_or_else(|| failed("the client is not connected")));
    };
    let now = broker.core().state.date();
    properties::set(raw, properties::PUSH_REPLY_TIME, &now.to_string());
    for (name, value) in conventions::trace_settings(&broker.effective_config()) {
        properties::set(raw, name, value);
    }
    let mut push =
        Command::request(request::PUSH_REPLY_MESSAGE_TO_CLIENT).with_body(command.body.clone());
    header.encode_v1(&mut push.ext);
    push.ext.set("bornHost", peer.address.to_string());
    push.ext.set("storeHost", broker.store_host().to_string());
    push.ext.set_number("storeTimestamp", now);
    Ok(match channel.call(push, limits::CLIENT_CALL_TIMEOUT).await {
        Ok(answer) if answer.code == response::SUCCESS => conventions::sent(
            broker,
            &SendMessageResponseHeader {
                msg_id: "0".into(),
                queue_id: header.queue_id.max(0),
                ..SendMessageResponseHeader::default()
            },
        ),
        Ok(answer) => failed(answer.remark.as_deref().unwrap_or("the client rejected the reply")),
        Err(error) => failed(&error.to_string()),
    })
}
