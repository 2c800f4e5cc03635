//! What a queue remembers of its pull consumers, in memory only.

/// Time for which a silent pull consumer may still be working at offsets from before a reset.
pub(super) const STALE_MS: i64 = 120_000;

/// The activity of pull consumers in one queue.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct PullState {
    /// Pops avoid the queue until this time.
    pub(super) claimed_until_ms: i64,
    /// A pull consumer may be working in the queue until this time.
    pub(super) active_until_ms: i64,
    /// One past the highest offset that a pull has passed.
    pub(super) reached: u64,
    /// The `next` of the latest pull.
    pub(super) cursor: Option<u64>,
    /// The position reported to a starting consumer since the latest pull.
    pub(super) start: Option<u64>,
    /// After a seek, messages below this offset are delivered although they are done.
    pub(super) replay_end: u64,
    /// The target of a reset at which no pull has arrived yet.
    pub(super) pending_reset: Option<u64>,
    /// Until this time, a commit beyond `reached` dates from before a reset.
    pub(super) fenced_until_ms: i64,
    /// No pull has come since the start, so it is unknown how far earlier ones have passed.
    pub(super) is_restored: bool,
    /// The latest commit of a consumer that may seek.
    pub(super) chosen: Option<u64>,
}

impl PullState {
    /// Returns the state after a reset, which an active consumer must see before it commits.
    pub(super) fn after_reset(&self, now_ms: i64, offset: u64) -> Self {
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
