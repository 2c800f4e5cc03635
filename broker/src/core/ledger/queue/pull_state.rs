//! What a queue remembers of its pull consumers, in memory only.

/// Time for which a silent pull consumer may still be working at offsets from before a reset.
pub(in crate::core::ledger) const STALE_MS: i64 = 120_000;

/// The activity of pull consumers in one queue.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::core::ledger) struct PullState {
    /// Pops avoid the queue until this time.
    pub(in crate::core::ledger) claimed_until_ms: i64,
    /// A pull consumer may be working in the queue until this time.
    pub(in crate::core::ledger) active_until_ms: i64,
    /// One past the highest offset that a pull has passed.
    pub(in crate::core::ledger) reached: u64,
    /// The `next` of the latest pull.
    pub(in crate::core::ledger) cursor: Option<u64>,
    /// The `next` of a subscriber that reads on from the group's position.
    pub(in crate::core::ledger) subscriber: Option<u64>,
    /// The position reported to a starting consumer since the latest pull.
    pub(in crate::core::ledger) start: Option<u64>,
    /// After a seek, a commit below this offset moves the position back.
    pub(in crate::core::ledger) replay_end: u64,
    /// The target of a reset at which no pull has arrived yet.
    pub(in crate::core::ledger) pending_reset: Option<u64>,
    /// That reset may stem from one reader's commit, which must not make another skip messages.
    pub(in crate::core::ledger) reset_may_be_commit: bool,
    /// Until this time, a commit beyond `reached` dates from before a reset.
    pub(in crate::core::ledger) fenced_until_ms: i64,
    /// No pull has come since the start, so it is unknown how far earlier ones have passed.
    pub(in crate::core::ledger) is_restored: bool,
    /// The latest commit of a consumer that may seek.
    pub(in crate::core::ledger) chosen: Option<u64>,
}

impl PullState {
    /// Returns the state after a reset, which an active consumer must see before it commits.
    pub(in crate::core::ledger) fn after_reset(&self, now_ms: i64, offset: u64) -> Self {
        if self.active_until_ms <= now_ms {
            return Self::default();
        }
        Self {
            active_until_ms: self.active_until_ms,
            reached: offset,
            cursor: Some(offset),
            pending_reset: Some(offset),
            fenced_until_ms: now_ms + STALE_MS,
            chosen: self.chosen,
            ..Self::default()
        }
    }
}
