//! Telemetry: the stream that stays open for a client's lifetime.
//!
//! The client sends its settings. The server replies with the effective settings and may send
//! commands later. Each stream has its own task and bounded queue, so no client blocks another.

use std::sync::Arc;
use std::time::Instant;

use futures::{Stream, TryStreamExt as _};
use prost::Message as _;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use waybill_protocol::{
    grpc::v2::{
        Code, Settings, Status, TelemetryCommand, settings::PubSub, telemetry_command::Command,
    },
    remoting::SubscriptionGroupConfig,
};

use crate::backend::BackendError;
use crate::grpc::call::Requests;
use crate::grpc::session::{ClientSettings, CommandSender};
use crate::grpc::settings::{self, carry_over, merge};
use crate::grpc::{PROTOCOL, errors};
use crate::grpc::{
    client_kinds, metadata::GrpcCaller, permissions::RequiredPermissions as _,
    resource_names::resolve, validate,
};
use crate::limits;
use crate::messaging::{Messaging, Problem};
use crate::slots::stated;

/// Responds immediately, because some clients wait for the headers before sending anything.
pub(in crate::grpc) fn answer(
    context: &Arc<Messaging>,
    caller: GrpcCaller,
    inbound: Requests,
) -> impl Stream<Item = Result<TelemetryCommand, tonic::Status>> + use<> {
    let (sender, receiver) = mpsc::channel(limits::TELEMETRY_QUEUE);
    let stream = context.sessions.next_stream();
    let session = TelemetrySession { context: context.clone(), caller, stream, sender };
    tokio::spawn(session.run(inbound));
    ReceiverStream::new(receiver).map_ok(|command| *command)
}

struct TelemetrySession {
    context: Arc<Messaging>,
    caller: GrpcCaller,
    stream: u64,
    sender: CommandSender,
}

impl TelemetrySession {
    /// Runs until the client leaves, its settings are rejected, its access is revoked or the
    /// sidecar stops.
    async fn run(self, mut inbound: Requests) {
        let mut known: Option<Arc<Settings>> = None;
        let mut has_sent_drain = false;
        loop {
            let can_drain = !has_sent_drain && known.as_deref().is_some_and(is_waybill_work);
            let needs = known.as_ref().map(|own| own.required_permissions()).unwrap_or_default();
            let command = tokio::select! {
                // Boxed, or every waiting client would hold room for two commands.
                command = inbound.message::<Box<TelemetryCommand>>() => command,
                refusal = self.context.access.revoked(&self.caller.identity, needs) => {
                    // If the queue is full, the client's next call reports the error.
                    let _full = self.sender.try_send(Err(Problem::from(refusal).stream_error()));
                    break;
                }
                () = tokio::time::sleep(limits::TELEMETRY_KEEPALIVE), if known.is_some() => {
                    self.send_keepalive();
                    continue;
                }
                () = self.context.pod_deleted.cancelled(), if can_drain => {
                    has_sent_drain = true;
                    self.send_drain();
                    continue;
                }
                () = self.sender.closed() => break,
                () = self.context.stop.cancelled() => break,
            };
            // An error means a lost connection, which is handled like a closed stream.
            let Ok(Some(command)) = command else { break };
            if let Err(problem) = self.context.record_activity(&self.caller) {
                let _full = self.sender.try_send(Err(problem.stream_error()));
                break;
            }
            // Ignore replies to commands: the server sends none that expects a reply.
            let Some(Command::Settings(settings)) = command.command else { continue };
            let began = Instant::now();
            let answer = Box::pin(self.settings(settings)).await.map(|(own, told)| {
                known = Some(own);
                Box::new(told)
            });
            let code = answer.as_ref().map_or_else(Problem::code, |_| Code::Ok);
            self.context.metrics.call(
                PROTOCOL,
                "Telemetry",
                errors::name(code.into()),
                began.elapsed(),
            );
            let refused = answer.is_err();
            let answer = answer.map_err(|problem| problem.stream_error());
            if self.sender.send(answer).await.is_err() || refused {
                break;
            }
        }
        self.context.sessions.stream_closed(&self.caller.client_id, self.stream);
        if self.caller.link.has_died(self.caller.ends) {
            self.context.sessions.record_death(&self.caller.client_id);
        }
    }

    /// Resends the current settings to keep the stream from idling.
    fn send_keepalive(&self) {
        if let Some(profile) = self.context.sessions.profile(&self.caller.client_id) {
            let command = settings::command(&ClientSettings::of(&profile).merged);
            // A stream with a full queue needs no keepalive.
            let _full = self.sender.try_send(Ok(command.into()));
        }
    }

    fn send_drain(&self) {
        let status = Status { code: Code::Ok.into(), message: stated::POD_DELETED.to_owned() };
        let command = TelemetryCommand { status: Some(status), command: None };
        // A worker that does not read its stream could not obey either.
        let _full = self.sender.try_send(Ok(command.into()));
    }

    /// Registers the client's settings and returns them with the reply.
    async fn settings(
        &self,
        mut own: Settings,
    ) -> Result<(Arc<Settings>, TelemetryCommand), Problem> {
        resolve(&mut own, &self.caller.namespace, &self.context).await?;
        let group = check(&own)?;
        self.context.access.authorize(&self.caller.identity, own.required_permissions())?;
        let merged = self.merged(&own, group.as_deref()).await?;
        let command = settings::command(&merged);
        let own = Arc::new(own);
        if let Some(group) = &group {
            self.context.messages.slots().arrive(&self.caller.client_id, group);
        }
        let profile = ClientSettings { own: Arc::clone(&own), merged }.into_profile(group);
        let registered = self.context.sessions.register(
            &self.caller.client_id,
            profile,
            self.stream,
            Arc::new(self.sender.clone()),
        );
        registered.map_err(|_full| Problem::TooManyClients)?;
        // Only a registered client has its connection recorded, which tells silence from death.
        self.context.record_activity(&self.caller)?;
        // A rejected kind stays registered, so that its receives are rejected too.
        client_kinds::check(own.client_type.unwrap_or_default())?;
        Ok((own, command))
    }

    /// Computes the effective settings.
    ///
    /// The first reply must say correctly whether the group is ordered, so a new client is rejected
    /// while brokers are unavailable. A known client keeps its previous settings.
    async fn merged(&self, own: &Settings, group: Option<&str>) -> Result<Settings, Problem> {
        let config = self.context.config.get();
        let Some(name) = group else {
            return Ok(merge(own, &SubscriptionGroupConfig::default(), &config));
        };
        match self.context.messages.group_config(name, first_topic(own)).await {
            Ok(group) => Ok(merge(own, &group, &config)),
            // The group may be created later, and ending the stream could hang the client. A
            // receive reports the missing group, and a later heartbeat pushes its settings.
            Err(BackendError::GroupNotFound(_)) => {
                Ok(merge(own, &SubscriptionGroupConfig::default(), &config))
            }
            Err(error) => match self.context.sessions.profile(&self.caller.client_id) {
                Some(before) if error.is_retryable() && before.group.as_deref() == group => {
                    Ok(carry_over(own, &ClientSettings::of(&before).merged, &config))
                }
                _ => Err(error.into()),
            },
        }
    }
}

/// RocketMQ's own clients do not expect a status without a command.
fn is_waybill_work(own: &Settings) -> bool {
    own.user_agent.as_ref().is_some_and(|agent| stated::concurrency(&agent.platform).is_some())
}

/// Validates settings and returns the consumer's group.
fn check(own: &Settings) -> Result<Option<Arc<str>>, Problem> {
    if own.encoded_len() > limits::SETTINGS_BYTES {
        return Err(Problem::SettingsTooLarge);
    }
    match &own.pub_sub {
        None => Err(Problem::NoPublishingOrSubscription),
        Some(PubSub::Publishing(publishing)) => {
            for topic in &publishing.topics {
                validate::topic(Some(topic))?;
            }
            Ok(None)
        }
        Some(PubSub::Subscription(subscription)) => {
            let group = validate::group(subscription.group.as_ref())?;
            for entry in &subscription.subscriptions {
                validate::topic(entry.topic.as_ref())?;
            }
            Ok(Some(group.into()))
        }
    }
}

/// Returns one subscribed topic, whose route leads to brokers that know the group.
pub(in crate::grpc) fn first_topic(own: &Settings) -> Option<&str> {
    let Some(PubSub::Subscription(subscription)) = &own.pub_sub else { return None };
    subscription.subscriptions.first()?.topic.as_ref().map(|topic| topic.name.as_str())
}
