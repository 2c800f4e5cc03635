//! The part of [`Settler::apply`](super::Settler) that reads and writes notes.
//!
//! The first outcome of a delivery stands. A worker on a RocketMQ client reports through another
//! connection, and its listener then still has to return something.

use waybill_protocol::job::{JobOutcome, JobState, Report};
use waybill_protocol::remoting::ChangedBy;

use super::apply::Edit;
use super::dead_letters::{DeadLetter, LetterCause};
use super::outcome::{Effect, ForcedEnd, Statement};
use super::results::JobResult;
use crate::core::ends::Job;
use crate::core::ledger::{DeliveryRef, Ending, Lease, LeaseChange, LeaseEvent, LeaseState};
use crate::core::state::journal::EndCause;
use crate::core::state::positions::Match;
use crate::rows::end::JobEnd;
use crate::rows::note::{JobNote, NOTES, NotedProgress};

impl Edit<'_> {
    pub(super) fn report(&mut self, statement: &Statement<'_>) -> Effect {
        let Statement { delivery, report, ref message, handle_ms } = *statement;
        if self.is_put_off(delivery) {
            return if report.outcome.ends_delivery() {
                Effect::AlreadyDone
            } else {
                Effect::Expired
            };
        }
        let payload = message.as_ref().map(|it| it.payload.clone()).unwrap_or_default();
        let position = message.as_ref().map_or(0, |it| it.entry.position);
        let body = report.result.clone().unwrap_or_default();
        if report.outcome == JobOutcome::Succeed {
            self.allow_earlier(delivery);
            let result = JobResult { payload, position, body, ..JobResult::default() };
            return self.succeed(delivery, message.is_some().then_some(result));
        }
        let lease = self.ledger.get(delivery.queue, delivery.offset).copied();
        let effect = if report.outcome == JobOutcome::Fail {
            let cause = LetterCause::FailedForGood;
            self.fail(
                delivery,
                DeadLetter { payload, position, cause, result: body, ..DeadLetter::default() },
            )
        } else {
            self.go_on(delivery, report, handle_ms)
        };
        if let (Effect::Ended | Effect::Changed { .. }, Some(lease)) = (effect, lease) {
            self.note(delivery, &lease, report);
            self.group_topic.notes.announce_change((delivery.queue, delivery.offset));
        }
        effect
    }

    /// Renews the lease of a worker that has to repeat a report. A sidecar renews the other leases.
    #[cold]
    pub(super) fn hold(&mut self, delivery: DeliveryRef, handle_ms: Option<i64>) -> Effect {
        if self.is_put_off(delivery) {
            return Effect::Expired;
        }
        let effect = self.go_on(delivery, &Report::default(), handle_ms);
        let lease = self.ledger.get(delivery.queue, delivery.offset).copied();
        let (Effect::Changed { .. }, Some(lease)) = (effect, lease) else { return effect };
        // A row for each retry would use up the space that is kept for acks.
        let length_ms = self.chosen_length_ms(delivery, &lease, handle_ms);
        let is_due = 2 * (lease.deadline_ms() - self.now_ms) < length_ms;
        if lease.client_chose_duration && is_due {
            self.renew(delivery, &lease, length_ms)
        } else {
            effect
        }
    }

    /// Lets a reported success overtake later deliveries where no note lists the earlier ones.
    ///
    /// RocketMQ's ack cannot do that: its handle may be one that was nacked.
    fn allow_earlier(&mut self, delivery: DeliveryRef) {
        let is_earlier = self.ledger.get(delivery.queue, delivery.offset).is_some_and(|it| {
            it.state != LeaseState::Transferring
                && it.earlier_pops().contains(&delivery.pop_time_ms)
        });
        if is_earlier && !self.group_topic.notes.keeps_results() {
            self.ledger.allow_late_ack(delivery);
        }
    }

    /// Acknowledges a delivery whose job may have a note.
    #[cold]
    pub(super) fn succeed(&mut self, delivery: DeliveryRef, result: Option<JobResult>) -> Effect {
        if self.is_put_off(delivery) {
            return Effect::AlreadyDone;
        }
        let Self { settler, group_topic: of, .. } = *self;
        let job = (delivery.queue, delivery.offset);
        let lease = self.ledger.get(job.0, job.1).copied();
        let effect = self.end(delivery, Some(EndCause::Acked), Some(Ending::Succeeded));
        let (Effect::Ended, Some(lease)) = (effect, lease) else { return effect };
        if let Some(result) = result {
            let mut note = of.notes.get(&settler.state.store, job);
            settler.state.note_attempt(&mut note, &lease, Some(self.now_ms));
            note.set_succeeded(delivery.pop_time_ms, settler.state.date());
            let (state, pop_time_ms) = (JobState::Succeeded, Some(delivery.pop_time_ms));
            let attempts = lease.delivered_attempt();
            self.ends().results.push(JobResult { state, attempts, pop_time_ms, note, ..result });
            self.ends().succeeded.push(job);
        } else if lease.pop_time_ms != delivery.pop_time_ms {
            let mut note = of.notes.get(&settler.state.store, job);
            note.add_outcome(delivery.pop_time_ms);
            let end = JobEnd::finished(lease.attempts, settler.state.date(), note.put_off_pops);
            end.put(of.notes.key(job), &mut self.ends().rows);
        }
        self.forget(delivery);
        effect
    }

    /// Makes a delivery's message a dead letter at once.
    pub(super) fn fail(&mut self, delivery: DeliveryRef, letter: DeadLetter) -> Effect {
        if self.is_put_off(delivery) {
            return Effect::AlreadyDone;
        }
        let DeliveryRef { queue, offset, pop_time_ms } = delivery;
        let lease = self.ledger.get(queue, offset).copied();
        // Only a success may overtake the delivery that has followed.
        if lease.is_some_and(|lease| lease.pop_time_ms != pop_time_ms)
            && self.group_topic.notes.keeps_results()
        {
            return Effect::Stale;
        }
        let attempts = lease.as_ref().map_or(0, Lease::delivered_attempt);
        let effect = self.end(delivery, Some(EndCause::Forwarded), Some(Ending::Failed));
        if effect == Effect::Ended {
            let (job, pop_time_ms) = (Some(self.group_topic.job(queue, offset)), Some(pop_time_ms));
            self.ends().dead.push(DeadLetter { attempts, job, lease, pop_time_ms, ..letter });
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
        of.notes.mark_cancelled(queue, offset, now_ms, &mut ends.rows);
        of.notes.announce_end(job);
        of.stats.count(Ending::Cancelled, 1);
        if message.is_some() {
            let state = JobState::Cancelled;
            ends.results.push(JobResult {
                state,
                payload,
                position,
                attempts,
                note,
                cancellation: of.notes.key(job).encode(NOTES),
                ..JobResult::default()
            });
        }
        Effect::Ended
    }

    /// Ends a job that another broker has stored. Its earlier workers then come too late.
    pub(super) fn hand_over(&mut self, delivery: DeliveryRef) -> Effect {
        let Self { settler, group_topic: of, .. } = *self;
        let job @ (queue, offset) = (delivery.queue, delivery.offset);
        let was_delivered =
            self.ledger.get(queue, offset).is_some_and(|it| it.first_pop_ms != it.pop_time_ms);
        let effect = self.end(delivery, None, None);
        if effect != Effect::Ended {
            return effect;
        }
        if was_delivered {
            let put_off_pops = of.notes.get(&settler.state.store, job).put_off_pops;
            let note = JobNote { put_off_pops, is_transferred: true, ..JobNote::default() };
            JobEnd { note, ..JobEnd::default() }.put(of.notes.key(job), &mut self.ends().rows);
        }
        self.forget(delivery);
        effect
    }

    /// Removes the note of a job that has ended.
    fn forget(&mut self, DeliveryRef { queue, offset, .. }: DeliveryRef) {
        let notes = &self.group_topic.notes;
        notes.remove((queue, offset), &mut self.ends().rows);
        notes.announce_end((queue, offset));
    }

    /// Returns the answer to a change that comes after the outcome of its delivery.
    #[cold]
    pub(super) fn after_outcome(&self, change: &LeaseChange) -> Option<Effect> {
        let DeliveryRef { queue, offset, pop_time_ms } = change.lease;
        let lease = self.ledger.get(queue, offset).copied();
        let notes = &self.group_topic.notes;
        if lease.is_some_and(|lease| self.would_undo_stall(&lease, change)) {
            return Some(Effect::Expired);
        }
        let is_late = match change.event {
            // An administrator may move the delay.
            LeaseEvent::Reschedule => false,
            LeaseEvent::Renew => return self.is_put_off(change.lease).then_some(Effect::Expired),
            // A job that has ended leaves no note, so the group's setting has to decide.
            LeaseEvent::Nack
            | LeaseEvent::Snooze
            | LeaseEvent::Interrupt
            | LeaseEvent::Change { .. }
                if lease.is_none() =>
            {
                notes.has_tokens()
                    && !notes.is_skipped(queue, offset)
                    && self.ledger.next(queue).is_some_and(|next| offset < next)
            }
            _ => self.is_put_off(change.lease),
        };
        let own = lease.filter(|lease| lease.pop_time_ms == pop_time_ms);
        let invisible_ms = own.map_or(0, |lease| lease.invisible_ms);
        is_late.then_some(Effect::Changed { pop_time_ms, invisible_ms })
    }

    /// A stalled job's worker lives, so its renewals and extensions go on.
    fn would_undo_stall(&self, lease: &Lease, change: &LeaseChange) -> bool {
        let DeliveryRef { queue, offset, pop_time_ms } = change.lease;
        let extends = match change.event {
            LeaseEvent::Renew | LeaseEvent::Extend { .. } | LeaseEvent::Change { .. } => true,
            LeaseEvent::Nack => lease.client_chose_duration,
            _ => false,
        };
        let note = || self.group_topic.notes.get(&self.settler.state.store, (queue, offset));
        extends && lease.is_released() && note().has_stalled(pop_time_ms)
    }

    fn is_put_off(&self, delivery: DeliveryRef) -> bool {
        self.group_topic.notes.is_put_off(&self.settler.state.store, delivery)
    }

    /// Applies an outcome that leaves the job unfinished.
    fn go_on(&mut self, delivery: DeliveryRef, report: &Report, handle_ms: Option<i64>) -> Effect {
        let DeliveryRef { queue, offset, pop_time_ms } = delivery;
        let Some(lease) = self.ledger.get(queue, offset).copied() else {
            let has_passed = self.ledger.next(queue).is_some_and(|next| offset < next);
            return if has_passed { Effect::AlreadyDone } else { Effect::Unknown };
        };
        if lease.pop_time_ms != pop_time_ms || lease.is_deferred() {
            return Effect::Stale;
        }
        let (event, delay_ms) = match report.outcome {
            JobOutcome::Extend { invisible_ms } => return self.extend(delivery, invisible_ms),
            JobOutcome::Continue if lease.client_chose_duration && shows_work(report) => {
                let length_ms = self.chosen_length_ms(delivery, &lease, handle_ms);
                return self.renew(delivery, &lease, length_ms);
            }
            JobOutcome::Retry { delay_ms } => (LeaseEvent::Fail, delay_ms),
            JobOutcome::Snooze { delay_ms } => (LeaseEvent::Snooze, delay_ms),
            // Until a redelivery, no other worker's checkpoint can be overwritten.
            _ => return Effect::Changed { pop_time_ms, invisible_ms: lease.invisible_ms },
        };
        let of_group = || self.settler.retry_delay_ms(self.group_topic, lease.delivered_attempt());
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
    fn note(&mut self, delivery: DeliveryRef, lease: &Lease, report: &Report) {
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
