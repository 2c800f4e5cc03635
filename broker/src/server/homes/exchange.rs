//! Compares the placements and the settings of spread queues with those of the other brokers, which
//! mends any that one has missed.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::{Instant, timeout};
use tracing::warn;
use waybill_protocol::internal::job_queue::{Placement, VersionedSettings};
use waybill_store::KeyHash;

use super::peer::{self, PeerRequest};
use super::{copies, is_default};
use crate::Broker;
use crate::error::BrokerError;

/// The time between two exchanges. A broker that starts makes one at once.
const INTERVAL: Duration = Duration::from_secs(30);
/// The same while a broker does not respond.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// A store that is reopened has a new core, whose requests for an exchange count from then on.
const CORE_LIFE: Duration = Duration::from_secs(1);

/// By the name of the queue.
pub(super) type SharedSettings = BTreeMap<String, VersionedSettings>;

pub(super) fn digest(placements: &BTreeMap<String, Placement>) -> u64 {
    let hash = |(queue, placement): (&String, &Placement)| {
        KeyHash::of(&format!("{queue} {}", placement.version)).0
    };
    placements.iter().map(hash).fold(0, u64::wrapping_add)
}

pub(super) fn settings_digest(all: &SharedSettings) -> u64 {
    let hash = |entry| KeyHash::of(&serde_json::to_string(&entry).unwrap_or_default()).0;
    all.iter().map(hash).fold(0, u64::wrapping_add)
}

/// Brokers without homes and changed settings ask each other only after an absence.
pub(super) async fn run(broker: &Broker) {
    let mut has_gap = false;
    loop {
        let core = broker.core();
        let absence = core.state.uncovered_absence();
        let mut shared = core.state.catalog().groups();
        shared.retain(|group| core.state.shares_settings_of(group));
        if absence.is_some() && !shared.is_empty() {
            // The calls that a standstill has caught have timed out, so their brokers seem absent.
            *broker.peers.lock().await = None;
            has_gap = true;
        }
        let mut pause = RETRY_INTERVAL;
        if has_gap
            || core.state.catalog().homes.is_used()
            || is_default(broker)
            || copies::has_past(broker)
            || shared.iter().any(|group| !group.versions.is_empty())
        {
            match with_all(broker).await {
                Ok(true) => (has_gap, pause) = (false, INTERVAL),
                Ok(false) => {}
                Err(error) => warn!(%error, "cannot store the homes of job queues, retrying"),
            }
        }
        if let Some(absence) = absence {
            core.state.exchanges.cover(absence);
        }
        drop(core);
        wait(broker, pause).await;
    }
}

/// Returns after `pause`, or when an exchange is asked for.
async fn wait(broker: &Broker, pause: Duration) {
    let end = Instant::now() + pause;
    while Instant::now() < end {
        let core = broker.core();
        if timeout(CORE_LIFE, core.state.exchanges.due.notified()).await.is_ok() {
            return;
        }
    }
}

/// Takes the newer settings. Those of one queue do not hold up the others.
pub(super) async fn merge(broker: &Broker, all: &SharedSettings) {
    let core = broker.core();
    for (queue, settings) in all {
        if let Err(error) = core.manage.merge_settings(queue, settings).await {
            warn!(queue, %error, "cannot take another broker's settings of a job queue, retrying");
        }
    }
}

/// Gives this broker and all that respond the newest placements, settings and copies. Returns
/// whether all have.
pub(super) async fn with_all(broker: &Broker) -> Result<bool, BrokerError> {
    let core = broker.core();
    let homes = &core.state.catalog().homes;
    let compare = PeerRequest::Compare {
        digest: digest(&homes.select(|_placement| true)),
        settings_digest: settings_digest(&core.manage.shared_settings()),
        copies: copies::summary(broker),
    };
    let (mut answers, is_whole) = peer::ask(broker, &compare).await;
    let others = Vec::from_iter(answers.iter_mut().filter_map(|answer| answer.settings.take()));
    let copied = Vec::from_iter(answers.iter_mut().filter_map(|answer| answer.copies.take()));
    let has_news = answers
        .iter()
        .any(|answer| answer.placements.is_some() || (is_whole && !answer.is_informed));
    for placements in answers.into_iter().filter_map(|answer| answer.placements) {
        peer::answer_here(broker, &PeerRequest::Learn { placements, is_whole: false }).await?;
    }
    Box::pin(copies::recover_all(broker)).await;
    for settings in &others {
        Box::pin(merge(broker, settings)).await;
    }
    if !others.is_empty() {
        peer::ask(broker, &PeerRequest::Merge { settings: core.manage.shared_settings() }).await;
    }
    if is_whole {
        homes.set_informed(core.state.store()).await?;
    }
    if has_news {
        let placements = homes.select(|_placement| true);
        peer::ask(broker, &PeerRequest::Learn { placements, is_whole }).await;
    }
    // A peer takes a copy only after the queue's placement.
    Box::pin(copies::send(broker, &copied)).await;
    Ok(is_whole)
}
