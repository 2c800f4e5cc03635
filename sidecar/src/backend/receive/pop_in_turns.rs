//! Pops for a group whose limits, priorities or fair shares span several brokers.
//!
//! Each pop follows a look at all brokers, and does not wait. Empty brokers are watched as in
//! [`pop_anywhere`](super::pop_anywhere).

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep_until, timeout, timeout_at};
use waybill_protocol::remoting::{Elsewhere, GroupLimits, LoadQuery};

use super::pop::PopAnswer;
use super::pop_anywhere::{RETRY, yield_to_idler};
use super::turns::Turn;
use crate::backend::error::BackendError;
use crate::backend::service::{MessageService, millis};
use crate::backend::state::arrivals::Receiver;
use crate::backend::types::{PopRequest, PopResult, PopStatus};
use crate::slots::SlotPoll;

/// Coprime to 100, so that the pops that leave the order of levels are spread evenly.
const SPREAD: usize = 61;

/// The pause after a failed pop. The next turn may choose the same broker, which fails at once.
const FAILURE_PAUSE: Duration = Duration::from_millis(20);

impl MessageService {
    /// Like [`Self::pop`], and with `slots` like [`Self::pop_within`]. Cancellation safe.
    pub(crate) async fn pop_in_turns(
        &self,
        request: &PopRequest,
        limits: GroupLimits,
        slots: Option<&SlotPoll>,
    ) -> PopAnswer {
        let popping = self.pop_when_due(request, limits, slots);
        timeout(self.poll_timeout(request.poll_ms), popping)
            .await
            .unwrap_or(Ok(PopResult::empty(PopStatus::NoNewMessage)))
    }

    async fn pop_when_due(
        &self,
        request: &PopRequest,
        limits: GroupLimits,
        slots: Option<&SlotPoll>,
    ) -> PopAnswer {
        let end = Instant::now() + millis(request.poll_ms);
        let receiver =
            self.inner.arrivals.receive(&request.group, &request.topic, request.lite_client());
        let nothing = || Ok(PopResult::empty(PopStatus::NoNewMessage));
        // No broker announces the messages that it has leased to an earlier attempt.
        let mut is_first = true;
        loop {
            let woken = receiver.wakeup().notified();
            tokio::pin!(woken);
            woken.as_mut().enable();
            let route = self.route(&request.topic).await?;
            let brokers = route.readable_brokers();
            if brokers.is_empty() {
                return self.pop(request.clone()).await;
            }
            if !is_first && Instant::now() >= end {
                return receiver.failure(brokers).map_or_else(nothing, Err);
            }
            if !std::mem::take(&mut is_first) && receiver.next(brokers, 0).is_none() {
                slots.inspect(|slots| slots.watch());
                let until = if route.is_partial { end.min(Instant::now() + RETRY) } else { end };
                if timeout_at(until, woken).await.is_ok() {
                    yield_to_idler(&receiver, slots).await;
                }
                continue;
            }
            let at_once = match slots {
                None => PopRequest { poll_ms: 0, ..request.clone() },
                Some(slots) => {
                    match slots.wait(end, |due| self.spawn_recount(request, due)).await {
                        Some(grant) => request.within(grant, 0),
                        None => return nothing(),
                    }
                }
            };
            let wanted = (at_once.max_messages.unsigned_abs(), end);
            if let Some(turn) = self.take_turn(query(request), &limits, wanted).await {
                let round = Round { receiver: &receiver, brokers, limits, end };
                if let Some(popped) = self.use_turn(turn, at_once, round).await? {
                    return Ok(popped);
                }
            }
            // The next grant reflects what has happened to the consumer's slots meanwhile.
            slots.inspect(|slots| slots.watch());
        }
    }

    /// Tries the brokers, the most deserving first, and watches those that have nothing.
    async fn use_turn(
        &self,
        mut turn: Turn,
        request: PopRequest,
        round: Round<'_>,
    ) -> Result<Option<PopResult>, BackendError> {
        let Round { receiver, brokers, limits, end } = round;
        let number = self.inner.turns.next_pop();
        let by_priority =
            number.wrapping_mul(SPREAD) % 100 < limits.priority_factor.unwrap_or(100) as usize;
        let rotated = brokers.iter().cycle().skip(number % brokers.len()).take(brokers.len());
        let pops = turn.loads.plan(rotated, &limits, by_priority);
        let max_messages = i32::try_from(turn.messages).unwrap_or(1).min(request.max_messages);
        let (request, has_offers) =
            (Arc::new(PopRequest { max_messages, ..request }), !pops.is_empty());
        let mut refusal = None;
        for (broker, elsewhere) in pops {
            turn.record(broker, turn.messages);
            match self.pop_beside(broker, &request, elsewhere).await {
                Ok(popped) if popped.status == PopStatus::Found => {
                    turn.record(broker, u32::try_from(popped.messages.len()).unwrap_or(u32::MAX));
                    let each = max_messages.unsigned_abs().into();
                    self.listen(receiver.found(broker, popped.rest, each), request.fifo);
                    return Ok(Some(popped));
                }
                Ok(_) => turn.record(broker, 0),
                // The pop may have leased messages, and so has used the turn.
                Err(failure) if failure.is_retryable() => {
                    self.listen(receiver.failed(broker, failure, RETRY), request.fifo);
                    drop(turn);
                    sleep_until(end.min(Instant::now() + FAILURE_PAUSE)).await;
                    return Ok(None);
                }
                Err(error) => {
                    turn.record(broker, 0);
                    refusal = Some(error);
                }
            }
        }
        if let Some(refusal) = refusal {
            let route = self.route(&request.topic).await?;
            self.newer_route(&request.topic, &route, &refusal).await?.ok_or(refusal)?;
        }
        turn.is_limited |= has_offers;
        let is_full = turn.is_full(&limits);
        for broker in brokers {
            let silent = || BackendError::Unavailable(format!("broker {broker} does not respond"));
            let listener = match turn.loads.answers.get(broker) {
                // It stays unwatched: only the next turn shows whether a lease has ended.
                Some(load) if is_full && load.level.is_some() => None,
                Some(_) => receiver.nothing(broker),
                None => receiver.failed(broker, silent(), RETRY),
            };
            self.listen(listener, request.fifo);
        }
        if is_full {
            turn.give_way(end).await;
        }
        Ok(None)
    }

    async fn pop_beside(
        &self,
        broker: &str,
        request: &Arc<PopRequest>,
        elsewhere: Elsewhere,
    ) -> PopAnswer {
        let (service, broker, asked) = (self.clone(), broker.to_owned(), Arc::clone(request));
        let popping = self.detached(request, async move {
            service.pop_from(&broker, &asked, Some(&elsewhere)).await?
        });
        timeout(self.poll_timeout(0), popping).await.unwrap_or(Err(BackendError::Timeout))
    }
}

/// The circumstances of one turn.
struct Round<'a> {
    receiver: &'a Receiver,
    brokers: &'a [String],
    limits: GroupLimits,
    end: Instant,
}

fn query(request: &PopRequest) -> LoadQuery {
    LoadQuery {
        group: request.group.clone(),
        topic: request.topic.clone(),
        client_id: Some(request.client_id.clone()),
        attempt_id: request.attempt_id.clone(),
        known: Vec::new(),
    }
}
