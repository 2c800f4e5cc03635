//! Changes the placement of a queue with a majority of the brokers, by the rules in `votes`.

use std::collections::BTreeMap;
use std::time::Duration;

use tracing::info;
use waybill_protocol::internal::job_queue::{Definition, Placement};
use waybill_protocol::message::java_hash;

use super::exchange;
use super::peer::{self, PeerRequest};
use super::votes::{self, Vote};
use crate::Broker;
use crate::error::BrokerError;
use crate::rows::home::{Ballot, Proposal};
use crate::server::peers::{self, Members};

/// The times that a broker steps back for another. The pauses add up to about a second.
const ROUNDS: u32 = 8;

/// The facts from which the next placement follows.
pub(super) struct Situation {
    /// A name without a placement looks like that of a deleted queue.
    pub(super) current: Placement,
    /// One for each broker that has responded.
    pub(super) votes: Vec<Vote>,
    pub(super) members: Members,
}

/// Changes a placement, and creates `definition` where the new one wants the queue.
///
/// `change` may run several times, and need not set the version.
pub(super) async fn agree(
    broker: &Broker,
    queue: &str,
    definition: Option<Definition>,
    change: &(dyn Fn(&Situation) -> Result<Placement, BrokerError> + Sync),
) -> Result<(), BrokerError> {
    let core = broker.core();
    let homes = &core.state.catalog().homes;
    let _alone = homes.proposing.lock().await;
    if !homes.is_informed() {
        exchange::with_all(broker).await?;
    }
    let mut highest = 0;
    for round in 0..ROUNDS {
        let number = homes.promised_round(queue).max(highest).saturating_add(1);
        let ballot = Ballot { round: number, broker: broker.name().to_owned() };
        let prepare = PeerRequest::Prepare { queue: queue.to_owned(), ballot: ballot.clone() };
        let mut answers = poll(broker, &prepare).await?;
        let members = peers::members(broker).await;
        let size = members.size;
        if votes::is_quorum(&answers, size) {
            let unplaced = Placement { is_released: true, ..Placement::default() };
            let current = votes::current(&answers).unwrap_or(unplaced);
            let situation = Situation { current, votes: answers, members };
            let mut placement = change(&situation)?;
            placement.version = situation.current.version;
            if placement != situation.current {
                placement.version += 1;
            }
            // Even an unchanged placement may so far be the vote of one broker alone.
            let proposal = Proposal { ballot, placement: placement.clone() };
            let accept = PeerRequest::Accept { queue: queue.to_owned(), proposal };
            answers = poll(broker, &accept).await?;
            if votes::is_quorum(&answers, size) {
                // The new home has the queue before the old one sends callers there.
                let created = peer::create(broker, placement.clone(), definition).await;
                return announce(broker, queue, &placement).await.and(created);
            }
        }
        if answers.iter().all(|vote| vote.is_granted) {
            return Err(BrokerError::PeerUnavailable(format!(
                "the home of {queue} needs the consent of most brokers, and of all if some are \
                 new, but only {} of {size} respond and know homes; retry",
                answers.len()
            )));
        }
        highest = answers.iter().map(|vote| vote.row.promised.round).fold(highest, u64::max);
        // Two brokers that step back for each other must not return together.
        let spread = java_hash(broker.name()).unsigned_abs().wrapping_mul(round + 1) % 5;
        tokio::time::sleep(Duration::from_millis(u64::from(spread + 2) << round)).await;
    }
    Err(BrokerError::Busy(format!("another broker is placing the job queue {queue}; retry")))
}

/// This broker votes first, so that it never uses a ballot again after a crash.
async fn poll(broker: &Broker, request: &PeerRequest) -> Result<Vec<Vote>, BrokerError> {
    let own = peer::answer_here(broker, request).await?;
    let (others, _are_all) = peer::ask(broker, request).await;
    Ok(others.into_iter().chain([own]).filter_map(|answer| answer.vote).collect())
}

/// A broker that misses this hears of it in the next exchange.
async fn announce(broker: &Broker, queue: &str, placement: &Placement) -> Result<(), BrokerError> {
    let placements = BTreeMap::from([(queue.to_owned(), placement.clone())]);
    let request = PeerRequest::Learn { placements, is_whole: false };
    let (own, _others) =
        tokio::join!(peer::answer_here(broker, &request), peer::ask(broker, &request));
    let home = placement.describe();
    info!(queue, home = home.as_deref().unwrap_or("none"), "job queue placed");
    own.map(drop)
}
