//! Tracks a topic's brokers while a group's receives wait for messages on any of them.
//!
//! An empty broker is watched with one request shared by all waiting receives, which pop only from
//! unwatched brokers. A receive that may leave messages behind wakes another one, so no message
//! sits on a broker while a receive waits.
//!
//! A broker that keeps a line of watchers announces a job to one sidecar only. That sidecar then
//! *owes* it a pop, another watch, or the word that no receive is left.

use std::{
    collections::HashMap,
    hash::{BuildHasher, RandomState},
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use parking_lot::Mutex;
use tokio::sync::Notify;
use waybill_protocol::internal::watchers::Rank;

use super::sleepers::{Sleepers, WakeOrder};
use crate::backend::error::BackendError;

/// The pause after the second false alarm in a row; each further one doubles it.
const PAUSE_MIN: Duration = Duration::from_millis(10);
/// Short enough to deliver a message that arrives during the pause within a second.
const PAUSE_MAX: Duration = Duration::from_millis(500);

/// Consumer group, topic and, since lite consumers read different messages, such a client.
type Key = (String, String, Option<String>);

/// One [`Arrivals`] for each consumer group and topic with a waiting receive.
#[derive(Clone, Default)]
pub(crate) struct AllArrivals {
    known: Arc<Mutex<HashMap<Key, Arc<Arrivals>>>>,
    identity: RandomState,
}

#[derive(Default)]
struct Arrivals {
    /// The number of receives and listeners; changed under the lock of [`AllArrivals`].
    users: AtomicUsize,
    receives: AtomicUsize,
    line: Mutex<Line>,
    /// Signals a change of [`Line::rank`].
    reranked: Notify,
    /// Signals that nothing is owed to a broker any more, or that the last receive has left.
    settled: Notify,
    brokers: Mutex<HashMap<String, BrokerState>>,
}

#[derive(Default)]
struct Line {
    sleepers: Sleepers,
    /// The rank for the brokers: the best of the sleepers, or that of a receive about to be one.
    rank: Rank,
    /// The rank for which [`Arrivals::reranked`] was signalled last.
    signalled: Rank,
    /// From the latest notification.
    is_scaled: Option<bool>,
}

impl Arrivals {
    fn wake(&self, count: usize) {
        // The first by rank may be unable to take the job, as a busy worker cannot take a suspect.
        let is_stuck = self.brokers.lock().values().any(|state| state.false_alarms > 1);
        let mut line = self.line.lock();
        let order = match line.is_scaled {
            _ if is_stuck => WakeOrder::Arrival,
            Some(true) => WakeOrder::Scaled,
            Some(false) | None => WakeOrder::Plain,
        };
        line.sleepers.wake(order, count);
    }

    fn update_rank(&self, line: &mut Line) {
        line.rank = line.sleepers.best().unwrap_or(line.rank);
        if std::mem::replace(&mut line.signalled, line.rank) != line.rank {
            self.reranked.notify_waiters();
        }
    }

    fn settle(&self, state: &mut BrokerState) {
        if std::mem::take(&mut state.is_owed) {
            self.settled.notify_waiters();
        }
    }
}

#[derive(Default)]
struct BrokerState {
    /// The broker was empty and has a listener.
    watched: bool,
    /// The broker has announced a job to this sidecar alone, and has heard nothing since.
    is_owed: bool,
    /// Consecutive notifications after which a pop found nothing.
    false_alarms: u32,
    /// The error of the last request, if it failed.
    failure: Option<BackendError>,
}

/// A counted reference to an [`Arrivals`]. Dropping the last one removes the entry.
struct ArrivalsRef {
    all: AllArrivals,
    key: Key,
    arrivals: Arc<Arrivals>,
}

impl ArrivalsRef {
    fn of(all: &AllArrivals, key: Key) -> Self {
        let mut known = all.known.lock();
        let arrivals = Arc::clone(known.entry(key.clone()).or_default());
        arrivals.users.fetch_add(1, Ordering::Relaxed);
        Self { all: all.clone(), key, arrivals }
    }
}

impl Drop for ArrivalsRef {
    fn drop(&mut self) {
        let mut known = self.all.known.lock();
        if self.arrivals.users.fetch_sub(1, Ordering::Relaxed) == 1 {
            known.remove(&self.key);
        }
    }
}

/// A receive that may wait.
pub(crate) struct Receiver(ArrivalsRef);

/// The place of a receive that waits for an announcement.
pub(crate) struct Sleep<'a> {
    arrivals: &'a Arrivals,
    number: u64,
    signal: Arc<Notify>,
}

/// A wake-up from a broker that wakes no other sidecar for that job.
pub(crate) struct OwedWakeup {
    share: ArrivalsRef,
    broker: String,
}

/// The exclusive right to watch one broker. Dropping it wakes a receive.
pub(crate) struct Listener {
    share: ArrivalsRef,
    broker: String,
    /// The delay before the first request.
    pub(crate) pause: Duration,
}

impl AllArrivals {
    /// Returns the number that stands for this sidecar in the brokers' lines.
    pub(crate) fn watcher(&self) -> u64 {
        self.identity.hash_one(0_u8)
    }

    /// Registers a receive.
    pub(crate) fn receive(&self, group: &str, topic: &str, lite_client: Option<&str>) -> Receiver {
        let key = (group.to_owned(), topic.to_owned(), lite_client.map(str::to_owned));
        let share = ArrivalsRef::of(self, key);
        share.arrivals.receives.fetch_add(1, Ordering::SeqCst);
        Receiver(share)
    }
}

impl Receiver {
    /// States the rank for the watches that begin before this receive sleeps.
    pub(crate) fn announce(&self, rank: Rank) {
        let mut line = self.0.arrivals.line.lock();
        line.rank = line.sleepers.best().unwrap_or(rank);
    }

    /// Joins the receives of which one is woken when a broker may have messages.
    pub(crate) fn sleep(&self, rank: Rank) -> Sleep<'_> {
        let arrivals = &*self.0.arrivals;
        let signal = Arc::new(Notify::new());
        let mut line = arrivals.line.lock();
        let number = line.sleepers.add(rank, Arc::clone(&signal));
        arrivals.update_rank(&mut line);
        Sleep { arrivals, number, signal }
    }

    /// Returns the first unwatched broker, starting at index `first`.
    pub(crate) fn next<'a>(&self, brokers: &'a [String], first: usize) -> Option<&'a String> {
        let known = self.0.arrivals.brokers.lock();
        let (before, from) =
            brokers.split_at_checked(first % brokers.len().max(1)).unwrap_or_default();
        from.iter().chain(before).find(|name| !known.get(*name).is_some_and(|state| state.watched))
    }

    /// Returns whether the last request to `broker` failed.
    pub(crate) fn has_failed(&self, broker: &str) -> bool {
        self.0.arrivals.brokers.lock().get(broker).is_some_and(|state| state.failure.is_some())
    }

    /// Returns an error if all of `brokers` have failed.
    pub(crate) fn failure(&self, brokers: &[String]) -> Option<BackendError> {
        let known = self.0.arrivals.brokers.lock();
        let mut failure = None;
        for name in brokers {
            failure = Some(known.get(name)?.failure.clone()?);
        }
        failure
    }

    /// Records that `broker` delivered messages and has about `rest` more.
    ///
    /// Wakes enough receives to fetch them, `each` at a time. Returns a listener if the caller must
    /// start watching the broker.
    pub(crate) fn found(&self, broker: &str, rest: u64, each: u64) -> Option<Listener> {
        let others = self.0.arrivals.receives.load(Ordering::SeqCst).saturating_sub(1);
        if let Some(state) = self.0.arrivals.brokers.lock().get_mut(broker) {
            state.false_alarms = 0;
            self.0.arrivals.settle(state);
        }
        if rest == 0 && others > 0 {
            return self.listen(broker, Duration::ZERO);
        }
        // One more is woken when this receive ends.
        let enough = rest.div_ceil(each.max(1)).saturating_sub(1);
        self.0.arrivals.wake(others.min(usize::try_from(enough).unwrap_or(usize::MAX)));
        None
    }

    /// Records that `broker` was empty. Returns a listener unless it already has one.
    pub(crate) fn nothing(&self, broker: &str) -> Option<Listener> {
        let pause = {
            let mut known = self.0.arrivals.brokers.lock();
            let state = known.entry(broker.to_owned()).or_default();
            state.failure = None;
            pause(state.false_alarms)
        };
        self.listen(broker, pause)
    }

    /// Records that a request to `broker` failed. Returns a listener that retries after `pause`.
    pub(crate) fn failed(
        &self,
        broker: &str,
        failure: BackendError,
        pause: Duration,
    ) -> Option<Listener> {
        self.0.arrivals.brokers.lock().entry(broker.to_owned()).or_default().failure =
            Some(failure);
        self.listen(broker, pause)
    }

    fn listen(&self, broker: &str, pause: Duration) -> Option<Listener> {
        {
            let mut known = self.0.arrivals.brokers.lock();
            let state = known.entry(broker.to_owned()).or_default();
            if std::mem::replace(&mut state.watched, true) {
                return None;
            }
            self.0.arrivals.settle(state);
        }
        let share = ArrivalsRef::of(&self.0.all, self.0.key.clone());
        Some(Listener { share, broker: broker.to_owned(), pause })
    }
}

impl Drop for Receiver {
    fn drop(&mut self) {
        let arrivals = &self.0.arrivals;
        if arrivals.receives.fetch_sub(1, Ordering::SeqCst) == 1 {
            arrivals.settled.notify_waiters();
            return;
        }
        // This receive may have consumed a wakeup.
        let may_have_messages = arrivals.brokers.lock().values().any(|state| !state.watched);
        if may_have_messages {
            arrivals.wake(1);
        }
    }
}

impl Sleep<'_> {
    /// Resolves when it is this receive's turn. Cancellation safe.
    pub(crate) async fn woken(&self) {
        self.signal.notified().await;
    }

    pub(crate) fn rerank(&self, rank: Rank) {
        let mut line = self.arrivals.line.lock();
        line.sleepers.rerank(self.number, rank);
        self.arrivals.update_rank(&mut line);
    }
}

impl Drop for Sleep<'_> {
    fn drop(&mut self) {
        self.arrivals.line.lock().sleepers.remove(self.number);
    }
}

impl OwedWakeup {
    /// Returns the consumer group, topic and broker.
    pub(crate) fn about(&self) -> (&str, &str, &str) {
        (&self.share.key.0, &self.share.key.1, &self.broker)
    }

    /// Waits for the receives. Returns whether all have left without a word to the broker.
    pub(crate) async fn is_unused(&self) -> bool {
        let arrivals = &self.share.arrivals;
        loop {
            let settled = arrivals.settled.notified();
            let is_deserted = arrivals.receives.load(Ordering::SeqCst) == 0;
            match arrivals.brokers.lock().get_mut(&self.broker) {
                Some(state) if is_deserted => return std::mem::take(&mut state.is_owed),
                Some(state) if state.is_owed => {}
                _ => return false,
            }
            settled.await;
        }
    }
}

impl Listener {
    /// Returns the consumer group, topic and broker.
    pub(crate) fn about(&self) -> (&str, &str, &str) {
        (&self.share.key.0, &self.share.key.1, &self.broker)
    }

    /// Returns the client whose lite topics are watched, if any.
    pub(crate) fn lite_client(&self) -> Option<&str> {
        self.share.key.2.as_deref()
    }

    /// Returns whether any receive is waiting.
    pub(crate) fn is_wanted(&self) -> bool {
        self.share.arrivals.receives.load(Ordering::SeqCst) > 0
    }

    /// Records whether the group is scaled, so that its busiest workers go first.
    pub(crate) fn record_order(&self, is_scaled: bool) {
        self.share.arrivals.line.lock().is_scaled = Some(is_scaled);
    }

    /// Returns the rank of the best receive.
    pub(crate) fn rank(&self) -> Rank {
        self.share.arrivals.line.lock().rank
    }

    /// Waits until the best receive has another place in the broker's line than `stated` gives it.
    pub(crate) async fn other_rank(&self, stated: Rank) -> Rank {
        let arrivals = &self.share.arrivals;
        loop {
            let reranked = arrivals.reranked.notified();
            let rank = self.rank();
            let is_same = match arrivals.line.lock().is_scaled {
                Some(is_scaled) => rank.in_group(is_scaled) == stated.in_group(is_scaled),
                None => rank == stated,
            };
            if !is_same {
                return rank;
            }
            reranked.await;
        }
    }

    /// Ends the watch, after the broker has announced messages to this sidecar alone.
    pub(crate) fn into_wakeup(self) -> OwedWakeup {
        if let Some(state) = self.share.arrivals.brokers.lock().get_mut(&self.broker) {
            state.is_owed = true;
        }
        let share = ArrivalsRef::of(&self.share.all, self.share.key.clone());
        OwedWakeup { share, broker: self.broker.clone() }
    }

    /// Records the result of a request to the broker.
    pub(crate) fn record_response(&self, failure: Option<BackendError>) {
        if let Some(state) = self.share.arrivals.brokers.lock().get_mut(&self.broker) {
            state.failure = failure;
        }
    }

    /// Records that the broker has messages. `at_once` means it had them when the request arrived.
    pub(crate) fn record_notification(&self, at_once: bool) {
        if let Some(state) = self.share.arrivals.brokers.lock().get_mut(&self.broker) {
            state.false_alarms = if at_once { state.false_alarms.saturating_add(1) } else { 0 };
        }
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        let arrivals = &self.share.arrivals;
        if let Some(state) = arrivals.brokers.lock().get_mut(&self.broker) {
            state.watched = false;
        }
        // A receive that saw this broker as watched is already counted, and is waiting or about to.
        if self.is_wanted() {
            arrivals.wake(1);
        }
    }
}

fn pause(false_alarms: u32) -> Duration {
    match false_alarms.checked_sub(2) {
        None => Duration::ZERO,
        Some(doublings) => PAUSE_MIN.saturating_mul(1 << doublings.min(8)).min(PAUSE_MAX),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_idle_broker_is_watched_once_and_departed_waiters_are_forgotten() {
        let all = AllArrivals::default();
        let brokers = ["a".to_owned(), "b".to_owned()];
        let (one, two) = (all.receive("g", "t", None), all.receive("g", "t", None));
        assert_eq!(one.next(&brokers, 3).map(String::as_str), Some("b"));
        let listener = one.nothing("b").expect("nobody listens yet");
        assert!(two.nothing("b").is_none());
        assert_eq!(two.next(&brokers, 3).map(String::as_str), Some("a"));
        let other = two.nothing("a").expect("nobody listens yet");
        assert_eq!(one.next(&brokers, 0), None);
        drop(listener);
        assert_eq!(one.next(&brokers, 0).map(String::as_str), Some("b"));
        drop((one, two));
        assert_eq!(all.known.lock().len(), 1, "somebody listens to a still");
        drop(other);
        assert_eq!(all.known.lock().len(), 0);
    }

    #[test]
    fn false_alarms_are_followed_by_pauses() {
        let pauses: Vec<u128> =
            [0, 1, 2, 3, 4, 7, 8, u32::MAX].into_iter().map(|n| pause(n).as_millis()).collect();
        assert_eq!(pauses, [0, 0, 10, 20, 40, 320, 500, 500]);
    }
}
