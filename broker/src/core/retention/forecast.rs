//! What goes soon that a group has not read yet: told before it goes, while there is time to read it or to keep it longer.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;
use tracing::warn;

use super::pass::{Retention, policy};
use super::plan::{Plan, Policy, TruncationCause, plan};
use crate::core::UnreadCount;
use crate::error::BrokerError;
use crate::store::QueueKey;

/// This part of the time that messages are kept is left when they are told of …
const AGE_MARGIN_DIVISOR: i64 = 6;
/// … or this part of the space that they may take.
const SPACE_MARGIN_DIVISOR: u64 = 20;
/// How often it is looked for them.
const CHECK_INTERVAL: Duration = Duration::from_secs(30);

impl Retention<'_> {
    /// Looks now and then for what goes soon unread, and tells of it.
    pub(crate) async fn update_forecast(&self) {
        let checked = self.state.lock().forecast.checked;
        if checked.is_some_and(|checked| checked.elapsed() < CHECK_INTERVAL) {
            return;
        }
        self.state.lock().forecast.checked = Some(Instant::now());
        if let Err(error) = self.forecast_unread().await {
            warn!(%error, "cannot find out which unread messages go soon, retrying");
        }
    }

    /// Finds the messages that retention will drop soon though a group has not read them, and warns of those that it did not warn of during the
    /// last hour. [`Broker::run_housekeeping`] calls it.
    ///
    /// # Errors
    /// A store that cannot be read.
    pub(crate) async fn forecast_unread(&self) -> Result<Vec<UnreadCount>, BrokerError> {
        let core = &*self.core;
        let store = core.store();
        let policy = policy(&core.config.load());
        let uptime = self.uptime(core);
        let segments = self.segments_to_judge(core, &uptime).await?;
        let disk = if policy.disk_max_percent < 100 { Some(store.disk_usage()?) } else { None };
        let soon_ms = policy.age_ms / AGE_MARGIN_DIVISOR;
        let soon =
            plan(uptime.now().saturating_add(soon_ms), sooner(policy), &segments, disk, None);
        let mut unread = match soon.start() {
            Some(start) => core.unread(&*self.cut_at(start).await?),
            None => Vec::new(),
        };
        unread.extend(core.unread_of_topics(&uptime, AGE_MARGIN_DIVISOR)?);
        let pending_warnings = {
            let mut state = self.state.lock();
            state.forecast.unread.clone_from(&unread);
            state.forecast.pending_warnings()
        };
        let minutes = minutes_left(&soon, policy, uptime.now());
        for UnreadCount { topic, group, messages } in pending_warnings {
            warn!(
                topic,
                group,
                messages,
                minutes,
                "unread messages are about to be dropped: read them, or raise fileReservedTime or the topic's reserve.time"
            );
        }
        Ok(unread)
    }

    /// What the queues lose if the log starts there; looked for once.
    async fn cut_at(&self, start: u64) -> Result<Arc<HashMap<QueueKey, u64>>, BrokerError> {
        let known = self.state.lock().forecast.cut.clone();
        if let Some((_, mins)) = known.filter(|(known, _)| *known == start) {
            return Ok(mins);
        }
        let mins = Arc::new(self.core.store().mins_from(start).await?);
        self.state.lock().forecast.cut = Some((start, Arc::clone(&mins)));
        Ok(mins)
    }

    /// Messages that go soon though a group has not read them.
    pub(crate) fn expiring(&self) -> Vec<UnreadCount> {
        self.state.lock().forecast.unread.clone()
    }
}

/// What the policy comes to when the disk is a little fuller.
fn sooner(policy: Policy) -> Policy {
    let most = |value: u64| value - value / SPACE_MARGIN_DIVISOR;
    let disk_max_percent =
        if policy.disk_max_percent < 100 { most(policy.disk_max_percent) } else { 100 };
    Policy { disk_max_percent, log_bytes_max: most(policy.log_bytes_max), ..policy }
}

/// When the first of it goes by its age; `None` for what goes when there is too little space.
fn minutes_left(soon: &Plan, policy: Policy, now_ms: i64) -> Option<i64> {
    let newest_ms =
        soon.drop.iter().find(|(_, cause)| *cause == TruncationCause::Age)?.0.newest_ms?;
    Some(newest_ms.saturating_add(policy.age_ms).saturating_sub(now_ms) / 60_000)
}
