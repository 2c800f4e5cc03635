//! Checks the reasons that brokers give for the jobs that wait beside a free consumer.

use waybill_protocol::blocked::{Blocked, ReasonCount, Waiting};
use waybill_protocol::remoting::Slots;

use super::lease::MessageHistory;
use super::timeliness::PendingReceive;
use super::{Audit, MessageLocation, Promise};
use crate::plan::{TOPIC, tenant_of};

/// The time in which a sidecar reports that a consumer has stopped asking.
const REPORT_MS: i64 = 750;

/// The waiting jobs of a group, as all brokers explained them at one moment.
#[derive(Debug)]
pub struct ReasonSample {
    /// The consumer group.
    pub group: &'static str,
    /// The sum over the brokers.
    pub waiting: Waiting,
    /// The true time from which every sample has had deliverable jobs.
    pub deliverable_since: Option<i64>,
}

impl Audit {
    /// Checks a sample that is less than a second old, if a consumer has been free all that time.
    pub fn check_reasons(&mut self, sample: &ReasonSample) {
        let Some(since) = self.overdue_since() else { return };
        let free = self.free_consumers(since).find(|(_, receive)| receive.group == sample.group);
        let Some((client, receive)) = free else { return };
        if let Some(what) = self.find_mistake(sample, receive, since) {
            let what = format!("{what}, while {client} waits with a free slot");
            if self.reported_overdue.insert(what.clone()) {
                self.broken(Promise::Reasons, what);
            }
            return;
        }
        for ReasonCount { reason, .. } in sample.waiting.reasons() {
            match reason {
                Blocked::RetryDelay { .. } => self.note("explained_retry_delay"),
                Blocked::MessageGroup => self.note("explained_message_group"),
                Blocked::KeyLeases { .. } => self.note("explained_key_leases"),
                Blocked::GroupLeases { .. } => self.note("explained_group_leases"),
                Blocked::GroupRate { .. } => self.note("explained_group_rate"),
                Blocked::Suspect => self.note("explained_suspect"),
                _ => {}
            }
        }
    }

    fn find_mistake(
        &self,
        sample: &ReasonSample,
        receive: &PendingReceive,
        since: i64,
    ) -> Option<String> {
        let ReasonSample { group, waiting, deliverable_since } = sample;
        let undelivered = self.count_jobs(group, since, |location, history| {
            self.stored_at.get(location).is_some_and(|at| *at < since)
                && history.is_none_or(|history| history.last.is_none())
                && !self.excused(0, &[&location.broker])
        });
        if waiting.total() < undelivered {
            return Some(format!("{undelivered} jobs wait and {} are explained", waiting.total()));
        }
        let is_overdue =
            deliverable_since.is_some_and(|at| at.max(receive.since) + REPORT_MS < since);
        if is_overdue && !self.was_served(group, since) {
            return Some(format!("{} jobs wait without a reason", waiting.deliverable));
        }
        let mut passing = waiting.total();
        for ReasonCount { count, reason } in waiting.reasons() {
            passing -= count;
            if *count > self.most_jobs_for(reason, passing, receive, since) {
                return Some(format!("{count} jobs are said to wait for {}", reason.label()));
            }
        }
        None
    }

    /// Returns the most jobs to which a reason can have applied from `since` on.
    ///
    /// `passing` jobs are deliverable or have a later reason. They would use up a limit first.
    fn most_jobs_for(
        &self,
        reason: &Blocked,
        passing: u64,
        receive: &PendingReceive,
        since: i64,
    ) -> u64 {
        let group = receive.group;
        let limits = self.plan.limits;
        let reaches =
            |tenant, max| self.most_leases(group, tenant, since) + passing >= u64::from(max);
        let applies = |location: &MessageLocation, history: Option<&MessageHistory>| match *reason {
            Blocked::RetryDelay { .. } => {
                history.and_then(|it| it.last.as_ref()).is_some_and(|last| {
                    let left_ms =
                        self.latest_end(&location.broker, last) - self.lease_time(&location.broker);
                    // A broker that records a likely death keeps the deadline.
                    let may_rest =
                        !last.is_unchanged() || self.may_count_as_death(&location.broker, last);
                    may_rest && self.now + left_ms >= since
                        || self.was_delivered(location, group, since)
                })
            }
            Blocked::MessageGroup => self.may_wait_for_its_group(location, group, since),
            Blocked::KeyLeases { max } => {
                limits.max_key_leases == Some(max)
                    && reaches(Some(tenant_of(&self.bodies[location])), max)
            }
            Blocked::GroupLeases { max } => limits.max_leases == Some(max) && reaches(None, max),
            Blocked::GroupRate { per_s } => {
                limits.max_rate == Some(per_s)
                    && (passing > 0 || self.may_be_limited(location, group, since))
            }
            Blocked::Suspect => self.may_isolate(receive),
            Blocked::FailingWorker => self.failed_jobs.keys().any(|it| self.may_back_off(it)),
            // The free slot leaves one job deliverable.
            Blocked::Slots { .. } => self.slots_of(group) != Slots::Unlimited && passing > 0,
            // These count as deliverable, and must not stay so.
            Blocked::NotReceiving => true,
            // A consumer is connected, and no run gives cause for the other reasons.
            _ => false,
        };
        self.count_jobs(group, since, applies) + self.unconfirmed_messages
    }

    /// Counts the matching jobs among those that a group may not have finished at `since`.
    fn count_jobs(
        &self,
        group: &str,
        since: i64,
        matches: impl Fn(&MessageLocation, Option<&MessageHistory>) -> bool,
    ) -> u64 {
        let mut count = 0;
        for location in self.bodies.keys().filter(|location| location.topic == TOPIC) {
            let history = self.histories.get(&(location.clone(), group.to_owned()));
            let done_at = history.and_then(|it| it.acked_at).or(self.dead_at(location, group));
            if done_at.is_none_or(|at| at >= since) && matches(location, history) {
                count += 1;
            }
        }
        count
    }
}
