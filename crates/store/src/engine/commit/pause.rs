//! A short pause of all commits, in which a backup fixes the ends of several logs.
//!
//! Batches are still written meanwhile, but none becomes visible or is confirmed. A pause ends by
//! itself, so a caller that dies or waits for another broker stops nothing.

use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex, MutexGuard};

/// The longest pause.
const PAUSE_MAX: Duration = Duration::from_millis(100);

#[derive(Debug, Default)]
pub(crate) struct PauseState {
    /// The number of the latest pause.
    number: u64,
    until: Option<Instant>,
    /// Whether a group of batches waits for the end of a pause.
    has_waiter: bool,
}

impl PauseState {
    fn end(&self) -> Option<Instant> {
        self.until.filter(|until| Instant::now() < *until)
    }
}

#[derive(Debug, Default)]
pub(crate) struct Pause {
    state: Mutex<PauseState>,
    ended: Condvar,
}

impl Pause {
    /// Begins a pause and returns its number, unless commits are still held up by another.
    pub(crate) fn begin(&self) -> Option<u64> {
        let mut state = self.state.lock();
        if state.has_waiter || state.end().is_some() {
            return None;
        }
        state.number += 1;
        state.until = Some(Instant::now() + PAUSE_MAX);
        Some(state.number)
    }

    /// Ends the pause with this number. Returns whether it has lasted until now.
    pub(crate) fn end(&self, number: u64) -> bool {
        let mut state = self.state.lock();
        if state.number != number || state.end().is_none() {
            return false;
        }
        state.until = None;
        self.ended.notify_all();
        true
    }

    /// Waits for the end of a pause. None begins while the guard lives.
    pub(crate) fn wait(&self) -> MutexGuard<'_, PauseState> {
        let mut state = self.state.lock();
        while let Some(until) = state.end() {
            state.has_waiter = true;
            self.ended.wait_until(&mut state, until);
        }
        state.until = None;
        state.has_waiter = false;
        state
    }
}
