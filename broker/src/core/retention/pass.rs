//! One look at the log, and what comes of it.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;
use tracing::{debug, info, warn};

use super::forecast::Foreseen;
use super::plan::{By, Cause, Plan, Policy, Promise, arrival, plan};
use crate::Broker;
use crate::config::BrokerConfig;
use crate::core::Core;
use crate::error::BrokerError;
use crate::rows::meta::{Lived, UPTIME};
use crate::store::{Admit, Batch, Health, Keyspace, Living, SegmentInfo, Store, StoreError};

/// How often it is looked whether anything may go. Costs next to nothing.
const LOOK: Duration = Duration::from_secs(1);
/// How long segments gather after some went: all that still holds is said again once for all that go together.
const GATHER: Duration = Duration::from_secs(10);
/// When it is tried again after nothing could go that should.
const RETRY: Duration = Duration::from_secs(60);
/// How often it is looked for old messages of topics with a time of their own.
const OF_TOPICS: Duration = Duration::from_secs(60);
/// How often it is told that there is too little space.
const TELL: Duration = Duration::from_secs(60);
/// How often it is written down which dates the broker has lived through. A crash makes messages younger by less than this.
const KEEP: Duration = Duration::from_secs(600);
/// After a longer pause than this the process stood still, milliseconds: nobody could read meanwhile.
const ASLEEP_MS: i64 = 60_000;
/// Bytes of the log that are looked through at once for messages of topics that are still there.
const LIVING_BYTES: u64 = 4 * 1024 * 1024;
/// What goes must be so many times what is said again for it; else the log would grow by being shortened.
const WORTH: u64 = 2;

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
    lived: Lived,
    /// The lease time at which `lived` was last looked at.
    seen_ms: i64,
    kept: Instant,
    pub(super) foreseen: Foreseen,
    /// The first message in the log whose topic was still there when that was looked for.
    living: Living,
    last: Retained,
    /// When it was last told that there is too little space.
    told: Option<Instant>,
    /// Bytes that had to be said again the last time.
    restated_bytes: u64,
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
            living: Living { position: 0, topic: None },
            last: Retained::default(),
            told: None,
            restated_bytes: 0,
        };
        memory.lived.see(core.date(), 0);
        Ok(memory)
    }

    /// Has the broker live until now, and answers what it has lived through. `longest_ms`: if more time passed, the rest was not lived through.
    fn live(&mut self, core: &Core, longest_ms: i64) -> &Lived {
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
    fn keep(&self, core: &Core) {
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

impl Broker {
    /// Has the broker live until now, and writes that down now and then, or at once if `last`.
    pub(crate) fn live(&self, last: bool) {
        let core = self.core();
        let mut memory = self.retention().lock();
        // At the end nobody has waited for its next look.
        memory.live(&core, if last { i64::MAX } else { ASLEEP_MS });
        if last || memory.kept.elapsed() >= KEEP {
            memory.kept = Instant::now();
            memory.keep(&core);
        }
    }

    /// The segments as retention sees them: what only has messages of deleted topics has none, and times are those that the broker had lived for.
    pub(super) async fn segments_to_judge(
        &self,
        core: &Core,
        lived: &Lived,
    ) -> Result<Vec<SegmentInfo>, BrokerError> {
        let living = self.first_living(core).await?;
        let at = |date_ms| if date_ms == i64::MAX { date_ms } else { lived.at(date_ms) };
        let judged = |info: SegmentInfo| SegmentInfo {
            first_ms: info.first_ms.map(at),
            newest_ms: info.newest_ms.filter(|_| info.end > living).map(at),
            ..info
        };
        Ok(core.store().segments().into_iter().map(judged).collect())
    }

    /// Where the first message lies that is of a topic that is there, or has come into one.
    async fn first_living(&self, core: &Core) -> Result<u64, BrokerError> {
        let mut living = self.retention().lock().living;
        let is_there = |topic| core.catalog().topic_by_id(topic).is_some();
        while !living.topic.is_some_and(is_there) {
            let next = core.store().living(living.position, LIVING_BYTES, is_there)?;
            if next == living {
                break;
            }
            living = next;
            self.retention().lock().living = living;
            tokio::task::yield_now().await;
        }
        let is_free =
            core.store().segments().first().is_some_and(|first| first.end <= living.position);
        let given_up = if is_free { core.lowest_given_up()? } else { None };
        Ok(given_up.map_or(living.position, |lowest| lowest.min(living.position)))
    }

    /// What the broker has lived through until now.
    pub(super) fn lived(&self, core: &Core) -> Lived {
        self.retention().lock().live(core, i64::MAX).clone()
    }

    /// Looks once a second whether messages are to go, until the broker stops.
    pub(crate) async fn keep_log_short(self: &Arc<Self>) {
        let (mut topics_at, mut log_at) = (Instant::now(), Instant::now());
        loop {
            self.live(false);
            if Instant::now() >= topics_at {
                topics_at = Instant::now() + OF_TOPICS;
                if let Err(error) = self.drop_old_of_topics().await {
                    warn!(%error, "old messages of topics with a reserve.time could not be dropped; it will be tried again");
                }
            }
            if Instant::now() >= log_at {
                let retained = match self.shorten_log().await {
                    Ok(retained) => Some(retained),
                    Err(error) => {
                        if !self.is_stopping() {
                            warn!(%error, "old messages could not be dropped; it will be tried again");
                        }
                        None
                    }
                };
                self.foresee().await;
                let full = self.core().store().health() == Health::DiskFull;
                log_at = Instant::now() + pause(retained, full);
            }
            tokio::select! {
                () = self.stopping().cancelled() => return,
                () = tokio::time::sleep(LOOK) => {}
            }
        }
    }

    /// Drops the messages that are to go by the rules of [`crate::core::retention`]. [`Broker::keep_house`] calls it when it is time.
    ///
    /// # Errors
    /// The store takes no writes or cannot be read. It can be tried again.
    pub async fn shorten_log(&self) -> Result<Retained, BrokerError> {
        let core = self.core();
        let store = core.store();
        if matches!(store.health(), Health::Failed(_)) || self.is_stopping() {
            return Ok(Retained::default());
        }
        let policy = policy(&self.in_force());
        let disk = if policy.disk_max_percent < 100 { Some(store.disk_usage()?) } else { None };
        let lived = self.lived(&core);
        let segments = self.segments_to_judge(&core, &lived).await?;
        let plan = |promise| plan(lived.now(), policy, &segments, disk, promise);
        let wanted = plan(None);
        if wanted.drop.is_empty() {
            if wanted.excess > 0 || wanted.filled_by_others {
                self.tell_of_excess(&wanted, policy, None);
            }
            return Ok(self.remember(Retained::default()));
        }

        let held = store.held().await?;
        let of_store = held.lowest().map(|(position, keyspace)| {
            let by = if keyspace == Keyspace::Half { By::Half } else { By::Timer };
            Promise { position, by }
        });
        let is_full = store.health() == Health::DiskFull;
        let of_store = of_store.into_iter().chain(arrival(lived.now(), is_full, &segments)).min();
        let restated_bytes = self.retention().lock().restated_bytes;
        let is_little = |plan: &Plan| {
            let little = !plan.drop.is_empty() && plan.bytes() < WORTH * restated_bytes;
            if little {
                debug!(
                    bytes = plan.bytes(),
                    restated_bytes, "too little to drop for what would have to be written for it"
                );
            }
            little
        };
        let free = plan(of_store);
        if is_little(&free) {
            return Ok(
                self.remember(Retained { postponed: free.drop.len(), ..Retained::default() })
            );
        }
        // No more leases are given on what is to go, else a group that is far behind would hold it for ever.
        let held = match free.start() {
            Some(start) => {
                let cut = store.cut(held, start).await?;
                core.leave_behind(cut.mins()).await?;
                cut.into_held()
            }
            None => held,
        };
        let leased =
            core.lowest_leased().await?.map(|position| Promise { position, by: By::Lease });
        let promise = of_store.into_iter().chain(leased).min();
        let plan = plan(promise);
        let held_by = promise.map(|promise| promise.by).filter(|_| plan.held_back > 0);
        let nothing = Retained { held_back: plan.held_back, held_by, ..Retained::default() };
        if plan.excess > 0 || plan.filled_by_others {
            self.tell_of_excess(&plan, policy, held_by);
        }
        let Some(start) = plan.start() else {
            debug!(
                segments = plan.held_back,
                by = held_by.map(By::word),
                "old messages stay because some are promised"
            );
            return Ok(self.remember(nothing));
        };
        if is_little(&plan) {
            return Ok(self.remember(Retained { postponed: plan.drop.len(), ..nothing }));
        }

        let cut = store.cut(held, start).await?;
        if !core.leave_behind(cut.mins()).await? {
            let held_back = plan.held_back + plan.drop.len();
            return Ok(self.remember(Retained {
                held_back,
                held_by: Some(By::Lease),
                ..Retained::default()
            }));
        }
        let done = store.shorten(cut).await?;
        self.retention().lock().restated_bytes = done.restated_bytes;
        let gone: Vec<_> =
            plan.drop.iter().filter(|(segment, _)| segment.end <= done.start).copied().collect();
        self.tell_what_went(&gone, done.restated_bytes, store);
        Ok(self.remember(Retained { dropped: gone.len(), ..nothing }))
    }

    /// Drops the old messages of topics with a `reserve.time`. [`Broker::keep_house`] calls it once a minute.
    ///
    /// # Errors
    /// As of [`Broker::shorten_log`].
    pub async fn drop_old_of_topics(&self) -> Result<u64, BrokerError> {
        let core = self.core();
        if matches!(core.store().health(), Health::Failed(_)) || self.is_stopping() {
            return Ok(0);
        }
        let messages = core.drop_old_of_topics(&self.lived(&core)).await?;
        if messages > 0 {
            self.metrics().dropped_of_topics(messages);
            info!(messages, "messages older than the reserve.time of their topic are dropped");
        }
        Ok(messages)
    }

    /// What the last look at the log came to.
    pub(crate) fn retained(&self) -> Retained {
        self.retention().lock().last
    }

    fn remember(&self, retained: Retained) -> Retained {
        self.retention().lock().last = retained;
        retained
    }

    fn tell_what_went(&self, gone: &[(SegmentInfo, Cause)], restated_bytes: u64, store: &Store) {
        let mut messages = 0;
        for (segment, cause) in gone {
            messages += segment.messages;
            self.metrics().dropped(
                *cause,
                segment.end.saturating_sub(segment.base),
                segment.messages,
            );
        }
        let by_age = gone.iter().filter(|(_, cause)| *cause == Cause::Age).count();
        let stats = store.stats();
        info!(
            segments = gone.len(),
            by_age,
            by_disk = gone.len() - by_age,
            messages,
            restated_bytes,
            log_end = stats.log_end,
            "the oldest messages are dropped"
        );
    }

    fn tell_of_excess(&self, plan: &Plan, policy: Policy, held_by: Option<By>) {
        let told = self.retention().lock().told.replace(Instant::now());
        if let Some(told) = told.filter(|told| told.elapsed() < TELL) {
            self.retention().lock().told = Some(told);
            return;
        }
        let Plan { excess, held_back, filled_by_others, .. } = plan;
        let (ratio, longest) = (policy.disk_max_percent, policy.log_bytes_max);
        match held_by {
            _ if *filled_by_others => warn!(
                ratio,
                "the disk is fuller than diskMaxUsedSpaceRatio without any message of this broker; of its own it drops no more than to a twentieth of the disk"
            ),
            Some(by) => warn!(
                excess,
                ratio,
                longest,
                segments = held_back,
                by = by.word(),
                "the log takes more of the disk than it may, and what is old cannot go because some of it is promised"
            ),
            None => warn!(
                excess,
                ratio,
                longest,
                "the log takes more of the disk than it may even if all goes that is not being written; the limits are too small for mappedFileSizeCommitLog"
            ),
        }
    }
}

/// How long to wait until the next look. `retained`: what this one came to, if it did not fail.
fn pause(retained: Option<Retained>, disk_full: bool) -> Duration {
    match retained {
        Some(Retained { dropped: 0, held_back: 0, postponed: 0, .. }) => LOOK,
        // Nobody can send until something goes: what it is held for may end at any time.
        _ if disk_full => GATHER,
        Some(Retained { dropped: 0, held_by, .. }) if held_by != Some(By::Lease) => RETRY,
        Some(_) => GATHER,
        None => RETRY,
    }
}

/// How long messages are kept.
pub(super) fn policy(config: &BrokerConfig) -> Policy {
    Policy {
        age_ms: i64::try_from(config.file_reserved_time.saturating_mul(3_600_000))
            .unwrap_or(i64::MAX),
        disk_max_percent: config.disk_max_used_space_ratio,
        log_bytes_max: config.log_bytes_max,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_disk_is_looked_at_again_soon() {
        let held = Retained { held_back: 3, held_by: Some(By::Timer), ..Retained::default() };
        assert_eq!(pause(Some(held), false), RETRY);
        assert_eq!(pause(Some(held), true), GATHER, "what is delayed may be due in a moment");
        assert_eq!(pause(Some(Retained { postponed: 1, ..Retained::default() }), true), GATHER);
        assert_eq!(pause(None, true), GATHER);
        assert_eq!(pause(None, false), RETRY);
        assert_eq!(pause(Some(Retained::default()), false), LOOK);
    }
}
