//! Traffic between clients, manager and brokers, with injected failures.

use waybill_protocol::handle::ReceiptHandle;
use waybill_sidecar::receipts::{
    AckOutcome, Cause, ChangeError, ChangeOutcome, DrainPolicy, Mode,
    core::{Batch, BatchItem, Intent, Invisibility, Lookup, RequestId},
};

use super::{
    broker::Shape,
    world::{BACK_OFF, LOCATIONS, Operation, Request, World, holder},
};

/// The largest renewal lead that the model configures.
const MOST_AHEAD: i64 = 10_000;
/// The shortest work limit that the model configures.
const LEAST_WORK: i64 = 120_000;
const MOST_RETRIES: u32 = 3;

/// The fate of a request to the broker.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Fate {
    Answered,
    /// The broker applied it, but the response was lost.
    AnswerLost,
    Failed(ChangeError),
}

/// Returns the release or nack that a request stands for, delivered or not.
fn ending_of(cause: Cause) -> Option<Cause> {
    match cause {
        Cause::Release | Cause::Stopped | Cause::Undelivered => Some(Cause::Release),
        Cause::NACK | Cause::Rejected => Some(Cause::NACK),
        _ => None,
    }
}

fn asked(item: &BatchItem) -> i64 {
    match item.invisibility {
        Invisibility::For(ms) | Invisibility::AtLeast(ms) => ms,
        Invisibility::Backoff(_) => BACK_OFF,
        Invisibility::Forever => unreachable!("the model leaves failed acks to its clients"),
    }
}

impl World {
    /// Takes everything that is to be sent now, and checks it.
    pub fn pump(&mut self) {
        while let Some(batch) = self.core.next_batch(self.now) {
            let per_broker = |request: &&Request| request.batch.broker == batch.broker;
            let before = self.requests.iter().filter(per_broker).count();
            assert!(before < self.core.policy().max_requests_per_broker, "too many requests");
            assert!(!batch.items.is_empty() && batch.items.len() <= self.core.policy().max_batch);
            let deliveries: Vec<usize> =
                batch.items.iter().map(|item| self.check_item(&batch, item)).collect();
            let answers = vec![None; batch.items.len()];
            self.requests.push(Request { batch, deliveries, answers });
        }
    }

    fn check_item(&mut self, batch: &Batch, item: &BatchItem) -> usize {
        let location = LOCATIONS.iter().position(|(group, topic, broker, ..)| {
            **group == *batch.group && **topic == *batch.topic && **broker == *batch.broker
        });
        let location = location.expect("a known location");
        let is = |delivery: &&usize| {
            let delivery = &self.deliveries[**delivery];
            delivery.location == location && delivery.newest.as_ref() == Some(&item.handle)
        };
        // Requests may carry only the newest handle of a tracked delivery.
        let found = *self
            .live
            .iter()
            .find(is)
            .expect("nothing that was acked, returned, replaced, or renamed is sent");
        let (now, draining) = (self.now, self.draining);
        let delivery = &mut self.deliveries[found];
        assert!(delivery.request_id.is_none(), "two requests about one handle");
        assert_eq!(delivery.operations, 0, "a request during an ack");
        assert!(!delivery.is_over(now), "a request about an expired lease");
        assert!(!delivery.let_go, "an abandoned lease gets no request");
        let ending = ending_of(item.cause);
        assert_eq!(ending, delivery.ending(), "released leases are not renewed");
        let is_by_drain = ending == Some(Cause::Release) && draining == Some(DrainPolicy::Release);
        assert_eq!(
            item.cause.suspends(),
            is_by_drain || (delivery.returning && delivery.undelivered)
        );
        let worked = now - delivery.held_since >= self.core.policy().renew_max_time_ms;
        if ending.is_none() {
            assert_ne!(
                draining,
                Some(DrainPolicy::LeaveToLease),
                "leases left to expire are not renewed"
            );
            assert!(!delivery.gave_up && delivery.failures <= MOST_RETRIES, "retried too often");
            // An entry that was scheduled for its work limit stays due if the limit is raised.
            let at_limit = now - delivery.held_since >= LEAST_WORK;
            assert!(at_limit || now >= delivery.deadline - MOST_AHEAD - 100, "renewed too early");
        }
        let steps = &self.core.policy().renew_steps_ms;
        match ending_of(item.cause).unwrap_or(item.cause) {
            Cause::BufferTime { .. } => {
                assert_eq!(delivery.mode, Mode::Keep);
                assert!(now + asked(item) > delivery.deadline, "a kept lease is shortened");
            }
            Cause::Renewal => {
                // The last step is shorter, depending on the messages the client has finished.
                let step = steps[delivery.renewals.min(steps.len() - 1)];
                let left = delivery.held_since + self.core.policy().renew_max_time_ms - now;
                let least = step.min(left + self.core.policy().renew_ahead_ms);
                assert!((least..=step).contains(&asked(item)), "{item:?}, {left} left");
            }
            Cause::WorkLimit => assert!(worked),
            Cause::NACK => {
                assert_eq!(
                    delivery.nack.map(|at| Invisibility::For((at - now).max(0))),
                    Some(item.invisibility)
                )
            }
            Cause::Release => assert_eq!(item.invisibility, Invisibility::For(1_000)),
            other => panic!("the table never sends {other:?}"),
        }
        delivery.request_id = Some(item.cause);
        found
    }

    fn fate(&mut self) -> Fate {
        if self.calm {
            return Fate::Answered;
        }
        match self.rng.below(100) {
            0..70 => Fate::Answered,
            70..76 => Fate::AnswerLost,
            76..84 => Fate::Failed(ChangeError::Busy),
            84..90 => Fate::Failed(ChangeError::Timeout),
            90..96 => Fate::Failed(ChangeError::Unavailable),
            96..98 => Fate::Failed(ChangeError::Other),
            _ => Fate::Failed(ChangeError::Refused),
        }
    }

    /// The broker works on one item of a request, or the whole answer arrives.
    pub fn advance_request(&mut self) {
        if self.requests.is_empty() {
            return;
        }
        let index = self.rng.below(self.requests.len());
        let size = self.requests[index].deliveries.len();
        if !self.calm && self.rng.percent(30) {
            let item = self.rng.below(size);
            self.serve(index, item);
            return;
        }
        for item in 0..size {
            self.serve(index, item);
        }
        let request = self.requests.swap_remove(index);
        for ((item, delivery), answer) in
            request.batch.items.iter().zip(request.deliveries).zip(request.answers)
        {
            let answer = answer.unwrap_or(Err(ChangeError::Other));
            self.settle(delivery, item, request.batch.sent_at, answer);
        }
        self.core.end_request(request.batch.lane);
    }

    fn serve(&mut self, request: usize, item: usize) {
        let fate = self.fate();
        let Request { batch, deliveries, answers } = &mut self.requests[request];
        if answers[item].is_some() {
            return;
        }
        let delivery = &mut self.deliveries[deliveries[item]];
        let item_of = &batch.items[item];
        let done = match fate {
            Fate::Failed(_) => None,
            _ => Some(self.brokers[delivery.location].change(
                &item_of.handle,
                self.now,
                asked(item_of),
            )),
        };
        if let (Some(Err(_)), true) = (&done, delivery.newest.is_some()) {
            // This is allowed only if the lease expired or an ack came first.
            let excused =
                delivery.is_over(self.now) || delivery.answer_lost || delivery.operations > 0;
            assert!(excused, "a live lease was asked for with a dead handle");
        }
        answers[item] = Some(match (fate, done) {
            (Fate::AnswerLost, Some(Ok(_))) => {
                delivery.answer_lost = true;
                self.seen.answers_lost += 1;
                Err(ChangeError::Timeout)
            }
            (Fate::Failed(error), _) => Err(error),
            (_, done) => done.unwrap_or(Err(ChangeError::Other)),
        });
    }

    fn settle(
        &mut self,
        index: usize,
        item: &BatchItem,
        sent_at: i64,
        result: Result<ReceiptHandle, ChangeError>,
    ) {
        let delivery = &mut self.deliveries[index];
        let current = delivery.newest.is_some() && delivery.request_id.is_some();
        let awaited = current && delivery.operations > 0;
        let newest = self.core.settle(
            self.now,
            item.request_id,
            item.cause,
            (sent_at, asked(item)),
            result.clone(),
        );
        let expected = result.as_ref().ok().or(delivery.newest.as_ref()).filter(|_| awaited);
        assert_eq!(newest.as_ref(), expected);
        self.settled.push_back((item.request_id, item.cause));
        if self.settled.len() > 64 {
            self.settled.pop_front();
        }
        delivery.request_id = None;
        if current {
            match result {
                Ok(handle) => {
                    delivery.newest = Some(handle);
                    delivery.deadline = sent_at + asked(item);
                    delivery.failures = 0;
                    match ending_of(item.cause).unwrap_or(item.cause) {
                        Cause::Renewal | Cause::BufferTime { .. } => {
                            self.seen.renewals += 1;
                            self.seen.renewed_over_flip +=
                                u64::from(delivery.popped_in_renewal && !self.renew);
                            self.seen.remoting_renewed += u64::from(!delivery.popped_in_renewal);
                            delivery.renewals += 1;
                        }
                        Cause::WorkLimit => {
                            self.seen.lets_go += 1;
                            delivery.let_go = true;
                            delivery.nack = None;
                            if delivery.returning {
                                delivery.forget("let go, client gone");
                            }
                        }
                        Cause::NACK => {
                            self.seen.nacks += 1;
                            delivery.let_go = true;
                            delivery.nack = None;
                        }
                        Cause::Release => {
                            self.seen.returns += 1;
                            if delivery.mode == Mode::Keep {
                                self.seen.kept_returned += 1;
                                self.seen.kept_returned_over_flip += u64::from(self.renew);
                            }
                            match self.draining {
                                Some(DrainPolicy::Release) => self.seen.released += 1,
                                Some(DrainPolicy::LeaveToLease) => self.seen.returned_in_leave += 1,
                                None => {}
                            }
                            delivery.forget("returned");
                        }
                        other => panic!("the table never sends {other:?}"),
                    }
                }
                Err(ChangeError::Gone) => delivery.forget("request: gone"),
                // The client left, returned or nacked meanwhile.
                Err(_) if ending_of(item.cause) != delivery.ending() => {}
                Err(ChangeError::Refused) if delivery.ending().is_some() => {
                    delivery.forget("return refused");
                    delivery.answer_lost = true;
                }
                Err(error) if delivery.ending().is_none() => {
                    delivery.failures += 1;
                    delivery.gave_up |=
                        error == ChangeError::Refused || delivery.failures > MOST_RETRIES;
                }
                Err(_) => {}
            }
        }
        self.wake(index, newest);
    }

    /// Retries the operations that wait on this delivery.
    fn wake(&mut self, delivery: usize, newest: Option<ReceiptHandle>) {
        for operation in &mut self.operations {
            let Some(begun) =
                operation.begun.as_mut().filter(|_| operation.delivery == Some(delivery))
            else {
                continue;
            };
            if !begun.wait {
                continue;
            }
            match self.core.resume(begun.id, operation.intent) {
                Some(again) => {
                    operation.handle = again.handle.clone();
                    *begun = again;
                }
                None => {
                    operation.handle = newest.clone().unwrap_or_else(|| begun.handle.clone());
                    operation.begun = None;
                }
            }
            operation.sent_at = self.now;
        }
    }

    /// Starts a client's ack, forward, extension or nack with any handle it ever had.
    pub fn begin_operation(&mut self) {
        if self.deliveries.is_empty() || self.operations.len() >= 20 {
            return;
        }
        let any = match self.rng.percent(80) {
            true => self.rng.pick(&self.live).copied().unwrap_or(0),
            false => self.rng.below(self.deliveries.len()),
        };
        let (location, client, known) = {
            let delivery = &self.deliveries[any];
            (delivery.location, delivery.client, delivery.known.len())
        };
        let handle = self.deliveries[any].known[self.rng.below(known)].clone();
        let intent = if self.rng.percent(65) { Intent::Finish } else { Intent::Change };
        let change = ([1_000, 15_000, 90_000][self.rng.below(3)], self.rng.percent(60));
        let begun = self.core.begin(holder(client, location), Lookup::Handle(&handle), intent);
        let delivery = &mut self.deliveries[any];
        match &begun {
            Some(begun) => {
                let newest = delivery.newest.as_ref();
                assert_eq!(
                    Some(&begun.handle),
                    newest,
                    "not the newest handle, or {}",
                    delivery.forgotten
                );
                let moving = LOCATIONS[location].3 == Shape::Moving;
                let must = delivery.request_id.is_some() && (intent == Intent::Change || moving);
                assert!(!must || begun.wait, "did not wait for a request whose answer matters");
                assert!(
                    !begun.wait || delivery.request_id.is_some() || delivery.operations > 0,
                    "waits for nothing"
                );
                delivery.operations += 1;
                match intent {
                    _ if !begun.wait => {}
                    Intent::Finish => self.seen.acks_waited += 1,
                    Intent::Change => self.seen.changes_waited += 1,
                }
            }
            None => assert!(
                delivery.newest.is_none() || delivery.is_over(self.now),
                "lost a live delivery"
            ),
        }
        let handle = begun.as_ref().map_or(handle, |begun| begun.handle.clone());
        let delivery = begun.is_some().then_some(any);
        self.operations.push(Operation {
            location,
            delivery,
            begun,
            intent,
            handle,
            change,
            sent_at: self.now,
        });
    }

    pub fn end_operation(&mut self) {
        if self.operations.is_empty() {
            return;
        }
        let index = self.rng.below(self.operations.len());
        let waits = self.operations[index].begun.as_ref().is_some_and(|begun| begun.wait);
        if waits {
            if self.rng.percent(5) {
                let operation = self.operations.swap_remove(index);
                if let (Some(begun), Some(delivery)) = (operation.begun, operation.delivery) {
                    // A nack applies even if its call is cancelled.
                    if let (Intent::Change, (ms, true)) = (operation.intent, operation.change) {
                        self.core.nack(self.now, begun.id, self.now + ms);
                        self.deliveries[delivery].owe_nack(self.now + ms);
                    }
                    self.core.cancel(self.now, begun.id);
                    self.deliveries[delivery].operations -= 1;
                    let newest = self.deliveries[delivery].newest.clone();
                    self.wake(delivery, newest);
                }
            }
            return;
        }
        let operation = self.operations.swap_remove(index);
        match operation.intent {
            Intent::Finish => self.end_ack(&operation),
            Intent::Change => self.end_change(&operation),
        }
        let Some(delivery) = operation.delivery else { return };
        self.deliveries[delivery].operations -= 1;
        let newest = self.deliveries[delivery].newest.clone();
        self.wake(delivery, newest);
    }

    fn end_ack(&mut self, operation: &Operation) {
        let fate = self.fate();
        let done = match fate {
            Fate::Failed(_) => None,
            _ => Some(self.brokers[operation.location].ack(&operation.handle, self.now)),
        };
        if let Some(delivery) = operation.delivery.filter(|_| operation.begun.is_some()) {
            let delivery = &mut self.deliveries[delivery];
            let excused = delivery.is_doubtful(self.now);
            match &done {
                Some(Ok(true)) | None => {}
                Some(Ok(false)) => assert!(excused, "an OK without effect"),
                Some(Err(_)) => assert!(excused, "refused although the lease is live"),
            }
        }
        let outcome = match (fate, &done) {
            (Fate::AnswerLost, Some(Ok(_))) => AckOutcome::Failed,
            (_, Some(Ok(_))) => AckOutcome::Done,
            (_, Some(Err(_))) => AckOutcome::Gone,
            (_, None) => AckOutcome::Failed,
        };
        let Some(begun) = &operation.begun else {
            return self.note_unknown(operation, matches!(done, Some(Ok(_))));
        };
        self.core.end_ack(self.now, begun.id, outcome);
        let Some(delivery) = operation.delivery else { return };
        let delivery = &mut self.deliveries[delivery];
        match outcome {
            AckOutcome::Pending => unreachable!("the model leaves failed acks to its clients"),
            AckOutcome::Failed => delivery.answer_lost |= matches!(done, Some(Ok(_))),
            AckOutcome::Done | AckOutcome::Gone => delivery.forget("acked"),
        }
        self.seen.acks_done += u64::from(outcome == AckOutcome::Done);
    }

    fn end_change(&mut self, operation: &Operation) {
        let fate = self.fate();
        let (invisible_ms, let_go) = operation.change;
        let done = match fate {
            Fate::Failed(_) => None,
            _ => Some(self.brokers[operation.location].change(
                &operation.handle,
                self.now,
                invisible_ms,
            )),
        };
        let Some(begun) = &operation.begun else {
            return self.note_unknown(operation, matches!(done, Some(Ok(_))));
        };
        let Some(delivery) = operation.delivery else { return };
        let delivery = &mut self.deliveries[delivery];
        if let Some(Err(_)) = done {
            let excused = delivery.is_doubtful(self.now);
            // With stable handles, an ack may run concurrently with a change.
            assert!(excused || delivery.operations > 1, "refused although the lease is live");
        }
        let lost = fate == Fate::AnswerLost && matches!(done, Some(Ok(_)));
        let outcome = match done {
            Some(Ok(handle)) if !lost && let_go => ChangeOutcome::Relinquished(handle),
            Some(Ok(handle)) if !lost => ChangeOutcome::Extended(handle),
            Some(Err(_)) => ChangeOutcome::Gone,
            _ if let_go => ChangeOutcome::NackPending,
            _ => ChangeOutcome::Failed,
        };
        delivery.answer_lost |= lost;
        if delivery.newest.is_some() {
            match &outcome {
                ChangeOutcome::Extended(handle) | ChangeOutcome::Relinquished(handle) => {
                    delivery.known.push(handle.clone());
                    delivery.newest = Some(handle.clone());
                    if let_go && delivery.returning {
                        delivery.forget("negative ack, client gone");
                    }
                    delivery.deadline = operation.sent_at + invisible_ms;
                    delivery.failures = 0;
                    delivery.gave_up &= let_go;
                    delivery.let_go = let_go;
                    delivery.nack = None;
                }
                ChangeOutcome::Gone => delivery.forget("change: gone"),
                ChangeOutcome::NackPending => delivery.owe_nack(operation.sent_at + invisible_ms),
                ChangeOutcome::Failed => {}
            }
        }
        self.core.end_change(self.now, begun.id, (operation.sent_at, invisible_ms), outcome);
    }

    /// Records an operation on an untracked handle, after which the manager's view may be wrong.
    fn note_unknown(&mut self, operation: &Operation, done: bool) {
        if done {
            for &live in &self.live {
                let delivery = &mut self.deliveries[live];
                if delivery.location == operation.location
                    && delivery.first().offset == operation.handle.offset
                {
                    delivery.answer_lost = true;
                }
            }
        }
    }

    /// Replays an old result with arbitrary contents.
    pub fn repeat_old_result(&mut self) {
        let Some(&(request_id, cause)) = self.settled.get(self.rng.below(self.settled.len()))
        else {
            return;
        };
        let request_id: RequestId = request_id;
        let garbage = match self.live.first() {
            Some(&live) if self.rng.percent(50) => Ok(self.deliveries[live].first().clone()),
            _ => Err(ChangeError::Gone),
        };
        let stale = self.core.counters().stale;
        assert_eq!(self.core.settle(self.now, request_id, cause, (self.now, 1), garbage), None);
        assert_eq!(self.core.counters().stale, stale + 1, "an old result counted");
    }
}
