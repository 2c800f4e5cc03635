//! Gives stranded leases back to their workers.

use std::sync::atomic::Ordering;

use waybill_protocol::job::CHECKPOINT;
use waybill_protocol::message::properties::LITE_TOPIC;
use waybill_protocol::remoting::turns::GroupLimits;
use waybill_schedule::{LeaseLimits, Usage};
use waybill_store::{Admit, Batch};

use super::Settler;
use super::ends::NO_ATTEMPT_LEFT;
use crate::core::ends::Letter;
use crate::core::ledger::{DeliveryRef, Lease, Ledger, MessageReader as _};
use crate::core::state::candidates::LogCandidates;
use crate::core::state::filter::Filter;
use crate::core::state::group_topic::GroupTopic;
use crate::core::state::readmission::ReturningLease;
use crate::core::state::record::record_changes;
use crate::core::workers::{Interruption, SignOfWork, deadline};
use crate::rows::note::{JobKey, JobNote};
use crate::rows::stranded::StrandedLease;

/// The error of a lease time that was stored as a date.
const ROUNDING_MS: i64 = 1_000;

/// A failure that the return of its worker may withdraw.
struct OutageFailure {
    letter: Letter,
    /// The job's note at its end.
    note: JobNote,
}

impl Settler {
    /// Records a request that a sidecar, which started at `sidecar_ms`, makes for a worker.
    pub(crate) fn record_call(&self, id: &str, sidecar_ms: i64) {
        let is_proof = self.state.workers.lock().is_proven_by_calls(id);
        if is_proof {
            self.end_absence(id, Some(sidecar_ms));
        }
    }

    /// Gives a worker its leases back, if it was away.
    pub(super) fn end_absence(&self, id: &str, sidecar_ms: Option<i64>) {
        let workers = &self.state.workers;
        if !workers.is_anybody_away() {
            return;
        }
        let now_ms = self.state.now();
        let Some(comeback) = workers.lock().comeback(now_ms, id, sidecar_ms) else { return };
        if self.state.store.admit(Admit::State).is_ok() {
            let copies = workers.lock().copies_of(id);
            self.reinstate(&copies, |copy| Interruption::Return(comeback, copy));
            workers.lock().end_absence(id, comeback);
        }
    }

    /// Lets those of these deliveries go on that an outage has ended.
    pub(crate) fn resume_deliveries(
        &self,
        (group, topic): (&str, &str),
        deliveries: impl Iterator<Item = (DeliveryRef, SignOfWork)>,
    ) {
        let state = &*self.state;
        let Ok(Some(of)) = state.group_topic_by_name(group, topic) else { return };
        if state.store.admit(Admit::State).is_err() {
            return;
        }
        let mut copies = Vec::new();
        let mut ending = Vec::new();
        for (DeliveryRef { queue, offset, pop_time_ms }, sign) in deliveries {
            let job = of.job(queue, offset);
            let Some(copy) = state.workers.lock().copy_at_work(job, pop_time_ms, sign) else {
                continue;
            };
            copies.push(copy);
            if sign == SignOfWork::End {
                ending.push(job);
            }
        }
        let resumed = self.reinstate(&copies, Interruption::Work);
        let now_ms = state.now();
        let mut table = state.workers.lock();
        for copy in resumed {
            table.offer_leases_of(now_ms, &copy.client);
        }
        // The row does not always show that the worker has given up the job.
        for job in ending {
            table.drop_copy(job);
        }
    }

    /// Lets the leases that are still stranded go on, as far as limits allow. Returns those that
    /// were due for more time.
    fn reinstate<'a>(
        &self,
        copies: &'a [StrandedLease],
        interruption: impl Fn(&'a StrandedLease) -> Interruption<'a>,
    ) -> Vec<&'a StrandedLease> {
        let state = &*self.state;
        let mut due = Vec::new();
        let ledger_of = |copy: &StrandedLease| (copy.job.group, copy.job.queue.topic);
        for part in copies.chunk_by(|one, other| ledger_of(one) == ledger_of(other)) {
            let Some((group, topic)) = part.first().map(ledger_of) else { continue };
            let Some(of) = state.find_group_topic(group, topic) else { continue };
            let config = state.config.load();
            let limited = state.limit_waiters.find(group).unwrap_or_default();
            let mut counts = limited.counts.lock();
            let mut usage = self.own_usage(&of);
            let topics = state.group_topics_of(group);
            let last_pop_ms =
                topics.iter().filter_map(|one| one.open_ledger()?.last_pop_ms()).max();
            let Some(mut ledger) = of.open_ledger() else { continue };
            let now_ms = state.now();
            let mut changes = Vec::new();
            let mut has_letter = false;
            for copy in part {
                let job = (copy.job.queue.queue, copy.job.offset);
                let before = Lease::restore(copy.lease);
                let row = ledger.get(job.0, job.1).copied();
                if row.is_some_and(|row| !row.is_stranded_since(&before)) {
                    continue;
                }
                let Some(until_ms) = deadline(interruption(copy), row.as_ref(), now_ms) else {
                    continue;
                };
                due.push(copy);
                if row.is_none_or(|row| !row.is_leased(now_ms)) {
                    let key = usage
                        .limits
                        .key
                        .and_then(|_| state.fairness_key(&of, &mut ledger, copy.job));
                    let quiet_since_ms = Some(copy.since_ms).filter(|ms| last_pop_ms <= Some(*ms));
                    let lease = ReturningLease { key, quiet_since_ms };
                    if !counts.readmit(now_ms, &config.broker_name, lease, &mut usage) {
                        continue;
                    }
                }
                if let Some(row) = row {
                    let lease = if row.is_released() { before } else { row };
                    changes.extend(ledger.reinstate(now_ms, job, (lease, until_ms)));
                } else {
                    has_letter = true;
                    self.reinstate_last_attempt(&of, &mut ledger, copy, until_ms);
                }
            }
            // No need to wait: the next start finds the same leases stranded.
            let has_changed = self.submit_if_any(&of, &changes).is_some() || has_letter;
            drop((ledger, counts));
            if has_changed {
                // Their timers do not know the new deadlines.
                of.waiters.wake_each_queue();
            }
        }
        due
    }

    /// Returns a group's limits on leases, and this broker's use of them.
    fn own_usage(&self, of: &GroupTopic) -> Usage {
        let (state, mut usage) = (&*self.state, Usage::default());
        let Some(group) = state.catalog.group(&of.group_name) else { return usage };
        let limits = GroupLimits::of(&group.config.attributes);
        usage.limits = LeaseLimits { group: limits.max_leases, key: limits.max_key_leases };
        if limits.max_leases.is_some() {
            usage.leases = state.leases_of(&state.group_topics_of(of.group));
        }
        if limits.max_key_leases.is_some() {
            usage.add_key_leases(state.key_leases_of(&state.group_topics_of(of.group), None));
        }
        usage
    }

    /// Returns whether a lease could still go back to its holder.
    pub(super) fn may_reinstate(&self, stranded: &StrandedLease) -> bool {
        let JobKey { group, queue, offset } = stranded.job;
        let Some(of) = self.state.find_group_topic(group, queue.topic) else { return false };
        let row = of.open_ledger().and_then(|ledger| ledger.get(queue.queue, offset).copied());
        match row {
            Some(row) => row.is_stranded_since(&Lease::restore(stranded.lease)),
            None => self.failure_of_outage(&of, stranded).is_some(),
        }
    }

    /// Returns the failure of a job whose last attempt only the outage has ended.
    fn failure_of_outage(
        &self,
        of: &GroupTopic,
        StrandedLease { job, lease, .. }: &StrandedLease,
    ) -> Option<OutageFailure> {
        let state = &*self.state;
        let max_attempts = of.max_attempts.load(Ordering::Relaxed);
        if lease.attempts + lease.deaths < Lease::restore(*lease).max_attempts(max_attempts)
            || job.offset < state.floor.bounds(job.queue, &state.store).0
        {
            return None;
        }
        let records = state.read_end(&of.notes, (job.queue.queue, job.offset), None).ok()?;
        let letter = records.letter_of_lost_lease(lease.pop_time_ms)?;
        Some(OutageFailure { letter, note: records.last_note().clone() })
    }

    /// Puts a dead letter's job back before its successors, unless one of them may have begun.
    fn regain_place(
        &self,
        of: &GroupTopic,
        ledger: &mut Ledger,
        job: JobKey,
        note: &JobNote,
    ) -> bool {
        let (state, queue) = (&*self.state, job.queue.queue);
        // A send that takes over the unique key removes the lease, under this ledger's lock.
        if state.workers.lock().stranded.get(job).is_none() {
            return false;
        }
        let ended_at = note.history.last().and_then(|last| last.facts.ended_at).unwrap_or(0);
        if state.keeps_order(of)
            && ledger.has_delivered_since(queue, ended_at - state.date_shift() - ROUNDING_MS)
        {
            return false;
        }
        if !state.reads_lite_topics(of) {
            return true;
        }
        let mut source = LogCandidates::of_topic(state, of.topic, &of.group_name, &Filter::All, 0);
        let Some(name) = source.property(queue, job.offset, LITE_TOPIC) else { return false };
        let mut lite = of.lite_state();
        let Ok(Some(standing)) = state.standing(of, &lite, &name) else { return false };
        let is_latest = standing.position.batch.iter().any(|it| it.parent == job.offset);
        if is_latest {
            lite.refresh(ledger, state.now(), of.max_attempts.load(Ordering::Relaxed));
            let mut open = standing.open(ledger);
            open.insert(open.partition_point(|offset| *offset < job.offset), job.offset);
            lite.watch(&name.into(), open, standing.has_unread());
        }
        is_latest
    }

    /// One write withdraws the dead letter, as a late success does, and restores lease and note.
    fn reinstate_last_attempt(
        &self,
        of: &GroupTopic,
        ledger: &mut Ledger,
        stranded: &StrandedLease,
        until_ms: i64,
    ) {
        let Some(OutageFailure { letter, mut note }) = self.failure_of_outage(of, stranded) else {
            return;
        };
        if !self.regain_place(of, ledger, stranded.job, &note) {
            return;
        }
        let state = &*self.state;
        let group = &of.group_name;
        let job = (stranded.job.queue.queue, stranded.job.offset);
        let before = Lease::restore(stranded.lease);
        let mut source = LogCandidates::of_topic(state, letter.queue.topic, group, &Filter::All, 0);
        note.checkpoint = source.property(letter.queue.queue, letter.offset, CHECKPOINT);
        note.error.take_if(|error| error.starts_with(NO_ATTEMPT_LEFT));
        note.resume(before.pop_time_ms);

        let mut letters = state.redrive_marks.edit();
        if letters.has(letter.queue, letter.offset) {
            return;
        }
        let Some(change) = ledger.reinstate(state.now(), job, (before, until_ms)) else { return };
        note.restore_late_acks(job, ledger);
        let changes = [change];
        let mut batch = Batch::new();
        of.notes.withdraw_end(&state.store, job, letter, &mut letters, &mut batch);
        of.notes.put(job, note, &mut batch);
        record_changes(&mut batch, of.group, of.topic, &changes);
        self.note_last_attempts(of, &changes);
        drop(state.store.submit(batch));
        let offset = letter.offset;
        tracing::info!(group, offset, "a worker's return has withdrawn a dead letter");
    }
}
