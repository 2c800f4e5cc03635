//! Takes a group's turn to pop, and asks all brokers for their load.
//!
//! The first broker by name that answers gives the turns. Every broker hears of the start and the
//! end of each, so the next one can take over at once, and any can stand in for a silent one.

use std::hash::{BuildHasher, RandomState};
use std::time::Duration;

use futures::future::join_all;
use tokio::time::{Instant, sleep_until, timeout};
use waybill_protocol::remoting::codes::{own, response};
use waybill_protocol::remoting::turns::{
    BrokerLeases, GroupLimits, GroupLoad, LoadQuery, TurnEnd, TurnGrant, TurnRequest,
};
use waybill_protocol::remoting::{Command, TurnClaim};
use waybill_protocol::topic::MessageType;

use super::loads::Loads;
use super::silence::ANSWER_TIMEOUT;
use crate::backend::routes::TopicRoute;
use crate::backend::service::MessageService;
use crate::limits::VOUCH_LOOKUP;
use crate::slots::hash;

/// The keys of all brokers that fit into the end of a turn.
const REPORTED_KEYS_MAX: usize = 24_576;
/// The missed paces that fit beside them.
const REPORTED_PACES_MAX: usize = 1_024;
/// The percentage of pops that take new messages before retries.
const NEW_FIRST_PERCENT: usize = 25;
/// Coprime to 100, so that the pops of a percentage are spread evenly.
const SPREAD: usize = 61;
/// The least and the most time for which one request waits for a turn.
const TURN_WAIT: (Duration, Duration) = (Duration::from_millis(100), Duration::from_secs(2));
/// The pause at a limit if no broker gives turns, which would otherwise set the pace.
const PAUSE: Duration = Duration::from_millis(100);

/// The permission for one pop. Dropping it ends the turn.
pub(crate) struct PopPermit {
    service: MessageService,
    group: String,
    topic: String,
    /// Counts the turns that deliver, since most at a limit are empty. Absent while in line.
    number: Option<usize>,
    /// Present if the group has a limit.
    claim: Option<TurnClaim>,
    /// The brokers that have been told of the claim.
    witnesses: Vec<String>,
    limits_keys: bool,
    /// The report of the broker that has delivered.
    pub(crate) usage: Option<Box<BrokerLeases>>,
    /// The broker that has given the turn, and its number. A group without limits needs none.
    ticket: Option<(String, u64)>,
    /// The most messages to pop.
    pub(crate) messages: u32,
    pub(crate) loads: Loads,
    /// Whether a limit has cut the pop, or has left it nothing.
    pub(crate) is_limited: bool,
    delivered: (String, u32),
}

impl PopPermit {
    /// Records the messages that a broker has leased. Call it before a pop too, with the most.
    pub(crate) fn record(&mut self, broker: &str, messages: u32) {
        self.delivered = (broker.to_owned(), messages);
    }

    /// Returns `true` for this percentage of the turns that deliver.
    pub(crate) fn is_among(&self, percent: usize) -> bool {
        self.number.unwrap_or(0).wrapping_mul(SPREAD) % 100 < percent
    }

    /// Returns the index of the broker that goes first among equals.
    pub(crate) fn first_of(&self, brokers: usize) -> usize {
        let number = self.number.unwrap_or(0);
        // Without the extra step, the turns of a small percentage would all meet one broker.
        number.wrapping_add(number / 100) % brokers.max(1)
    }

    /// Returns the broker that has delivered, if it is too old to say for which limited keys.
    fn unreported_broker(&self) -> Option<String> {
        let (broker, delivered) = &self.delivered;
        let is_old = self.loads.answers.get(broker)?.counted_ms.is_none();
        (self.limits_keys && *delivered > 0 && is_old).then(|| broker.clone())
    }

    /// Returns the leases of the brokers that have answered, after the pop.
    fn counts_after_pop(&mut self) -> Vec<BrokerLeases> {
        let mut missed: Vec<_> = self.loads.missed_paces().take(REPORTED_PACES_MAX).collect();
        let answers = std::mem::take(&mut self.loads.answers);
        let keys_max = if self.limits_keys { REPORTED_KEYS_MAX / answers.len().max(1) } else { 0 };
        let (popped, delivered) = &self.delivered;
        let mut counts = Vec::new();
        for (broker, GroupLoad { leases, key_leases, version, .. }) in answers {
            let mut count = BrokerLeases { leases, key_leases, version, ..BrokerLeases::default() };
            if broker == *popped {
                count.leases = leases.saturating_add(*delivered);
                count = self.usage.take().map_or(count, |usage| *usage);
            }
            count.key_leases.truncate(keys_max);
            // Any count can carry them.
            count.paces.append(&mut missed);
            counts.push(BrokerLeases { broker, ..count });
        }
        counts
    }

    /// Returns whether the group may have no further lease.
    pub(crate) fn is_full(&self, limits: &GroupLimits) -> bool {
        self.loads.free(limits) == 0
    }

    /// Ends a turn that the group's limit has left nothing, before the next try.
    pub(crate) async fn end_at_limit(self, end: Instant) {
        let has_ticket = self.ticket.is_some();
        drop(self);
        if !has_ticket {
            sleep_until(end.min(Instant::now() + PAUSE)).await;
        }
    }
}

impl Drop for PopPermit {
    fn drop(&mut self) {
        if let Some(number) = self.number.filter(|_| self.delivered.1 == 0) {
            self.service.inner.turns.return_number(&self.group, &self.topic, number);
        }
        let Some(claim) = self.claim else { return };
        // A turn that is not ended expires.
        let Ok(runtime) = tokio::runtime::Handle::try_current() else { return };
        let unreported = self.unreported_broker();
        let mut end = TurnEnd {
            group: std::mem::take(&mut self.group),
            topic: std::mem::take(&mut self.topic),
            turn: 0,
            claim: claim.id,
            delivered: self.delivered.1,
            is_limited: self.is_limited,
            known: self.counts_after_pop(),
        };
        let ticket = self.ticket.take();
        self.witnesses.retain(|broker| ticket.as_ref().is_none_or(|(giver, _)| giver != broker));
        let brokers: Vec<_> =
            self.witnesses.drain(..).map(|broker| (broker, 0)).chain(ticket).collect();
        let service = self.service.clone();
        runtime.spawn(async move {
            if let Some(broker) = unreported {
                service.recount_keys(&broker, &mut end).await;
            }
            let mut calls = Vec::new();
            for (broker, turn) in &brokers {
                end.turn = *turn;
                let request = Command::request(own::END_TURN).with_json(&end);
                calls.push(service.call(broker, "", request, ANSWER_TIMEOUT));
            }
            join_all(calls).await;
        });
    }
}

impl MessageService {
    /// Returns whether a pop on this topic, for a group with these limits, concerns other brokers.
    ///
    /// `by_age` asks for the oldest job of all brokers, even if no setting needs a look at them.
    pub(crate) async fn needs_turns(
        &self,
        limits: &GroupLimits,
        topic: &str,
        route: &TopicRoute,
        by_age: bool,
    ) -> bool {
        let chooses =
            route.readable_brokers().len() > 1 && (by_age || self.has_levels(topic).await);
        let is_shared = limits.has_limit() || limits.is_fair;
        if !chooses && !is_shared {
            return false;
        }
        // A broker that is down may have leases, even if this sidecar has never seen it.
        if route.is_partial && limits.has_limit() {
            return true;
        }
        // The group may have leases on brokers that lack this topic.
        if self.own_brokers().len() < 2 {
            let _unknown = timeout(VOUCH_LOOKUP, self.inner.routes.cluster()).await;
        }
        self.own_brokers().len() > 1
    }

    pub(crate) async fn has_levels(&self, topic: &str) -> bool {
        let config = self.topic_config(topic).await;
        config.is_ok_and(|config| MessageType::of(&config.attributes) == MessageType::Priority)
    }

    /// Returns the brokers that are not known to be Apache's, by name.
    fn own_brokers(&self) -> Vec<String> {
        let mut brokers = self.inner.routes.known_brokers();
        brokers.retain(|broker| !self.inner.features.is_apache(broker));
        brokers
    }

    /// Waits for a turn, and then learns the loads. Returns `None` if the caller should try again.
    ///
    /// `query` names the pop, which asks for `wanted` messages and ends at `end`.
    pub(crate) async fn take_turn(
        &self,
        mut query: LoadQuery,
        limits: &GroupLimits,
        wanted: u32,
        end: Instant,
    ) -> Option<PopPermit> {
        let mut turn = PopPermit {
            service: self.clone(),
            group: query.group.clone(),
            topic: query.topic.clone(),
            number: None,
            claim: None,
            witnesses: Vec::new(),
            limits_keys: limits.max_key_leases.is_some(),
            usage: None,
            ticket: None,
            messages: wanted,
            loads: Loads::default(),
            is_limited: false,
            delivered: Default::default(),
        };
        if limits.has_limit() {
            // In a task of its own, so that the turn of a cancelled receive is ended.
            turn = tokio::spawn(wait_for_ticket(turn, end)).await.ok()??;
        }
        let began = Instant::now();
        turn.number = Some(self.inner.turns.take_number(&turn.group, &turn.topic));
        // A pop that names its broker competes with the jobs of no other.
        if query.client_id.is_some() {
            let new_first = turn.is_among(NEW_FIRST_PERCENT)
                && !limits.is_fair
                && !self.has_levels(&query.topic).await;
            turn.loads.new_first = Some(new_first);
        }
        query.known.clone_from(&turn.loads.known);
        query.waiting_topics.clone_from(&turn.loads.waiting_topics);
        query.new_first = turn.loads.new_first;
        query.claim = turn.claim;
        query.asked = self.inner.routes.known_brokers();
        query.asked.retain(|broker| !self.is_silent(broker));
        turn.witnesses.clone_from(&query.asked);
        turn.witnesses.retain(|broker| !self.inner.features.is_apache(broker));
        // If a broker fails, the others are asked what they remember of it.
        loop {
            let request = Command::request(own::QUERY_LOAD).with_json(&query);
            let answers = query.asked.iter().map(|broker| self.query_load(broker, request.clone()));
            let answers = join_all(answers).await;
            let answers = query.asked.iter().cloned().zip(answers);
            turn.loads.answers =
                answers.filter_map(|(broker, load)| Some((broker, load?))).collect();
            if turn.claim.is_none() || turn.loads.answers.len() == query.asked.len() {
                break;
            }
            query.asked = turn.loads.answers.keys().cloned().collect();
        }
        // The turn could expire before its pop.
        if turn.claim.is_some() && began.elapsed() > 2 * ANSWER_TIMEOUT {
            return None;
        }
        turn.loads.complete();
        let void = turn.loads.close_keys(limits);
        turn.is_limited = turn.loads.free(limits) < turn.messages;
        if !turn.is_full(limits) && !void.is_empty() {
            self.ask_for_other_keys(&mut turn.loads, &query, &void).await;
            turn.is_limited |= turn.loads.answers.values().all(|load| load.level.is_none());
        }
        Some(turn)
    }

    /// Replaces offers of closed keys, which may hide other keys and lower levels.
    async fn ask_for_other_keys(&self, loads: &mut Loads, query: &LoadQuery, brokers: &[String]) {
        let offers = brokers.iter().map(|broker| {
            let mut request = Command::request(own::QUERY_LOAD).with_json(query);
            loads.elsewhere(broker).add_to(&mut request);
            self.query_load(broker, request)
        });
        let offers = join_all(offers).await;
        for (broker, offer) in brokers.iter().zip(offers) {
            if let Some(load) = loads.answers.get_mut(broker) {
                GroupLoad { level: load.level, waiting: load.waiting, .. } =
                    offer.unwrap_or_default();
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
        let Some(mut load) = self.query_load(broker, request).await else { return };
        load.key_leases.truncate(REPORTED_KEYS_MAX / end.known.len().max(1));
        if let Some(count) = end.known.iter_mut().find(|count| count.broker == broker) {
            count.key_leases = load.key_leases;
        }
    }

    async fn query_load(&self, broker: &str, request: Command) -> Option<GroupLoad> {
        // A broker that cannot tell may have messages, or refuse the pop with its reason.
        let unknown = || GroupLoad { level: Some(0), ..GroupLoad::default() };
        if self.inner.features.is_apache(broker) {
            return Some(unknown());
        }
        let answer = self.ask(broker, request, Duration::ZERO).await.ok()?;
        match answer.code {
            response::SUCCESS => answer.json().ok(),
            response::REQUEST_CODE_NOT_SUPPORTED | response::NO_PERMISSION => Some(unknown()),
            _ => None,
        }
    }
}

/// Returns the turn with a ticket, without one if no broker gives turns, or `None` after waiting.
async fn wait_for_ticket(mut turn: PopPermit, end: Instant) -> Option<PopPermit> {
    let wait = end.saturating_duration_since(Instant::now()).clamp(TURN_WAIT.0, TURN_WAIT.1);
    let request = Command::request(own::TAKE_TURN).with_json(&TurnRequest {
        group: turn.group.clone(),
        messages: turn.messages,
        wait_ms: i64::try_from(wait.as_millis()).unwrap_or(0),
        topic: turn.topic.clone(),
    });
    let service = turn.service.clone();
    let id = RandomState::new().hash_one(&turn.group);
    // Without a ticket, a turn knows of no other.
    let mut giver = id;
    for broker in service.own_brokers() {
        let Ok(answer) = service.ask(&broker, request.clone(), wait).await else { continue };
        match (answer.code, answer.json::<TurnGrant>()) {
            (response::SUCCESS, Ok(grant)) => {
                giver = hash((&broker, grant.epoch));
                turn.loads.waiting_topics = grant.waiting_topics;
                (turn.ticket, turn.messages) = (Some((broker, grant.turn)), grant.messages);
                (turn.loads.known, turn.loads.claimed) = (grant.known, grant.claimed);
                break;
            }
            (response::POLLING_TIMEOUT, _) => return None,
            (response::POLLING_FULL, _) => {
                sleep_until(Instant::now() + wait).await;
                return None;
            }
            _ => {}
        }
    }
    turn.claim = Some(TurnClaim { id, giver, messages: turn.messages });
    Some(turn)
}
