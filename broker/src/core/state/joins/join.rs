//! One join in memory: where its parts are, which children have ended, and what follows. Pure.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::ops::Range;
use std::sync::Arc;

use ring::digest::{SHA256, digest};
use tokio::sync::Mutex;
use waybill_protocol::internal::joins::SendObstacle;
use waybill_protocol::job::{JobRecord, JobState};

use super::matching::Matching;
use crate::rows::join::{EndKind, JoinRow, PartRow};

/// A longer prefix is replaced by a hash, so that ids do not grow with each generation.
const PREFIX_BYTES_MAX: usize = 100;
/// The bounds of the pause before a parent tries again to send its children.
const PAUSE_MIN_MS: i64 = 1_000;
const OUTAGE_PAUSE_MAX_MS: i64 = 60_000;
const FULL_PAUSE_MAX_MS: i64 = 3_600_000;

/// Returns the start of the ids of a join's children. The libraries of 0.4.0 derive the same.
pub(in crate::core) fn prefix_of(parent_id: &str, name: &str) -> String {
    let prefix = format!("{parent_id}/{name}");
    if prefix.len() <= PREFIX_BYTES_MAX {
        return prefix;
    }
    hash_of(&prefix, 16)
}

/// Returns a prefix for a join whose plain ids are taken. No other join may have this `origin`.
///
/// The name of a join cannot contain `~`, so this is never the plain prefix of another.
pub(in crate::core) fn other_prefix_of(parent_id: &str, name: &str, origin: &str) -> String {
    prefix_of(parent_id, &format!("{name}~{}", hash_of(origin, 8)))
}

fn hash_of(text: &str, bytes: usize) -> String {
    let mut hash = String::new();
    for byte in digest(&SHA256, text.as_bytes()).as_ref().iter().take(bytes) {
        _ = write!(hash, "{byte:02x}");
    }
    hash
}

/// Returns what a child's end means for its join. Only a stored result has a time.
pub(crate) fn kind_of(end: &JobRecord) -> EndKind {
    match end.status.state {
        JobState::Succeeded if end.status.ended_at.is_some() => EndKind::Success,
        JobState::Failed | JobState::Cancelled | JobState::Expired => EndKind::Failure,
        _ => EndKind::Lost,
    }
}

#[derive(Debug, Default)]
pub(in crate::core) struct Join {
    pub(in crate::core) row: JoinRow,
    /// By offset.
    pub(in crate::core) parts: Vec<Part>,
    pub(in crate::core) ends: BTreeMap<u32, ChildEnd>,
    /// The size of all parts.
    pub(in crate::core) bytes: u64,
    pub(in crate::core) stall: Option<Box<Stall>>,
    /// Whether a read has left out children that were being sent, and so may have ended unheard.
    pub(in crate::core) is_partly_read: bool,
    /// While its ids are unclaimed: the number of those, from the first, that no job has.
    pub(in crate::core) free_ids: u32,
    /// While a delivery gives its calls in several requests: its pop time, and the calls so far.
    pub(in crate::core) matching: Option<(i64, Arc<Mutex<Matching>>)>,
}

#[derive(Debug, Clone)]
pub(in crate::core) struct Part {
    pub(in crate::core) offset: u64,
    pub(in crate::core) bytes: u32,
    pub(in crate::core) calls: Range<u32>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::core) struct ChildEnd {
    /// That of the part with its record.
    pub(in crate::core) offset: u64,
    pub(in crate::core) kind: EndKind,
    pub(in crate::core) ended_ms: i64,
    pub(in crate::core) bytes: u32,
}

/// The failed tries to send the next child, in lease time.
#[derive(Debug)]
pub(in crate::core) struct Stall {
    pub(in crate::core) obstacle: SendObstacle,
    first_ms: i64,
    last_ms: i64,
    /// Whether any of the sent children was unfinished at the last try.
    had_running: bool,
}

impl Join {
    pub(in crate::core) fn add_part(&mut self, offset: u64, part: &PartRow) {
        self.parts.push(Part { offset, bytes: part.bytes, calls: part.calls.clone() });
        self.bytes += u64::from(part.bytes);
        for &(index, kind, ended_ms, bytes) in &part.ends {
            self.ends.insert(index, ChildEnd { offset, kind, ended_ms, bytes });
        }
    }

    /// Returns whether all calls are stored. Until then, the join can be replaced.
    pub(in crate::core) fn has_begun(&self) -> bool {
        self.row.stored == self.row.count
    }

    pub(in crate::core) fn ended(&self) -> u32 {
        u32::try_from(self.ends.len()).unwrap_or(u32::MAX)
    }

    pub(in crate::core) fn is_over(&self) -> bool {
        let row = &self.row;
        row.is_too_large || (self.has_begun() && row.sent == row.count && self.ended() == row.count)
    }

    pub(in crate::core) fn lost(&self) -> impl Iterator<Item = u32> {
        self.ends.iter().filter(|(_, end)| end.kind == EndKind::Lost).map(|(index, _)| *index)
    }

    pub(in crate::core) fn has_succeeded(&self, index: u32) -> bool {
        self.ends.get(&index).is_some_and(|end| end.kind == EndKind::Success)
    }

    pub(in crate::core) fn have_all_succeeded(&self) -> bool {
        self.is_over() && self.ends.values().all(|end| end.kind == EndKind::Success)
    }

    /// Returns whether an end that was found says more than the stored one.
    pub(in crate::core) fn is_news(&self, index: u32, end: &JobRecord) -> bool {
        let Some(known) = self.ends.get(&index) else { return index < self.row.count };
        match (known.kind, kind_of(end)) {
            (EndKind::Success, _) | (_, EndKind::Lost) => false,
            (EndKind::Lost, _) | (_, EndKind::Success) => true,
            (EndKind::Failure, EndKind::Failure) => end.status.ended_at > Some(known.ended_ms),
        }
    }

    /// Records that the children before `sent` exist.
    pub(in crate::core) fn advance(
        &mut self,
        sent: u32,
        obstacle: Option<SendObstacle>,
        now_ms: i64,
    ) {
        let before = self.row.sent;
        let sent = sent.clamp(before, self.row.count);
        if self.row.is_resending {
            self.ends
                .retain(|index, end| end.kind != EndKind::Lost || !(before..sent).contains(index));
        }
        self.row.sent = sent;
        self.row.is_resending &= sent < self.row.count;
        let earlier = if sent == before { self.stall.take() } else { None };
        let first_ms = earlier.map_or(now_ms, |stall| stall.first_ms);
        let had_running = self.has_running();
        self.stall = obstacle
            .map(|obstacle| Box::new(Stall { obstacle, first_ms, last_ms: now_ms, had_running }));
    }

    fn has_running(&self) -> bool {
        self.ended() < self.row.sent
            || self.ends.range(..self.row.sent).count() < self.row.sent as usize
    }

    /// Returns the lease time from which the parent has something to do, if that is known yet.
    pub(in crate::core) fn wake_ms(&self) -> Option<i64> {
        if self.is_over() || !self.has_begun() {
            return Some(0);
        }
        if self.row.sent == self.row.count {
            return None;
        }
        let Some(stall) = &self.stall else { return Some(0) };
        if stall.had_running && !self.has_running() {
            return Some(0);
        }
        // Snoozed jobs go first. Parents that try often would keep a full queue from emptying.
        let stalled_ms = stall.last_ms - stall.first_ms;
        let pause_ms = if stall.obstacle.is_full {
            stalled_ms.min(FULL_PAUSE_MAX_MS)
        } else {
            (stalled_ms / 10).min(OUTAGE_PAUSE_MAX_MS)
        };
        Some(stall.last_ms + pause_ms.max(PAUSE_MIN_MS))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn join_of(count: u32) -> Join {
        Join { row: JoinRow { count, stored: count, ..JoinRow::default() }, ..Join::default() }
    }

    fn full() -> Option<SendObstacle> {
        Some(SendObstacle { text: "full".to_owned(), is_full: true })
    }

    #[test]
    fn a_parent_tries_a_full_queue_ever_less_often_until_its_children_make_room() {
        let mut join = join_of(3);
        let mut now_ms = 5_000;
        for pause_ms in [1_000, 1_000, 2_000, 4_000, 8_000] {
            join.advance(1, full(), now_ms);
            now_ms += pause_ms;
            assert_eq!(join.wake_ms(), Some(now_ms));
        }
        join.add_part(
            0,
            &PartRow { ends: vec![(0, EndKind::Success, 1, 1)], ..PartRow::default() },
        );
        assert_eq!(join.wake_ms(), Some(0));
        join.advance(1, full(), now_ms);
        assert_eq!(join.wake_ms(), Some(now_ms + 16_000), "that end has made no room");
        join.advance(3, None, now_ms);
        assert_eq!(join.wake_ms(), None);
    }

    #[test]
    fn a_long_prefix_is_the_start_of_its_hash() {
        assert_eq!(prefix_of("a", "b"), "a/b");
        assert_eq!(prefix_of(&"a".repeat(99), "b"), "9500be3ebe800455b7d4c41c188a19fd");
    }
}
