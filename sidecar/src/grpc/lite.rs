//! The checks and notices that only lite topics need.

use waybill_protocol::grpc::v2::{
    ClientType, Message, NotifyUnsubscribeLiteCommand, Settings, TelemetryCommand,
    telemetry_command,
};
use waybill_protocol::lite::validate_name;
use waybill_protocol::remoting::{Command, LiteAction, LiteSubscription};
use waybill_protocol::topic::MessageType;

use super::rpc::telemetry::first_topic;
use super::{errors, validate};
use crate::clients::{Profile, Sessions};
use crate::messaging::{Messaging, Problem};

/// Returns whether a client reads lite topics.
pub(super) fn is_lite(kind: ClientType) -> bool {
    matches!(kind, ClientType::LitePushConsumer | ClientType::LiteSimpleConsumer)
}

/// Returns the ordinary type of client that receives and acknowledges like this one.
pub(super) fn behaviour(own: &Settings) -> ClientType {
    match own.client_type() {
        ClientType::LitePushConsumer => ClientType::PushConsumer,
        ClientType::LiteSimpleConsumer => ClientType::SimpleConsumer,
        kind => kind,
    }
}

/// Checks that a consumer fits its group, whose parent topic is `parent` if it is a lite group.
///
/// A lite consumer in an ordinary group would take the messages of the other members.
pub(super) fn check_member(
    is_lite: bool,
    (group, topic): (&str, &str),
    parent: Option<&str>,
) -> Result<(), Problem> {
    match (is_lite, parent) {
        (false, None) => Ok(()),
        (true, Some(_)) => check_parent((group, topic), parent),
        (true, None) => Err(Problem::NoLiteGroup(group.to_owned())),
        (false, Some(_)) => Err(Problem::OnlyLiteConsumers(group.to_owned())),
    }
}

/// Checks that `topic` is the group's parent topic.
pub(super) fn check_parent(
    (group, topic): (&str, &str),
    parent: Option<&str>,
) -> Result<(), Problem> {
    if parent == Some(topic) {
        return Ok(());
    }
    Err(Problem::OtherParent { group: group.to_owned(), topic: topic.to_owned() })
}

pub(super) fn check_name(name: &str) -> Result<(), Problem> {
    validate_name(name).map_err(Problem::LiteTopic)
}

/// Checks the messages of a send of which at least one names a lite topic.
pub(super) async fn check_send(
    context: &Messaging,
    topic: &str,
    messages: &[Message],
) -> Result<(), Problem> {
    // Even a MIXED topic, or a sidecar that checks no types, would lose these for their readers.
    let expected = MessageType::of(&context.messages.topic_config(topic).await?.attributes);
    let conflict = |actual: MessageType| Problem::TypeConflict {
        expected: expected.as_str(),
        actual: actual.as_str(),
    };
    if expected != MessageType::Lite {
        return Err(conflict(MessageType::Lite));
    }
    for system in messages.iter().filter_map(|message| message.system_properties.as_ref()) {
        match validate::actual_type(system) {
            MessageType::Lite if system.priority.is_none() => check_name(system.lite_topic())?,
            MessageType::Lite => return Err(conflict(MessageType::Priority)),
            actual => return Err(conflict(actual)),
        }
    }
    Ok(())
}

/// Has brokers forget a terminating lite consumer. Otherwise they do so after some minutes.
pub(super) fn leave(context: &Messaging, client_id: &str, profile: &Profile) {
    let (Some(group), Some(topic)) = (&profile.group, first_topic(&profile.own)) else { return };
    if !is_lite(profile.own.client_type()) {
        return;
    }
    let change = LiteSubscription {
        action: LiteAction::CompleteRemove,
        client_id: client_id.to_owned(),
        group: group.to_string(),
        topic: topic.to_owned(),
        ..LiteSubscription::default()
    };
    let messages = context.messages.clone();
    tokio::spawn(async move {
        if let Err(error) = messages.change_lite_subscription(change).await {
            tracing::debug!(%error, "cannot end the lite subscriptions of a client");
        }
    });
}

/// Tells a client that another has taken one of its lite topics. Brokers repeat a lost notice.
pub(super) fn forward_eviction(sessions: &Sessions, notice: &Command) {
    let (Some(client), Some(name)) = (notice.ext.get("clientId"), notice.ext.get("liteTopic"))
    else {
        return;
    };
    let command = NotifyUnsubscribeLiteCommand { lite_topic: name.to_owned() };
    let command = Some(telemetry_command::Command::NotifyUnsubscribeLiteCommand(command));
    sessions.tell(client, TelemetryCommand { status: Some(errors::ok()), command });
}
