//! Serves consumers that have not sent their settings to this sidecar.
//!
//! Published clients send settings when they open their telemetry stream. Some do not notice that
//! the stream died with its sidecar, and would be rejected for five minutes or more. If such a
//! consumer keeps polling, its settings are inferred from the request: group, topic, filter and
//! auto-renewal.

use std::sync::Arc;

use waybill_protocol::grpc::v2::{
    ClientType, ReceiveMessageRequest, Resource, Settings, Subscription, SubscriptionEntry,
    settings::PubSub,
};
use waybill_protocol::lite::parent_of;

use super::metadata::GrpcCaller;
use super::{session::ClientSettings, settings::merge};
use crate::clients::Profile;
use crate::limits;
use crate::messaging::{Messaging, Problem};

/// Returns the profile of a receiving consumer.
///
/// Waits a second for missing settings, then rejects the call. Once the consumer has polled long
/// enough that no settings can be expected, they are inferred.
pub(super) async fn profile(
    context: &Messaging,
    caller: &GrpcCaller,
    (group, topic): (&str, &str),
    request: &ReceiveMessageRequest,
) -> Result<Profile, Problem> {
    if let Some(profile) = context.sessions.profile(&caller.client_id) {
        return Ok(profile);
    }
    if !context.sessions.record_unconfigured(&caller.client_id, group, Some(&caller.link)) {
        // Some clients, the published Python client for one, do not wait for the answer to their
        // settings.
        let soon = context.sessions.profile_within(&caller.client_id, limits::SETTINGS_WAIT).await;
        return soon.ok_or(Problem::NoSettings);
    }
    let known = context.messages.group_config(group, Some(topic)).await?;
    let own = settings_of((group, topic), request, parent_of(&known.attributes).is_some());
    let merged = merge(&own, &known, &context.config.get());
    let settings = ClientSettings { own: Arc::new(own), merged };
    // A receive reveals only one of the subscribed topics.
    let profile = Profile { subscribed: "".into(), ..settings.into_profile(Some(group.into())) };
    context.join(caller, profile.clone())?;
    tracing::info!(
        client_id = caller.client_id,
        group,
        "client sent no settings, inferring them from its requests"
    );
    Ok(profile)
}

/// Infers a client's settings from a receive request.
fn settings_of(
    (group, topic): (&str, &str),
    request: &ReceiveMessageRequest,
    is_lite: bool,
) -> Settings {
    let client_type = match (request.auto_renew, is_lite) {
        (true, false) => ClientType::PushConsumer,
        (true, true) => ClientType::LitePushConsumer,
        (false, false) => ClientType::SimpleConsumer,
        (false, true) => ClientType::LiteSimpleConsumer,
    };
    let resource = |name: &str| Some(Resource { name: name.to_owned(), ..Resource::default() });
    let entry =
        SubscriptionEntry { topic: resource(topic), expression: request.filter_expression.clone() };
    let subscription = Subscription {
        group: resource(group),
        subscriptions: vec![entry],
        ..Subscription::default()
    };
    Settings {
        client_type: Some(client_type.into()),
        pub_sub: Some(PubSub::Subscription(subscription)),
        ..Settings::default()
    }
}
