//! A turn in progress, and its end.
//!
//! If the turn leaves its group full, the end is a long poll at every broker. No other turn begins
//! until one of them responds, so a full group waits without polling.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::stream::{FuturesUnordered, StreamExt};
use tokio::time::{Instant, sleep_until};
use waybill_protocol::internal::turns::{EndedLeases, LeaseWatch};
use waybill_protocol::remoting::codes::own;
use waybill_protocol::remoting::turns::{BrokerLeases, LoadQuery, TurnEnd};
use waybill_protocol::remoting::{Command, TurnClaim};
use waybill_schedule::{Order, Policy, Rotation, Shortfall};

use super::loads::{Loads, REPORTED_KEYS_MAX};
use super::silence::ANSWER_TIMEOUT;
use crate::backend::service::{MessageService, millis};
use crate::backend::types::UsageAfterPop;
use crate::slots::hash;

/// The pause at a limit if no broker gives turns, and so none slows them down.
const PAUSE: Duration = Duration::from_millis(100);
/// The length of a watch at the broker that gives turns. A sidecar that hangs delays jobs so long.
const WATCH_MS: i64 = 4_000;
/// The watches at the other brokers last longer, so that their end is no news.
const OTHER_WATCH_MS: i64 = 4_500;

/// The permission for one pop. Dropping it ends the turn.
pub(crate) struct PopPermit {
    pub(super) service: MessageService,
    pub(super) group: String,
    pub(super) topic: String,
    policy: Policy,
    /// Absent while in line.
    rotation: Option<Rotation>,
    /// Present if the group has a limit.
    pub(super) claim: Option<TurnClaim>,
    /// The brokers that have been told of the claim.
    pub(super) informed: Vec<String>,
    /// The broker that has given the turn, and its number. A group without limits needs none.
    pub(super) ticket: Option<(String, u64)>,
    /// The most messages to pop.
    pub(crate) messages: u32,
    /// The question that `loads` answer.
    pub(super) query: LoadQuery,
    pub(crate) loads: Loads,
    pop: PopRecord,
}

/// The latest pop of a turn.
#[derive(Default)]
struct PopRecord {
    broker: String,
    delivered: u32,
    shortfall: Shortfall,
    /// The broker's own count after it.
    count: Option<Box<UsageAfterPop>>,
}

/// The end of a turn, as one broker gets it.
struct Recipient {
    broker: String,
    /// 0 unless this broker has given it.
    turn: u64,
    watch: Option<LeaseWatch>,
}

impl PopPermit {
    pub(super) fn new(
        service: &MessageService,
        query: &LoadQuery,
        policy: Policy,
        messages: u32,
    ) -> Self {
        Self {
            service: service.clone(),
            group: query.group.clone(),
            topic: query.topic.clone(),
            policy,
            rotation: None,
            claim: None,
            informed: Vec::new(),
            ticket: None,
            messages,
            query: LoadQuery::default(),
            loads: Loads::default(),
            pop: PopRecord::default(),
        }
    }

    /// Fixes the order of jobs, once the wait in line is over.
    pub(super) fn begin(&mut self) {
        let mut rotations = self.service.inner.turns.rotations.lock();
        self.rotation = Some(rotations.begin(hash(&self.group), hash(&self.topic)));
    }

    pub(crate) fn order(&self) -> Order {
        self.loads.adapt(self.rotation.unwrap_or_default().order(self.policy))
    }

    /// Counts all permitted messages as leased, in case no response comes.
    pub(crate) fn record_request(&mut self, broker: &str) {
        self.pop = PopRecord {
            broker: broker.to_owned(),
            delivered: self.messages,
            ..PopRecord::default()
        };
    }

    pub(crate) fn record_delivery(&mut self, messages: usize, count: Option<Box<UsageAfterPop>>) {
        self.pop.delivered = u32::try_from(messages).unwrap_or(u32::MAX);
        self.pop.count = count;
    }

    pub(crate) fn record_empty(&mut self, shortfall: Shortfall) {
        self.pop = PopRecord { shortfall, ..PopRecord::default() };
    }

    /// Returns whether the group may have no further lease.
    pub(crate) fn is_full(&self) -> bool {
        self.loads.usage.free() == 0
    }

    /// Ends a turn that the group's limit has left nothing, before the next try.
    pub(crate) async fn end_at_limit(self, end: Instant) {
        let has_ticket = self.ticket.is_some();
        drop(self);
        if !has_ticket {
            sleep_until(end.min(Instant::now() + PAUSE)).await;
        }
    }

    /// Returns whether a limit has cut the pop, or has left it nothing. Turns then go one by one.
    fn has_met_limit(&self) -> bool {
        let Loads { usage, blocked, .. } = &self.loads;
        // The claims of other turns count against every key, so each can keep the others empty.
        let are_keys_blocked =
            !blocked.is_empty() || (usage.limits.key.is_some() && usage.claimed > 0);
        usage.free() < self.messages
            || self.pop.shortfall.ends_turn()
            || (self.pop.delivered == 0 && are_keys_blocked)
    }

    /// Returns the brokers that know of the turn, the one that has given it last.
    fn recipients(&mut self, counts: &[BrokerLeases]) -> Vec<Recipient> {
        let ticket = self.ticket.take();
        let watched = counts.iter().filter(|count| self.loads.limits_of(&count.broker).is_some());
        let watched_leases: u64 = watched.map(|count| u64::from(count.leases)).sum();
        // Nobody would report the end of a lease on a silent or an older broker.
        let can_watch =
            self.loads.usage.limits.group.is_some_and(|max| watched_leases >= max.into())
                && ticket.as_ref().is_some_and(|(giver, _)| self.loads.limits_of(giver).is_some());
        self.informed.retain(|broker| ticket.as_ref().is_none_or(|(giver, _)| giver != broker));
        let brokers = self.informed.drain(..).map(|broker| (broker, 0)).chain(ticket);
        let watch_at = |broker: &str, turn| {
            Some(LeaseWatch {
                leases: counts.iter().find(|count| can_watch && count.broker == broker)?.leases,
                max_leases: self.loads.limits_of(broker)?.max_leases,
                wait_ms: if turn == 0 { OTHER_WATCH_MS } else { WATCH_MS },
            })
        };
        brokers
            .map(|(broker, turn)| Recipient { watch: watch_at(&broker, turn), broker, turn })
            .collect()
    }
}

impl Drop for PopPermit {
    fn drop(&mut self) {
        if let Some(rotation) = self.rotation {
            let (group, topic) = (hash(&self.group), hash(&self.topic));
            let mut rotations = self.service.inner.turns.rotations.lock();
            if self.pop.delivered == 0 {
                rotations.cancel(group, topic, rotation);
            } else if let Some(level) = self.loads.level_of(&self.pop.broker) {
                rotations.of(group, topic).record_level(self.order().levels, level);
            }
        }
        let Some(claim) = self.claim else { return };
        // A turn that is not ended expires.
        let Ok(runtime) = tokio::runtime::Handle::try_current() else { return };
        let is_limited = self.has_met_limit();
        let PopRecord { broker, delivered, count, .. } = std::mem::take(&mut self.pop);
        let (count, ended_after) = count.map(|it| *it).unzip();
        let mut ended = self.loads.ended_leases();
        ended.extend(ended_after.map(|it| (broker.clone(), it)));
        let mut end = TurnEnd {
            group: std::mem::take(&mut self.group),
            topic: std::mem::take(&mut self.topic),
            turn: 0,
            claim: claim.id,
            delivered,
            is_limited,
            known: self.loads.counts_after(&broker, delivered, count),
        };
        let lacks_keys = self.loads.usage.limits.key.is_some() && self.loads.hides_keys(&broker);
        let recipients = self.recipients(&end.known);
        let service = self.service.clone();
        runtime.spawn(async move {
            if lacks_keys {
                service.recount_keys(&broker, &mut end).await;
            }
            service.end_turn(end, &ended, &recipients).await;
        });
    }
}

impl MessageService {
    /// Ends a turn at all brokers, and passes the end of the first watch on to its giver.
    async fn end_turn(
        &self,
        mut end: TurnEnd,
        ended: &BTreeMap<String, EndedLeases>,
        recipients: &[Recipient],
    ) {
        let send = |recipient: &Recipient, end: &mut TurnEnd, watch: Option<LeaseWatch>| {
            end.turn = recipient.turn;
            let mut request = Command::request(own::END_TURN).with_json(end);
            ended.iter().for_each(|(broker, it)| it.add_to(&mut request, broker));
            watch.inspect(|watch| watch.add_to(&mut request));
            let limit = ANSWER_TIMEOUT + millis(watch.map_or(0, |watch| watch.wait_ms));
            let broker = recipient.broker.clone();
            async move {
                let _response = self.call(&broker, "", request, limit).await;
                watch.map(|_| broker)
            }
        };
        let mut calls: FuturesUnordered<_> =
            recipients.iter().map(|it| send(it, &mut end, it.watch)).collect();
        let began = Instant::now();
        let mut giver = recipients.last();
        while let Some(watched) = calls.next().await {
            if let Some(broker) = watched
                && let Some(giver) = giver.take().filter(|giver| giver.broker != broker)
            {
                // It has the counts again, because it may overtake the first request.
                let age_ms = i64::try_from(began.elapsed().as_millis()).unwrap_or(i64::MAX);
                end.known.iter_mut().for_each(|count| count.age_ms = age_ms);
                calls.push(send(giver, &mut end, None));
            }
        }
    }

    /// Replaces a broker's count of keys from before a pop. If it fell silent, the others would
    /// otherwise stand in for all its leases but the latest.
    async fn recount_keys(&self, broker: &str, end: &mut TurnEnd) {
        let query = LoadQuery {
            group: end.group.clone(),
            topic: end.topic.clone(),
            ..LoadQuery::default()
        };
        let request = Command::request(own::QUERY_LOAD).with_json(&query);
        let Some(load) = self.query_load(broker, request).await else { return };
        let mut key_leases = load.into_key_leases();
        key_leases.truncate(REPORTED_KEYS_MAX / end.known.len().max(1));
        if let Some(count) = end.known.iter_mut().find(|count| count.broker == broker) {
            count.key_leases = key_leases;
        }
    }
}
