//! Decides when to take a log. Pure: times are milliseconds of the watcher's monotonic clock.

use std::hash::Hasher;

use siphasher::sip::SipHasher13;

/// After a longer gap between two sightings, the object store or the watcher itself was away.
pub const GAP_MS: u64 = 2_500;
/// Further gaps mean that the object store is slow, which does not excuse an unchanged log.
const GAPS_EXCUSED: u32 = 2;
/// Waits double at most this often.
const DOUBLINGS_MAX: u32 = 6;

/// The newest chunk of a log, read while a put of the watcher succeeded.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Sighting {
    /// The time before the first request.
    pub began_ms: u64,
    /// The time after the last response.
    pub ended_ms: u64,
    /// The newest epoch.
    pub epoch: u64,
    /// The newest chunk of that epoch.
    pub chunk: u64,
}

/// One process's view of a log that no peer reports as healthy.
#[derive(Debug, Default)]
pub struct Watch {
    /// The latest sighting, and the time since which the log is known to be unchanged.
    latest: Option<(Sighting, u64)>,
    /// Gaps since the log last changed.
    gaps: u32,
    failures: u32,
}

impl Watch {
    /// Records that the log has a healthy owner.
    pub fn reset(&mut self) {
        *self = Self::default();
    }

    /// Records a sighting. Returns whether to take the log from the sighted epoch.
    pub fn record(&mut self, sighting: Sighting, patience_ms: u64) -> bool {
        let unchanged = self
            .latest
            .filter(|(latest, _)| (latest.epoch, latest.chunk) == (sighting.epoch, sighting.chunk));
        let is_gap = |latest: Sighting| sighting.ended_ms.saturating_sub(latest.ended_ms) > GAP_MS;
        let since_ms;
        (since_ms, self.gaps) = match unchanged {
            None => (sighting.ended_ms, 0),
            Some((latest, _)) if is_gap(latest) && self.gaps < GAPS_EXCUSED => {
                (sighting.ended_ms, self.gaps + 1)
            }
            Some((_, since_ms)) => (since_ms, self.gaps),
        };
        self.latest = Some((sighting, since_ms));
        sighting.began_ms.saturating_sub(since_ms) >= doubled(patience_ms.max(1), self.failures)
    }

    /// Records a failed takeover. The next one waits twice as long, so another peer goes first.
    pub fn record_failure(&mut self) {
        *self = Self { latest: None, gaps: 0, failures: self.failures.saturating_add(1) };
    }
}

/// Returns the quiet time after which the successor with this rank, from 0, takes a log.
///
/// An owner that still responds gets twice the time, as it may be recovering from an outage.
#[must_use]
pub fn patience_ms(takeover_after_ms: u64, rank: usize, owner_responds: bool) -> u64 {
    let quarters = if owner_responds { 8 } else { 4 } + rank.min(8) as u64;
    takeover_after_ms.saturating_mul(quarters) / 4
}

/// Returns the key by which all processes sort the successors of a log: its own broker first.
#[must_use]
pub fn succession_key(log: &str, broker: &str) -> (bool, u64) {
    let mut hasher = SipHasher13::new();
    hasher.write(format!("{log} {broker}").as_bytes());
    (log != broker, hasher.finish())
}

/// Decides when a deposed broker asks for its own log.
#[derive(Debug, Default)]
pub struct HandBack {
    lost_ms: Option<u64>,
    is_pending: bool,
    repeats: u32,
}

impl HandBack {
    /// Records the loss of the log or a failure to get it back. `after_ms` is `handBackAfter`.
    pub fn record_loss(&mut self, now_ms: u64, after_ms: u64) {
        let calm_ms = doubled(after_ms, self.repeats).saturating_mul(4);
        let is_repeat = self.lost_ms.is_some_and(|lost| now_ms.saturating_sub(lost) < calm_ms);
        let repeats = if is_repeat { self.repeats.saturating_add(1) } else { 0 };
        *self = Self { lost_ms: Some(now_ms), is_pending: true, repeats };
    }

    /// Records that the log is back.
    pub fn record_return(&mut self) {
        self.is_pending = false;
    }

    /// Returns whether to ask for the log now.
    #[must_use]
    pub fn is_due(&self, now_ms: u64, after_ms: u64) -> bool {
        let waited = |lost| now_ms.saturating_sub(lost) >= doubled(after_ms, self.repeats);
        self.is_pending && after_ms > 0 && self.lost_ms.is_some_and(waited)
    }
}

fn doubled(ms: u64, times: u32) -> u64 {
    ms.saturating_mul(1 << times.min(DOUBLINGS_MAX))
}
