//! Leases messages for a consumer.
//!
//! - `terms`: lease, slots and limits of one receive (pure)
//! - `poll`: the one loop that waits, under one deadline
//! - `routed`, `relayed`: the brokers in that loop, chosen by the sidecar or named by the client
//! - `by_age`: the order of brokers for receives that take no turns
//! - `rank`: which of the waiting receives is woken for a job
//! - `settings`: tells the waiting receives of changed settings
//! - `rival`: receives of several queues for the same slots
//! - `memory`, `sorter`, `delivery`: from the broker's answer to the client

mod by_age;
mod delivery;
mod memory;
mod poll;
mod rank;
mod relayed;
mod rival;
mod routed;
mod settings;
mod sorter;
mod terms;

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout_at};
use waybill_protocol::internal::POP_BATCH_SIZE_MAX;
use waybill_protocol::internal::job_queue::is_queue_group;
use waybill_protocol::internal::sessions::is_session;
use waybill_protocol::lite::parent_of;
use waybill_protocol::remoting::{Slots, SubscriptionGroupConfig};

pub(super) use self::by_age::BacklogTable;
pub use self::delivery::Delivery;
use self::poll::{Deadline, LongPoll};
pub(crate) use self::relayed::{PopRelay, RelayTerms, RelayedReceive};
pub use self::rival::Rival;
pub(super) use self::rival::Rivals;
use self::routed::RoutedSource;
pub(super) use self::settings::SettingsWatches;
use self::settings::{RECHECK_INTERVAL, Settings};
use self::sorter::MessageSorter;
pub use self::terms::LeaseSource;
use self::terms::ReceiveTerms;
pub(crate) use self::terms::{max_attempts, renews};
use super::{Caller, Messaging, Problem, Subscription, WaitPermit, lite, permissions, rules};
use crate::backend::{
    BackendError, Filter, FilterKind, PendingReports, PopRequest, PopResult, PopStatus,
};
use crate::clients::{ClientKind, GroupRules, MemberTerms, OpenReceive, Profile};
use crate::config::Config;
use crate::limits;
use crate::slots::{Demand, Intake, hash, stated};

/// Admits one receive of one subscription.
#[derive(Debug)]
pub struct ReceivePermit {
    pub(super) group: String,
    pub(super) topic: String,
    call: WaitPermit,
}

/// A consumer's request for messages.
#[derive(Clone, Debug)]
pub struct Receive {
    /// The consumer.
    pub profile: Profile,
    /// The most messages; clamped to `grpcClientConsumerLongPollingBatchSize`.
    pub max_messages: i32,
    /// Allows more than RocketMQ's 32 messages, if that setting has not been lowered.
    pub allows_large_batch: bool,
    /// The longest wait; cut to the longest poll that the configuration allows.
    pub wait_ms: i64,
    /// The party that chooses the invisible duration.
    pub lease: LeaseSource,
    /// The application chose the duration, so the leases last to their deadline even if it ends.
    pub outlasts_consumer: bool,
    /// The result of [`rules::filter`].
    pub filter: Filter,
    /// The broker to ask first.
    pub broker: Option<String>,
    /// Allows other brokers too. A consumer that polls all brokers at once needs none.
    pub anywhere: bool,
    /// A repeated id means that the consumer has missed the response to that receive.
    pub attempt_id: Option<String>,
    /// The consumer processes the messages it has read even if the response breaks off.
    pub keeps_written: bool,
    /// The consumer discards the messages that arrive while it stops.
    pub discards_while_stopping: bool,
    /// The consumer goes on with an ordered batch while a failed message waits for its retry.
    pub runs_past_failures: bool,
    /// What the consumer does with the messages.
    pub intake: Intake,
    /// Present if the receives of other queues ask for the same slots.
    pub rival: Option<Arc<Rival>>,
    /// The reports of the same call, which take effect first. Such a receive must not wait.
    pub reports: Option<Arc<PendingReports>>,
}

impl Receive {
    /// Asks for one message from any broker, without a filter or a wait.
    #[must_use]
    pub fn new(profile: Profile, lease: LeaseSource) -> Self {
        Self {
            profile,
            max_messages: 1,
            allows_large_batch: false,
            wait_ms: 0,
            lease,
            outlasts_consumer: matches!(lease, LeaseSource::Client(_)),
            filter: rules::take_all(),
            broker: None,
            anywhere: true,
            attempt_id: None,
            keeps_written: false,
            discards_while_stopping: false,
            runs_past_failures: false,
            intake: Intake::Pool,
            rival: None,
            reports: None,
        }
    }
}

impl Messaging {
    /// Checks the permissions, the call limit and the names of a receive.
    ///
    /// # Errors
    /// One of them fails. Clients retry within milliseconds, so overload is reported after a delay.
    pub async fn admit_receive(
        &self,
        caller: &Caller,
        subscription: Subscription<'_>,
    ) -> Result<ReceivePermit, Problem> {
        self.access.authorize(&caller.identity, subscription.needs())?;
        let call = caller.admit_waits(1);
        // The other connections are few, and needed for acks.
        if call.is_err() && caller.link.share.is_granted() {
            self.call_limits.delay_rejection(&self.stop).await;
        }
        let call = call?;
        self.record_activity(caller)?;
        subscription.validate()?;
        Ok(ReceivePermit {
            group: subscription.group.into(),
            topic: subscription.topic.into(),
            call,
        })
    }

    /// Waits for messages, within the consumer's slots and its group's limits.
    ///
    /// Ends within `wait_ms` and one request timeout. Cancellation safe: messages that do not reach
    /// the caller are released at once, and no attempt counts.
    ///
    /// # Errors
    /// [`Problem::NoNewMessage`] or [`Problem::NoMatchingMessage`] if there is nothing to deliver.
    /// Otherwise the request is invalid, access was revoked, or a broker has failed.
    pub async fn receive(
        self: &Arc<Self>,
        caller: &Caller,
        permit: ReceivePermit,
        receive: Receive,
    ) -> Result<Delivery, Problem> {
        let ReceivePermit { group, topic, call } = permit;
        let config = self.config.get();
        receive.lease.validate(&config)?;
        let attempt_id = rules::attempt_id(receive.attempt_id)?;
        let poll_ms = poll_ms(receive.wait_ms, &config);
        let wait = Duration::from_millis(poll_ms.unsigned_abs());
        // Clients give up soon after a long wait, which leaves time for a slow disk by itself.
        let mut extra_wait = self.messages.extra_wait().saturating_sub(wait);
        if let Some(end) = caller.answer_by {
            let left = end.saturating_duration_since(Instant::now());
            extra_wait = extra_wait.min(left.saturating_sub(wait + self.broker_timeout()));
        }
        let deadline = Deadline::new(wait, self.broker_timeout() + extra_wait);
        let alive = self.sessions.waiting_call(&caller.client_id);

        let profile = &receive.profile;
        let subscription = Subscription { group: &group, topic: &topic };
        let (terms, group_rules) =
            self.read_group(caller, subscription, profile, receive.lease, deadline).await?;
        let batch_max = match i32::try_from(config.grpc_client_consumer_long_polling_batch_size) {
            Ok(limits::POP_MESSAGES) if receive.allows_large_batch => POP_BATCH_SIZE_MAX.into(),
            configured => configured.unwrap_or(1).max(1),
        };
        // A batch may have several jobs of one message group. A job queue's worker would run them
        // at once, and Go's push consumer would run them before the retry of the first.
        let loses_order = group_rules.fifo
            && (receive.runs_past_failures || self.messages.is_queue_group(&group));
        let batch_max = if loses_order { 1 } else { batch_max };
        let singly =
            self.resets.is_limited_to_one(self.clock.steady_ms(), &caller.client_id, &group);
        let reader = match receive.filter.kind {
            FilterKind::Sql92 => self.access.reader(&caller.identity, &topic),
            FilterKind::Tag => None,
        };
        let pop = Arc::new(PopRequest {
            client_id: caller.client_id.clone(),
            subscribed_topics: profile.subscribed_with(&topic),
            group,
            topic,
            broker_name: receive.broker,
            max_messages: if singly { 1 } else { receive.max_messages.clamp(1, batch_max) },
            invisible_ms: terms.lease.invisible_ms,
            named: receive.outlasts_consumer,
            is_unrenewed: !receive.outlasts_consumer && terms.lease.unrenewed_ms().is_some(),
            poll_ms,
            filter: receive.filter,
            reader: reader.map(|reader| reader.encode().into()),
            fifo: group_rules.fifo,
            is_lite: profile.is_lite,
            // Repeating the attempt id would return the whole batch again.
            attempt_id: attempt_id.filter(|_| !singly),
            grant: None,
        });

        let _waiting = self.metrics.track_receive();
        let mut member = self.begin_receive(&pop, profile, terms.slots);
        let generation = self.messages.introduce(&self.sessions, &member, &pop);
        let demand = demand(&pop, profile, terms, receive.intake, receive.anywhere);
        let mut poll = LongPoll::open(&self.messages, pop.holder(), demand, terms.limits, deadline);
        let mut source =
            RoutedSource::new(self, &pop, terms.lease, receive.anywhere, profile.concurrency);
        poll.rival = receive.rival.as_deref();
        poll.reports = receive.reports.as_ref();
        let needs = permissions::consuming(&pop.topic, &pop.group);
        let mut memory = None;
        // A cancelled pop releases any messages it gets.
        let answer = tokio::select! {
            biased;
            () = self.draining.cancelled() => {
                member.drain();
                // Wait out the poll, or the client would retry in a tight loop.
                let _stopped = timeout_at(deadline.end, self.stop.cancelled()).await;
                return Err(Problem::NoNewMessage);
            }
            refusal = self.access.revoked(&caller.identity, needs) => return Err(refusal.into()),
            // The client polls again and gets leases with the new terms.
            () = self.terms_changed(&pop, profile, receive.lease, terms) => Ok(None),
            answer = async {
                let charging = match poll.run(&mut source).await {
                    Ok(Some(popped)) if memory::is_large(&popped) => {
                        let poll = (&mut poll, &mut source);
                        Box::pin(self.charge_answer(caller, &pop, popped, poll, &mut memory))
                    }
                    answer => return answer,
                };
                charging.await
            } => answer,
        };
        let right = source.pop_right.take();
        drop(source);
        drop(call);
        let mut popped = self.check_answer(caller, answer, deadline).await?;
        let messages = popped.messages.iter_mut().map(|popped| &mut popped.message);
        self.withhold_inherited(caller, &pop.topic, messages);
        member.popped_in = Some(generation);
        let is_watched =
            receive.discards_while_stopping && !singly && terms.lease.is_released_here();
        let sorter = MessageSorter {
            context: self,
            pop: &pop,
            lease: terms.lease,
            max_attempts: group_rules.max_attempts,
            keeps_written: receive.keeps_written,
            watched_batch: if is_watched {
                receive.max_messages.try_into().unwrap_or(0)
            } else {
                0
            },
            end: deadline.end,
        };
        let mut delivery = sorter.sort(popped, poll.slots, alive, member, right).await;
        if let Ok(delivery) = &mut delivery {
            delivery._memory = memory;
        }
        delivery
    }

    fn begin_receive(&self, pop: &PopRequest, profile: &Profile, slots: Slots) -> OpenReceive<'_> {
        let PopRequest { client_id: client, group, topic, .. } = pop;
        let slots = stated::slots(slots, profile.concurrency);
        let terms = MemberTerms { client, group, subscribed: &profile.subscribed, slots };
        let kind = || if is_session(client) { ClientKind::Session } else { ClientKind::Stateless };
        let kind = profile.settings.is_none().then(kind);
        self.sessions.members().begin_receive(kind, terms, topic)
    }

    /// Fetches the group's settings. On a temporary failure, uses those that the consumer had last.
    async fn read_group(
        &self,
        caller: &Caller,
        subscription: Subscription<'_>,
        profile: &Profile,
        lease: LeaseSource,
        deadline: Deadline,
    ) -> Result<(ReceiveTerms, GroupRules), Problem> {
        let Subscription { group, topic } = subscription;
        let lookup = timeout_at(deadline.limit, self.messages.group_config(group, Some(topic)));
        let found = lookup.await.map_err(|_elapsed| BackendError::Timeout)?;
        let (config, client) = (self.config.get(), (&*caller.client_id, profile));
        match (found, profile.group_rules) {
            (Ok(known), _) => {
                lite::check_member(profile.is_lite, (group, topic), parent_of(&known.attributes))?;
                let slots = Slots::of(&known.attributes);
                let rules = GroupRules {
                    fifo: known.consume_message_orderly,
                    // A job queue's broker ends the last attempt itself, also under a job's own limit.
                    max_attempts: if is_queue_group(&known.attributes) {
                        i32::MAX
                    } else {
                        max_attempts(&known)
                    },
                };
                Ok((ReceiveTerms::new(lease, client, &known, slots, &config), rules))
            }
            (Err(error), Some(rules))
                if error.is_retryable() && profile.group.as_deref() == Some(group) =>
            {
                let slots = self.messages.slots().setting(&caller.client_id, group);
                let unknown = SubscriptionGroupConfig::default();
                // This may be a job queue, whose jobs can have more retries than the consumer knows.
                let max_attempts = if group == topic { i32::MAX } else { rules.max_attempts };
                let rules = GroupRules { max_attempts, ..rules };
                Ok((ReceiveTerms::new(lease, client, &unknown, slots, &config), rules))
            }
            (Err(error), _) => {
                if matches!(error, BackendError::GroupNotFound(_)) && profile.settings.is_some() {
                    self.log_missing_group(&caller.client_id, group);
                }
                Err(error.into())
            }
        }
    }

    /// RocketMQ's push consumers retry such a receive without telling their application.
    #[cold]
    fn log_missing_group(&self, client: &str, group: &str) {
        let due = self.missing_groups.lock().record(std::time::Instant::now());
        let Some(suppressed) = due else { return };
        tracing::warn!(
            client,
            group,
            suppressed,
            "a consumer gets no messages, because its group does not exist; run `waybill group \
             create`, or set the broker's autoCreateSubscriptionGroup"
        );
    }

    /// Completes when a setting of the sidecar or the group changes the terms of a receive.
    async fn terms_changed(
        self: &Arc<Self>,
        pop: &PopRequest,
        profile: &Profile,
        lease: LeaseSource,
        terms: ReceiveTerms,
    ) {
        if let (LeaseSource::Client(_), Slots::Unlimited) = (lease, terms.slots) {
            return std::future::pending().await;
        }
        // The receives of a busy queue end before this, and need no watch.
        sleep(RECHECK_INTERVAL).await;
        let is_outdated = |Settings { group, config }: &Settings| {
            let slots = Slots::of(&group.attributes);
            let client = (&*pop.client_id, profile);
            terms.is_outdated_by(ReceiveTerms::new(lease, client, group, slots, config))
        };
        Box::pin(self.await_settings(&pop.group, &pop.topic, is_outdated)).await;
    }

    /// Returns a broker's answer if it has messages.
    async fn check_answer(
        &self,
        caller: &Caller,
        answer: Result<Option<PopResult>, BackendError>,
        deadline: Deadline,
    ) -> Result<PopResult, Problem> {
        let problem = match answer {
            Ok(Some(popped)) if popped.status == PopStatus::Found => return Ok(popped),
            Ok(Some(popped)) if popped.status == PopStatus::PollingFull => Problem::PollingFull,
            Ok(Some(PopResult { status: PopStatus::Draining, .. })) => {
                // Wait out the poll, or the client would retry in a tight loop.
                let _stopped = timeout_at(deadline.end, self.stop.cancelled()).await;
                Problem::NoNewMessage
            }
            Ok(_) => Problem::NoNewMessage,
            Err(error) => error.into(),
        };
        match problem {
            // The poll may live on at the broker and swallow a message. A report over a new
            // connection makes the broker close the old one.
            Problem::Backend(BackendError::Unavailable(_) | BackendError::Silent(_)) => {
                self.sessions.vouch_now(&caller.client_id)
            }
            Problem::PollingFull | Problem::Backend(BackendError::Busy(_)) => {
                let delay = self.call_limits.delay_rejection(&self.stop);
                let _cut_short = timeout_at(deadline.limit, delay).await;
            }
            _ => {}
        }
        Err(problem)
    }
}

/// Cuts a wait to the longest poll that the configuration allows.
pub(super) fn poll_ms(wait_ms: i64, config: &Config) -> i64 {
    let longest_ms = config
        .grpc_client_consumer_max_long_polling_timeout_ms
        .max(config.grpc_client_consumer_min_long_polling_timeout_ms);
    wait_ms.min(longest_ms).max(0)
}

fn demand(
    pop: &PopRequest,
    profile: &Profile,
    terms: ReceiveTerms,
    intake: Intake,
    anywhere: bool,
) -> Demand {
    let slots = terms.slots;
    let messages = usize::try_from(pop.max_messages).unwrap_or(1);
    if slots == Slots::Unlimited {
        // Only the slot table reads the hashes.
        return Demand::new(slots, messages);
    }
    let source = hash((&pop.topic, pop.broker_name.as_ref().filter(|_| !anywhere)));
    // Any other consumer has chosen the size of its batch.
    let has_pool =
        profile.buffers || (profile.concurrency.is_some() && !is_session(&pop.client_id));
    let is_serial = has_pool && (pop.fifo || pop.is_lite);
    let attempt = pop.attempt_id.as_ref().map(hash);
    Demand { slots, messages, source, attempt, is_serial, intake }
}
