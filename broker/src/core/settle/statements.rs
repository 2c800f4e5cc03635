//! The part of [`Settler::apply`](super::Settler) that reads and writes notes.
//!
//! Each request of a worker is judged once, and then carried out without further doubt.

use waybill_protocol::internal::jobs::NackCause;
use waybill_protocol::job::{JobOutcome, JobState, Report};
use waybill_protocol::remoting::ChangedBy;

use super::apply::Edit;
use super::dead_letters::DeadLetter;
use super::outcome::{Effect, ForcedEnd, Statement};
use super::results::JobResult;
use crate::core::ends::{
    Job, LetterCause, NewEnd, Obstacle, Refusal, Request, Verdict, judge, stop_reason,
};
use crate::core::ledger::{DeliveryRef, Ending, Lease, LeaseChange, LeaseEvent};
use crate::core::state::journal::EndCause;
use crate::core::state::positions::Match;
use crate::rows::note::{JobNote, NOTES, NotedProgress};

impl Edit<'_> {
    /// Returns the job's lease if a request counts, and otherwise the answer to the request.
    fn lease_for(&self, delivery: DeliveryRef, request: Request) -> Result<Lease, Effect> {
        let store = &self.settler.state.store;
        let facts = self.group_topic.notes.delivery_facts(store, self.ledger, delivery);
        match (judge(&facts, request), facts.job.lease) {
            (Verdict::Apply, Some(lease)) => Ok(lease),
            (verdict, _) => Err(verdict.into()),
        }
    }

    pub(super) fn report(&mut self, statement: &Statement<'_>) -> Effect {
        let Statement { delivery, report, ref message, handle_ms, cause } = *statement;
        if cause == NackCause::Stuck
            && let Some(effect) = self.record_stuck(statement)
        {
            return effect;
        }
        let lease = match self.lease_for(delivery, Request::Report(report.outcome)) {
            Ok(lease) => lease,
            Err(answer) => return answer,
        };
        let effect = match report.outcome {
            JobOutcome::Succeed => return self.succeed(delivery, &lease, Some(statement)),
            JobOutcome::Fail => {
                let letter = DeadLetter {
                    payload: message
                        .as_ref()
                        .map(|found| found.payload.clone())
                        .unwrap_or_default(),
                    position: message.as_ref().map_or(0, |found| found.entry.position),
                    cause: LetterCause::FailedForGood,
                    result: report.result.clone().unwrap_or_default(),
                    ..DeadLetter::default()
                };
                self.fail(delivery, &lease, letter)
            }
            _ => self.go_on(delivery, &lease, report, handle_ms),
        };
        if matches!(effect, Effect::Ended | Effect::Changed { .. }) {
            self.note(delivery, &lease, report, cause);
            self.group_topic.notes.announce_change((delivery.queue, delivery.offset));
        }
        if effect == Effect::Expired { self.explain_expiry(delivery) } else { effect }
    }

    /// Tells a worker why its lease cannot be changed any more, as after a stall.
    #[cold]
    fn explain_expiry(&self, delivery: DeliveryRef) -> Effect {
        let store = &self.settler.state.store;
        let facts = self.group_topic.notes.delivery_facts(store, self.ledger, delivery);
        Effect::TooLate(Refusal { obstacle: Obstacle::EndOfDelivery, reason: stop_reason(&facts) })
    }

    /// Applies RocketMQ's ack of a job that may have a note.
    #[cold]
    pub(super) fn ack(&mut self, delivery: DeliveryRef) -> Effect {
        match self.lease_for(delivery, Request::Ack) {
            Ok(lease) => self.succeed(delivery, &lease, None),
            Err(answer) => answer,
        }
    }

    /// Applies RocketMQ's request for a dead letter.
    pub(super) fn forward(&mut self, delivery: DeliveryRef, letter: DeadLetter) -> Effect {
        match self.lease_for(delivery, Request::Report(JobOutcome::Fail)) {
            Ok(lease) => self.fail(delivery, &lease, letter),
            Err(answer) => answer,
        }
    }

    /// Applies RocketMQ's change to the lease of a job that may have a note.
    #[cold]
    pub(super) fn judge_change(&mut self, change: LeaseChange) -> Effect {
        let store = &self.settler.state.store;
        let facts = self.group_topic.notes.delivery_facts(store, self.ledger, change.lease);
        let pop_time_ms = change.lease.pop_time_ms;
        match judge(&facts, Request::Change(change.event)) {
            Verdict::Apply => self.change(change),
            // The client expects a handle in the answer.
            Verdict::Repeat => {
                let own = facts.job.lease.filter(|lease| lease.pop_time_ms == pop_time_ms);
                let invisible_ms = own.map_or(0, |lease| lease.invisible_ms);
                Effect::Changed { pop_time_ms, invisible_ms }
            }
            verdict => verdict.into(),
        }
    }

    /// Renews the lease of a worker that has to repeat a report. A sidecar renews the other leases.
    #[cold]
    pub(super) fn hold(&mut self, delivery: DeliveryRef, handle_ms: Option<i64>) -> Effect {
        let lease = match self.lease_for(delivery, Request::Report(JobOutcome::Continue)) {
            Ok(lease) => lease,
            Err(answer) => return answer,
        };
        // A row for each retry would use up the space that is kept for acks.
        let length_ms = self.chosen_length_ms(delivery, &lease, handle_ms);
        let is_due = 2 * (lease.deadline_ms() - self.now_ms) < length_ms;
        if lease.client_chose_duration && is_due {
            self.renew(delivery, &lease, length_ms)
        } else {
            Effect::Changed { pop_time_ms: delivery.pop_time_ms, invisible_ms: lease.invisible_ms }
        }
    }

    /// Ends a job with a success. `lease` may be that of a delivery which this one overtakes.
    #[inline(never)]
    fn succeed(
        &mut self,
        delivery: DeliveryRef,
        lease: &Lease,
        statement: Option<&Statement<'_>>,
    ) -> Effect {
        let Self { settler, group_topic: of, now_ms, .. } = *self;
        let state = &*settler.state;
        let DeliveryRef { queue, offset, pop_time_ms } = delivery;
        let job = (queue, offset);
        let overtakes = lease.pop_time_ms != pop_time_ms;
        if overtakes {
            self.ledger.allow_late_ack(delivery);
        }
        let effect = self.end(delivery, Some(EndCause::Acked), Some(Ending::Succeeded));
        if !matches!(effect, Effect::Ended) {
            return effect;
        }
        let ends = self.ends();
        let mut joins = None;
        if state.joins.is_used() {
            joins = state.joins_at(of, job);
            state.end_joins(of, job, &mut ends.rows);
        }
        if let Some(Statement { report, message: Some(message), .. }) = statement {
            let mut note = of.notes.get(&state.store, job);
            state.note_attempt(&mut note, lease, Some(now_ms));
            note.set_succeeded(pop_time_ms, state.date());
            ends.results.push(JobResult {
                state: JobState::Succeeded,
                payload: message.payload.clone(),
                position: message.entry.position,
                attempts: lease.delivered_attempt(),
                pop_time_ms: Some(pop_time_ms),
                body: report.result.clone().unwrap_or_default(),
                note,
                cancellation: Vec::new(),
                joins,
            });
            of.notes.end_job(
                job,
                NewEnd::Success { unmarked: &mut ends.succeeded },
                &mut ends.rows,
            );
        } else if overtakes {
            let mut note = of.notes.get(&state.store, job);
            note.add_outcome(pop_time_ms);
            let end =
                NewEnd::LateAck { note: &note, attempts: lease.attempts, date_ms: state.date() };
            of.notes.end_job(job, end, &mut ends.rows);
        } else {
            of.notes.end_job(job, NewEnd::Ack, &mut ends.rows);
        }
        effect
    }

    /// Makes a delivery's message a dead letter at once.
    fn fail(&mut self, delivery: DeliveryRef, lease: &Lease, letter: DeadLetter) -> Effect {
        let effect = self.end(delivery, Some(EndCause::Forwarded), Some(Ending::Failed));
        if effect == Effect::Ended {
            let letter = DeadLetter {
                attempts: lease.delivered_attempt(),
                job: Some(self.group_topic.job(delivery.queue, delivery.offset)),
                lease: Some(*lease),
                pop_time_ms: Some(delivery.pop_time_ms),
                ..letter
            };
            self.ends().dead.push(letter);
        }
        effect
    }

    /// Adds the note that makes scans skip a job, and ends its lease if it has one.
    pub(super) fn force(&mut self, job: Job, message: Option<&Match>, end: ForcedEnd) -> Effect {
        let Self { settler, group_topic: of, now_ms, .. } = *self;
        let (queue, offset) = job;
        let lease = self.ledger.get(queue, offset).copied();
        let is_running = lease.is_some_and(|lease| lease.is_leased(now_ms));
        if !settler.state.is_unfinished(of, self.ledger, queue, offset)
            || (is_running && end != ForcedEnd::Cancel)
            || self.ledger.is_leaving(queue, offset)
        {
            return Effect::AlreadyDone;
        }
        if lease.is_some_and(|lease| lease.is_deferred()) {
            self.end_deferred(queue, offset);
        } else if let Some(lease) = lease {
            let delivery = DeliveryRef { queue, offset, pop_time_ms: lease.pop_time_ms };
            let cause = (end == ForcedEnd::Cancel).then_some(EndCause::Acked);
            self.note_revoked(delivery);
            self.end(delivery, cause, None);
            // The holder's thread works on, so idle members stay ahead of it.
            of.waiters.line.add_leases(lease.holder, isize::from(is_running));
        } else {
            settler.state.note_skipped(of, self.ledger, queue, offset);
        }
        self.has_ends = true;
        let attempts = lease.map_or(0, |lease| lease.attempts);
        let mut note = of.notes.get(&settler.state.store, job);
        if let Some(lease) = &lease {
            settler.state.note_unacknowledged(&mut note, lease);
        }
        let payload = message.map(|it| it.payload.clone()).unwrap_or_default();
        let position = message.map_or(0, |it| it.entry.position);
        let mut joins = None;
        if let Some(message) = message
            && end == ForcedEnd::Cancel
        {
            joins = settler.state.joins_at(of, job);
            let rows = &mut self.ends.get_or_insert_default().rows;
            settler.state.cancel_joins(
                (of, self.ledger),
                message,
                note.checkpoint.as_deref(),
                rows,
            );
        }
        let ends = self.ends();
        if let ForcedEnd::Expire { dead_letter } = end {
            of.notes.put(job, JobNote { cancelled_ms: Some(now_ms), ..note }, &mut ends.rows);
            let cause =
                if dead_letter { LetterCause::Expired } else { LetterCause::ExpiredAndDropped };
            let job = Some(of.job(queue, offset));
            ends.dead.push(DeadLetter {
                payload,
                position,
                attempts,
                job,
                cause,
                ..DeadLetter::default()
            });
            return Effect::Ended;
        }
        of.notes.end_job(job, NewEnd::Cancel { now_ms, lease: lease.as_ref() }, &mut ends.rows);
        of.stats.count(Ending::Cancelled, 1);
        settler.state.count_function_ending(of, job, Ending::Cancelled, None);
        if message.is_some() {
            let state = JobState::Cancelled;
            ends.results.push(JobResult {
                state,
                payload,
                position,
                attempts,
                note,
                cancellation: of.notes.key(job).encode(NOTES),
                joins,
                ..JobResult::default()
            });
        }
        Effect::Ended
    }

    /// Ends a job that another broker has stored. Its earlier workers then come too late.
    pub(super) fn hand_over(&mut self, delivery: DeliveryRef) -> Effect {
        let Self { settler, group_topic: of, .. } = *self;
        let job @ (queue, offset) = (delivery.queue, delivery.offset);
        let was_delivered = self
            .ledger
            .get(queue, offset)
            .is_some_and(|lease| lease.is_released() || lease.first_pop_ms != lease.pop_time_ms);
        let effect = self.end(delivery, None, None);
        if effect != Effect::Ended {
            return effect;
        }
        let note = of.notes.get(&settler.state.store, job);
        let end = NewEnd::Transfer { note: if was_delivered { Some(&note) } else { None } };
        of.notes.end_job(job, end, &mut self.ends().rows);
        if settler.state.joins.is_used() {
            settler.state.end_joins(of, job, &mut self.ends().rows);
        }
        effect
    }

    /// Applies an outcome of the latest delivery that leaves the job unfinished.
    fn go_on(
        &mut self,
        delivery: DeliveryRef,
        lease: &Lease,
        report: &Report,
        handle_ms: Option<i64>,
    ) -> Effect {
        let pop_time_ms = delivery.pop_time_ms;
        let (event, delay_ms) = match report.outcome {
            JobOutcome::Extend { invisible_ms } => return self.extend(delivery, invisible_ms),
            JobOutcome::Continue if lease.client_chose_duration && shows_work(report) => {
                let length_ms = self.chosen_length_ms(delivery, lease, handle_ms);
                return self.renew(delivery, lease, length_ms);
            }
            JobOutcome::Retry { delay_ms } => (LeaseEvent::Fail, delay_ms),
            JobOutcome::Snooze { delay_ms } => (LeaseEvent::Snooze, delay_ms),
            // Until a redelivery, no other worker's checkpoint can be overwritten.
            _ => return Effect::Changed { pop_time_ms, invisible_ms: lease.invisible_ms },
        };
        if delay_ms.is_some() {
            self.group_topic.health.record_named_delay(lease.holder, delivery);
        }
        let of_group = || self.settler.retry_delay_ms(self.group_topic, delivery, lease);
        self.change(LeaseChange::new(delivery, delay_ms.unwrap_or_else(of_group), event))
    }

    /// Gives a lease a new length from now.
    fn extend(&mut self, delivery: DeliveryRef, length_ms: i64) -> Effect {
        let granted_ms = self.with_write_time(length_ms);
        let effect = self.change(LeaseChange::new(delivery, granted_ms, LeaseEvent::Heartbeat));
        if matches!(effect, Effect::Changed { .. }) {
            self.note_length(delivery, length_ms);
        }
        effect
    }

    /// Renews a lease by the length that its worker has chosen, unless it lasts longer anyway.
    fn renew(&mut self, delivery: DeliveryRef, lease: &Lease, length_ms: i64) -> Effect {
        if !lease.is_leased(self.now_ms)
            || self.with_write_time(length_ms) > lease.deadline_ms() - self.now_ms
        {
            return self.extend(delivery, length_ms);
        }
        if lease.changed_by != ChangedBy::Extension {
            // The worker's next handle has the longer time too.
            self.note_length(delivery, length_ms);
        }
        Effect::Changed { pop_time_ms: delivery.pop_time_ms, invisible_ms: lease.invisible_ms }
    }

    /// Notes the chosen length of a lease, which its row does not keep.
    fn note_length(&mut self, delivery: DeliveryRef, length_ms: i64) {
        let Self { settler, group_topic: of, .. } = *self;
        let job = (delivery.queue, delivery.offset);
        of.notes.update(&settler.state.store, job, &mut self.ends().rows, |note| {
            note.lease_length = Some((delivery.pop_time_ms, length_ms));
        });
    }

    /// A worker counts from the answer, which a slow disk delays. A short lease stays short.
    fn with_write_time(&self, length_ms: i64) -> i64 {
        length_ms.saturating_add(length_ms.min(self.settler.extra_wait_ms().unwrap_or(0).into()))
    }

    fn chosen_length_ms(
        &self,
        delivery: DeliveryRef,
        lease: &Lease,
        handle_ms: Option<i64>,
    ) -> i64 {
        let DeliveryRef { queue, offset, pop_time_ms } = delivery;
        match self.group_topic.notes.get(&self.settler.state.store, (queue, offset)).lease_length {
            Some((pop, length_ms)) if pop == pop_time_ms => length_ms,
            // A consumer that extends with RocketMQ's own request goes on doing so.
            _ if lease.changed_by == ChangedBy::Extension => lease.deadline_ms() - self.now_ms,
            _ => lease.invisible_ms.min(handle_ms.unwrap_or(i64::MAX)),
        }
    }

    /// Stores the facts of a report that has taken effect.
    fn note(&mut self, delivery: DeliveryRef, lease: &Lease, report: &Report, cause: NackCause) {
        let notes = &self.group_topic.notes;
        let ends_delivery = report.outcome.ends_delivery();
        if shows_work(report) && !ends_delivery {
            notes.record_report(delivery, self.now_ms, report.progress.clone());
        }
        if !ends_delivery && report.error.is_none() && report.checkpoint.is_none() {
            return;
        }
        let job = (delivery.queue, delivery.offset);
        let mut note = notes.get(&self.settler.state.store, job);
        let is_snooze = matches!(report.outcome, JobOutcome::Snooze { .. });
        if report.error.is_some() || (ends_delivery && !is_snooze) {
            self.settler.state.note_attempt(&mut note, lease, ends_delivery.then_some(self.now_ms));
        }
        if let Some(error) = &report.error {
            note.set_error(delivery.pop_time_ms, error);
        }
        note.checkpoint = report.checkpoint.clone().or(note.checkpoint);
        note.unknown_since = match cause {
            NackCause::Unknown => note.unknown_since.or_else(|| Some(self.settler.state.date())),
            NackCause::Stuck | NackCause::Plain => None,
        };
        if ends_delivery {
            note.add_outcome(delivery.pop_time_ms);
            let (pop, progress) = (delivery.pop_time_ms, report.progress.clone());
            note.snooze = progress
                .filter(|_| is_snooze)
                .map(|progress| Box::new(NotedProgress { pop, progress }));
            // A job that snoozes in mid-work goes on with its attempt, and has got over its errors.
            note.interrupted = note.snooze.is_some().then_some(lease.attempts);
            if note.snooze.is_some() && report.error.is_none() {
                note.error = None;
            }
        }
        notes.put(job, note, &mut self.ends().rows);
    }
}

fn shows_work(report: &Report) -> bool {
    report.progress.is_some() || report.checkpoint.is_some()
}
