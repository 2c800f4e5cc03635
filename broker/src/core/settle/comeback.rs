//! Gives stranded leases back to their holders.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use waybill_protocol::job::CHECKPOINT;
use waybill_protocol::message::properties::LITE_TOPIC;
use waybill_protocol::remoting::turns::GroupLimits;
use waybill_schedule::{LeaseLimits, Usage};
use waybill_store::{Admit, Batch};

use super::Settler;
use super::adoption::OFFER_AGAIN_MS;
use super::ends::NO_ATTEMPT_LEFT;
use crate::core::ends::Letter;
use crate::core::ledger::outage::{Comeback, Reconnect, SignOfWork};
use crate::core::ledger::{DeliveryRef, Lease, Ledger, MessageReader as _};
use crate::core::state::candidates::LogCandidates;
use crate::core::state::filter::Filter;
use crate::core::state::group_topic::GroupTopic;
use crate::core::state::readmission::ReturningLease;
use crate::core::state::record::record_changes;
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
    /// Ends a client's outage, if it has one. Returns its comeback if it had leases.
    ///
    /// The client stays cut off until its leases are back, so that no pop slips in between.
    pub(crate) fn end_absence(&self, id: &str, sidecar_ms: Option<i64>) -> Option<Comeback> {
        let (absence, leases) = {
            let table = self.state.outages.read()?;
            (table.absence(id)?, table.leases_of(id))
        };
        self.state.store.admit(Admit::State).ok()?;
        let comeback = Comeback { absence, sidecar_ms, back_ms: self.state.now() };
        self.reinstate(&leases, |stranded, row| {
            let before = Lease::restore(stranded.lease);
            let until_ms = match row {
                // A pop may announce a return, but only a vouch adopts.
                _ if before.is_adoptable() => return Some(comeback.back_ms + OFFER_AGAIN_MS),
                // A simple consumer fails a job by letting its lease expire, and a second expiry
                // would show the readers of the dead-letter topic a second letter.
                None if absence.reconnect == Reconnect::Backoff => return None,
                Some(row) if row.is_released() => comeback.back_ms + stranded.left_ms,
                _ => comeback.deadline_ms(stranded.left_ms),
            };
            // After a reboot with an earlier date, the comeback may lie before the outage began.
            Some(until_ms.max(before.deadline_ms()))
        });
        self.state.outages.update(|table| table.remove_client(id, Some(comeback)));
        (!leases.is_empty()).then_some(comeback)
    }

    /// Lets those of these deliveries go on that an outage has ended. Returns their holders.
    pub(crate) fn resume_deliveries(
        &self,
        (group, topic): (&str, &str),
        deliveries: impl Iterator<Item = (DeliveryRef, SignOfWork)>,
    ) -> Vec<Arc<str>> {
        let (mut leases, mut ending, mut holders) = (Vec::new(), Vec::new(), Vec::new());
        if self.state.store.admit(Admit::State).is_ok()
            && let Ok(Some(of)) = self.state.group_topic_by_name(group, topic)
            && let Some(table) = self.state.outages.read()
        {
            for (DeliveryRef { queue, offset, pop_time_ms }, sign) in deliveries {
                if let Some(known) = table.lease(of.job(queue, offset))
                    && known.lease.pop_time_ms == pop_time_ms
                    && (!known.has_departed || sign.disproves_death_of(&known.client))
                {
                    leases.push(known.clone());
                    ending.extend((sign == SignOfWork::End).then_some(known.job));
                }
            }
        }
        let now_ms = self.state.now();
        self.reinstate(&leases, |stranded, row| {
            row.is_none_or(|row| !row.is_leased(now_ms)).then(|| {
                holders.push(Arc::clone(&stranded.client));
                (now_ms + stranded.left_ms).max(Lease::restore(stranded.lease).deadline_ms())
            })
        });
        // The row does not always show that the holder has given up the job.
        for job in ending {
            self.state.outages.update(|table| table.remove_lease(job));
        }
        holders
    }

    /// Lets the leases that are still stranded last to the time that `until_ms` gives.
    pub(super) fn reinstate(
        &self,
        leases: &[StrandedLease],
        mut until_ms: impl FnMut(&StrandedLease, Option<&Lease>) -> Option<i64>,
    ) {
        let ledger_of = |it: &StrandedLease| (it.job.group, it.job.queue.topic);
        for part in leases.chunk_by(|one, other| ledger_of(one) == ledger_of(other)) {
            let Some((group, topic)) = part.first().map(ledger_of) else { continue };
            let Some(of) = self.state.find_group_topic(group, topic) else { continue };
            let limited = self.state.limit_waiters.find(group).unwrap_or_default();
            let (mut counts, config) = (limited.counts.lock(), self.state.config.load());
            let mut usage = self.own_usage(&of);
            let topics = self.state.group_topics_of(group);
            let last_pop_ms = topics.iter().filter_map(|it| it.open_ledger()?.last_pop_ms()).max();
            let Some(mut ledger) = of.open_ledger() else { continue };
            let (now_ms, mut changes) = (self.state.now(), Vec::new());
            let mut has_letter = false;
            for stranded in part {
                let job = (stranded.job.queue.queue, stranded.job.offset);
                let (before, row) =
                    (Lease::restore(stranded.lease), ledger.get(job.0, job.1).copied());
                if row.is_some_and(|row| !row.is_stranded_since(&before)) {
                    continue;
                }
                let running = row.filter(|row| !row.is_released());
                let least_ms = running.map_or(now_ms, |it| it.deadline_ms().max(now_ms));
                let Some(ms) = until_ms(stranded, row.as_ref()).filter(|ms| *ms > least_ms) else {
                    continue;
                };
                if row.is_none_or(|row| !row.is_leased(now_ms)) {
                    let key = usage
                        .limits
                        .key
                        .and_then(|_| self.state.fairness_key(&of, &mut ledger, stranded.job));
                    let quiet_since_ms =
                        Some(stranded.since_ms).filter(|ms| last_pop_ms <= Some(*ms));
                    let lease = ReturningLease { key, quiet_since_ms };
                    if !counts.readmit(now_ms, &config.broker_name, lease, &mut usage) {
                        continue;
                    }
                }
                if row.is_some() {
                    changes.extend(ledger.reinstate(now_ms, job, (running.unwrap_or(before), ms)));
                } else {
                    has_letter = true;
                    self.reinstate_last_attempt(&of, &mut ledger, stranded, ms);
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
        if lease.attempts + lease.deaths < of.max_attempts.load(Ordering::Relaxed)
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
        if state.outages.read().is_none_or(|table| table.lease(job).is_none()) {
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
