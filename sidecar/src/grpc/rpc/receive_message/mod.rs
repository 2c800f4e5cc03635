//! ReceiveMessage: leases messages and streams the status, the messages and the delivery time.
//!
//! The client may disconnect after the broker has leased the messages. A [`Delivery`] therefore
//! releases them unless the stream is read to its end. A cancelled poll releases its own messages.

mod delivery;

use std::sync::Arc;
use std::time::{Duration, Instant};

use waybill_protocol::{
    grpc::v2::{ClientType, ReceiveMessageRequest},
    lite::parent_of,
    message::properties,
    remoting::{GroupLimits, GroupOverrides, Slots, SubscriptionGroupConfig},
};

use self::delivery::{Delivery, ReceiveOutcome, ReceiveStream};
use crate::access::CallerIdentity;
use crate::backend::{
    BackendError, ForwardRequest, LeaseRef, PopRequest, PopResult, PopStatus, PoppedMessage,
};
use crate::clients::{Profile, WrittenMessage, is_fifo, max_attempts};
use crate::config::Config;
use crate::grpc::convert::MessageWriter;
use crate::grpc::{
    errors, implicit_settings, lite, metadata::GrpcCaller, permissions::RequiredPermissions as _,
    resource_names::ResourceNames as _, validate,
};
use crate::messaging::{Messaging, Permit, Problem, permissions};
use crate::namespace;
use crate::receipts::{
    self, ChannelKind, Holder, LeaseSettings, Mode, Offer, ReceivedLease, Registration,
};
use crate::slots::{SlotPoll, stated};

/// A validated receive.
struct Receive {
    pop: PopRequest,
    /// The caller's identity for access control.
    pass: CallerIdentity,
    lease: LeaseSource,
    /// The renewal mode, if this sidecar tracks the leases.
    mode: Option<Mode>,
    slots: ConsumerSlots,
    limits: GroupLimits,
    /// Messages that have used this many attempts are dead-lettered.
    max_attempts: i32,
    /// The client processes the messages it has read even if the stream breaks off.
    keeps_written: bool,
    /// The batch size of a client that discards messages while it stops; otherwise 0.
    watched_batch: usize,
    permit: Permit,
}

/// The interval at which a waiting poll checks for changed lease settings.
const RECHECK_INTERVAL: Duration = Duration::from_secs(2);
/// The interval at which a receive checks whether its client can take suspects.
const ISOLATION_INTERVAL: Duration = Duration::from_millis(100);

/// Returns the response stream, which starts at once on an error and otherwise after the poll.
pub(in crate::grpc) async fn answer(
    context: &Arc<Messaging>,
    caller: Result<GrpcCaller, Problem>,
    mut request: ReceiveMessageRequest,
) -> ReceiveStream {
    let began = Instant::now();
    let resolved = request.resolve(caller.as_ref().map_or("", |caller| &caller.namespace));
    let topic =
        request.message_queue.as_ref().and_then(|queue| queue.topic.as_ref()).map(namespace::shown);
    let receive = match (&caller, resolved) {
        (Ok(caller), Ok(())) => check(context, caller, request).await,
        (Err(problem), _) => Err(problem.clone()),
        (_, Err(problem)) => Err(problem),
    };
    match receive {
        Ok(receive) => {
            let waiting = context.sessions.waiting_call(&receive.pop.client_id);
            let digest = caller.map(|caller| caller.digest).unwrap_or_default();
            ReceiveStream::polling(
                context.clone(),
                began,
                waiting,
                MessageWriter::new(topic.unwrap_or_default(), digest, context.body_max()),
                poll(context.clone(), receive),
            )
        }
        Err(problem) => {
            if let Problem::FlowLimit = problem {
                context.call_limits.delay_rejection(&context.stop).await;
            }
            ReceiveStream::refused(context.clone(), began, &problem)
        }
    }
}

async fn check(
    context: &Arc<Messaging>,
    caller: &GrpcCaller,
    request: ReceiveMessageRequest,
) -> Result<Receive, Problem> {
    context.access.authorize(&caller.identity, request.required_permissions())?;
    if caller.python {
        context.sessions.record_running(&caller.client_id);
    }
    let permit = context.call_limits.receive()?;
    context.record_activity(caller)?;
    let queue = request.message_queue.clone().unwrap_or_default();
    // Validate names first: a client with invalid names has no settings and needs the real reason.
    let topic = validate::topic(queue.topic.as_ref())?;
    let group = validate::group(request.group.as_ref())?;
    let profile = implicit_settings::profile(context, caller, (group, topic), &request).await?;
    crate::grpc::client_kinds::check_receiver(&profile.own)?;
    let config = context.config.get();
    let poll_ms = validate::polling_ms(
        request.long_polling_timeout.as_ref(),
        caller.deadline,
        profile.own.request_timeout.as_ref(),
        caller.is_old(),
        &config,
    )?;
    let lease = wanted_lease(request.auto_renew, request.invisible_duration.as_ref(), &config)?;
    let filter = validate::filter(request.filter_expression.as_ref())?;
    let attempt_id = validate::attempt_id(request.attempt_id)?;
    let settings = GroupSettings::read(context, &profile, group, topic).await?;
    let (kind, is_lite) = (lite::behaviour(&profile.own), lite::is_lite(profile.own.client_type()));
    // Without the group's settings, the broker alone checks this.
    if let Some(parent) = &settings.lite_parent {
        lite::check_member(is_lite, (group, topic), parent.as_deref())?;
    }
    let (mode, invisible_ms) = lease.resolve(&config, &settings);
    let last_slots = || context.messages.slots().setting(&caller.client_id, group);
    let buffers = mode.is_some() && kind != ClientType::SimpleConsumer;
    let stated = stated::concurrency(&profile.own);
    let slots = ConsumerSlots::new(settings.slots.unwrap_or_else(last_slots), buffers, stated);
    let batch_max =
        i32::try_from(config.grpc_client_consumer_long_polling_batch_size).unwrap_or(1).max(1);
    let singly =
        context.resets.is_limited_to_one(context.clock.steady_ms(), &caller.client_id, group);
    let broker_name = queue.broker.map(|broker| broker.name).filter(|name| !name.trim().is_empty());
    // A push consumer polls all brokers at once. Other consumers pick one blindly.
    let anywhere = match kind {
        ClientType::PushConsumer => broker_name.is_none(),
        ClientType::Unspecified => broker_name.is_none() || !request.auto_renew,
        _ => true,
    };
    let pop = PopRequest {
        client_id: caller.client_id.clone(),
        group: group.to_owned(),
        topic: topic.to_owned(),
        broker_name,
        anywhere,
        max_messages: if singly { 1 } else { request.batch_size.clamp(1, batch_max) },
        invisible_ms,
        named: !request.auto_renew && kind != ClientType::PushConsumer,
        poll_ms,
        filter,
        fifo: settings.fifo,
        is_lite,
        // Repeating the attempt id would return the whole batch again.
        attempt_id: attempt_id.filter(|_| !singly),
        subscribed_topics: profile.subscribed_with(topic),
        grant: None,
    };
    let pass = caller.identity.clone();
    // The published client names every attempt.
    let is_published = caller.python && pop.attempt_id.as_ref().is_some_and(|id| !id.is_empty());
    let is_watched = is_published && kind == ClientType::PushConsumer && mode.is_some();
    Ok(Receive {
        pop,
        pass,
        lease,
        mode,
        slots,
        limits: settings.limits,
        max_attempts: settings.max_attempts,
        keeps_written: caller.cpp,
        watched_batch: if is_watched {
            usize::try_from(request.batch_size).unwrap_or(0)
        } else {
            0
        },
        permit,
    })
}

/// The limit on one consumer's leases.
#[derive(Clone, Copy, PartialEq, Eq)]
struct ConsumerSlots {
    effective: Slots,
    /// The client may buffer messages whose leases this sidecar manages.
    buffers: bool,
    /// The number of jobs that the client says it runs at once.
    stated: Option<u16>,
}

impl ConsumerSlots {
    /// Other consumers ask only for what they can begin, so they need no `auto`.
    fn new(of_group: Slots, buffers: bool, stated: Option<u16>) -> Self {
        let effective = match (of_group, stated) {
            (Slots::Auto, _) if !buffers => Slots::Unlimited,
            (Slots::Auto, Some(stated)) => Slots::Exact(stated.into()),
            _other => of_group,
        };
        Self { effective, buffers, stated }
    }
}

/// The party that chooses the invisible duration.
#[derive(Clone, Copy)]
enum LeaseSource {
    /// The client, in milliseconds. It extends the lease itself.
    Client(i64),
    /// This sidecar, which tracks the lease for the client.
    Sidecar,
    /// The group: auto-renewal is disabled, but the client expects it and gives no duration.
    Group,
}

impl LeaseSource {
    /// Returns the renewal mode, if leases are tracked, and the initial invisible duration in
    /// milliseconds.
    fn resolve(self, config: &Config, settings: &GroupSettings) -> (Option<Mode>, i64) {
        match self {
            Self::Client(ms) => (None, ms),
            Self::Sidecar => {
                let (mode, ms) = receipts::initial_lease(
                    ChannelKind::Grpc,
                    &LeaseSettings::of(
                        config,
                        &settings.overrides,
                        settings.consume_timeout_minutes,
                    ),
                );
                (Some(mode), ms)
            }
            Self::Group => {
                (None, receipts::group_lease_ms(config, settings.consume_timeout_minutes))
            }
        }
    }
}

fn wanted_lease(
    auto_renew: bool,
    asked: Option<&prost_types::Duration>,
    config: &Config,
) -> Result<LeaseSource, Problem> {
    match (auto_renew, config.enable_proxy_auto_renew, asked) {
        (true, true, _) => Ok(LeaseSource::Sidecar),
        (true, false, None) => Ok(LeaseSource::Group),
        _ => validate::receive_invisible_ms(asked, config).map(LeaseSource::Client),
    }
}

/// The group settings that a receive needs.
struct GroupSettings {
    fifo: bool,
    max_attempts: i32,
    consume_timeout_minutes: i64,
    overrides: GroupOverrides,
    /// `None` if the brokers could not be asked.
    slots: Option<Slots>,
    limits: GroupLimits,
    /// The parent of a lite group, if the brokers could be asked.
    lite_parent: Option<Option<String>>,
}

impl GroupSettings {
    /// Fetches the current settings. On a temporary failure, uses those last sent to the client.
    async fn read(
        context: &Messaging,
        profile: &Profile,
        group: &str,
        topic: &str,
    ) -> Result<Self, Problem> {
        match context.messages.group_config(group, Some(topic)).await {
            Ok(config) => Ok(Self::of(&config)),
            Err(error) if error.is_retryable() && profile.group.as_deref() == Some(group) => {
                let told =
                    profile.merged.backoff_policy.as_ref().map_or(1, |policy| policy.max_attempts);
                let settings = Self::of(&SubscriptionGroupConfig::default());
                Ok(Self {
                    fifo: is_fifo(&profile.merged),
                    max_attempts: told,
                    slots: None,
                    lite_parent: None,
                    ..settings
                })
            }
            Err(error) => Err(error.into()),
        }
    }

    fn of(config: &SubscriptionGroupConfig) -> Self {
        Self {
            fifo: config.consume_message_orderly,
            lite_parent: Some(parent_of(&config.attributes).map(str::to_owned)),
            max_attempts: max_attempts(config),
            consume_timeout_minutes: config.consume_timeout_minute.into(),
            overrides: GroupOverrides::understood(&config.attributes),
            slots: Some(Slots::of(&config.attributes)),
            limits: GroupLimits::of(&config.attributes),
        }
    }
}

/// Waits for messages.
async fn poll(context: Arc<Messaging>, receive: Receive) -> ReceiveOutcome {
    let Receive {
        pop,
        pass,
        lease,
        mode,
        slots,
        limits,
        max_attempts,
        keeps_written,
        watched_batch,
        permit,
    } = receive;
    let _waits = context.metrics.track_receive();
    let end = tokio::time::Instant::now()
        + Duration::from_millis(u64::try_from(pop.poll_ms).unwrap_or_default());
    let slot_poll = context.messages.open_slot_poll(&pop, slots.effective);
    let popping = async {
        if context.messages.needs_turns(&limits, &pop.topic).await {
            return Box::pin(context.messages.pop_in_turns(&pop, limits, slot_poll.as_ref())).await;
        }
        match &slot_poll {
            // Boxed, so that waiting polls of other groups stay small.
            Some(slot_poll) => {
                Box::pin(context.messages.pop_within(&pop, slots.effective, slot_poll)).await
            }
            None => context.messages.pop(pop.clone()).await,
        }
    };
    let result = tokio::select! {
        biased;
        () = context.draining.cancelled() => {
            // Deliveries have stopped. Wait out the poll, or the client would retry in a tight
            // loop.
            let _stopped = tokio::time::timeout_at(end, context.stop.cancelled()).await;
            return ReceiveOutcome::refused(&Problem::NoNewMessage);
        }
        // The cancelled pop releases any messages it gets.
        refusal = context.access.revoked(&pass, permissions::consuming(&pop.topic, &pop.group)) => {
            return ReceiveOutcome::refused(&refusal.into());
        }
        // The client polls again and gets leases with the new settings.
        () = outdated(&context, &pop, lease, (mode, slots, limits)) => {
            return ReceiveOutcome::refused(&Problem::NoNewMessage);
        }
        result = popping => result,
    };
    drop(permit);
    if let Err(BackendError::Unavailable(_)) = result {
        // The poll may live on at the broker and swallow a message. A report over a new connection
        // makes the broker close the old one.
        context.sessions.vouch_now(&pop.client_id);
    }
    let full = match &result {
        Ok(popped) => popped.status == PopStatus::PollingFull,
        Err(error) => matches!(error, BackendError::Busy(_)),
    };
    if full {
        context.call_limits.delay_rejection(&context.stop).await;
    }
    MessageSorter {
        context: &context,
        pop: &pop,
        mode,
        max_attempts,
        keeps_written,
        watched_batch,
        end,
    }
    .sort(result, slot_poll)
    .await
}

/// Completes when a sidecar or group setting changes the lease that this poll should request.
async fn outdated(
    context: &Messaging,
    pop: &PopRequest,
    lease: LeaseSource,
    (mode, slots, limits): (Option<Mode>, ConsumerSlots, GroupLimits),
) {
    if let (LeaseSource::Client(_), Slots::Unlimited) = (lease, slots.effective) {
        return std::future::pending().await;
    }
    loop {
        tokio::time::sleep(RECHECK_INTERVAL).await;
        let Ok(group) = context.messages.group_config(&pop.group, Some(&pop.topic)).await else {
            continue;
        };
        if lease.resolve(&context.config.get(), &GroupSettings::of(&group))
            != (mode, pop.invisible_ms)
            || ConsumerSlots::new(Slots::of(&group.attributes), slots.buffers, slots.stated)
                != slots
            || GroupLimits::of(&group.attributes) != limits
        {
            return;
        }
    }
}

/// Sorts popped messages into those to deliver, discard and dead-letter.
struct MessageSorter<'a> {
    context: &'a Arc<Messaging>,
    pop: &'a PopRequest,
    mode: Option<Mode>,
    max_attempts: i32,
    keeps_written: bool,
    watched_batch: usize,
    /// The end of the poll.
    end: tokio::time::Instant,
}

impl MessageSorter<'_> {
    async fn sort(
        &self,
        result: Result<PopResult, BackendError>,
        slot_poll: Option<SlotPoll>,
    ) -> ReceiveOutcome {
        let result = match result {
            Ok(result) => result,
            Err(error) => return ReceiveOutcome::refused(&error.into()),
        };
        match result.status {
            PopStatus::Found => {}
            PopStatus::NoNewMessage => return ReceiveOutcome::refused(&Problem::NoNewMessage),
            PopStatus::PollingFull => return ReceiveOutcome::refused(&Problem::PollingFull),
        }
        let (messages, rejected) = self.split(result.messages);
        if !rejected.is_empty() {
            let (context, pop) = (self.context.clone(), self.pop.clone());
            tokio::spawn(async move { rejected.finish(&context, &pop).await });
        }
        let Some(first) = messages.first() else {
            return ReceiveOutcome::refused(&Problem::NoMatchingMessage);
        };
        let offer = Offer {
            broker: &first.handle.broker_name,
            messages: messages.len(),
            leases_max: result.leases_max,
        };
        let delivery = Delivery::new(self.context.clone(), self.pop, self.keeps_written, &messages);
        match self.register(&messages, offer) {
            // The receipt manager is already releasing the messages.
            Some(registered) if registered.client_gone => delivery.disarm(),
            Some(_) => {
                if let Some(slot_poll) = slot_poll {
                    let handles = messages.iter().map(|message| &message.handle);
                    let fixed_ms =
                        (self.mode != Some(Mode::Renew)).then_some(self.pop.invisible_ms);
                    slot_poll.deliver(&self.pop.topic, handles, fixed_ms);
                }
                // A full batch may fill the client's buffer, and then no receive follows either.
                if messages.len() < self.watched_batch {
                    self.watch(&messages);
                }
                return ReceiveOutcome::found(errors::ok(), messages, delivery);
            }
            None => {
                // This releases the messages for other clients, without counting an attempt.
                drop((delivery, slot_poll));
                self.wait_for_admission(offer).await;
            }
        }
        ReceiveOutcome::refused(&Problem::NoNewMessage)
    }

    /// Has the messages released if it turns out that the client has discarded them.
    fn watch(&self, messages: &[PoppedMessage]) {
        let written = messages.iter().map(|message| WrittenMessage {
            group: self.pop.group.clone(),
            topic: self.pop.topic.clone(),
            handle: message.handle.clone(),
        });
        self.context.sessions.watch_delivery(&self.pop.client_id, written.collect());
    }

    /// Separates the deliverable messages. Some brokers compare only tag hashes, or leave
    /// dead-lettering to the sidecar.
    fn split(&self, messages: Vec<PoppedMessage>) -> (Vec<PoppedMessage>, RejectedMessages) {
        let mut rejected = RejectedMessages::default();
        let mut wanted = Vec::with_capacity(messages.len());
        for message in messages {
            let tag = properties::get(&message.message.properties, properties::TAGS);
            if !validate::wants_tag(&self.pop.filter, tag) {
                rejected.unwanted.push(message);
            } else if message.message.reconsume_times >= self.max_attempts {
                rejected.dead.push(message);
            } else {
                wanted.push(message);
            }
        }
        (wanted, rejected)
    }

    /// Waits until the client could take such messages, or it would pop them again at once.
    async fn wait_for_admission(&self, offer: Offer<'_>) {
        while tokio::time::Instant::now() + ISOLATION_INTERVAL < self.end
            && !self.context.stop.is_cancelled()
            && !self.context.receipts.admits(&self.pop.client_id, offer)
        {
            tokio::time::sleep(ISOLATION_INTERVAL).await;
        }
    }

    /// Registers the leases if this sidecar tracks them. Returns `None` if a suspect forbids it.
    fn register(&self, messages: &[PoppedMessage], offer: Offer<'_>) -> Option<Registration> {
        let Some(mode) = self.mode else { return Some(Registration::default()) };
        let received = messages.iter().map(|message| ReceivedLease {
            handle: message.handle.clone(),
            message_id: message.message_id.clone(),
            reconsume_times: message.message.reconsume_times,
            mode,
        });
        let received: Vec<_> = received.collect();
        self.context.receipts.register_offer(holder(self.pop), ChannelKind::Grpc, &received, offer)
    }
}

/// Popped messages that must not be delivered.
#[derive(Default)]
struct RejectedMessages {
    unwanted: Vec<PoppedMessage>,
    dead: Vec<PoppedMessage>,
}

impl RejectedMessages {
    fn is_empty(&self) -> bool {
        self.unwanted.is_empty() && self.dead.is_empty()
    }

    /// Acks filtered messages and dead-letters exhausted ones. Failures are redelivered on expiry.
    async fn finish(self, context: &Messaging, pop: &PopRequest) {
        let (group, topic): (Arc<str>, Arc<str>) =
            (pop.group.as_str().into(), pop.topic.as_str().into());
        let lease = |message: PoppedMessage| LeaseRef {
            group: group.clone(),
            topic: topic.clone(),
            handle: message.handle,
        };
        if !self.unwanted.is_empty() {
            context.messages.ack_filtered(self.unwanted.into_iter().map(lease).collect()).await;
        }
        for message in self.dead {
            let message_id = message.message_id.clone();
            let forward = ForwardRequest {
                lease: lease(message),
                message_id,
                timeout: context.broker_timeout(),
            };
            if let Err(error) = context.messages.forward_to_dlq(forward).await {
                tracing::warn!(
                    %error,
                    group = pop.group,
                    "cannot dead-letter a message, retrying after its lease expires"
                );
            }
        }
    }
}

fn holder(pop: &PopRequest) -> Holder<'_> {
    Holder { client: &pop.client_id, group: &pop.group, topic: &pop.topic }
}
