//! A receive whose client names the broker, and gets that broker's own answer.

use std::time::Duration;

use tokio::time::{Instant, sleep_until};
use waybill_protocol::remoting::codes::response;
use waybill_protocol::remoting::turns::{GroupLimits, LoadQuery};
use waybill_protocol::remoting::{Command, Opening, Slots};
use waybill_schedule::Shortfall;

use super::by_age::AgeOrder;
use super::delivery::LeaseTerms;
use super::poll::{Deadline, LongPoll, PollStep, PopSource};
use crate::backend::BackendError;
use crate::backend::receive::loads::ClusterView;
use crate::backend::receive::permit::PopPermit;
use crate::backend::receive::pop_response::{shortfall, usage_after_pop};
use crate::clients::MemberTerms;
use crate::messaging::Messaging;
use crate::receipts::{Holder, Mode, Offer, RenewalRule};
use crate::slots::{Demand, Grant, Intake, LeaseKey, PendingRecount, hash, stated};

/// The shortest interval between two watches, in case a broker keeps answering at once.
const WATCH_INTERVAL: Duration = Duration::from_millis(100);

/// Passes a client's pop to its broker.
pub(crate) trait PopRelay {
    /// Pops within `terms`, or just as the client asked if nothing limits it.
    async fn pop(&self, terms: Option<RelayTerms>) -> Result<Command, BackendError>;

    /// Waits until `end` for messages, and leases none. Returns whether to pop again.
    async fn has_messages(&self, end: Instant) -> bool;
}

/// The limits on one relayed pop.
pub(crate) struct RelayTerms {
    pub(crate) max_messages: u32,
    /// The end of its wait at the broker.
    pub(crate) end: Instant,
    /// The consumer's leases, if it has slots.
    pub(crate) leases: Option<usize>,
    /// The group's state on the other brokers, if it takes turns.
    pub(crate) cluster: Option<ClusterView>,
}

/// What the core must know of a relayed pop.
pub(crate) struct RelayedReceive<'a> {
    pub(crate) holder: Holder<'a>,
    /// The broker; empty if the client names none.
    pub(crate) broker: &'a str,
    pub(crate) queue_id: i32,
    /// 0 for an invalid request, which passes unchanged so that the broker explains it.
    pub(crate) max_messages: usize,
    pub(crate) invisible_ms: i64,
    pub(crate) wait: Duration,
    /// The time limit of one relayed request.
    pub(crate) request_timeout: Duration,
}

/// A broker's answer to a relayed pop.
pub(crate) struct RelayedAnswer {
    pub(crate) answer: Command,
    /// The sidecar renews the leases in it.
    pub(crate) is_renewed: bool,
}

impl Messaging {
    /// Fails once deliveries have stopped.
    pub(crate) fn check_delivering(&self) -> Result<(), BackendError> {
        if self.draining.is_cancelled() {
            return Err(BackendError::Unavailable("the sidecar is stopping".into()));
        }
        Ok(())
    }

    /// Relays a pop within slots and limits. Returns `None` if the wait ends without an answer.
    pub(crate) async fn receive_relayed(
        &self,
        receive: RelayedReceive<'_>,
        relay: impl PopRelay,
    ) -> Result<Option<RelayedAnswer>, BackendError> {
        let RelayedReceive { holder, broker, .. } = receive;
        let deadline = Deadline::new(receive.wait, receive.request_timeout);
        let mode = self.config.get().enable_proxy_auto_renew.then_some(Mode::Renew);
        let group = self.messages.group_config(holder.group, Some(holder.topic)).await;
        let is_serial = group.as_ref().is_ok_and(|group| group.consume_message_orderly);
        let concurrency = stated::configured(&self.config.get());
        let (slots, limits) = match group {
            _ if receive.max_messages == 0 => (Slots::Unlimited, GroupLimits::default()),
            Ok(group) => {
                let slots = stated::slots(Slots::of(&group.attributes), concurrency);
                (slots, GroupLimits::of(&group.attributes))
            }
            Err(_) => {
                (self.messages.slots().setting(holder.client, holder.group), GroupLimits::default())
            }
        };
        let member =
            MemberTerms { client: holder.client, group: holder.group, subscribed: "", slots };
        let _receive = self.sessions.members().begin_receive(None, member, holder.topic);
        let source = hash((holder.topic, broker, receive.queue_id));
        let terms =
            LeaseTerms { rule: RenewalRule::Always, mode, invisible_ms: receive.invisible_ms };
        let demand = Demand {
            source,
            is_serial,
            intake: if mode.is_some() { Intake::Pool } else { Intake::PoolWithDeadlines },
            ..Demand::new(slots, receive.max_messages)
        };
        let mut poll = LongPoll::open(&self.messages, holder, demand, limits, deadline);
        let mut source = RelayedSource {
            core: self,
            holder,
            broker,
            relay,
            is_by_age: receive.queue_id < 0 && receive.max_messages > 0 && !is_serial,
            ages: None,
            was_empty: false,
            next_watch: Instant::now(),
        };
        let Some(answer) = poll.run(&mut source).await? else { return Ok(None) };
        // Apache's broker writes the duration of a retry into the message, where it cannot change.
        if !answer.is_from_waybill() || answer.body.is_empty() || broker.is_empty() {
            return Ok(Some(RelayedAnswer { answer, is_renewed: false }));
        }
        let messages = self.messages.relayed_messages(answer.clone(), broker, holder.topic);
        if let Some(ages) = source.ages {
            let rest = answer.ext.get("restNum").and_then(|rest| rest.parse().ok());
            ages.record(&messages, rest.unwrap_or(0));
        }
        // The poll was already waiting when deliveries stopped.
        if let Err(stopping) = self.check_delivering() {
            let handles = messages.into_iter().map(|popped| popped.handle).collect();
            self.receipts.release_undelivered(holder, terms.rule, handles);
            return Err(stopping);
        }
        if let Some(slots) = &poll.slots {
            slots.set_opening(Opening::of(&answer));
        }
        // Brokers do not know these holders, and so cannot isolate their suspects.
        let offer = Offer { broker, messages: messages.len(), leases_max: None };
        match self.register(holder, &messages, offer, terms, poll.slots) {
            Some(registered) if !registered.client_gone => {
                Ok(Some(RelayedAnswer { answer, is_renewed: registered.tracked > 0 }))
            }
            _ => Err(BackendError::Unavailable("the consumer has left its group".into())),
        }
    }
}

struct RelayedSource<'a, R> {
    core: &'a Messaging,
    holder: Holder<'a>,
    broker: &'a str,
    relay: R,
    /// The pop reads all queues of its broker, and no message groups take turns in it.
    is_by_age: bool,
    /// Present if it gives way to the consumer's pops at brokers with older jobs.
    ages: Option<AgeOrder<'a>>,
    /// The broker has announced nothing since the last attempt.
    was_empty: bool,
    next_watch: Instant,
}

fn relay_terms(poll: &LongPoll<'_>, grant: Option<Grant>, end: Instant) -> RelayTerms {
    let leases = grant.map(|grant| grant.leases);
    RelayTerms { max_messages: poll.max_messages(grant), end, leases, cluster: None }
}

impl<R: PopRelay> PopSource for RelayedSource<'_, R> {
    type Answer = Command;

    fn is_empty(answer: &Command) -> bool {
        answer.code == response::POLLING_TIMEOUT
    }

    async fn prepare(&mut self, poll: &LongPoll<'_>) -> bool {
        let Holder { client, group, topic } = self.holder;
        let service = &self.core.messages;
        let Ok(route) = service.route(topic).await else { return false };
        let has_peers = route.readable_brokers().len() > 1;
        if self.is_by_age && has_peers && !poll.limits.is_fair && !service.has_levels(topic).await {
            self.ages = Some(AgeOrder::new(self.core, client, topic));
        }
        // The pop names its broker, so priorities cannot lead it to another one.
        (poll.limits.has_limit() || poll.limits.is_fair)
            && service.needs_turns(&poll.limits, group, topic, &route, false).await
    }

    fn load_query(&self) -> LoadQuery {
        let Holder { group, topic, .. } = self.holder;
        LoadQuery { group: group.into(), topic: topic.into(), ..LoadQuery::default() }
    }

    /// Brokers do not know the ids of these holders. The receipt manager knows the renewed leases,
    /// and the others last until their deadlines.
    fn recount(&self, due: PendingRecount) {
        let mut live = due.unrenewed_leases();
        for (topic, handle) in self.core.receipts.unfinished(self.holder.client) {
            live.push((LeaseKey::of(&topic, &handle), i64::MAX));
        }
        due.end(&live, |_| true, None);
    }

    fn stop_watching(&mut self) {
        self.was_empty = false;
    }

    async fn next_step(&mut self, poll: &LongPoll<'_>) -> Result<PollStep, BackendError> {
        // A pop that waited would hide the end of its broker's backlog from those that give way.
        let concerns_others = |ages: AgeOrder<'_>| {
            ages.with(|backlogs| backlogs.has_backlog(self.broker))
                || ages.older_than(self.broker).is_some()
        };
        if !poll.is_contended() && !self.ages.is_some_and(concerns_others) {
            return Ok(PollStep::PopWaiting);
        }
        if self.was_empty {
            return Ok(PollStep::Watch);
        }
        self.was_empty = true;
        Ok(PollStep::PopAtOnce)
    }

    async fn pop_waiting(
        &self,
        poll: &LongPoll<'_>,
        grant: Option<Grant>,
    ) -> Result<Command, BackendError> {
        self.relay.pop(grant.is_some().then(|| relay_terms(poll, grant, poll.deadline.end))).await
    }

    async fn pop_at_once(
        &mut self,
        poll: &LongPoll<'_>,
        grant: Option<Grant>,
        mut permit: Option<PopPermit>,
    ) -> Result<Option<Command>, BackendError> {
        let mut terms = relay_terms(poll, grant, Instant::now());
        if let Some(permit) = &mut permit {
            terms.max_messages = permit.messages;
            terms.cluster = Some(permit.loads.view_for(self.broker));
            permit.record_request(self.broker);
        }
        let older = self.ages.and_then(|ages| ages.older_than(self.broker));
        if let Some(older) = &older {
            terms.cluster = Some(terms.cluster.unwrap_or_default().before(older.cutoff()));
        }
        let answer = self.relay.pop(Some(terms)).await?;
        if answer.body.is_empty() {
            let is_full = permit.as_ref().is_some_and(PopPermit::is_full);
            let why = if is_full { Shortfall::AtLimit } else { shortfall(&answer) };
            if let Some(ages) = self.ages {
                ages.with(|backlogs| backlogs.record_empty(self.broker, older.as_ref(), why));
            }
            if let Some(permit) = &mut permit {
                permit.record_empty(why);
            }
        } else if let Some(permit) = &mut permit {
            let leased =
                self.core.messages.relayed_messages(answer.clone(), self.broker, self.holder.topic);
            permit.record_delivery(leased.len(), usage_after_pop(&answer));
        }
        Ok(if Self::is_empty(&answer) { None } else { Some(answer) })
    }

    async fn watch(&mut self, poll: &LongPoll<'_>) -> Result<bool, BackendError> {
        // Even under `auto`, or a pop that gives way would go on while its consumer is full.
        poll.free_reservation();
        let end = poll.deadline.end;
        sleep_until(end.min(self.next_watch)).await;
        self.next_watch = Instant::now() + WATCH_INTERVAL;
        if self.relay.has_messages(end).await && !poll.deadline.is_over() {
            self.was_empty = false;
            return Ok(true);
        }
        sleep_until(end.min(self.next_watch)).await;
        Ok(false)
    }
}
