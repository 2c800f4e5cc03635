//! What goes soon that a group has not read yet: told before it goes, while there is time to read it or to keep it longer.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;
use tracing::warn;

use super::pass::{Retention, policy};
use super::plan::{Cause, Plan, Policy, plan};
use crate::core::Unread;
use crate::error::BrokerError;
use crate::store::QueueKey;

/// This part of the time that messages are kept is left when they are told of …
const SOON: i64 = 6;
/// … or this part of the space that they may take.
const SPACE: u64 = 20;
/// How often it is looked for them.
const LOOK: Duration = Duration::from_secs(30);

impl Retention<'_> {
    /// Looks now and then for what goes soon unread, and tells of it.
    pub(crate) async fn foresee(&self) {
        let looked = self.state.lock().foreseen.looked;
        if looked.is_some_and(|looked| looked.elapsed() < LOOK) {
            return;
        }
        self.state.lock().foreseen.looked = Some(Instant::now());
        if let Err(error) = self.tell_what_goes_soon().await {
            warn!(%error, "cannot find out which unread messages go soon, retrying");
        }
    }

    /// Finds the messages that retention will drop soon though a group has not read them, and warns of those that it did not warn of during the
    /// last hour. [`Broker::keep_house`] calls it.
    ///
    /// # Errors
    /// A store that cannot be read.
    pub(crate) async fn tell_what_goes_soon(&self) -> Result<Vec<Unread>, BrokerError> {
        let core = &*self.core;
        let store = core.store();
        let policy = policy(&core.config.load());
        let lived = self.lived(core);
        let segments = self.segments_to_judge(core, &lived).await?;
        let disk = if policy.disk_max_percent < 100 { Some(store.disk_usage()?) } else { None };
        let soon_ms = policy.age_ms / SOON;
        let soon = plan(lived.now().saturating_add(soon_ms), sooner(policy), &segments, disk, None);
        let mut unread = match soon.start() {
            Some(start) => core.unread(&*self.cut_at(start).await?),
            None => Vec::new(),
        };
        unread.extend(core.unread_of_topics(&lived, SOON)?);
        let to_tell = {
            let mut memory = self.state.lock();
            memory.foreseen.unread.clone_from(&unread);
            memory.foreseen.to_tell()
        };
        let minutes = minutes_left(&soon, policy, lived.now());
        for Unread { topic, group, messages } in to_tell {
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
        let known = self.state.lock().foreseen.cut.clone();
        if let Some((_, mins)) = known.filter(|(known, _)| *known == start) {
            return Ok(mins);
        }
        let mins = Arc::new(self.core.store().mins_from(start).await?);
        self.state.lock().foreseen.cut = Some((start, Arc::clone(&mins)));
        Ok(mins)
    }

    /// Messages that go soon though a group has not read them.
    pub(crate) fn expiring(&self) -> Vec<Unread> {
        self.state.lock().foreseen.unread.clone()
    }
}

/// What the policy comes to when the disk is a little fuller.
fn sooner(policy: Policy) -> Policy {
    let most = |value: u64| value - value / SPACE;
    let disk_max_percent =
        if policy.disk_max_percent < 100 { most(policy.disk_max_percent) } else { 100 };
    Policy { disk_max_percent, log_bytes_max: most(policy.log_bytes_max), ..policy }
}

/// When the first of it goes by its age; `None` for what goes when there is too little space.
fn minutes_left(soon: &Plan, policy: Policy, now_ms: i64) -> Option<i64> {
    let newest_ms = soon.drop.iter().find(|(_, cause)| *cause == Cause::Age)?.0.newest_ms?;
    Some(newest_ms.saturating_add(policy.age_ms).saturating_sub(now_ms) / 60_000)
}
