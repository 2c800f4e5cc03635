//! The waiting polls of consumers that have slots. The one with the fewest leases is woken first.
//!
//! A poll is in line only while it sleeps. A wake-up that falls between its check of the ledger and
//! its sleep shows in a counter, and makes it check again.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::Mutex;
use tokio::sync::Notify;

#[derive(Debug, Default)]
struct State {
    /// Leases and wakeup of each poll, by holder and id.
    polls: BTreeMap<(u32, u64), (usize, Arc<Notify>)>,
    /// Leases, id and holder of the sleeping polls.
    asleep: BTreeSet<(usize, u64, u32)>,
    next_id: u64,
    wakes: u64,
}

/// The ranked polls of one consumer group on one topic.
#[derive(Debug, Default)]
pub(crate) struct Line {
    /// The number of polls, which spares the lock while there are none.
    len: AtomicUsize,
    state: Mutex<State>,
}

impl Line {
    /// Adds a poll whose holder has `leases`. It must check the ledger before it sleeps.
    pub(crate) fn join(self: &Arc<Self>, holder: u32, leases: usize) -> RankedPoll {
        let (wakeup, mut state) = (Arc::new(Notify::new()), self.state.lock());
        state.next_id += 1;
        let key = (holder, state.next_id);
        state.polls.insert(key, (leases, Arc::clone(&wakeup)));
        self.len.store(state.polls.len(), Ordering::SeqCst);
        RankedPoll { line: Arc::clone(self), key, wakeup, seen_wakes: state.wakes }
    }

    /// Returns a holder's leases, if it has a poll here.
    pub(crate) fn leases_of(&self, holder: u32) -> Option<usize> {
        let state = self.state.lock();
        let (_, (leases, _)) = state.polls.range((holder, 0)..=(holder, u64::MAX)).next()?;
        Some(*leases)
    }

    /// Returns whether the holder of any poll here has fewer than `leases`.
    pub(crate) fn has_fewer_than(&self, leases: usize) -> bool {
        self.state.lock().polls.values().any(|(other, _)| *other < leases)
    }

    /// Wakes up to `count` polls.
    pub(in crate::core) fn wake(&self, count: usize) {
        if self.len.load(Ordering::SeqCst) == 0 {
            return;
        }
        let state = &mut *self.state.lock();
        state.wakes += 1;
        for (_, id, holder) in std::iter::from_fn(|| state.asleep.pop_first()).take(count) {
            if let Some((_, wakeup)) = state.polls.get(&(holder, id)) {
                wakeup.notify_one();
            }
        }
    }

    /// Records that a holder has gained or finished leases since its polls began.
    #[inline]
    pub(crate) fn add_leases(&self, holder: u32, change: isize) {
        if self.len.load(Ordering::Relaxed) == 0 || holder == 0 || change == 0 {
            return;
        }
        let State { polls, asleep, .. } = &mut *self.state.lock();
        for ((_, id), (leases, _)) in polls.range_mut((holder, 0)..=(holder, u64::MAX)) {
            let was_asleep = asleep.remove(&(*leases, *id, holder));
            *leases = leases.saturating_add_signed(change);
            asleep.extend(was_asleep.then_some((*leases, *id, holder)));
        }
    }
}

/// A poll's membership of a [`Line`].
#[derive(Debug)]
pub(crate) struct RankedPoll {
    line: Arc<Line>,
    key: (u32, u64),
    wakeup: Arc<Notify>,
    seen_wakes: u64,
}

impl RankedPoll {
    /// Leaves the sleepers. Call it before each check of the ledger.
    pub(crate) fn rise(&mut self) {
        let (state, (holder, id)) = (&mut *self.line.state.lock(), self.key);
        if let Some((leases, _)) = state.polls.get(&self.key) {
            state.asleep.remove(&(*leases, id, holder));
        }
        self.seen_wakes = state.wakes;
    }

    /// Sleeps until it is this poll's turn, unless there was a wake-up since [`Self::rise`].
    pub(crate) async fn sleep(&self) {
        {
            let (state, (holder, id)) = (&mut *self.line.state.lock(), self.key);
            match state.polls.get(&self.key) {
                Some((leases, _)) if state.wakes == self.seen_wakes => {
                    state.asleep.insert((*leases, id, holder));
                }
                _ => return,
            }
        }
        self.wakeup.notified().await;
    }
}

impl Drop for RankedPoll {
    fn drop(&mut self) {
        self.rise();
        let mut state = self.line.state.lock();
        state.polls.remove(&self.key);
        self.line.len.store(state.polls.len(), Ordering::SeqCst);
    }
}
