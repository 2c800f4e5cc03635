//! Lets the pops of a group wait for their turn, first come, first served.
//!
//! Brokers do not talk to each other, so a sidecar carries the news that a full group has a free
//! lease. It ends its turn with a watch, which each broker answers only when it has fewer leases.
//! The sidecar then ends the turn again, and the next one begins.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use waybill_protocol::internal::turns::{EndedLeases, LeaseWatch};
use waybill_protocol::remoting::turns::{GroupLimits, TurnEnd, TurnGrant, TurnRequest};

use super::Limiter;
use super::turnstile::{PAUSE_MS_MAX, Turnstile};
use crate::core::receive::Receiver;
use crate::core::state::watchers::rota::PATIENCE_MS;
use crate::error::BrokerError;
use crate::limits;

/// The longest wait for a turn.
const WAIT_MS_MAX: i64 = 30_000;
/// The interval at which a watch looks for leases that have ended without a request.
const RECOUNT_MS: i64 = 125;

#[derive(Debug)]
pub(in crate::core::receive) struct PopQueue {
    /// Locked by the request that is first in line.
    line: tokio::sync::Mutex<()>,
    turnstile: Mutex<Turnstile>,
    changed: Notify,
    /// The number of the latest watch, which replaces all earlier ones.
    watches: AtomicU64,
}

impl PopQueue {
    pub(super) fn new(now_ms: i64) -> Self {
        let turnstile = Mutex::new(Turnstile::new(now_ms));
        Self {
            line: tokio::sync::Mutex::default(),
            turnstile,
            changed: Notify::new(),
            watches: AtomicU64::new(0),
        }
    }

    /// Lets the first request in line try again.
    pub(super) fn wake(&self) {
        self.changed.notify_one();
    }

    fn leave(&self, now_ms: i64, end: &TurnEnd, is_watched: bool) {
        self.turnstile.lock().leave(now_ms, end, is_watched);
        self.wake();
    }

    /// Returns the time from which a rate allows the next turn.
    pub(super) fn credit_ms(&self) -> i64 {
        self.turnstile.lock().throttle.next_ms()
    }
}

impl Receiver {
    /// Waits for a turn to pop. `attempt` identifies a receive that its client may repeat.
    ///
    /// # Errors
    /// [`BrokerError::PollingTimeout`], [`BrokerError::PollingFull`], or the group is missing.
    pub(crate) async fn take_turn(
        &self,
        request: &TurnRequest,
        attempt: Option<u64>,
        gone: &CancellationToken,
    ) -> Result<TurnGrant, BrokerError> {
        let group = self.state.group(&request.group)?.id;
        let limiter = self.limiter(group);
        let _waiting = self.count_waiting_request()?;
        let wanted = request.messages.min(limits::POP_MAX_MESSAGES as u32);
        let wait = millis(request.wait_ms.min(WAIT_MS_MAX));
        let _in_line = limiter.turns.turnstile.lock().join(self.state.now(), &request.topic);
        let _urgent = self.urgency(&limiter, group, &request.topic, attempt);
        let entering = async {
            let _first = limiter.turns.line.lock().await;
            loop {
                // The limits were removed, so the open turns of this line will never end.
                if !self.limits.find(group).is_some_and(|it| Arc::ptr_eq(&it, &limiter)) {
                    return Err(BrokerError::PollingTimeout);
                }
                let limits = GroupLimits::of(&self.state.group(&request.group)?.config.attributes);
                let now = self.state.now();
                let credit_ms = limiter.memory.lock().rates.group_credit_ms();
                let entered = if credit_ms > now {
                    Err(credit_ms)
                } else {
                    limiter.turns.turnstile.lock().enter(now, wanted, attempt, &limits)
                };
                match entered {
                    Ok(grant) => {
                        let known = limiter.memory.lock().peers.recent(now);
                        return Ok(TurnGrant { known, ..grant });
                    }
                    Err(at_ms) => {
                        _ = timeout(millis(at_ms - now), limiter.turns.changed.notified()).await
                    }
                }
            }
        };
        tokio::select! {
            biased;
            () = gone.cancelled() => Err(BrokerError::PollingTimeout),
            entered = entering => entered,
            () = sleep(wait) => {
                // The receive asks again, and its topic must count as waiting meanwhile.
                limiter.turns.turnstile.lock().join(self.state.now(), &request.topic);
                Err(BrokerError::PollingTimeout)
            }
            () = self.stop.cancelled() => Err(BrokerError::Stopping),
        }
    }

    /// Keeps turns going in a full group, for as long as the result exists.
    ///
    /// A repeated receive fetches leases that it has already. The first receive on a topic makes
    /// the brokers count and offer that topic's jobs.
    fn urgency(
        &self,
        limiter: &Limiter,
        group: u32,
        topic: &str,
        attempt: Option<u64>,
    ) -> Option<Arc<()>> {
        let topic = self.state.catalog.topic(topic);
        let is_first = topic.is_some_and(|it| self.state.find_group_topic(group, it.id).is_none());
        let turnstile = limiter.turns.turnstile.lock();
        let urgent =
            (is_first || turnstile.is_repeated(attempt)).then(|| Arc::clone(&turnstile.urgent));
        urgent.inspect(|_| limiter.turns.wake())
    }

    /// Ends a turn, which any broker may have given. With a `watch`, returns only when that ends.
    ///
    /// # Errors
    /// [`BrokerError::GroupNotFound`].
    pub(crate) async fn end_turn(
        &self,
        end: &TurnEnd,
        ended: Vec<EndedLeases>,
        watch: Option<LeaseWatch>,
        gone: &CancellationToken,
    ) -> Result<(), BrokerError> {
        let group = self.state.group(&end.group)?;
        let limiter = self.limiter(group.id);
        let limits = GroupLimits::of(&group.config.attributes);
        {
            let mut memory = limiter.memory.lock();
            memory.learn(self.state.now(), end.known.iter().zip(ended), &limits);
            memory.peers.close(end.claim);
            limiter.waiters.counts.lock().update(memory.peers.rows());
        }
        limiter.turns.leave(self.state.now(), end, watch.is_some());
        self.hold_wakeups(&limiter, next_turn_ms(end, watch, &limits));
        let Some(watch) = watch else { return Ok(()) };
        let number = limiter.turns.watches.fetch_add(1, Ordering::SeqCst) + 1;
        tokio::select! {
            biased;
            () = gone.cancelled() => {}
            () = self.stop.cancelled() => {}
            () = self.watch_leases(&limiter, &end.group, watch, number) => {}
            () = sleep(millis(watch.wait_ms.min(WAIT_MS_MAX))) => {}
        }
        limiter.turns.leave(self.state.now(), end, false);
        if limiter.turns.watches.load(Ordering::SeqCst) == number {
            self.hold_wakeups(&limiter, PATIENCE_MS);
        }
        Ok(())
    }

    /// Keeps a woken sidecar from counting as dead while it waits for its turn.
    fn hold_wakeups(&self, limiter: &Limiter, wait_ms: i64) {
        let topics = Arc::clone(&limiter.waiters.topics.lock());
        for group_topic in topics.iter() {
            group_topic.waiters.watchers.hold(self.state.now(), wait_ms);
        }
    }

    /// Waits until the group has fewer leases here, another limit, or a later watch.
    async fn watch_leases(&self, limiter: &Limiter, group: &str, watch: LeaseWatch, number: u64) {
        limiter.waiters.changed.notify_waiters();
        loop {
            let changed = limiter.waiters.changed.notified();
            let Some(group) = self.state.catalog.group(group) else { return };
            let topics = Arc::clone(&limiter.waiters.topics.lock());
            if limiter.turns.watches.load(Ordering::SeqCst) != number
                || GroupLimits::of(&group.config.attributes).max_leases != watch.max_leases
                || self.state.leases_of(&topics) < watch.leases
            {
                return;
            }
            _ = timeout(millis(RECOUNT_MS), changed).await;
        }
    }
}

/// Returns the time for which a limit may keep the next turn from beginning after this one.
fn next_turn_ms(end: &TurnEnd, watch: Option<LeaseWatch>, limits: &GroupLimits) -> i64 {
    match (watch, limits.max_rate) {
        (Some(watch), _) => watch.wait_ms.clamp(0, WAIT_MS_MAX),
        (None, Some(per_s)) if end.delivered > 0 => 1_000 / i64::from(per_s.max(1)),
        (None, _) if end.is_limited && end.delivered == 0 => PAUSE_MS_MAX,
        (None, _) => 0,
    }
}

fn millis(ms: i64) -> Duration {
    Duration::from_millis(ms.max(1).unsigned_abs())
}
