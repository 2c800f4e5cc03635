//! The notices that only lite topics need.

use waybill_protocol::grpc::v2::{
    NotifyUnsubscribeLiteCommand, TelemetryCommand, telemetry_command,
};
use waybill_protocol::remoting::{Command, LiteAction, LiteSubscription};

use super::errors;
use super::rpc::telemetry::first_topic;
use super::session::ClientSettings;
use crate::clients::{Profile, Sessions};
use crate::messaging::Messaging;

/// Has brokers forget a terminating lite consumer. Otherwise they do so after some minutes.
pub(super) fn leave(context: &Messaging, client_id: &str, profile: &Profile) {
    let own = &ClientSettings::of(profile).own;
    let (Some(group), Some(topic)) = (&profile.group, first_topic(own)) else { return };
    if !profile.is_lite {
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
    super::session::push_command(
        sessions,
        client,
        TelemetryCommand { status: Some(errors::ok()), command },
    );
}
