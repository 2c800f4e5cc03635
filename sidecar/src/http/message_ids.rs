//! Message ids in the form that RocketMQ's clients make.

use std::sync::atomic::{AtomicU32, Ordering};

/// 2021-01-01T00:00:00Z, from which message ids count their seconds.
const EPOCH_MS: i64 = 1_609_459_200_000;

pub(super) struct MessageIds {
    /// Stands for machine and process. It is random, because containers share their process ids.
    origin: u64,
    sequence: AtomicU32,
}

impl MessageIds {
    pub(super) fn new() -> Self {
        Self { origin: rand::random(), sequence: AtomicU32::new(0) }
    }

    pub(super) fn next(&self, now_ms: i64) -> String {
        let seconds = (now_ms.saturating_sub(EPOCH_MS) / 1_000) as u32;
        let sequence = self.sequence.fetch_add(1, Ordering::Relaxed);
        let id = u128::from(self.origin) << 64 | u128::from(seconds) << 32 | u128::from(sequence);
        format!("01{id:032X}")
    }
}
