//! State that retention carries from one pass to the next, and across a reopened store.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;
use tracing::info;

use super::plan::By;
use super::unread::Unread;
use crate::core::Core;
use crate::rows::meta::{Lived, UPTIME};
use crate::store::{Admit, Batch, Keyspace, LiveScan, QueueKey, StoreError};

/// What a look at the log came to.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Retained {
    /// Segments that went.
    pub dropped: usize,
    /// Segments that would have gone if nothing in them, or before them, were promised.
    pub held_back: usize,
    /// What for.
    pub held_by: Option<By>,
    /// Segments that may go and wait for others, because they are little beside what would have to be written for it.
    pub postponed: usize,
}

/// What is remembered from one look to the next.
#[derive(Debug)]
pub(crate) struct Memory {
    pub(super) lived: Lived,
    /// The lease time at which `lived` was last looked at.
    pub(super) seen_ms: i64,
    pub(super) kept: Instant,
    pub(super) foreseen: Foreseen,
    /// The first message in the log whose topic was still there when that was looked for.
    pub(super) living: LiveScan,
    pub(super) last: Retained,
    /// When it was last told that there is too little space.
    pub(super) told: Option<Instant>,
    /// Bytes that had to be said again the last time.
    pub(super) restated_bytes: u64,
}

impl Memory {
    /// Goes on with what the store says.
    pub(crate) fn restore(core: &Core) -> Result<Self, StoreError> {
        let row = core.store().get(Keyspace::Meta, UPTIME)?;
        let lived = row.and_then(|row| serde_json::from_slice(&row).ok()).unwrap_or_else(|| {
            // An older version wrote nothing down. It was there when it took its last message.
            let newest =
                core.store().segments().iter().filter_map(|segment| segment.newest_ms).max();
            Lived::since(
                newest.filter(|newest_ms| *newest_ms < i64::MAX).unwrap_or_else(|| core.date()),
            )
        });
        let mut memory = Self {
            lived,
            seen_ms: core.now(),
            kept: Instant::now(),
            foreseen: Foreseen::default(),
            living: LiveScan { position: 0, topic: None },
            last: Retained::default(),
            told: None,
            restated_bytes: 0,
        };
        memory.lived.see(core.date(), 0);
        Ok(memory)
    }

    /// Has the broker live until now, and answers what it has lived through. `longest_ms`: if more time passed, the rest was not lived through.
    pub(super) fn live(&mut self, core: &Core, longest_ms: i64) -> &Lived {
        let now_ms = core.now();
        let passed_ms = now_ms.saturating_sub(self.seen_ms).clamp(0, longest_ms);
        self.seen_ms = now_ms;
        if self.lived.see(core.date(), passed_ms) {
            info!(
                "the date has jumped, or the broker stood still: messages do not grow older by that"
            );
            self.kept = Instant::now();
            self.keep(core);
        }
        &self.lived
    }

    /// Writes it down.
    pub(super) fn keep(&self, core: &Core) {
        if core.store().admit(Admit::State).is_err() {
            return;
        }
        if let Ok(row) = serde_json::to_vec(&self.lived) {
            let mut batch = Batch::new();
            batch.put(Keyspace::Meta, UPTIME, &row);
            // Nobody waits for it: if it fails, the store does.
            drop(core.store().submit(batch));
        }
    }
}

/// How often the same is told again.
const AGAIN: Duration = Duration::from_secs(3600);

/// What was found the last time.
#[derive(Debug, Default)]
pub(super) struct Foreseen {
    pub(super) looked: Option<Instant>,
    /// Where the log will start soon, and what the queues lose by that.
    pub(super) cut: Option<(u64, Arc<HashMap<QueueKey, u64>>)>,
    pub(super) unread: Vec<Unread>,
    pub(super) told: BTreeMap<(String, String), Instant>,
}

impl Foreseen {
    /// Those of which nothing was said for long; from now on it was.
    pub(super) fn to_tell(&mut self) -> Vec<Unread> {
        let now = Instant::now();
        self.told.retain(|_, told| now.duration_since(*told) < AGAIN);
        let name = |unread: &Unread| (unread.topic.clone(), unread.group.clone());
        let untold: Vec<Unread> = self
            .unread
            .iter()
            .filter(|unread| !self.told.contains_key(&name(unread)))
            .cloned()
            .collect();
        self.told.extend(untold.iter().map(|unread| (name(unread), now)));
        untold
    }
}
