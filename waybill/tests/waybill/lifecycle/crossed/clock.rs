//! Time that slows down with the machine.
//!
//! A limit may be exceeded once a broker has not answered for a second, so in real time a busy
//! machine would fail cells. Here servers and clients share one thread, and time takes a step only
//! after the tasks that were ready have run.

use std::sync::Arc;
use std::time::Duration;

use waybill_ops::clock::{Clock, ManualClock, SystemClock};

const TICK_MS: u8 = 4;

/// Takes over the time of this runtime, and returns a clock that agrees with it.
pub(super) fn start() -> Arc<dyn Clock> {
    tokio::time::pause();
    let clock = Arc::new(ManualClock::new(SystemClock::new().now_ms()));
    let ticking = Arc::clone(&clock);
    let (sender, mut ticks) = tokio::sync::mpsc::channel(1);
    let tick = Duration::from_millis(TICK_MS.into());
    // While a blocking task runs, an idle runtime does not jump to its next timer.
    tokio::task::spawn_blocking(move || {
        while sender.blocking_send(()).is_ok() {
            std::thread::park_timeout(tick);
        }
    });
    tokio::spawn(async move {
        while ticks.recv().await.is_some() {
            ticking.advance(TICK_MS.into());
            tokio::time::advance(tick).await;
        }
    });
    clock
}
