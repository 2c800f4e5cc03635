//! Chooses the log segments to drop.

use waybill_store::{PinnedBytes, SegmentInfo};

use super::PinnedBySegment;
use super::fit::{SegmentCost, TruncationSpace};
use super::margins::Pressure;

/// What should remain of the log.
#[derive(Debug, Clone, Copy)]
pub(super) struct Goal {
    /// The time of the oldest message, in uptime.
    pub(super) oldest_ms: i64,
    pub(super) log_bytes: u64,
}

/// The reason for dropping a segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum TruncationCause {
    /// The segment's messages are too old.
    Age,
    /// Space is short.
    Disk,
}

impl TruncationCause {
    /// Returns the value of the `cause` label in metrics.
    #[must_use]
    pub fn label(self) -> &'static str {
        match self {
            Self::Age => "age",
            Self::Disk => "disk",
        }
    }
}

/// The reason why a message is pinned.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum PinReason {
    /// The message is leased.
    Lease,
    /// The message is delayed.
    Timer,
    /// The message's transaction is undecided.
    Half,
    /// The message was parked, and ages only from its arrival in its queue.
    Arrival,
    /// A group has yet to read the message, or it is a dead letter that awaits a decision.
    Unfinished,
}

impl PinReason {
    /// All reasons.
    pub const ALL: [PinReason; 5] =
        [Self::Lease, Self::Timer, Self::Half, Self::Arrival, Self::Unfinished];

    /// Returns the name used in metric labels and log lines.
    #[must_use]
    pub fn label(self) -> &'static str {
        match self {
            PinReason::Lease => "lease",
            PinReason::Timer => "timer",
            PinReason::Half => "half",
            PinReason::Arrival => "arrival",
            PinReason::Unfinished => "unfinished",
        }
    }

    fn share(self, bytes: &PinnedBytes) -> u64 {
        match self {
            Self::Lease => bytes.single,
            Self::Timer => bytes.delayed,
            Self::Half => bytes.half,
            Self::Arrival => bytes.arrived,
            Self::Unfinished => bytes.unread,
        }
    }
}

/// The pinned messages that a truncation would have to move.
#[derive(Debug, Clone)]
pub(super) struct Obstacles {
    pub(super) bytes: PinnedBySegment,
    /// Nothing is known of the segments from this position on, so they stay.
    pub(super) until: u64,
    /// The most bytes to move in one truncation.
    pub(super) move_max: u64,
    /// Set if the disk is so full that a truncation may not fit.
    pub(super) space: Option<TruncationSpace>,
    pub(super) pressure: Pressure,
}

impl Obstacles {
    pub(super) const NONE: Self = Self {
        bytes: PinnedBySegment::new(),
        until: u64::MAX,
        move_max: 0,
        space: None,
        pressure: Pressure::Usual,
    };

    fn within(&self, segment: &SegmentInfo, reasons: &[PinReason]) -> u64 {
        let sum = |bytes| reasons.iter().map(|reason| reason.share(bytes)).sum();
        self.bytes.get(&segment.base).map_or(0, sum)
    }

    fn of(&self, segment: &SegmentInfo) -> u64 {
        self.within(segment, &PinReason::ALL)
    }

    fn costs<'a>(&self, segments: impl Iterator<Item = &'a SegmentInfo>) -> Vec<SegmentCost> {
        segments
            .map(|segment| SegmentCost { size: size(segment), pinned: self.of(segment) })
            .collect()
    }

    /// Returns the number of leading segments that is most worth dropping.
    fn reach<'a>(&self, segments: impl Iterator<Item = &'a SegmentInfo>) -> usize {
        let factor = self.pressure as i128;
        let mut gain = 0;
        let mut best = (0, 0);
        for (count, segment) in (1..).zip(segments) {
            let [size, pinned] = [size(segment), self.of(segment)].map(i128::from);
            gain += (size - pinned) * factor - size;
            best = best.max((gain, count));
        }
        best.1
    }
}

/// The segments to drop, and the obstacles to dropping more.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Plan {
    /// The segments to drop, oldest first.
    pub drop: Vec<(SegmentInfo, TruncationCause)>,
    /// Number of segments that should go, but have too many pinned messages.
    pub pinned: usize,
    /// What pins most of their bytes.
    pub pinned_by: Option<PinReason>,
    /// Number of segments left to the next truncation, which moves more.
    pub remaining: usize,
    /// Bytes over the limit now.
    pub excess_now: u64,
    /// Bytes still over the limit once all but the pinned segments are dropped.
    pub excess: u64,
    /// The pinned bytes of all segments that were examined.
    pub pinned_bytes: u64,
    /// Those of the segments to drop.
    pub copies: u64,
}

impl Plan {
    /// Returns the new start of the log, if any segment is dropped.
    #[must_use]
    pub fn start(&self) -> Option<u64> {
        self.drop.last().map(|(segment, _)| segment.end)
    }

    /// Returns the end of the leading segments that are dropped for their age, or 0.
    #[must_use]
    pub fn end_of_expired(&self) -> u64 {
        let expired = self.drop.iter().take_while(|(_, cause)| *cause == TruncationCause::Age);
        expired.last().map_or(0, |(segment, _)| segment.end)
    }

    /// Returns the number of bytes dropped.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.drop.iter().map(|(segment, _)| size(segment)).sum()
    }
}

/// Plans a truncation beside pinned messages, which free no space and must be moved.
///
/// `segments` are in log order; the last is being written and always stays.
pub(super) fn plan_around(goal: Goal, segments: &[SegmentInfo], obstacles: &Obstacles) -> Plan {
    let excess_now = log_bytes(segments).saturating_sub(goal.log_bytes);
    let pinned_bytes = segments.iter().map(|segment| obstacles.of(segment)).sum();
    let mut plan = Plan { excess: excess_now, excess_now, pinned_bytes, ..Plan::default() };
    let Some((_, closed)) = segments.split_last() else { return plan };
    let known = closed.iter().take_while(|segment| segment.end <= obstacles.until);
    let oldest_ms = goal.oldest_ms;
    let freed = |segment: &SegmentInfo| size(segment).saturating_sub(obstacles.of(segment));
    let costs = obstacles.costs(known.clone());
    let break_even = obstacles.space.map_or(Some(0), |space| space.break_even(&costs));
    let at_least = if plan.excess > 0 { break_even.unwrap_or(0) } else { 0 };
    let mut excess = plan.excess;
    for segment in known.clone() {
        // A segment without messages is dropped with its predecessors.
        let cause = match segment.newest_ms {
            newest if newest.is_none_or(|newest_ms| newest_ms < oldest_ms) => TruncationCause::Age,
            _ if excess > 0 || plan.drop.len() < at_least => TruncationCause::Disk,
            _ => break,
        };
        excess = excess.saturating_sub(freed(segment));
        plan.drop.push((*segment, cause));
    }
    // Under pressure, the following segments will go soon, so their space pays for the move too.
    let horizon = if plan.excess > 0 { usize::MAX } else { plan.drop.len() };
    let reach = obstacles.reach(known.take(horizon)).min(plan.drop.len());
    let reach = if break_even.is_some_and(|count| count <= reach) { reach } else { 0 };
    let pinned = plan.drop.split_off(reach);
    let share = |by: &PinReason| -> u64 {
        pinned.iter().map(|(segment, _)| obstacles.within(segment, &[*by])).sum()
    };
    plan.pinned = pinned.len();
    if plan.pinned > 0 {
        plan.pinned_by = PinReason::ALL.into_iter().max_by_key(share);
    }
    plan.excess =
        plan.excess.saturating_sub(plan.drop.iter().map(|(segment, _)| freed(segment)).sum());
    let mut moved = 0;
    plan.drop.retain(|(segment, _)| {
        moved += obstacles.of(segment);
        moved <= obstacles.move_max
    });
    if let Some(space) = obstacles.space {
        plan.drop.truncate(space.step(&costs));
    }
    plan.copies = plan.drop.iter().map(|(segment, _)| obstacles.of(segment)).sum();
    plan.remaining = reach - plan.drop.len();
    plan
}

/// Returns the size of these segments.
#[must_use]
pub fn log_bytes(segments: &[SegmentInfo]) -> u64 {
    segments.iter().map(size).sum()
}

fn size(segment: &SegmentInfo) -> u64 {
    segment.end.saturating_sub(segment.base)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use waybill_store::{DiskUsage, ReservedSpace};

    use super::super::disk::{DiskFacts, LogLimit, Policy};
    use super::*;

    const HOUR: i64 = 3_600_000;
    const POLICY: Policy = Policy { age_ms: 72 * HOUR, disk_max_percent: 75, log_bytes_max: 0 };

    /// Segments of 100 bytes whose newest messages are that many hours old.
    fn segments(hours: &[i64]) -> Vec<SegmentInfo> {
        let bases = (0..).step_by(100);
        let all = bases.zip(hours).map(|(base, hours)| SegmentInfo {
            base,
            end: base + 100,
            first_ms: Some(-hours * HOUR),
            newest_ms: Some(-hours * HOUR),
            messages: 1,
        });
        all.collect()
    }

    fn limit(policy: Policy, segments: &[SegmentInfo], usage: Option<DiskUsage>) -> LogLimit {
        let reserved = ReservedSpace { segment: 100, spare: 0, writable: 0, missing: 0 };
        let disk = DiskFacts { usage, reserved, is_full: false };
        disk.log_limit(policy, log_bytes(segments))
    }

    fn plan_beside(
        now_ms: i64,
        policy: Policy,
        segments: &[SegmentInfo],
        usage: Option<DiskUsage>,
        obstacles: &Obstacles,
    ) -> Plan {
        let log_bytes = limit(policy, segments, usage).bytes;
        plan_around(Goal { oldest_ms: now_ms - policy.age_ms, log_bytes }, segments, obstacles)
    }

    fn plan(now_ms: i64, policy: Policy, log: &[SegmentInfo], usage: Option<DiskUsage>) -> Plan {
        plan_beside(now_ms, policy, log, usage, &Obstacles::NONE)
    }

    fn causes(plan: &Plan) -> Vec<TruncationCause> {
        plan.drop.iter().map(|(_, cause)| *cause).collect()
    }

    fn disk(used: u64) -> Option<DiskUsage> {
        Some(DiskUsage { used, total: 1000 })
    }

    #[test]
    fn old_data_is_dropped_but_never_the_last() {
        let old = segments(&[100, 80, 73, 72, 71, 1]);
        let found = plan(0, POLICY, &old, None);
        assert_eq!(causes(&found), [TruncationCause::Age; 3]);
        assert_eq!((found.start(), found.bytes()), (Some(300), 300));
        let found = plan(100 * HOUR, POLICY, &old, None);
        assert_eq!(causes(&found), [TruncationCause::Age; 5]);
        assert_eq!(plan(0, POLICY, &segments(&[71, 1]), None), Plan::default());
        assert_eq!(plan(0, POLICY, &[], None), Plan::default());
    }

    #[test]
    fn a_younger_segment_keeps_the_older_ones_after_it() {
        let found = plan(0, POLICY, &segments(&[100, 1, 100, 1]), None);
        assert_eq!(found.drop.len(), 1);
    }

    #[test]
    fn an_empty_segment_is_dropped_with_its_predecessors() {
        let mut old = segments(&[100, 100, 1, 1]);
        (old[0].newest_ms, old[1].newest_ms) = (None, None);
        assert_eq!(plan(0, POLICY, &old, None).drop.len(), 2);
    }

    #[test]
    fn disk_pressure_drops_only_as_many_young_segments_as_needed() {
        let young = segments(&[5, 4, 3, 2, 1]);
        assert_eq!(plan(0, POLICY, &young, disk(750)), Plan::default());
        let found = plan(0, POLICY, &young, disk(751));
        assert_eq!((causes(&found), found.excess), (vec![TruncationCause::Disk], 0));
        let found = plan(0, POLICY, &young, disk(920));
        assert_eq!((causes(&found), found.excess), (vec![TruncationCause::Disk; 2], 0));
        // Segments dropped for age also free space.
        let found = plan(0, POLICY, &segments(&[80, 4, 3, 1]), disk(910));
        assert_eq!(causes(&found), [TruncationCause::Age, TruncationCause::Disk]);
    }

    #[test]
    fn disk_use_by_others_drops_no_messages() {
        let outcome = |hours: &[i64], used| {
            let log = segments(hours);
            let usage = Some(DiskUsage { used, total: 10_000 });
            (plan(0, POLICY, &log, usage).drop.len(), limit(POLICY, &log, usage).filled_by_others)
        };
        // Other files exceed the limit of 7500, but the log may always use 500.
        assert_eq!(outcome(&[5, 4, 3, 2, 1], 8_100), (0, true));
        assert_eq!(outcome(&[7, 6, 5, 4, 3, 2, 1], 8_300), (2, true));
        // Other files come close to the limit, yet the log does not shrink to nothing.
        assert_eq!(outcome(&[5, 4, 3, 2, 1], 7_990), (0, false));
    }

    #[test]
    fn the_log_size_has_its_own_limit() {
        let found =
            plan(0, Policy { log_bytes_max: 250, ..POLICY }, &segments(&[5, 4, 3, 2]), None);
        assert_eq!((causes(&found), found.excess), (vec![TruncationCause::Disk; 2], 0));
        let found = plan(0, Policy { log_bytes_max: 10, ..POLICY }, &segments(&[5, 4]), None);
        assert_eq!((found.drop.len(), found.excess), (1, 90));
    }

    /// Delayed messages of these sizes in the first segments.
    fn pinned(bytes: &[u64], move_max: u64) -> Obstacles {
        let delayed = |delayed: &u64| PinnedBytes { delayed: *delayed, ..PinnedBytes::default() };
        let bytes = (0..).step_by(100).zip(bytes.iter().map(delayed)).collect();
        Obstacles { bytes, until: u64::MAX, move_max, space: None, pressure: Pressure::Usual }
    }

    #[test]
    fn pinned_messages_move_if_a_quarter_of_the_space_is_freed() {
        let old = segments(&[100, 99, 98, 97, 1]);
        for (bytes, move_max, expected) in [
            (&[1, 0, 0, 75][..], 400, (4, 0, 0)),
            (&[0, 0, 76, 100], 400, (2, 2, 0)),
            (&[100, 100, 100, 0], 400, (4, 0, 0)),
            (&[100, 100, 100, 1], 400, (0, 4, 0)),
            (&[100, 100, 100, 0], 250, (2, 0, 2)),
        ] {
            let found = plan_beside(0, POLICY, &old, None, &pinned(bytes, move_max));
            assert_eq!((found.drop.len(), found.pinned, found.remaining), expected, "{bytes:?}");
            let reason = if found.pinned > 0 { Some(PinReason::Timer) } else { None };
            assert_eq!(found.pinned_by, reason);
        }
    }

    #[test]
    fn under_pressure_pinned_bytes_free_no_space() {
        let young = segments(&[9, 8, 7, 6, 5, 4, 3]);
        let with = |bytes| plan_beside(0, POLICY, &young, disk(760), &pinned(bytes, 1000));
        let found = with(&[100, 100, 100, 80, 0, 0]);
        assert_eq!((found.drop.len(), found.pinned, found.excess), (4, 0, 0));
        let found = with(&[100, 100, 100, 100, 100, 0]);
        assert_eq!((found.drop.len(), found.pinned, found.excess), (0, 6, 10));
    }

    proptest! {
        #[test]
        fn moves_are_bounded_and_no_recent_message_is_dropped_needlessly(
            hours in prop::collection::vec(prop_oneof![Just(None), (0..200i64).prop_map(Some)], 0..12),
            used in 0..2000u64,
            log_bytes_max in 0..1500u64,
            bytes in prop::collection::vec(prop_oneof![Just(0), 0..=100u64], 12),
        ) {
            let mut all = segments(&hours.iter().map(|hours| hours.unwrap_or(0)).collect::<Vec<_>>());
            for (segment, hours) in all.iter_mut().zip(&hours) {
                if hours.is_none() {
                    segment.newest_ms = None;
                }
            }
            let policy = Policy { log_bytes_max, ..POLICY };
            let found = plan_beside(0, policy, &all, disk(used), &pinned(&bytes, 250));
            prop_assert!(found.drop.len() < all.len().max(1));
            prop_assert!(found.drop.iter().map(|(segment, _)| segment).eq(all.iter().take(found.drop.len())));
            prop_assert!(bytes.iter().take(found.drop.len()).sum::<u64>() <= 250);
            let mut free = 0;
            for ((segment, cause), pinned) in found.drop.iter().zip(&bytes) {
                match cause {
                    TruncationCause::Age => prop_assert!(segment.newest_ms.is_none_or(|newest| newest < -72 * HOUR)),
                    TruncationCause::Disk => {
                        let log = 100 * all.len() as u64;
                        let budget = 750_u64.saturating_sub(used.saturating_sub(log)).max(50);
                        prop_assert!((log_bytes_max > 0 && log > log_bytes_max + free) || log > budget + free);
                    }
                }
                free += 100 - pinned;
            }
        }
    }
}
