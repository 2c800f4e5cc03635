//! Checks the guarantees that have a time limit.

use waybill_protocol::internal::EXTRA_WAIT_MS_MAX;

use super::client::ClientDelivery;
use super::lease::{Delivery, Nack};
use super::{Audit, MessageLocation, Promise};
use crate::plan::RETRY_DELAY_MAX_MS;

/// The interval between calls of [`Audit::check_time_limits`].
pub const TICK_MS: i64 = 200;
/// Added to a fault's own window, this gives sends at most 15 s to work again.
const SEND_MARGIN_MS: i64 = 5_000;
/// A heartbeat that takes longer has waited for more than its own connection.
const HEARTBEAT_MS: i64 = 100;
const DEAD_LETTER_MS: i64 = 2_000;
const DELIVERY_MS: i64 = 1_000;
/// The time for which a consumer stays reserved for a suspect that it could not take.
const RESERVED_MS: i64 = 2_000;
/// The longest pause between a sidecar's tries to pass on a nack, plus the time for one.
const NACK_RETRY_MS: i64 = 6_000;
/// The request timeout that is added to a poll, plus the pause before the next.
const POLL_RETRY_MS: i64 = 3_000;

/// The different jobs that a consumer must fail before a broker makes it back off.
const FAILED_JOBS_MIN: usize = 5;

/// A receive that has not returned.
#[derive(Debug)]
pub(super) struct PendingReceive {
    pub(super) group: &'static str,
    pub(super) sidecar: String,
    pub(super) since: i64,
    /// The true time at which its first pop reached a broker.
    pub(super) first_pop_at: Option<i64>,
}

impl Audit {
    /// Checks that a fault explains the failure of a send that began at `since`.
    pub fn send_failed(&mut self, name: &str, since: i64) {
        if !self.anything_failed(since - SEND_MARGIN_MS) && self.slow_until < since {
            let what = format!("the send of {name} failed although all brokers can be reached");
            self.broken(Promise::Connections, what);
        }
    }

    /// Checks a heartbeat that began at `since`. The state of the brokers is no excuse.
    pub fn heartbeat_ended(&mut self, client: &str, sidecar: &str, since: i64) {
        let took = self.now - since;
        if took > HEARTBEAT_MS && !self.excused(since, &[client, sidecar]) {
            self.broken(Promise::Connections, format!("a heartbeat of {client} took {took} ms"));
        }
    }

    /// Records that a disk is slow for the next `for_ms`. This excuses lateness and nothing else.
    pub fn disk_is_slow(&mut self, for_ms: i64) {
        self.note("slow_disks");
        self.slow_until = self.now + for_ms;
    }

    /// Whether a disk has been slow at any time from `since` on.
    #[must_use]
    pub fn disk_was_slow(&self, since: i64) -> bool {
        self.slow_until >= since
    }

    /// Records that the network dropped a long poll from a connection that may live on.
    ///
    /// TCP never does that, so a sidecar notices only when the poll times out.
    pub fn poll_lost(&mut self, poll_ms: i64) {
        // The timeout is longer if the broker's last response has reported a slow disk.
        let extra_ms = if self.disk_was_slow(0) { i64::from(EXTRA_WAIT_MS_MAX) } else { 0 };
        let retry_at = self.now + poll_ms + extra_ms + POLL_RETRY_MS;
        self.lost_poll_until = self.lost_poll_until.max(retry_at);
    }

    /// Records that a consumer waits for messages.
    pub fn receive_began(&mut self, client: &str, group: &'static str, sidecar: &str) {
        if !self.is_draining(sidecar) {
            let receive = PendingReceive {
                group,
                sidecar: sidecar.to_owned(),
                since: self.now,
                first_pop_at: None,
            };
            self.receives.insert(client.to_owned(), receive);
        }
    }

    /// Records that a consumer no longer waits.
    pub fn receive_ended(&mut self, client: &str) {
        self.receives.remove(client);
    }

    /// Records that a push consumer is about to nack.
    pub fn fails(&mut self, client: &str, delivery: &ClientDelivery) {
        self.failed_jobs.entry(client.to_owned()).or_default().insert(delivery.location.clone());
    }

    /// Whether a client has failed enough jobs of one broker to back off.
    pub(super) fn may_back_off(&self, client: &str) -> bool {
        let jobs = || self.failed_jobs.get(client).into_iter().flatten();
        jobs().any(|job| jobs().filter(|it| it.broker == job.broker).count() >= FAILED_JOBS_MIN)
    }

    /// Records a sidecar's response to a push consumer's nack.
    pub fn nacked(&mut self, sidecar: &str, delivery: &ClientDelivery, delay: i64, ok: bool) {
        // With Apache's handles, a lost response leaves the sidecar unable to change the lease.
        if self.plan.moving {
            return;
        }
        self.note(if ok { "nacks" } else { "failed_nacks" });
        if ok {
            self.settled(sidecar, delivery);
        }
        let nack = Nack {
            due: self.now + if delay == 0 { RETRY_DELAY_MAX_MS } else { delay },
            pending: (!ok).then(|| (sidecar.to_owned(), self.now)),
        };
        if let Some(last) = &mut self.history(&delivery.location, &delivery.group).last
            && last.pop_time == delivery.handle.pop_time
        {
            last.nack = Some(nack);
        }
    }

    /// Reports the first overdue event. The auditor must know the dead letters and lease times.
    pub fn check_time_limits(&mut self) {
        self.end_spans();
        let overdue = self.open_deliveries().find_map(|(location, group, delivery)| {
            let (promise, what) = if self.is_nack_overdue(&location.broker, delivery) {
                (Promise::Handles, "is still invisible after the delay of its nack")
            } else if self.is_dead_letter_overdue(location, delivery)
                && !self.may_be_spared(&location.broker, group, delivery)
            {
                (Promise::DeadLetters, "is no dead letter two seconds after its last attempt")
            } else {
                return None;
            };
            Some((promise, format!("{location} for {group} {what}")))
        });
        let overdue = overdue.or_else(|| self.overdue_report());
        if let Some((promise, what)) = overdue.or_else(|| self.overdue_delivery())
            && self.reported_overdue.insert(what.clone())
        {
            self.broken(promise, what);
        }
    }

    fn is_nack_overdue(&self, broker: &str, delivery: &Delivery) -> bool {
        let Some(nack) = &delivery.nack else { return false };
        let may_be_pending = nack.pending.as_ref().is_some_and(|(sidecar, since)| {
            let calm_since = self.now - NACK_RETRY_MS;
            self.excused(*since, &[sidecar])
                || self.excused(calm_since, &[sidecar, broker])
                || self.slow_until.max(*since) >= calm_since
        });
        let lease_time = self.lease_time(broker);
        self.now > nack.due
            && !may_be_pending
            && !self.excused(self.now, &[broker])
            && delivery.earliest_end() > lease_time + DELIVERY_MS
            && !self.may_be_released(broker, delivery, lease_time)
    }

    fn is_dead_letter_overdue(&self, location: &MessageLocation, delivery: &Delivery) -> bool {
        if delivery.attempt < self.plan.attempts || delivery.suspended {
            return false;
        }
        let (broker, since) = (&location.broker, self.now - DEAD_LETTER_MS);
        let end = self.latest_end(broker, delivery);
        // The death of a holder counts as an attempt only for the message that caused it.
        let counts = self.bodies.get(location) == self.plan.culprit.as_ref()
            || !self.may_count_as_death(broker, delivery);
        counts
            && self.lease_time(broker) - end > DEAD_LETTER_MS - TICK_MS
            && !self.excused(since, &[broker])
            && self.slow_until < since
    }

    /// Returns the true time from which a wait is too long, unless a fault excuses every wait.
    pub(super) fn overdue_since(&self) -> Option<i64> {
        // The time in the simulated network and disk comes on top: a round trip to each broker.
        let brokers = i64::try_from(self.plan.brokers).unwrap_or(1);
        // With limits, priorities or fair shares, a look at all brokers precedes each pop.
        let trips = if self.plan.chooses() { 2 * brokers + 2 } else { brokers };
        let since = self.now - DELIVERY_MS - 2 * trips * self.plan.delay_ms - self.plan.sync_ms;
        let is_excused =
            self.slow_until.max(self.lost_poll_until) >= since || self.anything_failed(since);
        (!is_excused).then_some(since)
    }

    /// Returns the consumers that have waited with a free slot from `since` on.
    pub(super) fn free_consumers(
        &self,
        since: i64,
    ) -> impl Iterator<Item = (&String, &PendingReceive)> {
        self.receives.iter().filter(move |(client, receive)| {
            receive.since < since
                && !self.may_be_full(client, receive, since)
                && !self.may_back_off(client)
                && !self.may_spare(client, receive.group, since)
        })
    }

    /// Describes a message that has been available for too long while a consumer waited.
    fn overdue_delivery(&self) -> Option<(Promise, String)> {
        let since = self.overdue_since()?;
        self.free_consumers(since).find_map(|(client, receive)| {
            let (location, _) = self.stored_at.iter().find(|(location, stored_at)| {
                self.was_available(location, receive.group, **stored_at, since)
                    && !self.may_be_limited(location, receive.group, since)
            })?;
            let what = format!("{location} has been available for a second while {client} waits");
            (!self.may_isolate(receive)).then_some((Promise::Latency, what))
        })
    }

    /// Whether a message has certainly been available to a group from the true time `since` on.
    fn was_available(
        &self,
        location: &MessageLocation,
        group: &str,
        stored_at: i64,
        since: i64,
    ) -> bool {
        let history = self.histories.get(&(location.clone(), group.to_owned()));
        if history.is_some_and(|history| history.is_done()) || self.is_dead(location, group) {
            return false;
        }
        let visible_at = match history.and_then(|history| history.last.as_ref()) {
            Some(last) => {
                self.now + self.latest_end(&location.broker, last)
                    - self.lease_time(&location.broker)
            }
            None => stored_at,
        };
        visible_at < since
            // A broker that failed may have leased the message without responding.
            && !self.excused(stored_at, &[&location.broker])
            && !self.may_wait_for_its_group(location, group, since)
    }

    /// Whether the group may have had suspects during a receive. Their isolation delays messages.
    pub(super) fn may_isolate(&self, receive: &PendingReceive) -> bool {
        self.histories.iter().any(|((location, group), history)| {
            let died = |last| self.may_count_as_death(&location.broker, last);
            let done_at = history.acked_at.or(self.dead_at(location, group));
            group == receive.group
                && done_at
                    .is_none_or(|done_at| done_at + RESERVED_MS + DELIVERY_MS >= receive.since)
                && (history.suspect || history.last.as_ref().is_some_and(died))
        })
    }
}
