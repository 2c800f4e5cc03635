//! Compares the placements with those of the other brokers, which mends any that one has missed.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::sleep;
use tracing::warn;
use waybill_protocol::internal::job_queue::Placement;
use waybill_store::KeyHash;

use super::is_default;
use super::peer::{self, PeerRequest};
use crate::Broker;
use crate::error::BrokerError;

/// The time between two exchanges. A broker that starts makes one at once.
const INTERVAL: Duration = Duration::from_secs(30);
/// The same while a broker does not respond.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

pub(super) fn digest(placements: &BTreeMap<String, Placement>) -> u64 {
    let hash = |(queue, placement): (&String, &Placement)| {
        KeyHash::of(&format!("{queue} {}", placement.version)).0
    };
    placements.iter().map(hash).fold(0, u64::wrapping_add)
}

/// Brokers without homes send each other nothing.
pub(super) async fn run(broker: &Broker) {
    loop {
        let mut pause = RETRY_INTERVAL;
        let is_used = broker.core().state.catalog().homes.is_used();
        if is_used || is_default(broker) {
            match with_all(broker).await {
                Ok(true) => pause = INTERVAL,
                Ok(false) => {}
                Err(error) => warn!(%error, "cannot store the homes of job queues, retrying"),
            }
        }
        sleep(pause).await;
    }
}

/// Gives this broker and all that respond the newest placements. Returns whether all have.
pub(super) async fn with_all(broker: &Broker) -> Result<bool, BrokerError> {
    let core = broker.core();
    let homes = &core.state.catalog().homes;
    let compare = PeerRequest::Compare { digest: digest(&homes.select(|_placement| true)) };
    let (answers, is_whole) = peer::ask(broker, &compare).await;
    let has_news = answers
        .iter()
        .any(|answer| answer.placements.is_some() || (is_whole && !answer.is_informed));
    for placements in answers.into_iter().filter_map(|answer| answer.placements) {
        peer::answer_here(broker, &PeerRequest::Learn { placements, is_whole: false }).await?;
    }
    if is_whole {
        homes.set_informed(core.state.store()).await?;
    }
    if has_news {
        let placements = homes.select(|_placement| true);
        peer::ask(broker, &PeerRequest::Learn { placements, is_whole }).await;
    }
    Ok(is_whole)
}
