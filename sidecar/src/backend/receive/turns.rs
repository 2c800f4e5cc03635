//! Takes a group's turn to pop, and asks all brokers for their load.
//!
//! The first broker by name that answers gives the turns. Every broker hears of the start and the
//! end of each, so the next one can take over at once, and any can stand in for a silent one.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, RandomState};
use std::time::Duration;

use futures::future::join_all;
use tokio::time::{Instant, sleep_until, timeout, timeout_at};
use waybill_protocol::internal::turns::ATTEMPT;
use waybill_protocol::remoting::codes::{own, response};
use waybill_protocol::remoting::turns::{GroupLimits, LoadQuery, TurnGrant, TurnRequest};
use waybill_protocol::remoting::{Command, TurnClaim};
use waybill_protocol::topic::MessageType;
use waybill_schedule::{LevelOrder, Order, Policy};

use super::loads::{BrokerLoad, ClusterView, Loads};
use super::permit::PopPermit;
use super::silence::ANSWER_TIMEOUT;
use crate::backend::routes::TopicRoute;
use crate::backend::service::MessageService;
use crate::limits::VOUCH_LOOKUP;
use crate::slots::hash;

/// The least and the most time for which one request waits for a turn.
const TURN_WAIT: (Duration, Duration) = (Duration::from_millis(100), Duration::from_secs(2));

impl MessageService {
    /// Returns whether a pop on this topic, for a group with these limits, concerns other brokers.
    ///
    /// `by_age` asks for the oldest job of all brokers, even if no setting needs a look at them.
    pub(crate) async fn needs_turns(
        &self,
        limits: &GroupLimits,
        group: &str,
        topic: &str,
        route: &TopicRoute,
        by_age: bool,
    ) -> bool {
        // The group of a job queue exists only at its home. Any other may read elsewhere too.
        if route.has_sole_home() && group == topic {
            return false;
        }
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
        if self.own_brokers().len() < 2 && self.inner.routes.unchanged_cluster().is_none() {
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
    /// `has_waited` says that its previous try got no turn.
    pub(crate) async fn take_turn(
        &self,
        mut query: LoadQuery,
        limits: &GroupLimits,
        wanted: u32,
        end: Instant,
        has_waited: bool,
    ) -> Option<PopPermit> {
        // A pop that names its broker competes with the jobs of no other.
        let chooses = query.client_id.is_some();
        let has_levels = chooses && self.has_levels(&query.topic).await;
        let priority_factor = has_levels.then_some(limits.priority_factor.unwrap_or(100));
        let policy = Policy { priority_factor, is_fair: limits.is_fair };
        let mut turn = PopPermit::new(self, &query, policy, wanted);
        let mut grant = TurnGrant::default();
        if limits.has_limit() {
            // In a slow line, one request stands for all of this sidecar's receives on the topic.
            let mut _first = None;
            if has_waited {
                let line = self.inner.turns.line(&query.group, &query.topic);
                _first = Some(timeout_at(end, line.lock_owned()).await.ok()?);
            }
            let attempt = query
                .attempt_id
                .as_ref()
                .filter(|id| !id.is_empty())
                .map(|id| hash((&query.client_id, id)));
            // In a task of its own, so that the turn of a cancelled receive is ended.
            (turn, grant) = tokio::spawn(wait_for_ticket(turn, attempt, end)).await.ok()??;
        }
        let began = Instant::now();
        turn.begin();
        let order = turn.order();
        query.new_first = chooses.then_some(order.new_first);
        query.known.clone_from(&grant.known);
        query.waiting_topics.clone_from(&grant.waiting_topics);
        query.claim = turn.claim;
        query.asked = self.inner.routes.known_brokers();
        query.asked.retain(|broker| !self.is_silent(broker));
        turn.informed.clone_from(&query.asked);
        turn.informed.retain(|broker| !self.inner.features.is_apache(broker));
        // If a broker fails, the others are asked what they remember of it.
        let answers = loop {
            let mut request = Command::request(own::QUERY_LOAD).with_json(&query);
            self.add_uptime(&mut request);
            if order.levels != LevelOrder::HighestFirst {
                ClusterView::default().in_order(order).add_to(&mut request);
            }
            let answers = query.asked.iter().map(|broker| self.query_load(broker, request.clone()));
            let answers = join_all(answers).await;
            let answers = query.asked.iter().cloned().zip(answers);
            let answers: BTreeMap<_, _> =
                answers.filter_map(|(broker, load)| Some((broker, load?))).collect();
            if turn.claim.is_none() || answers.len() == query.asked.len() {
                break answers;
            }
            query.asked = answers.into_keys().collect();
        };
        turn.loads = Loads::new(answers, grant, limits);
        turn.loads.slow = self.inner.turns.slow.lock().avoided(began);
        // The turn could expire before its pop.
        if turn.claim.is_some() && began.elapsed() > 2 * ANSWER_TIMEOUT {
            return None;
        }
        turn.query = query;
        // Offers of closed keys may hide other keys and lower levels.
        if !turn.is_full() {
            turn.refresh_offers(&turn.loads.blocked.clone(), order).await;
        }
        Some(turn)
    }

    pub(super) async fn query_load(&self, broker: &str, request: Command) -> Option<BrokerLoad> {
        if self.inner.features.is_apache(broker) {
            return Some(BrokerLoad::unknown());
        }
        BrokerLoad::of(&self.ask(broker, request, Duration::ZERO).await.ok()?)
    }
}

impl PopPermit {
    /// Asks those of these brokers for their offers again that have answered in this turn.
    pub(crate) async fn refresh_offers(&mut self, brokers: &[String], order: Order) {
        let (loads, service) = (&self.loads, &self.service);
        let offers = brokers.iter().filter(|it| loads.has_jobs(it).is_some()).map(|broker| {
            let mut request = Command::request(own::QUERY_LOAD).with_json(&self.query);
            loads.view_for(broker).in_order(order).add_to(&mut request);
            async move { (broker, service.query_load(broker, request).await) }
        });
        for (broker, offer) in join_all(offers).await {
            self.loads.replace_offer(broker, offer);
        }
    }
}

/// Returns the turn with a ticket, without one if no broker gives turns, or `None` after waiting.
async fn wait_for_ticket(
    mut turn: PopPermit,
    attempt: Option<u64>,
    end: Instant,
) -> Option<(PopPermit, TurnGrant)> {
    let wait = end.saturating_duration_since(Instant::now()).clamp(TURN_WAIT.0, TURN_WAIT.1);
    let mut request = Command::request(own::TAKE_TURN).with_json(&TurnRequest {
        group: turn.group.clone(),
        messages: turn.messages,
        wait_ms: i64::try_from(wait.as_millis()).unwrap_or(0),
        topic: turn.topic.clone(),
    });
    attempt.inspect(|attempt| request.ext.set_number(ATTEMPT, *attempt));
    let service = turn.service.clone();
    let id = RandomState::new().hash_one(&turn.group);
    // Without a ticket, a turn knows of no other.
    let (mut giver, mut granted) = (id, TurnGrant::default());
    for broker in service.own_brokers() {
        let Ok(answer) = service.ask(&broker, request.clone(), wait).await else { continue };
        match (answer.code, answer.json::<TurnGrant>()) {
            (response::SUCCESS, Ok(grant)) => {
                giver = hash((&broker, grant.epoch));
                (turn.ticket, turn.messages) = (Some((broker, grant.turn)), grant.messages);
                granted = grant;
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
    Some((turn, granted))
}
