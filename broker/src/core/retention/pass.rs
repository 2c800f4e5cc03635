//! One retention pass over the log.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;
use tracing::{debug, info, warn};

use super::awaited::AwaitedMessages;
use super::ids::PinnedIds;
use super::pins::PinScope;
use super::space::{
    Arrivals, PinReason, PinnedLog, Plan, Policy, SpacePlan, TruncationCause, divide,
};
use super::state::{RetentionReport, RetentionState};
use super::{Retainer, policy};
use crate::error::BrokerError;
use crate::rows::meta::Uptime;
use waybill_store::{Health, Pins, SegmentInfo, Store, StoreError, Truncation};

/// Interval between warnings about lack of space.
const WARN_INTERVAL: Duration = Duration::from_secs(60);
/// Interval between saves of the uptime. A crash makes messages younger by at most this.
const SAVE_INTERVAL: Duration = Duration::from_secs(600);
/// A longer gap means that the process was paused, so consumers could not read.
const ASLEEP_MS: i64 = 60_000;
/// Log bytes scanned per step in search of a message whose topic still exists.
const LIVING_BYTES: u64 = 4 * 1024 * 1024;

/// A planned truncation, with the pins that it was planned around.
struct Choice {
    plan: Plan,
    pins: Pins,
    ids: PinnedIds,
    keep: PinScope,
    /// The end of the segments whose messages end for their age, even if those segments stay.
    expired: u64,
}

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
        if retainer.is_volume_full() {
            retainer.append.forget_delayed_of_deleted_topics().await?;
        }
        if retainer.append.lacks_space() {
            retainer.append.forget_cancelled_delayed(u64::MAX).await?;
        }
        let uptime = self.uptime(retainer);
        let is_full = self.report().pinned > 0 || retainer.is_volume_full();
        retainer.review_output(&uptime, is_full).await?;
        let space = divide(self.measure(policy, &uptime).await?, policy, uptime.now());
        {
            let mut state = self.state.lock();
            state.urgent_at = space.next_pass_at;
            state.is_tight = space.is_tight;
        }
        if let Some(early) = self.choose_early(&space, &uptime).await? {
            return self.carry_out(early, &space, RetentionReport::default()).await;
        }
        let Some(expire) = space.due.start() else {
            self.warn_of_excess(&space.due, &space, None);
            return Ok(self.remember(RetentionReport::default(), 0));
        };
        if space.due.end_of_expired() > 0 {
            // They have been kept for as long as any ended job, and need not be copied for a year.
            retainer.append.forget_cancelled_delayed(space.due.end_of_expired()).await?;
        }
        retainer.unpin_lanes(expire).await?;
        retainer.find_unread_names().await?;
        let mut choice = self.choose(&space, expire, &uptime).await?;
        let plan = &choice.plan;
        let mut report = RetentionReport::default();
        if plan.excess > 0 {
            report.pinned = plan.pinned;
            report.pinned_by = plan.pinned_by;
        } else {
            report.postponed = plan.pinned;
        }
        self.warn_of_excess(plan, &space, report.pinned_by);
        let start = match plan.start() {
            Some(start) if space.is_worthwhile(plan) => start,
            _ => {
                report.postponed += plan.drop.len() + plan.remaining;
                debug!(?report, "a truncation would free too little space");
                return Ok(self.remember(report, plan.pinned_bytes));
            }
        };
        self.remember(report, plan.pinned_bytes);
        if expire > start.max(choice.expired) {
            // The segments up to `expire` stay for now, and so do their young messages. Only those
            // give way that arrived there, and whose bytes lie in the dropped ones.
            for (queue, min) in store.mins_from(expire).await? {
                let pins = choice.pins.entry(queue).or_default();
                pins.arrivals_from = pins.arrivals_from.max(min);
            }
        }
        self.carry_out(choice, &space, report).await
    }

    /// Finds the pinned messages, and plans around them. The segments before `expire` are due.
    async fn choose(
        &self,
        space: &SpacePlan,
        expire: u64,
        uptime: &Uptime,
    ) -> Result<Choice, StoreError> {
        let retainer = &*self.retainer;
        let mut awaited = if space.spares_results {
            retainer.awaited(space, uptime).await?
        } else {
            AwaitedMessages::default()
        };
        retainer.keep_results(&mut awaited, uptime)?;
        let ids = retainer.pinned_ids(space.share_of_ids(), uptime).await?;
        let mut keep = PinScope::Waiting;
        let mut pins = ids.added_to(awaited.added_to(retainer.pins(keep, space.arrivals).await));
        let mut plan = Plan::default();
        let end = space.segments_end();
        // Most passes need to know only the segments that are due. As a last resort, messages that
        // only wait for their redelivery give way, like any other unconsumed message.
        for (until, kept) in [(expire, keep), (end, keep), (end, PinScope::Leased)] {
            if kept != keep {
                let fewer =
                    ids.added_to(awaited.added_to(retainer.pins(kept, space.arrivals).await));
                if fewer == pins {
                    break;
                }
                pins = fewer;
                keep = kept;
            }
            let pinned = retainer.state.store.pinned_bytes(until, expire, &pins).await?;
            plan = space.choose(until, pinned);
            if plan.excess == 0 {
                break;
            }
        }
        Ok(Choice { plan, pins, ids, keep, expired: space.due.end_of_expired() })
    }

    /// Plans a truncation now if a later one would have no space to write the rows again.
    async fn choose_early(
        &self,
        space: &SpacePlan,
        uptime: &Uptime,
    ) -> Result<Option<Choice>, BrokerError> {
        let retainer = &*self.retainer;
        let Some(until) = space.early_reach() else { return Ok(None) };
        retainer.find_unread_names().await?;
        let mut awaited = retainer.awaited(space, uptime).await?;
        retainer.keep_results(&mut awaited, uptime)?;
        let keep = PinScope::All;
        let ids = retainer.pinned_ids(space.share_of_ids(), uptime).await?;
        let pins = ids.added_to(awaited.added_to(retainer.pins(keep, Arrivals::All).await));
        let pinned = retainer.state.store.pinned_bytes(until, 0, &pins).await?;
        Ok(space.choose_early(until, pinned).map(|plan| Choice {
            plan,
            pins,
            ids,
            keep,
            expired: 0,
        }))
    }

    /// Truncates the log, and records and reports that.
    async fn carry_out(
        &self,
        choice: Choice,
        space: &SpacePlan,
        report: RetentionReport,
    ) -> Result<RetentionReport, BrokerError> {
        let done = self.truncate(&choice, space).await?;
        for topic in &choice.ids.crowded {
            warn!(
                topic,
                "a queue has more ids than its share of the log holds, and forgets its oldest \
                 before fileReservedTime; raise logBytesMax, or grow the volume"
            );
        }
        let mut plan = choice.plan;
        self.state.lock().restated_bytes = done.restated_bytes;
        plan.drop.retain(|(segment, _)| segment.end <= done.start);
        self.report_truncation(&plan.drop, done);
        let report = RetentionReport {
            dropped: plan.drop.len(),
            remaining: plan.remaining,
            moved: done.moved,
            ..report
        };
        Ok(self.remember(report, plan.pinned_bytes))
    }

    /// Ends the chosen messages for all groups, and drops their segments.
    async fn truncate(
        &self,
        choice: &Choice,
        space: &SpacePlan,
    ) -> Result<Truncation, BrokerError> {
        let retainer = &*self.retainer;
        let store = retainer.state.store();
        let start = choice.plan.start().unwrap_or(0);
        let cut = store.plan_truncation(start, choice.expired, &choice.pins).await?;
        let room = space.room_beside(&choice.plan);
        retainer.remember_ids(cut.mins(), room, self.state, &self.uptime(retainer)).await?;
        let mut mins = cut.mins().clone();
        // A message that has moved earlier may have lost its pin since.
        for queue in choice.pins.keys() {
            mins.entry(*queue).or_insert_with(|| store.bounds(*queue).0);
        }
        retainer.raise_floor(&mins, choice.keep).await?;
        let pins = choice.ids.added_to(retainer.pins(PinScope::All, Arrivals::All).await);
        Ok(unless_disk_fills(store, space.rows_at_risk, store.truncate(cut, &pins)).await?)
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
        let found = PinnedLog { bytes: pinned_bytes, beyond_limit_by: report.pinned_by };
        self.retainer.update_admission(Some(found));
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

    fn warn_of_excess(&self, plan: &Plan, space: &SpacePlan, pinned_by: Option<PinReason>) {
        if plan.excess == 0 && !space.limit.filled_by_others {
            return;
        }
        let warned = self.state.lock().warned.replace(Instant::now());
        if let Some(warned) = warned.filter(|warned| warned.elapsed() < WARN_INTERVAL) {
            self.state.lock().warned = Some(warned);
            return;
        }
        let Plan { excess, pinned, .. } = plan;
        let Policy { disk_max_percent: ratio, log_bytes_max: longest, .. } = policy(&self.retainer);
        match pinned_by {
            _ if space.limit.filled_by_others => warn!(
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

/// Abandons a truncation if the disk fills before it has written [`SpacePlan::rows_at_risk`].
async fn unless_disk_fills(
    store: &Store,
    rows_at_risk: u64,
    truncation: impl Future<Output = Result<Truncation, StoreError>>,
) -> Result<Truncation, StoreError> {
    let mut truncation = pin!(truncation);
    let safe_from = store.total_restated_bytes() + rows_at_risk;
    let cannot_finish =
        || store.total_restated_bytes() < safe_from && store.reserved_space().missing > 0;
    poll_fn(|context| match truncation.as_mut().poll(context) {
        Poll::Pending if cannot_finish() => Poll::Ready(Err(StoreError::DiskFull)),
        progress => progress,
    })
    .await
}
