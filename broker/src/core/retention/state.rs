//! State that retention carries from one pass to the next, and across a reopened store.

use std::collections::HashMap;

use tokio::time::Instant;
use tracing::info;

use super::Retainer;
use super::space::PinReason;
use crate::rows::meta::{UPTIME, Uptime};
use waybill_store::{Admit, Batch, Keyspace, LiveScan, StoreError};

/// The result of a retention pass.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct RetentionReport {
    /// Number of segments dropped.
    pub dropped: usize,
    /// Number of segments that exceed the log's space, but have too many pinned messages.
    pub pinned: usize,
    /// What pins most of their bytes.
    pub pinned_by: Option<PinReason>,
    /// Number of segments postponed because dropping them is not yet worth the writes.
    pub postponed: usize,
    /// Number of segments that the next pass should drop at once.
    pub remaining: usize,
    /// Number of pinned messages that were moved.
    pub moved: u64,
}

/// State kept between retention passes.
#[derive(Debug)]
pub(crate) struct RetentionState {
    pub(super) uptime: Uptime,
    /// The lease time of the last update of `uptime`.
    pub(super) seen_ms: i64,
    pub(super) saved: Instant,
    /// The first message in the log whose topic existed at the last scan.
    pub(super) living: LiveScan,
    pub(super) last: RetentionReport,
    /// Time of the last warning about lack of space.
    pub(super) warned: Option<Instant>,
    /// Bytes restated by the last truncation.
    pub(super) restated_bytes: u64,
    /// The size of the rows when they were last read, and the end of the log at that time.
    pub(super) rows_at: (u64, u64),
    /// The end of the log at which the next pass is due, however recent the last one is.
    pub(super) urgent_at: u64,
    /// Whether the space to write the rows again is running out.
    pub(super) is_tight: bool,
    /// By result topic, the offset below which a truncation that may have failed has stored the ids.
    pub(super) remembered_below: HashMap<u32, u64>,
}

impl RetentionState {
    /// Restores the state from the store.
    pub(crate) fn restore(retainer: &Retainer) -> Result<Self, StoreError> {
        let row = retainer.state.store().get(Keyspace::Meta, UPTIME)?;
        let uptime = row.and_then(|row| serde_json::from_slice(&row).ok()).unwrap_or_else(|| {
            // Older versions saved no uptime, but they were running when they stored their last
            // message.
            let newest = retainer
                .state
                .store()
                .segments()
                .iter()
                .filter_map(|segment| segment.newest_ms)
                .max();
            Uptime::since(
                newest
                    .filter(|newest_ms| *newest_ms < i64::MAX)
                    .unwrap_or_else(|| retainer.state.date()),
            )
        });
        let mut state = Self {
            uptime,
            seen_ms: retainer.state.now(),
            saved: Instant::now(),
            living: LiveScan { position: 0, topic: None },
            last: RetentionReport::default(),
            warned: None,
            restated_bytes: 0,
            rows_at: (0, 0),
            urgent_at: u64::MAX,
            is_tight: false,
            remembered_below: HashMap::new(),
        };
        state.uptime.observe(retainer.state.date(), 0);
        Ok(state)
    }

    /// Adds the elapsed time, capped at `longest_ms`, to the uptime and returns the result.
    pub(super) fn update_uptime(&mut self, retainer: &Retainer, longest_ms: i64) -> &Uptime {
        let now_ms = retainer.state.now();
        let passed_ms = now_ms.saturating_sub(self.seen_ms).clamp(0, longest_ms);
        self.seen_ms = now_ms;
        if self.uptime.observe(retainer.state.date(), passed_ms) {
            info!(
                "the clock jumped or the broker was paused; the gap does not count as message age"
            );
            self.saved = Instant::now();
            self.save(retainer);
        }
        &self.uptime
    }

    /// Saves the uptime.
    pub(super) fn save(&self, retainer: &Retainer) {
        if retainer.state.store().admit(Admit::State).is_err() {
            return;
        }
        if let Ok(row) = serde_json::to_vec(&self.uptime) {
            let mut batch = Batch::new();
            batch.put(Keyspace::Meta, UPTIME, &row);
            // No need to wait: a failed commit fails the whole store.
            drop(retainer.state.store().submit(batch));
        }
    }
}
