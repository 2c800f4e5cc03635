//! Keeps a gRPC client's settings and telemetry stream with its neutral profile.

use std::sync::{Arc, LazyLock};

use tokio::sync::mpsc;
use waybill_protocol::grpc::v2::{
    ClientType, Resource, Settings, TelemetryCommand, settings::PubSub,
};

use super::settings::{self, behaviour, is_fifo, is_lite};
use crate::clients::{GroupRules, Profile, Sessions};
use crate::slots::stated;

/// Sends commands to a client's telemetry stream. Boxed, as even an empty channel has 32 slots.
pub(super) type CommandSender = mpsc::Sender<Result<Box<TelemetryCommand>, tonic::Status>>;

/// A client's own and effective settings.
#[derive(Default)]
pub(super) struct ClientSettings {
    /// The settings as the client sent them.
    pub(super) own: Arc<Settings>,
    /// The effective settings, as last sent to the client.
    pub(super) merged: Settings,
}

impl ClientSettings {
    /// Returns the settings in a profile. They are empty if another adapter has registered it.
    pub(super) fn of(profile: &Profile) -> &Self {
        static EMPTY: LazyLock<ClientSettings> = LazyLock::new(ClientSettings::default);
        match profile.settings.as_ref().and_then(|settings| settings.downcast_ref()) {
            Some(settings) => settings,
            None => &EMPTY,
        }
    }

    /// Describes the client to the core.
    pub(super) fn into_profile(self, group: Option<Arc<str>>) -> Profile {
        let agent = self.own.user_agent.as_ref();
        let max_attempts = self.merged.backoff_policy.as_ref().map_or(1, |it| it.max_attempts);
        Profile {
            silence_ms: agent.and_then(|agent| stated::silence_ms(&agent.version)),
            group,
            subscribed: self.subscribed().join(",").into(),
            published: self.published().iter().map(|topic| topic.name.clone()).collect(),
            buffers: behaviour(&self.own) != ClientType::SimpleConsumer,
            concurrency: agent.and_then(|agent| stated::concurrency(&agent.platform)),
            is_lite: is_lite(self.own.client_type()),
            group_rules: Some(GroupRules { fifo: is_fifo(&self.merged), max_attempts }),
            settings: Some(Arc::new(self)),
        }
    }

    fn subscribed(&self) -> Vec<&str> {
        let Some(PubSub::Subscription(subscription)) = &self.own.pub_sub else { return Vec::new() };
        let topics = subscription.subscriptions.iter().filter_map(|entry| entry.topic.as_ref());
        let mut names: Vec<&str> = topics.map(|topic| topic.name.as_str()).collect();
        names.sort_unstable();
        names.dedup();
        names
    }

    fn published(&self) -> &[Resource] {
        match &self.own.pub_sub {
            Some(PubSub::Publishing(publishing)) => &publishing.topics,
            _ => &[],
        }
    }
}

/// Stores new effective settings and pushes them without blocking.
///
/// A client that misses the push gets them when it next sends its own settings.
pub(super) fn push_settings(sessions: &Sessions, client_id: &str, merged: Settings) {
    let command = settings::command(&merged);
    sessions.update_profile(client_id, |profile, sender| {
        let own = Arc::clone(&ClientSettings::of(profile).own);
        let changed = ClientSettings { own, merged }.into_profile(None);
        profile.group_rules = changed.group_rules;
        profile.settings = changed.settings;
        if let Some(sender) = sender.and_then(|sender| sender.downcast_ref::<CommandSender>())
            && sender.try_send(Ok(command.into())).is_err()
        {
            tracing::debug!(client_id, "the client does not read its telemetry stream");
        }
    });
}

/// Sends a command without blocking. It is lost if the client has no stream, or a full one.
pub(super) fn push_command(sessions: &Sessions, client_id: &str, command: TelemetryCommand) {
    if let Some(sender) = sessions.sender(client_id)
        && let Some(sender) = sender.downcast_ref::<CommandSender>()
    {
        let _full = sender.try_send(Ok(command.into()));
    }
}

/// Returns some reachable producers of a topic, each with its own name for the topic.
pub(super) fn producers_of(sessions: &Sessions, topic: &str) -> Vec<(Resource, CommandSender)> {
    let producers = sessions.producers_of(topic).into_iter().filter_map(|(profile, sender)| {
        let name = ClientSettings::of(&profile).published().iter().find(|it| it.name == topic)?;
        Some((name.clone(), sender.downcast_ref::<CommandSender>()?.clone()))
    });
    producers.collect()
}
