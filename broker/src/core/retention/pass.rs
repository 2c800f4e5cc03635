//! One retention pass over the log.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;
use tracing::{debug, info, warn};

use super::awaited::AwaitedMessages;
use super::pins::{Arrivals, PinScope};
use super::plan::{
    Obstacles, PinReason, Plan, Policy, Pressure, TruncationCause, plan, plan_around,
};
use super::state::{RetentionReport, RetentionState};
use super::{Retainer, policy};
use crate::error::BrokerError;
use crate::rows::meta::Uptime;
use waybill_store::{Health, Pins, SegmentInfo, Truncation};

/// Interval between warnings about lack of space.
const WARN_INTERVAL: Duration = Duration::from_secs(60);
/// Interval between saves of the uptime. A crash makes messages younger by at most this.
const SAVE_INTERVAL: Duration = Duration::from_secs(600);
/// A longer gap means that the process was paused, so consumers could not read.
const ASLEEP_MS: i64 = 60_000;
/// Log bytes scanned per step in search of a message whose topic still exists.
const LIVING_BYTES: u64 = 4 * 1024 * 1024;
/// A truncation must free this multiple of the bytes it restates, or the log could grow from it.
const GAIN_FACTOR: u64 = 2;
/// One truncation moves at most this many segments' worth, which bounds the space that it needs.
const MOVE_SEGMENTS: u64 = 4;
/// With a full bucket or cache, it moves only this part of a segment.
const FULL_DISK_MOVE_DIVISOR: u64 = 4;

/// Retention at work on the current core, with state that outlives that core.
pub(crate) struct Retention<'a> {
    pub(crate) retainer: Arc<Retainer>,
    pub(crate) state: &'a Mutex<RetentionState>,
}

impl Retention<'_> {
    /// Updates the uptime and saves it periodically, or immediately if this is the `last` call.
    pub(crate) fn update_uptime(&self, last: bool) {
        let retainer = &*self.retainer;
        let mut state = self.state.lock();
        // No periodic check precedes the last call, so a long gap does not indicate a pause.
        state.update_uptime(retainer, if last { i64::MAX } else { ASLEEP_MS });
        if last || state.saved.elapsed() >= SAVE_INTERVAL {
            state.saved = Instant::now();
            state.save(retainer);
        }
    }

    /// Returns the segments with times in uptime. Those with only deleted topics count as empty.
    pub(super) async fn segments_to_judge(
        &self,
        retainer: &Retainer,
        uptime: &Uptime,
    ) -> Result<Vec<SegmentInfo>, BrokerError> {
        let living = self.first_living(retainer).await?;
        let at = |date_ms| if date_ms == i64::MAX { date_ms } else { uptime.at(date_ms) };
        let judged = |info: SegmentInfo| SegmentInfo {
            first_ms: info.first_ms.map(at),
            newest_ms: info.newest_ms.filter(|_| info.end > living).map(at),
            ..info
        };
        Ok(retainer.state.store().segments().into_iter().map(judged).collect())
    }

    /// Returns the position of the first message that belongs to, or moved into, an existing topic.
    async fn first_living(&self, retainer: &Retainer) -> Result<u64, BrokerError> {
        let mut living = self.state.lock().living;
        let is_there = |topic| retainer.state.catalog().topic_by_id(topic).is_some();
        while !living.topic.is_some_and(is_there) {
            let next = retainer.state.store().find_live_message(
                living.position,
                LIVING_BYTES,
                is_there,
            )?;
            if next == living {
                break;
            }
            living = next;
            self.state.lock().living = living;
            tokio::task::yield_now().await;
        }
        let is_free = retainer
            .state
            .store()
            .segments()
            .first()
            .is_some_and(|first| first.end <= living.position);
        let given_up = if is_free { retainer.lowest_given_up()? } else { None };
        Ok(given_up.map_or(living.position, |lowest| lowest.min(living.position)))
    }

    /// Returns the up-to-date uptime history.
    pub(super) fn uptime(&self, retainer: &Retainer) -> Uptime {
        self.state.lock().update_uptime(retainer, i64::MAX).clone()
    }

    /// Drops segments by the rules of [`crate::core::retention`].
    ///
    /// # Errors
    /// The store cannot be read or written. The call can be retried.
    pub(crate) async fn truncate_log(&self) -> Result<RetentionReport, BrokerError> {
        let retainer = &*self.retainer;
        let store = retainer.state.store();
        if matches!(store.health(), Health::Failed(_)) {
            return Ok(RetentionReport::default());
        }
        let policy = policy(retainer);
        if (retainer.is_volume_full() || policy.disk_max_percent < 100) && store.is_removing() {
            // The disk does not show yet what the last pass has freed.
            return Ok(RetentionReport { dropped: 0, moved: 0, remaining: 1, ..self.report() });
        }
        store.wait_for_compaction().await;
        let is_full = retainer.is_volume_full();
        if is_full {
            retainer.append.forget_delayed_of_deleted_topics().await?;
        }
        if retainer.append.lacks_space() {
            retainer.append.forget_cancelled_delayed().await?;
        }
        let disk = retainer.limited_disk(policy)?;
        let space = self.scarce_space().await?;
        self.state.lock().is_tight = false;
        let may_fill = space.is_some_and(|space| retainer.needs_free_space(space.restated));
        let uptime = self.uptime(retainer);
        let mut segments = self.segments_to_judge(retainer, &uptime).await?;
        if space.is_some() && disk.is_none() {
            // No ratio frees this disk, but these segments can go without the loss of a message.
            let first = retainer.first_unpinned(PinScope::Nothing, |_| true)?;
            segments.iter_mut().filter(|it| it.end <= first).for_each(|it| it.newest_ms = None);
        }
        let wanted = plan(uptime.now(), policy, &segments, disk);
        if let Some(space) = space.filter(|_| may_fill)
            && let Some(disk) = disk
            && let Some(early) = self.plan_for_rows(policy, &segments, disk, space).await?
        {
            let done = self.truncate(early.start, 0, &early.pins, PinScope::All, true).await?;
            return Ok(self.conclude(early.plan, done, RetentionReport::default(), early.pinned));
        }
        let Some(expire) = wanted.start() else {
            if wanted.excess > 0 || wanted.filled_by_others {
                self.warn_of_excess(&wanted, policy, None);
            }
            return Ok(self.remember(RetentionReport::default(), 0));
        };

        let size = segments.first().map_or(0, |first| first.end - first.base);
        let move_max = match store.health() {
            Health::DiskFull if store.has_objects() => size / FULL_DISK_MOVE_DIVISOR,
            _ => size.max(store.batch_bytes_max()) * MOVE_SEGMENTS,
        };
        let pressure = self.pressure(policy, disk);
        let newest_ms = segments.last().and_then(|active| active.newest_ms);
        let oldest_ms = uptime.now().saturating_sub(policy.age_ms);
        let arrivals = if is_full && newest_ms.is_some_and(|newest_ms| newest_ms < oldest_ms) {
            Arrivals::Expired
        } else if is_full || wanted.excess_now > 0 {
            Arrivals::Unfinished
        } else {
            Arrivals::All
        };
        let expired = wanted.end_of_expired();
        let (mut plan, mut keep, mut pinned) = (wanted, PinScope::Waiting, 0);
        // A disk that is about to fill needs its space for unfinished jobs.
        let can_spare =
            !may_fill && matches!(pressure, Pressure::Usual) && store.health() != Health::DiskFull;
        let awaited = if can_spare {
            retainer.awaited(policy, disk, &uptime).await?
        } else {
            AwaitedMessages::default()
        };
        let mut pins = awaited.added_to(retainer.pins(keep, arrivals).await);
        let end = segments.last().map_or(expire, |active| active.end);
        // Most passes need to know only the segments that are due. As a last resort, messages that
        // only wait for their redelivery give way, like any other unconsumed message.
        for (until, kept) in [(expire, keep), (end, keep), (end, PinScope::Leased)] {
            if kept != keep {
                let fewer = awaited.added_to(retainer.pins(kept, arrivals).await);
                if fewer == pins {
                    break;
                }
                (pins, keep) = (fewer, kept);
            }
            let bytes = store.pinned_bytes(until, expire, &pins).await?;
            let obstacles = Obstacles { bytes, until, move_max, space, pressure };
            pinned = segments.iter().map(|segment| obstacles.of(segment)).sum();
            plan = plan_around(uptime.now(), policy, &segments, disk, &obstacles);
            if plan.excess == 0 {
                break;
            }
        }
        let mut report = RetentionReport::default();
        if plan.excess > 0 {
            (report.pinned, report.pinned_by) = (plan.pinned, plan.pinned_by);
        } else {
            report.postponed = plan.pinned;
        }
        if plan.excess > 0 || plan.filled_by_others {
            self.warn_of_excess(&plan, policy, report.pinned_by);
        }
        let restated_bytes = self.state.lock().restated_bytes;
        let is_worthwhile =
            is_full || plan.remaining > 0 || plan.bytes() >= GAIN_FACTOR * restated_bytes;
        let Some(start) = plan.start().filter(|_| is_worthwhile) else {
            report.postponed += plan.drop.len() + plan.remaining;
            debug!(?report, restated_bytes, "a truncation would free too little space");
            return Ok(self.remember(report, pinned));
        };
        self.remember(report, pinned);
        if expire > start.max(expired) {
            // The segments up to `expire` stay for now, and so do their young messages. Only those
            // give way that arrived there, and whose bytes lie in the dropped ones.
            for (queue, min) in store.mins_from(expire).await? {
                let pins = pins.entry(queue).or_default();
                pins.arrivals_from = pins.arrivals_from.max(min);
            }
        }
        let done = self.truncate(start, expired, &pins, keep, may_fill).await?;
        Ok(self.conclude(plan, done, report, pinned))
    }

    /// Records and reports a truncation.
    fn conclude(
        &self,
        mut plan: Plan,
        done: Truncation,
        report: RetentionReport,
        pinned: u64,
    ) -> RetentionReport {
        self.state.lock().restated_bytes = done.restated_bytes;
        plan.drop.retain(|(segment, _)| segment.end <= done.start);
        self.report_truncation(&plan.drop, done);
        let (dropped, remaining) = (plan.drop.len(), plan.remaining);
        self.remember(RetentionReport { dropped, remaining, moved: done.moved, ..report }, pinned)
    }

    /// Ends the messages before `expire` for all groups, and drops the segments before `start`.
    async fn truncate(
        &self,
        start: u64,
        expire: u64,
        pins: &Pins,
        keep: PinScope,
        may_fill: bool,
    ) -> Result<Truncation, BrokerError> {
        let (retainer, store) = (&*self.retainer, self.retainer.state.store());
        let cut = store.plan_truncation(start, expire, pins).await?;
        let mut mins = cut.mins().clone();
        // A message that has moved earlier may have lost its pin since.
        for queue in pins.keys() {
            mins.entry(*queue).or_insert_with(|| store.bounds(*queue).0);
        }
        retainer.raise_floor(&mins, keep).await?;
        let pins = retainer.pins(PinScope::All, Arrivals::All).await;
        let truncation = store.truncate(cut, &pins);
        Ok(if may_fill {
            let (rows_bytes, _) = self.state.lock().rows_at;
            retainer.unless_disk_fills(rows_bytes, truncation).await?
        } else {
            truncation.await?
        })
    }

    /// Drops messages older than their topic's `reserve.time` and returns their number.
    pub(crate) async fn apply_topic_retention(&self) -> Result<u64, BrokerError> {
        let retainer = &*self.retainer;
        if matches!(retainer.state.store().health(), Health::Failed(_)) {
            return Ok(0);
        }
        retainer.state.forget_notes().await;
        retainer.state.forget_ends().await?;
        retainer.state.forget_marks().await?;
        let messages = retainer.apply_topic_retention(&self.uptime(retainer)).await?;
        retainer.expire_lite(&self.uptime(retainer)).await?;
        if messages > 0 {
            self.retainer.state.metrics.dropped_of_topics(messages);
            info!(
                messages,
                "dropped messages older than their topic's reserve.time or --keep-failed"
            );
        }
        Ok(messages)
    }

    /// Returns the result of the last pass.
    pub(crate) fn report(&self) -> RetentionReport {
        self.state.lock().last
    }

    fn remember(&self, report: RetentionReport, pinned_bytes: u64) -> RetentionReport {
        self.retainer.update_admission(Some((&report, pinned_bytes)));
        self.state.lock().last = report;
        report
    }

    fn report_truncation(&self, gone: &[(SegmentInfo, TruncationCause)], done: Truncation) {
        let (mut messages, mut moved) = (0, done.moved);
        for (segment, cause) in gone {
            let dropped = segment.messages.saturating_sub(moved);
            moved -= segment.messages - dropped;
            messages += dropped;
            let bytes = segment.end.saturating_sub(segment.base);
            self.retainer.state.metrics.dropped(cause.label(), bytes, dropped);
        }
        self.retainer.state.metrics.moved(done.moved_bytes);
        let by_age = gone.iter().filter(|(_, cause)| *cause == TruncationCause::Age).count();
        let stats = self.retainer.state.store().stats();
        info!(
            segments = gone.len(),
            by_age,
            by_disk = gone.len() - by_age,
            messages,
            moved = done.moved,
            restated_bytes = done.restated_bytes,
            log_end = stats.log_end,
            "dropped the oldest log segments"
        );
    }

    fn warn_of_excess(&self, plan: &Plan, policy: Policy, pinned_by: Option<PinReason>) {
        let warned = self.state.lock().warned.replace(Instant::now());
        if let Some(warned) = warned.filter(|warned| warned.elapsed() < WARN_INTERVAL) {
            self.state.lock().warned = Some(warned);
            return;
        }
        let Plan { excess, pinned, filled_by_others, .. } = plan;
        let (ratio, longest) = (policy.disk_max_percent, policy.log_bytes_max);
        match pinned_by {
            _ if *filled_by_others => warn!(
                ratio,
                "other files alone exceed diskMaxUsedSpaceRatio; the log keeps up to 5% of the disk, \
                 and drops its oldest messages beyond that; to keep more, free space or raise the ratio"
            ),
            Some(by) => warn!(
                excess,
                ratio,
                longest,
                segments = pinned,
                by = by.label(),
                "pinned messages fill the log beyond its space limit; sends of further ones may \
                 be refused"
            ),
            None => warn!(
                excess,
                ratio,
                longest,
                "the active segment alone exceeds the log's space limit; raise the limit or \
                 lower mappedFileSizeCommitLog"
            ),
        }
    }
}
