//! The brokers of a receive for which the sidecar chooses among them.
//!
//! Brokers that may have messages are asked in order, without waiting, and the others are watched.
//! A single broker is the case in which the pop itself may wait.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep_until};
use waybill_protocol::internal::sessions::is_session;
use waybill_protocol::internal::watchers::Rank;
use waybill_protocol::remoting::Slots;
use waybill_protocol::remoting::turns::LoadQuery;
use waybill_schedule::{Shortfall, Step};

use super::by_age::AgeOrder;
use super::delivery::LeaseTerms;
use super::poll::{LongPoll, PollStep, PopSource};
use super::rank::Claimant;
use super::rival::PopRight;
use crate::backend::receive::{permit::PopPermit, watch::RETRY};
use crate::backend::routes::TopicRoute;
use crate::backend::{
    BackendError, CarriedReports, MessageService, PopRequest, PopResult, PopStatus, Receiver,
};
use crate::messaging::Messaging;
use crate::receipts::Mode;
use crate::slots::{Grant, PendingRecount, SlotPoll};

/// The pause after a failed pop. The next turn may choose the same broker, which fails at once.
const FAILURE_PAUSE: Duration = Duration::from_millis(20);
/// The first and the longest pause after a broker has refused the consumer itself.
const REFUSAL_PAUSE: (Duration, Duration) = (Duration::from_millis(50), Duration::from_secs(1));
/// If the lookups before a pop took less, its request is not copied for a shorter wait.
const LOOKUP_SLACK_MS: i64 = 500;

pub(super) struct RoutedSource<'a> {
    core: &'a Messaging,
    request: &'a Arc<PopRequest>,
    lease: LeaseTerms,
    /// The receive allows other brokers than the one that it names.
    anywhere: bool,
    claimant: Claimant<'a>,
    /// The receive was planned for a queue that had no broker but its home.
    began_at_home: bool,
    /// Present if the topic has several brokers, and no turn compares them.
    ages: Option<AgeOrder<'a>>,
    search: Option<Box<BrokerSearch>>,
    refusal_pause: Duration,
    /// Present once a receive with rivals has found messages.
    pub(super) pop_right: Option<PopRight>,
}

impl<'a> RoutedSource<'a> {
    pub(super) fn new(
        core: &'a Messaging,
        request: &'a Arc<PopRequest>,
        lease: LeaseTerms,
        anywhere: bool,
        concurrency: Option<u16>,
    ) -> Self {
        Self {
            core,
            request,
            lease,
            anywhere,
            claimant: Claimant { core, client: &request.client_id, concurrency },
            began_at_home: false,
            ages: None,
            search: None,
            refusal_pause: REFUSAL_PAUSE.0,
            pop_right: None,
        }
    }

    fn may_wait_at_broker(&self, poll: &LongPoll<'_>, route: &TopicRoute) -> bool {
        match route.readable_brokers() {
            // The pop reports that.
            [] => true,
            [_] if !poll.takes_turns && !route.is_partial && poll.rival.is_none() => {
                !poll.is_contended() || !self.has_several_sources(poll)
            }
            _ => false,
        }
    }

    fn has_several_sources(&self, poll: &LongPoll<'_>) -> bool {
        poll.slots.as_ref().is_some_and(SlotPoll::has_several_sources)
            || self.request.subscribed_topics.as_ref().is_some_and(|topics| topics.contains(','))
    }

    /// Pops from a topic that has one broker. The pop carries the reports if they are for that one.
    async fn pop_after(
        &self,
        poll: &LongPoll<'_>,
        request: Arc<PopRequest>,
    ) -> Result<PopResult, BackendError> {
        let service = &self.core.messages;
        let route = service.route(&request.topic).await?;
        match take_reports(service, poll, &route, &request).await {
            Some(carried) => service.pop_after(carried, request).await,
            None => service.pop_waiting(request).await,
        }
    }

    /// Waits at the named broker, unless another one has older jobs.
    async fn pop_by_age(
        &self,
        poll: &LongPoll<'_>,
        grant: Option<Grant>,
        ages: AgeOrder<'_>,
    ) -> Result<PopResult, BackendError> {
        let messages = poll.max_messages(grant);
        if let Some(broker) = &self.request.broker_name
            && let Some(popped) = ages.pop_older(broker, &self.reduced(messages, 0, grant)).await
            && popped.status == PopStatus::Found
        {
            return Ok(popped);
        }
        let popped = self.core.messages.pop_waiting(self.waiting_request(poll, grant)).await?;
        ages.record(&popped.messages, popped.rest);
        Ok(popped)
    }

    #[inline]
    fn waiting_request(&self, poll: &LongPoll<'_>, grant: Option<Grant>) -> Arc<PopRequest> {
        let left_ms = poll.deadline.left_ms();
        if grant.is_none() && self.request.poll_ms - left_ms < LOOKUP_SLACK_MS {
            Arc::clone(self.request)
        } else {
            self.reduced(poll.max_messages(grant), left_ms, grant)
        }
    }

    /// Returns the request, cut down to a number of messages and a wait.
    fn reduced(&self, messages: u32, poll_ms: i64, grant: Option<Grant>) -> Arc<PopRequest> {
        let max_messages = i32::try_from(messages).unwrap_or(1);
        Arc::new(PopRequest { max_messages, poll_ms, grant, ..PopRequest::clone(self.request) })
    }
}

impl PopSource for RoutedSource<'_> {
    type Answer = PopResult;

    fn is_empty(answer: &PopResult) -> bool {
        answer.status == PopStatus::NoNewMessage
    }

    async fn prepare(&mut self, poll: &LongPoll<'_>) -> bool {
        let PopRequest { group, topic, fifo, is_lite, .. } = &**self.request;
        let service = &self.core.messages;
        let Ok(route) = service.route(topic).await else { return false };
        self.began_at_home = route.has_sole_home();
        // Only a number of slots is worth a round trip for each pop, and lite topics take turns.
        let by_age = matches!(poll.demand.slots, Slots::Exact(_)) && !is_lite;
        // The jobs of an answer that a session has missed stay leased until a turn finds them.
        let by_age =
            by_age || (route.readable_brokers().len() > 1 && is_session(&self.request.client_id));
        let takes_turns = service.needs_turns(&poll.limits, group, topic, &route, by_age).await;
        if route.readable_brokers().len() > 1 && !(takes_turns || *fifo || *is_lite) {
            self.ages = Some(AgeOrder::new(self.core, group, topic));
        }
        takes_turns
    }

    fn load_query(&self) -> LoadQuery {
        LoadQuery {
            group: self.request.group.clone(),
            topic: self.request.topic.clone(),
            client_id: Some(self.request.client_id.clone()),
            attempt_id: self.request.attempt_id.clone(),
            ..LoadQuery::default()
        }
    }

    fn recount(&self, due: PendingRecount) {
        // Brokers offer only renewed leases for adoption. This count finds the others.
        let is_unrenewed = matches!(self.lease.mode, Some(Mode::Keep | Mode::Passive));
        let heir =
            if is_unrenewed && due.is_arrival() { Some(self.core.receipts.clone()) } else { None };
        self.core.messages.spawn_recount(self.request, due, heir);
    }

    fn stop_watching(&mut self) {
        self.search = None;
    }

    async fn next_step(&mut self, poll: &LongPoll<'_>) -> Result<PollStep, BackendError> {
        // The messages of the last pop, if it had any, were released for lack of memory.
        self.pop_right = None;
        // After a move has begun, a limit counts two brokers, so the next receive must take turns.
        if self.began_at_home
            && !self.core.messages.route(&self.request.topic).await?.has_sole_home()
        {
            return Ok(PollStep::End);
        }
        if !self.anywhere && !poll.is_contended() {
            return Ok(PollStep::PopWaiting);
        }
        if let Some(search) = &mut self.search
            && !poll.takes_turns
        {
            return search.next_step(poll, self.request);
        }
        let route = self.core.messages.route(&self.request.topic).await?;
        if self.may_wait_at_broker(poll, &route) {
            return Ok(PollStep::PopWaiting);
        }
        let begin = || {
            let rank = self.claimant.rank(poll);
            Box::new(BrokerSearch::new(&self.core.messages, self.request, Arc::clone(&route), rank))
        };
        let search = self.search.get_or_insert_with(begin);
        search.route = route;
        search.next_step(poll, self.request)
    }

    async fn pop_waiting(
        &self,
        poll: &LongPoll<'_>,
        grant: Option<Grant>,
    ) -> Result<PopResult, BackendError> {
        if poll.reports.is_some() {
            return Box::pin(self.pop_after(poll, self.waiting_request(poll, grant))).await;
        }
        if let Some(ages) = self.ages {
            return Box::pin(self.pop_by_age(poll, grant, ages)).await;
        }
        self.core.messages.pop_waiting(self.waiting_request(poll, grant)).await
    }

    async fn pop_at_once(
        &mut self,
        poll: &LongPoll<'_>,
        grant: Option<Grant>,
        permit: Option<PopPermit>,
    ) -> Result<Option<PopResult>, BackendError> {
        let permitted = permit.as_ref().map_or(u32::MAX, |permit| permit.messages);
        let request = self.reduced(poll.max_messages(grant).min(permitted), 0, grant);
        let Some(search) = &mut self.search else { return Ok(None) };
        let mut right = None;
        if let Some(rival) = poll.rival {
            right = rival.wait_for_right().await;
        }
        let carried = take_reports(&self.core.messages, poll, &search.route, &request).await;
        let answer = match permit {
            Some(permit) => search.pop_by_plan(poll, &request, permit).await?,
            None => match search.pop_chosen(&request, self.ages, carried).await? {
                Some(refused) if refused.status == PopStatus::Draining => {
                    Some(Box::pin(search.pop_any(&request)).await.unwrap_or(refused))
                }
                answer => answer,
            },
        };
        if answer.as_ref().is_none_or(|popped| popped.status != PopStatus::Draining) {
            if answer.is_some() {
                self.pop_right = right;
            }
            return Ok(answer);
        }
        drop(right);
        poll.rest();
        // A failing worker's pause may end long before this receive, and no broker announces that.
        self.stop_watching();
        poll.free_reservation();
        sleep_until(poll.deadline.end.min(Instant::now() + self.refusal_pause)).await;
        self.refusal_pause = (self.refusal_pause * 2).min(REFUSAL_PAUSE.1);
        Ok(answer.filter(|_| poll.deadline.is_over()))
    }

    async fn watch(&mut self, poll: &LongPoll<'_>) -> Result<bool, BackendError> {
        // No broker refuses the consumer now, and the next refusal may be a short one.
        self.refusal_pause = REFUSAL_PAUSE.0;
        match &mut self.search {
            Some(search) => search.watch(poll, &self.request.topic, self.claimant).await,
            None => Ok(true),
        }
    }
}

/// Returns the reports that the next pop should carry, or else lets them go alone.
///
/// With several brokers, the search would go on after a lost response, and forget its leases. At an
/// older broker, the pop follows the reports only if they may free a job for it.
async fn take_reports(
    service: &MessageService,
    poll: &LongPoll<'_>,
    route: &TopicRoute,
    request: &PopRequest,
) -> Option<CarriedReports> {
    let reports = poll.reports?;
    if let [broker] = route.readable_brokers()
        && (service.takes_reports_in_pops(broker) || poll.limits.has_limit())
    {
        return reports.take_or_await(broker).await;
    }
    reports.close();
    if request.fifo {
        reports.await_end().await;
    }
    None
}

/// The progress of a receive through the brokers of its topic.
struct BrokerSearch {
    service: MessageService,
    route: Arc<TopicRoute>,
    receiver: Receiver,
    /// The index of the broker to ask first.
    first: usize,
    /// The number of pops, or of turns, so far.
    attempts: usize,
    /// The broker of the next pop, unless a plan decides.
    chosen: String,
    /// A rejection has already been answered with a newer route.
    is_rerouted: bool,
}

impl BrokerSearch {
    fn new(
        service: &MessageService,
        request: &PopRequest,
        route: Arc<TopicRoute>,
        rank: Rank,
    ) -> Self {
        let is_named = |name: &String| request.broker_name.as_ref() == Some(name);
        let named = route.readable_brokers().iter().position(is_named);
        Self {
            service: service.clone(),
            receiver: service.join_watch(request, rank),
            first: named.unwrap_or_else(|| route.next_pop()),
            route,
            attempts: 0,
            chosen: String::new(),
            is_rerouted: false,
        }
    }

    fn next_step(
        &mut self,
        poll: &LongPoll<'_>,
        request: &PopRequest,
    ) -> Result<PollStep, BackendError> {
        let brokers = self.route.readable_brokers();
        // One turn looks at all brokers.
        let is_first_round = self.attempts < if poll.takes_turns { 1 } else { brokers.len() };
        if !is_first_round && poll.deadline.is_over() {
            return self.receiver.failure(brokers).map_or(Ok(PollStep::End), Err);
        }
        // No broker announces the messages that it has leased to an earlier attempt of this
        // receive, so even a watched one is asked. But one that hangs must not keep the slots.
        let must_ask = |broker: &&String| {
            let may_hang = || poll.is_contended() && self.receiver.has_failed(broker);
            // An announcement that is under way would come too late for a receive without a wait.
            // But after reports, a receive that waits follows an empty one.
            let is_other_queue = poll.reports.is_some_and(|own| !own.has_topic(&request.topic));
            let cannot_wait =
                || request.poll_ms == 0 && !is_other_queue && !self.receiver.has_failed(broker);
            // A worker with a hundred queues must not pay for a hundred pops with each job.
            let trusts_watch = poll.rival.is_some_and(|rival| !rival.is_repeat);
            let is_due = poll.takes_turns || (request.attempt_id.is_some() && !may_hang());
            // A broker leaves messages only to the filters that it knows from pops.
            let has_filter = || request.filter.expression != "*" && !may_hang();
            is_first_round && ((is_due && !trusts_watch) || cannot_wait() || has_filter())
        };
        let in_order = brokers.get(self.first.wrapping_add(self.attempts) % brokers.len().max(1));
        let next = in_order.filter(must_ask).or_else(|| self.receiver.next(brokers, self.first));
        let Some(broker) = next else { return Ok(PollStep::Watch) };
        self.chosen.clone_from(broker);
        self.attempts += 1;
        Ok(PollStep::PopAtOnce)
    }

    async fn pop_chosen(
        &mut self,
        request: &Arc<PopRequest>,
        ages: Option<AgeOrder<'_>>,
        carried: Option<CarriedReports>,
    ) -> Result<Option<PopResult>, BackendError> {
        let broker = &self.chosen;
        if let Some(ages) = ages
            && let Some(popped) = ages.pop_older(broker, request).await
        {
            return Ok(Some(popped));
        }
        let answer = match carried {
            Some(reports) => self.service.pop_after(reports, Arc::clone(request)).await,
            None => self.service.pop_at_once(broker, request, None).await,
        };
        if let (Some(ages), Ok(popped)) = (ages, &answer) {
            ages.record(&popped.messages, popped.rest);
        }
        self.record_answer(broker, request, &answer);
        match answer {
            Ok(popped) if popped.status == PopStatus::Found => return Ok(Some(popped)),
            // The broker may well have messages for the other receives that share the watch.
            Ok(popped) if popped.status == PopStatus::Draining => return Ok(Some(popped)),
            Ok(_) => self.service.listen(self.receiver.nothing(broker), request.fifo),
            Err(failure) if failure.is_retryable() => {}
            Err(refusal) if self.is_rerouted => return Err(refusal),
            Err(refusal) => self.reroute(&request.topic, refusal).await?,
        }
        Ok(None)
    }

    /// Asks each broker for a job, after one has refused the consumer.
    ///
    /// A broker that leaves its retries to sound workers keeps announcing them. A worker that has
    /// failed some jobs would come back to it every time, and miss the new jobs of the others.
    async fn pop_any(&self, request: &Arc<PopRequest>) -> Option<PopResult> {
        let brokers = self.route.readable_brokers();
        if brokers.len() < 2 {
            return None;
        }
        let in_order = brokers.iter().cycle().skip(self.first % brokers.len()).take(brokers.len());
        for broker in in_order.filter(|broker| !self.receiver.has_failed(broker)) {
            let answer = self.service.pop_at_once(broker, request, None).await;
            self.record_answer(broker, request, &answer);
            // A failure may have used up the time of the receive.
            let popped = answer.ok()?;
            if popped.status == PopStatus::Found {
                return Some(popped);
            }
        }
        None
    }

    /// Tries the brokers, the most deserving first, and watches those that have nothing.
    async fn pop_by_plan(
        &mut self,
        poll: &LongPoll<'_>,
        request: &Arc<PopRequest>,
        mut permit: PopPermit,
    ) -> Result<Option<PopResult>, BackendError> {
        let route = Arc::clone(&self.route);
        let brokers = route.readable_brokers();
        let order = permit.order();
        let mut refusal = None;
        // The brokers that give this consumer nothing, with their answers.
        let mut withholding = BTreeMap::new();
        let (mut steps, mut may_refresh) = (permit.loads.steps(brokers, order).into_iter(), true);
        while let Some(Step { source: broker, before }) = steps.next() {
            if withholding.contains_key(broker) {
                continue;
            }
            let hides_levels = before.level > 0;
            let cluster = permit.loads.view_for(broker).in_order(order).before(before);
            permit.record_request(broker);
            let answer = self.service.pop_at_once(broker, request, Some(cluster)).await;
            self.record_answer(broker, request, &answer);
            match answer {
                Ok(mut popped) if popped.status == PopStatus::Found => {
                    permit.record_delivery(popped.messages.len(), popped.usage.take());
                    return Ok(Some(popped));
                }
                // It may only leave its retries to sound workers, while the next has new jobs.
                Ok(popped) if popped.status == PopStatus::Draining => {
                    withholding.insert(broker, popped);
                }
                // The next broker may find the limit lifted, and deliver a worse job.
                Ok(popped) if popped.shortfall.ends_turn() => {
                    permit.record_empty(popped.shortfall);
                    break;
                }
                // Another receive was faster, and the next broker's jobs may be less urgent than
                // the rest here. Only once, since a filter leaves an offer empty every time.
                Ok(_) if hides_levels && std::mem::take(&mut may_refresh) => {
                    permit.record_empty(Shortfall::Nothing);
                    permit.refresh_offers(brokers, order).await;
                    steps = permit.loads.steps(brokers, order).into_iter();
                }
                Ok(_) => {}
                // The pop may have leased messages, and so has used the turn.
                Err(failure) if failure.is_retryable() => {
                    drop(permit);
                    sleep_until(poll.deadline.end.min(Instant::now() + FAILURE_PAUSE)).await;
                    return Ok(None);
                }
                Err(error) => refusal = Some(error),
            }
            permit.record_empty(Shortfall::Nothing);
        }
        if let Some((_broker, refused)) = withholding.pop_first() {
            return Ok(Some(refused));
        }
        if let Some(refusal) = refusal {
            self.reroute(&request.topic, refusal).await?;
        }
        let is_full = permit.is_full();
        for broker in brokers {
            let silent = || BackendError::Unavailable(format!("broker {broker} does not respond"));
            let listener = match permit.loads.has_jobs(broker) {
                // It stays unwatched: the receive waits for its next turn instead.
                Some(true) if is_full => None,
                Some(_) => self.receiver.nothing(broker),
                None => self.receiver.failed(broker, silent(), RETRY),
            };
            self.service.listen(listener, request.fifo);
        }
        if is_full {
            permit.end_at_limit(poll.deadline.end).await;
        }
        Ok(None)
    }

    /// Lets the group's other receives know that a broker has delivered or has failed.
    fn record_answer(
        &self,
        broker: &str,
        request: &PopRequest,
        answer: &Result<PopResult, BackendError>,
    ) {
        let listener = match answer {
            Ok(popped) if popped.status == PopStatus::Found => {
                self.receiver.found(broker, popped.rest, request.max_messages.unsigned_abs().into())
            }
            Err(error) if error.is_retryable() => {
                self.receiver.failed(broker, error.clone(), RETRY)
            }
            _ => None,
        };
        self.service.listen(listener, request.fifo);
    }

    /// Goes on with a newer route, or returns `refusal` if there is none.
    async fn reroute(&mut self, topic: &str, refusal: BackendError) -> Result<(), BackendError> {
        self.route =
            self.service.newer_route(topic, &self.route, &refusal).await?.ok_or(refusal)?;
        self.is_rerouted = true;
        Ok(())
    }

    async fn watch(
        &mut self,
        poll: &LongPoll<'_>,
        topic: &str,
        claimant: Claimant<'_>,
    ) -> Result<bool, BackendError> {
        // Register first, so that a wakeup between the check and the wait is not lost.
        let rank = claimant.rank(poll);
        let sleep = self.receiver.sleep(rank);
        let route = Arc::clone(&self.route);
        let brokers = route.readable_brokers();
        if self.receiver.next(brokers, self.first).is_some() {
            return Ok(true);
        }
        // If all brokers have failed, the client soon hears of it. In a turn, a slow answer already
        // counts as a failure, so that receive waits to its end.
        let failure = self.receiver.failure(brokers).filter(|_| !poll.is_patient());
        let end = poll.deadline.end;
        let until = if failure.is_some() { end.min(Instant::now() + RETRY) } else { end };
        let routes = self.service.routes();
        tokio::select! {
            biased;
            () = claimant.wait(poll, &sleep, rank) => {}
            // The next receive watches all brokers, and takes turns if the queue has limits.
            () = routes.wait_until_spread(topic), if route.home().is_some() => return Ok(false),
            wider = self.service.wider_route(topic, &route), if route.is_partial => {
                self.route = wider;
            }
            () = sleep_until(until) => {
                let last = if poll.takes_turns { self.receiver.failure(brokers) } else { failure };
                return last.map_or(Ok(false), Err);
            }
        }
        Ok(true)
    }
}
