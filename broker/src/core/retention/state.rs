//! State that retention carries from one pass to the next, and across a reopened store.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;
use tracing::info;

use super::plan::PinReason;
use super::unread::UnreadCount;
use crate::core::Core;
use crate::rows::meta::{UPTIME, Uptime};
use crate::store::{Admit, Batch, Keyspace, LiveScan, QueueKey, StoreError};

/// What a look at the log came to.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct RetentionReport {
    /// Segments that went.
    pub dropped: usize,
    /// Segments that would have gone if nothing in them, or before them, were promised.
    pub pinned: usize,
    /// What for.
    pub pinned_by: Option<PinReason>,
    /// Segments that may go and wait for others, because they are little beside what would have to be written for it.
    pub postponed: usize,
}

/// What is remembered from one look to the next.
#[derive(Debug)]
pub(crate) struct RetentionState {
    pub(super) uptime: Uptime,
    /// The lease time at which `lived` was last looked at.
    pub(super) seen_ms: i64,
    pub(super) saved: Instant,
    pub(super) forecast: Forecast,
    /// The first message in the log whose topic was still there when that was looked for.
    pub(super) living: LiveScan,
    pub(super) last: RetentionReport,
    /// When it was last told that there is too little space.
    pub(super) warned: Option<Instant>,
    /// Bytes that had to be said again the last time.
    pub(super) restated_bytes: u64,
}

impl RetentionState {
    /// Goes on with what the store says.
    pub(crate) fn restore(core: &Core) -> Result<Self, StoreError> {
        let row = core.store().get(Keyspace::Meta, UPTIME)?;
        let uptime = row.and_then(|row| serde_json::from_slice(&row).ok()).unwrap_or_else(|| {
            // An older version wrote nothing down. It was there when it took its last message.
            let newest =
                core.store().segments().iter().filter_map(|segment| segment.newest_ms).max();
            Uptime::since(
                newest.filter(|newest_ms| *newest_ms < i64::MAX).unwrap_or_else(|| core.date()),
            )
        });
        let mut state = Self {
            uptime,
            seen_ms: core.now(),
            saved: Instant::now(),
            forecast: Forecast::default(),
            living: LiveScan { position: 0, topic: None },
            last: RetentionReport::default(),
            warned: None,
            restated_bytes: 0,
        };
        state.uptime.observe(core.date(), 0);
        Ok(state)
    }

    /// Has the broker live until now, and answers what it has lived through. `longest_ms`: if more time passed, the rest was not lived through.
    pub(super) fn update_uptime(&mut self, core: &Core, longest_ms: i64) -> &Uptime {
        let now_ms = core.now();
        let passed_ms = now_ms.saturating_sub(self.seen_ms).clamp(0, longest_ms);
        self.seen_ms = now_ms;
        if self.uptime.observe(core.date(), passed_ms) {
            info!(
                "the date has jumped, or the broker stood still: messages do not grow older by that"
            );
            self.saved = Instant::now();
            self.save(core);
        }
        &self.uptime
    }

    /// Writes it down.
    pub(super) fn save(&self, core: &Core) {
        if core.store().admit(Admit::State).is_err() {
            return;
        }
        if let Ok(row) = serde_json::to_vec(&self.uptime) {
            let mut batch = Batch::new();
            batch.put(Keyspace::Meta, UPTIME, &row);
            // Nobody waits for it: if it fails, the store does.
            drop(core.store().submit(batch));
        }
    }
}

/// How often the same is told again.
const WARN_INTERVAL: Duration = Duration::from_secs(3600);

/// What was found the last time.
#[derive(Debug, Default)]
pub(super) struct Forecast {
    pub(super) checked: Option<Instant>,
    /// Where the log will start soon, and what the queues lose by that.
    pub(super) cut: Option<(u64, Arc<HashMap<QueueKey, u64>>)>,
    pub(super) unread: Vec<UnreadCount>,
    pub(super) warned: BTreeMap<(String, String), Instant>,
}

impl Forecast {
    /// Those of which nothing was said for long; from now on it was.
    pub(super) fn pending_warnings(&mut self) -> Vec<UnreadCount> {
        let now = Instant::now();
        self.warned.retain(|_, warned| now.duration_since(*warned) < WARN_INTERVAL);
        let name = |unread: &UnreadCount| (unread.topic.clone(), unread.group.clone());
        let pending: Vec<UnreadCount> = self
            .unread
            .iter()
            .filter(|unread| !self.warned.contains_key(&name(unread)))
            .cloned()
            .collect();
        self.warned.extend(pending.iter().map(|unread| (name(unread), now)));
        pending
    }
}
