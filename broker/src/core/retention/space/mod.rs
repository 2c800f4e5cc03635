//! The one account of space: what the log may use, what goes, and who has to wait. Pure.
//!
//! A pass measures [`SpaceFacts`] once, and [`divide`] turns them into a [`SpacePlan`]. Finding the
//! pinned messages takes long, so the pass does that only for a plan with something to drop, and
//! then has the plan choose the segments.
//!
//! - `disk`: the size that the log may have, and the room for truncations
//! - `choice`: the segments to drop, beside pinned messages
//! - `fit`: whether truncations fit on a nearly full disk
//! - `sends`: the space that is left for sends
//! - `margins`: every margin, with its case
//!
//! `broker/tests/space/` runs all of it against a model of a disk.

mod choice;
mod disk;
mod fit;
mod margins;
mod sends;

use std::collections::BTreeMap;
use std::ops::Range;

use waybill_store::{PinnedBytes, SegmentInfo, TruncationNeed};

use choice::{Goal, Obstacles, plan_around};
pub use choice::{PinReason, Plan, TruncationCause, log_bytes};
use disk::allowed_bytes;
pub use disk::{DiskFacts, LogLimit, Policy};
use fit::TruncationSpace;
use margins::{
    EARLY_DROP_FACTOR, EARLY_LOG_SEGMENTS, FULL_BUCKET_MOVE_DIVISOR, GAIN_FACTOR, IDS_DIVISOR,
    MOVE_SEGMENTS, PASS_DIVISOR, Pressure, ROWS_FACTOR,
};
pub use sends::{PinnedLog, SendLimits, send_limits};

/// The bytes of pinned messages, by the base of their segment.
pub type PinnedBySegment = BTreeMap<u64, PinnedBytes>;

/// What a pass measures.
#[derive(Debug, Clone)]
pub struct SpaceFacts {
    /// The disk.
    pub disk: DiskFacts,
    /// In log order, with times in uptime. The last is being written, and always stays.
    pub segments: Vec<SegmentInfo>,
    /// The positions of the log's records.
    pub log: Range<u64>,
    /// The size of the rows, which each truncation writes again. On an ample disk, an upper bound.
    pub rows_bytes: u64,
    /// What the last truncation wrote of them.
    pub last_restated_bytes: u64,
    /// The changes that the index has yet to store.
    pub unindexed_bytes: u64,
    /// The size of the largest write.
    pub batch_bytes_max: u64,
}

/// The delayed and half messages that their recent arrival in a queue pins.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Arrivals {
    /// All.
    All,
    /// Those that a group has yet to finish, and all of a topic without groups.
    Unfinished,
    /// None, because they are old, although their segment is still the active one.
    Expired,
}

/// The division of the disk.
#[derive(Debug, Clone)]
pub struct SpacePlan {
    /// The size that the log may have.
    pub limit: LogLimit,
    /// What would go if no message were pinned.
    pub due: Plan,
    /// The end of the log at which the next pass is due, however recent this one is.
    pub next_pass_at: u64,
    /// Whether a later truncation may have no room to write the rows again. The pass then tries an
    /// early one, and checkpoints wait from `next_pass_at` on.
    pub is_tight: bool,
    /// Whether the results that callers may wait for are pinned. A disk that is about to fill needs
    /// its space for unfinished jobs.
    pub spares_results: bool,
    /// The arrivals that are pinned.
    pub arrivals: Arrivals,
    /// The rows that a truncation must have written by the time that the disk fills.
    ///
    /// The spares take the rest. With more left, it would use up them and the space for acks in
    /// vain, and no job could end after that. So it is abandoned.
    pub rows_at_risk: u64,
    facts: SpaceFacts,
    oldest_ms: i64,
    scarce: Option<TruncationSpace>,
    pressure: Pressure,
}

/// Divides the disk. `now_ms` is in uptime.
#[must_use]
pub fn divide(facts: SpaceFacts, policy: Policy, now_ms: i64) -> SpacePlan {
    let disk = facts.disk;
    let limit = disk.log_limit(policy, log_bytes(&facts.segments));
    let oldest_ms = now_ms.saturating_sub(policy.age_ms);
    let due = due(&facts.segments, oldest_ms, limit);
    let scarce = disk.scarce_space(facts.rows_bytes);
    let may_fill = scarce.is_some() && disk.needs_free_space(facts.rows_bytes);
    let is_short = |space: TruncationSpace| {
        space.writable < ROWS_FACTOR * space.restated + facts.unindexed_bytes.min(space.restated)
    };
    // With a ratio of 100, the user has asked to keep every message for as long as possible.
    let is_tight = may_fill && disk.limited(policy).is_some() && scarce.is_some_and(is_short);
    let active = facts.segments.last();
    let next_pass_at = match active {
        // One more segment can go from there on, and every later write only takes space.
        Some(active) if is_tight => active.end,
        _ if disk.usage.is_none() => u64::MAX,
        _ => facts.log.end + disk.reserved.segment.max(disk.free_bytes() / PASS_DIVISOR),
    };
    let newest_ms = active.and_then(|active| active.newest_ms);
    let arrivals = if disk.is_volume_full() && newest_ms.is_some_and(|ms| ms < oldest_ms) {
        Arrivals::Expired
    } else if disk.is_volume_full() || due.excess_now > 0 {
        Arrivals::Unfinished
    } else {
        Arrivals::All
    };
    let pressure = pressure(&facts, policy);
    let spares_results = !may_fill && matches!(pressure, Pressure::Usual) && !disk.is_full;
    let rows_at_risk =
        if may_fill { facts.rows_bytes.saturating_sub(disk.assured_bytes()) } else { 0 };
    SpacePlan {
        limit,
        due,
        next_pass_at,
        is_tight,
        spares_results,
        arrivals,
        rows_at_risk,
        facts,
        oldest_ms,
        scarce,
        pressure,
    }
}

/// Returns the segments that are older than `oldest_ms` or beyond the limit, whatever is pinned.
fn due(segments: &[SegmentInfo], oldest_ms: i64, limit: LogLimit) -> Plan {
    plan_around(Goal { oldest_ms, log_bytes: limit.bytes }, segments, &Obstacles::NONE)
}

fn pressure(facts: &SpaceFacts, policy: Policy) -> Pressure {
    let is_near = facts.disk.limited(policy).is_some_and(|usage| {
        usage.used > allowed_bytes(policy.disk_max_percent, usage).midpoint(usage.total)
    });
    // Restated rows look like free space, so many of them would keep the messages moving.
    let few_rows = facts.disk.reserved.segment / Pressure::High as u64;
    if facts.disk.is_volume_full() {
        Pressure::Full
    } else if is_near && facts.last_restated_bytes < few_rows {
        Pressure::High
    } else {
        Pressure::Usual
    }
}

impl SpacePlan {
    /// Returns the end of the active segment.
    #[must_use]
    pub fn segments_end(&self) -> u64 {
        self.facts.segments.last().map_or(self.facts.log.end, |active| active.end)
    }

    /// Chooses among the segments before `until`, which have these pinned messages.
    #[must_use]
    pub fn choose(&self, until: u64, bytes: PinnedBySegment) -> Plan {
        let SpaceFacts { disk, segments, batch_bytes_max, .. } = &self.facts;
        let size = segments.first().map_or(0, |first| first.end - first.base);
        let move_max = if disk.is_full && disk.usage.is_none() {
            size / FULL_BUCKET_MOVE_DIVISOR
        } else {
            size.max(*batch_bytes_max) * MOVE_SEGMENTS
        };
        let obstacles =
            Obstacles { bytes, until, move_max, space: self.scarce, pressure: self.pressure };
        let goal = Goal { oldest_ms: self.oldest_ms, log_bytes: self.limit.bytes };
        plan_around(goal, segments, &obstacles)
    }

    /// Returns whether a choice frees enough to pay for writing the rows again.
    #[must_use]
    pub fn is_worthwhile(&self, plan: &Plan) -> bool {
        self.facts.disk.is_volume_full()
            || plan.remaining > 0
            || plan.bytes() >= GAIN_FACTOR * self.facts.last_restated_bytes
    }

    /// Returns the bytes that the ids of dropped results may pin.
    #[must_use]
    pub fn share_of_ids(&self) -> u64 {
        self.limit.bytes / IDS_DIVISOR
    }

    /// Returns what may be written before this truncation, so that it still fits.
    #[must_use]
    pub fn room_beside(&self, plan: &Plan) -> u64 {
        let Some(space) = self.scarce else { return u64::MAX };
        let segments = plan.drop.len() as u64;
        let need = TruncationNeed { copies: plan.copies, rows: space.restated, segments };
        space.writable.saturating_sub(need.bytes(space.segment))
    }

    /// Returns how far an early truncation may reach, or `None` if none is needed or could gain.
    ///
    /// The checkpoints of running jobs can be far larger than the spares, so the log may have to
    /// shrink while it is within its limits.
    #[must_use]
    pub fn early_reach(&self) -> Option<u64> {
        let log = &self.facts.log;
        let could_gain = log.end >= log.start + self.scarce?.least_drop();
        if self.is_tight && could_gain { Some(log.end) } else { None }
    }

    /// Like [`Self::choose`], for an early truncation. Returns `None` if it would gain too little.
    #[must_use]
    pub fn choose_early(&self, until: u64, bytes: PinnedBySegment) -> Option<Plan> {
        let space = self.scarce?;
        let log = &self.facts.log;
        let wanted = (log.end - log.start).saturating_sub(EARLY_DROP_FACTOR * space.restated);
        let log_bytes = wanted.max(EARLY_LOG_SEGMENTS * space.segment).min(self.limit.on_disk);
        let obstacles = Obstacles {
            bytes,
            until,
            move_max: u64::MAX,
            space: Some(space),
            pressure: Pressure::Usual,
        };
        let goal = Goal { oldest_ms: self.oldest_ms, log_bytes };
        let plan = plan_around(goal, &self.facts.segments, &obstacles);
        let gains = plan.remaining > 0 || plan.bytes() >= space.least_drop();
        if gains && !plan.drop.is_empty() { Some(plan) } else { None }
    }
}
