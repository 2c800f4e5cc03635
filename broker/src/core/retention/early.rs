//! Plans a truncation now if a later one would have no space to write the rows again.
//!
//! The checkpoints of running jobs can be far larger than the spares. Within the limits of
//! retention, such a truncation drops only the ended jobs of job queues, their older results, and
//! the older messages of transient topics.

use std::collections::HashSet;

use crate::rows::join::JOIN_TOPIC;
use waybill_protocol::internal::job_queue::is_queue_topic;
use waybill_protocol::internal::transient::is_transient;
use waybill_protocol::job::results;
use waybill_protocol::names::dlq_topic;
use waybill_store::{DiskUsage, Pins, SegmentInfo, StoreError};

use super::fit::TruncationSpace;
use super::pass::Retention;
use super::pins::{Arrivals, PinScope};
use super::plan::{Obstacles, Plan, Policy, Pressure, allowed_bytes, plan, plan_around};

pub(super) struct EarlyTruncation {
    pub(super) plan: Plan,
    pub(super) start: u64,
    pub(super) pins: Pins,
    /// The pinned bytes in the part of the log that may go.
    pub(super) pinned: u64,
}

impl Retention<'_> {
    pub(super) async fn plan_for_rows(
        &self,
        policy: Policy,
        segments: &[SegmentInfo],
        disk: DiskUsage,
        space: TruncationSpace,
    ) -> Result<Option<EarlyTruncation>, StoreError> {
        let TruncationSpace { writable, restated, segment } = space;
        let (retainer, store) = (&*self.retainer, self.retainer.state.store());
        let (stats, uptime) = (store.stats(), self.uptime(retainer));
        // Meanwhile the index stores the rows too, and may then rewrite itself.
        if writable >= 3 * restated + stats.overlay_bytes.min(restated) {
            return Ok(None);
        }
        if let Some(active) = segments.last() {
            // One more segment can go from there on, and every later write only takes space.
            let mut state = self.state.lock();
            (state.is_tight, state.urgent_at) = (true, active.end);
        }
        let until = if disk.used > allowed_bytes(policy, disk) {
            stats.log_end
        } else {
            let due = plan(uptime.now(), policy, segments, None).start().unwrap_or(0);
            self.first_to_keep()?.max(due)
        };
        if until < stats.log_start + space.least_drop() {
            return Ok(None);
        }
        let awaited = retainer.awaited(policy, Some(disk), &uptime).await?;
        let pins = awaited.added_to(retainer.pins(PinScope::All, Arrivals::All).await);
        let obstacles = Obstacles {
            bytes: store.pinned_bytes(until, 0, &pins).await?,
            until,
            move_max: u64::MAX,
            space: Some(space),
            pressure: Pressure::Usual,
        };
        let log_bytes_max =
            stats.log_end.saturating_sub(stats.log_start + 2 * restated).max(2 * segment);
        let lower = Policy { log_bytes_max, ..policy };
        let plan = plan_around(uptime.now(), lower, segments, Some(disk), &obstacles);
        let pinned = segments.iter().map(|segment| obstacles.of(segment)).sum();
        let start =
            plan.start().filter(|_| plan.remaining > 0 || plan.bytes() >= space.least_drop());
        Ok(start.map(|start| EarlyTruncation { plan, start, pins, pinned }))
    }

    /// While space is tight, makes checkpoints wait as soon as the next pass is due.
    pub(crate) fn pace_checkpoints(&self) {
        let state = self.state.lock();
        self.retainer.settle.pace.set_limit(state.is_tight.then_some(state.urgent_at));
    }

    /// Returns the position of the first other message that a truncation would drop.
    fn first_to_keep(&self) -> Result<u64, StoreError> {
        let mut of_queues = HashSet::from([JOIN_TOPIC.to_owned()]);
        for topic in self.retainer.state.catalog.topics() {
            if is_queue_topic(&topic.config.attributes) {
                let name = &topic.config.topic_name;
                of_queues.extend([name.clone(), dlq_topic(name), results::topic(name)]);
            }
        }
        self.retainer.first_unpinned(PinScope::All, |topic| {
            let name = &topic.config.topic_name;
            !of_queues.contains(name) && !is_transient(name)
        })
    }
}
