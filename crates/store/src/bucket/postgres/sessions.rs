//! The open connections, and the logins that add to them: one at a time, with growing pauses.

use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::Notify;
use tokio::time::sleep_until;

use super::primary::Primary;
use super::session::Session;
use crate::bucket::interface::ObjectError;

const FIRST_PAUSE: Duration = Duration::from_millis(50);
/// Half the default of `takeoverAfter`: an owner must resume before its peers take it for dead.
const LONGEST_PAUSE: Duration = Duration::from_secs(2);
const IDLE_MAX: Duration = Duration::from_secs(15);
/// These stay open however long they idle, so that a send beside other work needs no login.
const IDLE_KEPT: usize = 2;

/// Has at most one connection more than it has borrowers.
pub(super) struct Sessions {
    pub(super) primary: Primary,
    /// Owns the sockets. A caller's runtime may be blocked, or end before the pool.
    runtime: Handle,
    state: Mutex<State>,
    changed: Notify,
    /// Serves borrowers in their order while the server grants too few connections.
    queue: tokio::sync::Mutex<()>,
}

struct State {
    /// The most recently used comes last.
    idle: Vec<Session>,
    lent: usize,
    is_logging_in: bool,
    login_ended_at: Instant,
    login_error: Option<ObjectError>,
    /// Grows with each login until a new connection completes a call, because a server may admit
    /// everyone and then fail every statement.
    pause: Duration,
}

/// Counts a connection as in use.
pub(super) struct Loan<'a>(&'a Sessions);

impl Sessions {
    pub(super) fn new(primary: Primary, runtime: Handle) -> Arc<Self> {
        let state = Mutex::new(State {
            idle: Vec::new(),
            lent: 0,
            is_logging_in: false,
            login_ended_at: Instant::now(),
            login_error: None,
            pause: Duration::ZERO,
        });
        Arc::new(Self { primary, runtime, state, changed: Notify::new(), queue: ().into() })
    }

    /// Waits for a returned or a new connection. A failed login counts only if none can return.
    pub(super) async fn borrow(self: &Arc<Self>) -> Result<(Session, Loan<'_>), ObjectError> {
        let began = Instant::now();
        let _first = self.queue.lock().await;
        loop {
            let changed = self.changed.notified();
            let (is_pausing, next_login) = {
                let mut state = self.state.lock();
                if let Some(session) = self.take_idle(&mut state.idle) {
                    state.lent += 1;
                    return Ok((session, Loan(self)));
                }
                // A rejection stands for its pause, or each queued call would wait out another.
                let is_rejected = matches!(state.login_error, Some(ObjectError::Rejected(_)))
                    && state.login_ended_at.elapsed() < state.pause;
                if let Some(error) = &state.login_error
                    && (is_rejected || state.login_ended_at > began)
                    && state.lent == 0
                {
                    return Err(error.clone());
                }
                let pause = state.pause;
                self.log_in_after(pause, &mut state);
                (!state.is_logging_in, state.login_ended_at + pause)
            };
            tokio::select! {
                () = changed => {}
                () = sleep_until(next_login.into()), if is_pausing => {}
            }
        }
    }

    /// Renews [`Primary::facts`] in the background, unless a login has just done so.
    pub(super) fn refresh_facts(self: &Arc<Self>) {
        self.log_in_after(LONGEST_PAUSE, &mut self.state.lock());
    }

    pub(super) fn reset_pause(&self) {
        self.state.lock().pause = Duration::ZERO;
    }

    pub(super) fn login_error(&self) -> Option<ObjectError> {
        self.state.lock().login_error.clone()
    }

    pub(super) fn close_unused_since(&self, time: Instant) {
        self.state.lock().idle.retain(|session| session.used_at >= time);
    }

    /// The login is a task, so a borrower that leaves does not waste the server's work.
    fn log_in_after(self: &Arc<Self>, pause: Duration, state: &mut State) {
        if state.is_logging_in || state.login_ended_at.elapsed() < pause {
            return;
        }
        state.is_logging_in = true;
        // The new connection replaces an idle one, which keeps the bound.
        state.idle.pop();
        let this = self.clone();
        self.runtime.spawn(async move {
            let session = this.primary.connect().await;
            let mut state = this.state.lock();
            state.login_error = session.map(|session| state.idle.push(session)).err();
            state.is_logging_in = false;
            state.login_ended_at = Instant::now();
            state.pause = (2 * state.pause).clamp(FIRST_PAUSE, LONGEST_PAUSE);
            this.changed.notify_waiters();
        });
    }

    fn take_idle(&self, idle: &mut Vec<Session>) -> Option<Session> {
        let old = idle.iter().take_while(|it| it.used_at.elapsed() >= IDLE_MAX).count();
        idle.drain(..old.min(idle.len().saturating_sub(IDLE_KEPT)));
        loop {
            let mut session = idle.pop()?;
            if self.primary.is_current(&session.facts) && session.is_open() {
                return Some(session);
            }
        }
    }
}

impl Loan<'_> {
    pub(super) fn give_back(self, session: Session) {
        self.0.state.lock().idle.push(session);
    }
}

impl Drop for Loan<'_> {
    fn drop(&mut self) {
        self.0.state.lock().lent -= 1;
        self.0.changed.notify_waiters();
    }
}
