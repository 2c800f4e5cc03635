//! Warns of unread messages while there is still time to read them or extend retention.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;
use tracing::warn;

use super::pass::Retention;
use super::policy;
use super::space::{Level, Plan, Policy, TruncationCause, due, log_bytes};
use crate::core::state::floor::UnreadCount;
use crate::error::BrokerError;
use waybill_store::QueueKey;

/// Warn when a sixth of the retention time remains.
const AGE_MARGIN_DIVISOR: i64 = 6;
/// Interval between forecasts.
const CHECK_INTERVAL: Duration = Duration::from_secs(30);

impl Retention<'_> {
    /// Runs the forecast if its interval has passed.
    pub(crate) async fn update_forecast(&self) {
        let checked = self.state.lock().forecast.checked;
        if checked.is_some_and(|checked| checked.elapsed() < CHECK_INTERVAL) {
            return;
        }
        self.state.lock().forecast.checked = Some(Instant::now());
        if let Err(error) = self.forecast_unread().await {
            warn!(%error, "cannot forecast which unread messages will be dropped, retrying");
        }
    }

    /// Returns the unread messages that retention will drop soon, and logs hourly warnings.
    ///
    /// # Errors
    /// The store is unreadable.
    pub(crate) async fn forecast_unread(&self) -> Result<Vec<UnreadCount>, BrokerError> {
        let retainer = &*self.retainer;
        let policy = policy(retainer);
        let uptime = self.uptime(retainer);
        let segments = self.segments_to_judge(retainer, &uptime).await?;
        let limit = retainer.disk_facts()?.log_limit(policy, log_bytes(&segments), Level::Warning);
        let soon_ms = uptime.now().saturating_add(policy.age_ms / AGE_MARGIN_DIVISOR);
        let soon = due(&segments, soon_ms.saturating_sub(policy.age_ms), limit);
        let mut unread = match soon.start() {
            Some(start) => retainer.unread(&*self.cut_at(start).await?).await?,
            None => Vec::new(),
        };
        unread.extend(retainer.unread_of_topics(&uptime, AGE_MARGIN_DIVISOR).await?);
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
                "unread messages are about to be dropped: read them, or raise fileReservedTime \
                 or the topic's reserve.time"
            );
        }
        Ok(unread)
    }

    /// Returns the queues' first offsets if the log began at `start`. Caches the result.
    async fn cut_at(&self, start: u64) -> Result<Arc<HashMap<QueueKey, u64>>, BrokerError> {
        let known = self.state.lock().forecast.cut.clone();
        if let Some((_, mins)) = known.filter(|(known, _)| *known == start) {
            return Ok(mins);
        }
        let mins = Arc::new(self.retainer.state.store().mins_from(start).await?);
        self.state.lock().forecast.cut = Some((start, Arc::clone(&mins)));
        Ok(mins)
    }

    /// Returns the unread counts of the latest forecast.
    pub(crate) fn expiring(&self) -> Vec<UnreadCount> {
        self.state.lock().forecast.unread.clone()
    }
}

/// Returns the minutes until the first segment is too old, or `None` if only space is the cause.
fn minutes_left(soon: &Plan, policy: Policy, now_ms: i64) -> Option<i64> {
    let newest_ms =
        soon.drop.iter().find(|(_, cause)| *cause == TruncationCause::Age)?.0.newest_ms?;
    Some(newest_ms.saturating_add(policy.age_ms).saturating_sub(now_ms) / 60_000)
}
