//! Checks that outages and clean stops cost no job, and knows the grace that leases get.

use super::client::ClientDelivery;
use super::lease::Delivery;
use super::requests::Target;
use super::{Audit, MessageLocation, Promise};
use crate::plan::{GROUPS, Scenario};

/// The time by which a broker may date the start of an outage too early.
const UNNOTICED_MS: i64 = 24_000;
/// The longest grace period from the end of an outage.
pub(super) const GRACE_MS: i64 = 31_000;
/// The time that a consumer has to reconnect, besides three quarters of its outage.
const RESUME_MS: i64 = 10_000;
const PAUSE_MAX_MS: i64 = 144_000;

impl Audit {
    /// Records that a consumer has stopped cleanly.
    pub fn stopped(&mut self, client: &str) {
        self.note("clean_stops");
        self.stops.push(self.now);
        self.receive_ended(client);
        self.active.retain(|_, active| active.client != client);
    }

    /// Records that a consumer has done a job, and is about to say so.
    pub fn finished(&mut self, delivery: &ClientDelivery) {
        if self.excused(self.now, &[&delivery.location.broker]) {
            self.note("finished_in_outage");
        }
        let now = self.now;
        self.history(&delivery.location, &delivery.group).finished_at = Some(now);
    }

    /// Whether the group's jobs never fail, so that only Waybill can make them run again.
    pub(super) fn never_fails(&self, group: &str) -> bool {
        self.plan.scenario == Scenario::Outages && group == GROUPS[0]
    }

    /// Checks the delivery of a job that never fails.
    pub(super) fn check_spared(&mut self, location: &MessageLocation, group: &str, attempt: i32) {
        if !self.never_fails(group) {
            return;
        }
        if attempt > 1 {
            let what = format!("{location} never failed, but is at attempt {attempt}");
            self.broken(Promise::Outages, what);
        }
        // A consumer that stops at this very moment may take its ack with it.
        let (finished_at, stops) = (self.history(location, group).finished_at, &self.stops);
        if finished_at.is_some_and(|at| !stops.iter().any(|stop| (at..=at + 10).contains(stop))) {
            self.broken(Promise::Outages, format!("{location} was finished, but runs again"));
        }
    }

    /// Returns the latest deadline that a lease may have, with the time that outages give back.
    pub(super) fn latest_end(&self, broker: &str, delivery: &Delivery) -> i64 {
        let ahead = self.lease_time(broker) - self.now;
        let mut end = delivery.latest_end();
        for fault in self.fault_windows.iter().filter(|it| it.until >= delivery.alive) {
            let was_live = end >= fault.since + ahead - UNNOTICED_MS;
            let hits_sidecar = fault.hit.iter().any(|name| name.starts_with("sidecar"));
            if fault.affects(delivery.alive, &[broker]) || (was_live && hits_sidecar) {
                let shifted =
                    end.saturating_add(fault.until - fault.since).saturating_add(UNNOTICED_MS);
                end = shifted.max(fault.until.saturating_add(ahead + GRACE_MS));
            }
        }
        end
    }

    /// Returns the longest pause of a client before it reconnects, as a broker sees it.
    pub(crate) fn pause_ms(&self, outage_ms: i64) -> i64 {
        ((outage_ms + self.skipped_ms()) * 3 / 4).min(PAUSE_MAX_MS)
    }

    /// Whether a push consumer's return may have withdrawn the dead letter that was found `at`.
    pub(super) fn may_be_withdrawn(&self, group: &str, at: i64) -> bool {
        group == GROUPS[0] && self.may_be_cut_off(at)
    }

    fn may_be_cut_off(&self, at: i64) -> bool {
        let cut_at = at - self.plan.gone_after_ms;
        self.fault_windows.iter().any(|it| it.since <= at && it.until >= cut_at)
    }

    /// Records a lease that was changed after its dead letter, which a return has thus withdrawn.
    ///
    /// A simple consumer gets its job back only with such a change.
    pub(super) fn lease_went_on(&mut self, target: &Target, asked_at: i64, deadline: i64) {
        let Target { location, group, pop_time } = target;
        if let Some(at) = self.dead_at(location, group)
            && at < asked_at
            && self.may_be_cut_off(at)
            && deadline > self.lease_time(&location.broker)
        {
            self.note("withdrawn_dead_letters");
            self.dead.remove(&(group.clone(), self.bodies[location].clone()));
            let holder =
                self.history(location, group).last.as_ref().and_then(|it| it.holder.clone());
            self.lease_began(location, group, *pop_time, holder.as_deref());
        }
    }

    /// Whether a consumer may have left a job at `since` to a holder that a fault has cut off.
    pub(super) fn may_spare(&self, client: &str, group: &str, since: i64) -> bool {
        let Some(end) = self.fault_windows.iter().map(|it| it.until).max() else { return false };
        self.histories.iter().any(|((location, its_group), history)| {
            // The fault may have swallowed an ack that was not confirmed.
            let Some(delivery) = history.last.as_ref().filter(|_| history.acked_at.is_none())
            else {
                return false;
            };
            its_group == group
                // An ordered job's dead letter can go back only while no later job has begun.
                && (self.plan.message_groups > 0 || !self.is_dead(location, group))
                && delivery.alive <= end
                && since <= end + self.pause_ms(end - delivery.alive) + RESUME_MS
                && delivery.holder.as_deref() != Some(client)
                && self.may_count_as_death(&location.broker, delivery)
        })
    }

    /// Whether a broker's crash may have kept a delivery from counting: nobody had changed it.
    pub(super) fn may_be_spared(&self, broker: &str, group: &str, delivery: &Delivery) -> bool {
        group != GROUPS[1] && delivery.is_unchanged() && self.excused(delivery.alive, &[broker])
    }
}
