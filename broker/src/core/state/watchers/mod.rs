//! The sidecars that watch a topic for one group, of which a job wakes one.
//!
//! - `rota`: whom to wake, and when to give up on them (pure)

pub(crate) mod rota;
#[cfg(test)]
mod tests;

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use self::rota::Rota;

/// The line of watchers. No other lock is taken under its own.
#[derive(Debug, Default)]
pub(crate) struct Watchers {
    /// Spares sends and pops the lock while nobody is in line or woken.
    is_used: AtomicBool,
    /// Gives each broker an order of its own. In a common one, all would wake the same sidecar.
    shuffle: RandomState,
    state: Mutex<State>,
    /// Locked by the one watch that looks at the ledger for all.
    pub(crate) lookout: tokio::sync::Mutex<()>,
    /// Makes that watch look again.
    pub(crate) changed: Notify,
}

#[derive(Debug, Default)]
struct State {
    rota: Rota,
    calls: HashMap<u64, Arc<Call>>,
}

/// The means to end one waiting request.
#[derive(Debug)]
struct Call {
    end: CancellationToken,
    is_woken: AtomicBool,
}

/// The place of one request in the line.
pub(crate) struct Seat<'a> {
    watchers: &'a Watchers,
    key: u64,
    call: Arc<Call>,
}

impl Watchers {
    /// Puts a request in line. `end` is cancelled when it is woken, or replaced by a later one.
    pub(crate) fn join(&self, watcher: u64, rank: i32, end: CancellationToken) -> Seat<'_> {
        let key = self.shuffle.hash_one(watcher);
        let call = Arc::new(Call { end, is_woken: AtomicBool::new(false) });
        let earlier = self.update(|state| {
            state.rota.join(key, rank);
            state.calls.insert(key, Arc::clone(&call))
        });
        if let Some(earlier) = earlier {
            earlier.end.cancel();
        }
        self.changed.notify_waiters();
        Seat { watchers: self, key, call }
    }

    pub(crate) fn rerank(&self, watcher: u64, rank: i32) {
        self.update(|state| state.rota.rerank(self.shuffle.hash_one(watcher), rank));
    }

    /// Gives a sidecar's wake-up to the next in line.
    pub(crate) fn pass(&self, watcher: u64) {
        self.update(|state| state.rota.pass(self.shuffle.hash_one(watcher)));
        self.changed.notify_waiters();
    }

    /// Wakes sidecars for up to `jobs` available jobs. Returns the time for the next offer.
    pub(crate) fn offer(&self, now_ms: i64, jobs: u64) -> i64 {
        self.update(|state| {
            for key in state.rota.offer(now_ms, jobs) {
                if let Some(call) = state.calls.remove(&key) {
                    call.is_woken.store(true, Ordering::SeqCst);
                    call.end.cancel();
                }
            }
            state.rota.next_offer_ms(now_ms)
        })
    }

    pub(crate) fn record_no_job(&self) {
        self.update(|state| state.rota.record_no_job());
    }

    #[inline]
    pub(crate) fn record_arrival(&self) {
        if self.is_used.load(Ordering::Relaxed) {
            self.update(|state| state.rota.record_arrival());
        }
    }

    /// Records a pop that got jobs, and has left at most `rest`.
    #[inline]
    pub(crate) fn record_delivery(&self, watcher: Option<u64>, rest: u64) {
        if self.is_used.load(Ordering::Relaxed) {
            let key = watcher.map(|watcher| self.shuffle.hash_one(watcher));
            self.update(|state| state.rota.record_delivery(key, rest));
        }
    }

    /// Records that a limit of the group lets no turn begin for `wait_ms`.
    pub(crate) fn hold(&self, now_ms: i64, wait_ms: i64) {
        self.update(|state| state.rota.hold(now_ms, wait_ms));
    }

    fn update<R>(&self, event: impl FnOnce(&mut State) -> R) -> R {
        let mut state = self.state.lock();
        let result = event(&mut state);
        self.is_used.store(!state.rota.is_empty(), Ordering::Relaxed);
        result
    }
}

impl Seat<'_> {
    /// Leaves the line, and returns whether the request was woken before.
    pub(crate) fn leave(self) -> bool {
        let call = Arc::clone(&self.call);
        drop(self);
        call.is_woken.load(Ordering::SeqCst)
    }
}

impl Drop for Seat<'_> {
    fn drop(&mut self) {
        self.watchers.update(|state| {
            if state.calls.get(&self.key).is_some_and(|call| Arc::ptr_eq(call, &self.call)) {
                state.calls.remove(&self.key);
                state.rota.leave(self.key);
            }
        });
    }
}
