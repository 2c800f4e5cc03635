//! Takes a group's turn to pop, and asks all brokers for their load.
//!
//! The first broker by name that answers gives the turns. They are not durable, and brokers pass
//! their counts on through the queries, so the next one can take over at once.

use std::time::Duration;

use futures::future::join_all;
use tokio::time::{Instant, sleep_until, timeout};
use waybill_protocol::remoting::codes::{own, response};
use waybill_protocol::remoting::{
    Command, GroupLimits, GroupLoad, LoadQuery, TurnEnd, TurnGrant, TurnRequest,
};
use waybill_protocol::topic::MessageType;

use super::loads::Loads;
use crate::backend::error::BackendError;
use crate::backend::service::MessageService;
use crate::limits::VOUCH_LOOKUP;

/// The time that a broker has for a request that does not wait.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);
/// The least and the most time for which one request waits for a turn.
const TURN_WAIT: (Duration, Duration) = (Duration::from_millis(100), Duration::from_secs(2));
/// The times for which a broker is not asked after it has failed at once, and after a timeout.
const SKIP: (Duration, Duration) = (Duration::from_millis(500), Duration::from_secs(5));
/// The pause at a limit if no broker gives turns, which would otherwise set the pace.
const PAUSE: Duration = Duration::from_millis(100);

/// The permission for one pop. Dropping it ends the turn.
pub(crate) struct PopPermit {
    service: MessageService,
    group: String,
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
        let Some((giver, turn)) = self.ticket.take() else { return };
        let (broker, delivered) = std::mem::take(&mut self.delivered);
        let mut known: Vec<_> = self.loads.leases().collect();
        known.retain(|it| self.loads.answers.contains_key(&it.broker));
        for of_broker in known.iter_mut().filter(|it| it.broker == broker) {
            of_broker.leases = of_broker.leases.saturating_add(delivered);
        }
        let (group, is_limited) = (std::mem::take(&mut self.group), self.is_limited);
        let end = TurnEnd { group, turn, delivered, is_limited, known, ..TurnEnd::default() };
        let (service, request) =
            (self.service.clone(), Command::request(own::END_TURN).with_json(&end));
        // A turn that is not ended expires.
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            runtime.spawn(
                async move { drop(service.call(&giver, "", request, ANSWER_TIMEOUT).await) },
            );
        }
    }
}

impl MessageService {
    /// Returns whether a pop on this topic, for a group with these limits, concerns other brokers.
    pub(crate) async fn needs_turns(&self, limits: &GroupLimits, topic: &str) -> bool {
        let Ok(route) = self.route(topic).await else { return false };
        let has_levels = route.readable_brokers().len() > 1
            && self
                .topic_config(topic)
                .await
                .is_ok_and(|config| MessageType::of(&config.attributes) == MessageType::Priority);
        let is_shared = limits.has_limit() || limits.is_fair;
        if !has_levels && !is_shared {
            return false;
        }
        // The group may have leases on brokers that lack this topic.
        if self.own_brokers().len() < 2 {
            let _unknown = timeout(VOUCH_LOOKUP, self.inner.routes.cluster()).await;
        }
        self.own_brokers().len() > 1
    }

    /// Numbers the pops that take turns, for rotation.
    pub(crate) fn next_turn_number(&self) -> usize {
        self.inner.turns.next_pop()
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
        query.known.clone_from(&turn.loads.known);
        let request = Command::request(own::QUERY_LOAD).with_json(&query);
        let brokers = self.inner.routes.known_brokers();
        let answers = brokers.iter().map(|broker| self.query_load(broker, request.clone()));
        let answers = join_all(answers).await;
        let answers = brokers.into_iter().zip(answers);
        turn.loads.answers = answers.filter_map(|(broker, load)| Some((broker, load?))).collect();
        turn.is_limited = turn.loads.free(limits) < turn.messages;
        Some(turn)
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

    /// Calls a broker unless it has just failed: one that hangs must not slow every pop.
    async fn ask(
        &self,
        broker: &str,
        request: Command,
        wait: Duration,
    ) -> Result<Command, BackendError> {
        let (skipped, began) = (&self.inner.turns.skipped, Instant::now());
        if skipped.lock().get(broker).is_some_and(|until| *until > began) {
            return Err(BackendError::Timeout);
        }
        let limit = wait + ANSWER_TIMEOUT;
        let answer = match timeout(limit, self.call(broker, "", request, limit)).await {
            Ok(answer) => answer.map_err(BackendError::from),
            Err(_) => Err(BackendError::Timeout),
        };
        if let Err(error) = &answer {
            let pause = if matches!(error, BackendError::Timeout) { SKIP.1 } else { SKIP.0 };
            skipped.lock().insert(broker.to_owned(), Instant::now() + pause);
        }
        answer
    }
}

/// Returns the turn with a ticket, without one if no broker gives turns, or `None` after waiting.
async fn wait_for_ticket(mut turn: PopPermit, end: Instant) -> Option<PopPermit> {
    let wait = end.saturating_duration_since(Instant::now()).clamp(TURN_WAIT.0, TURN_WAIT.1);
    let request = Command::request(own::TAKE_TURN).with_json(&TurnRequest {
        group: turn.group.clone(),
        messages: turn.messages,
        wait_ms: i64::try_from(wait.as_millis()).unwrap_or(0),
        ..TurnRequest::default()
    });
    let service = turn.service.clone();
    for broker in service.own_brokers() {
        let Ok(answer) = service.ask(&broker, request.clone(), wait).await else { continue };
        match (answer.code, answer.json::<TurnGrant>()) {
            (response::SUCCESS, Ok(grant)) => {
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
    Some(turn)
}
