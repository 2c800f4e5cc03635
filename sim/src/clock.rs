//! A wall clock for each machine, which faults can set wrong.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

use waybill_ops::clock::Clock;

use crate::sim::{BEGIN_MS, Sim};

/// A machine's wall clock, as an offset from the true time.
#[derive(Debug, Default)]
pub struct WallClock(AtomicI64);

impl WallClock {
    /// Sets the clock forward, or back.
    pub fn step(&self, ms: i64) {
        self.0.fetch_add(ms, Ordering::SeqCst);
    }
}

/// The clock of one process. Like `waybill_ops::clock::SystemClock`, it follows forward steps of
/// the wall clock and ignores backward ones.
pub struct ProcessClock {
    sim: Arc<Sim>,
    wall: Arc<WallClock>,
    most: AtomicI64,
}

impl ProcessClock {
    /// Creates a clock that starts at the wall clock's time.
    #[must_use]
    pub fn new(sim: &Arc<Sim>, wall: &Arc<WallClock>) -> Self {
        Self { sim: sim.clone(), wall: wall.clone(), most: AtomicI64::new(i64::MIN) }
    }
}

impl Clock for ProcessClock {
    fn now_ms(&self) -> i64 {
        let wrong = self.wall.0.load(Ordering::SeqCst);
        let most = self.most.fetch_max(wrong, Ordering::SeqCst).max(wrong);
        BEGIN_MS + self.sim.now() + most
    }
}
