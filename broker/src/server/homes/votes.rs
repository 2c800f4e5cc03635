//! The rules by which brokers agree on a placement: Paxos on one register for each queue. Pure.
//!
//! A proposer first gets promises from a majority, which show it every placement that may have been
//! agreed. It then has a majority accept the next one. Any two majorities share a broker, so two
//! proposers never both change the same version.

use serde::{Deserialize, Serialize};
use waybill_protocol::internal::job_queue::Placement;

use crate::rows::home::{Ballot, HomeRow, Proposal};

/// A broker's answer to either step of a proposal.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct Vote {
    pub(super) broker: String,
    pub(super) is_granted: bool,
    /// A new broker lacks the earlier placements, so it must not outvote those that have them.
    pub(super) is_informed: bool,
    /// The number of brokers in its configuration, which may be ahead of the proposer's.
    pub(super) listed: usize,
    pub(super) row: HomeRow,
    pub(super) is_writable: bool,
    pub(super) has_room: bool,
    /// The number of queues whose home it is.
    pub(super) homes: usize,
}

/// Returns whether the broker promises to accept no lower ballot.
pub(super) fn promise(row: &mut HomeRow, ballot: &Ballot) -> bool {
    let is_granted = *ballot >= row.promised;
    if is_granted {
        row.promised = ballot.clone();
    }
    is_granted
}

/// Returns whether the broker accepts a proposal.
pub(super) fn accept(row: &mut HomeRow, proposal: &Proposal) -> bool {
    let is_granted = promise(row, &proposal.ballot);
    if is_granted {
        row.accepted = Some(proposal.clone());
    }
    is_granted
}

/// Returns whether the votes decide, in a cluster that the proposer knows to have `size` brokers.
pub(super) fn is_quorum(votes: &[Vote], size: usize) -> bool {
    let size = votes.iter().map(|vote| vote.listed).fold(size, usize::max);
    let granted = Vec::from_iter(votes.iter().filter(|vote| vote.is_granted));
    granted.len() >= size || 2 * granted.iter().filter(|vote| vote.is_informed).count() > size
}

/// Returns the placement from which a proposer with these promises must go on.
pub(super) fn current(votes: &[Vote]) -> Option<Placement> {
    let accepted = votes.iter().filter_map(|vote| vote.row.accepted.as_ref());
    let latest = accepted.max_by_key(|proposal| &proposal.ballot);
    let agreed = votes.iter().filter_map(|vote| vote.row.agreed.clone());
    // Of equal versions, the last counts.
    Placement::newest(latest.map(|proposal| proposal.placement.clone()).into_iter().chain(agreed))
}

/// Returns the broker that is best for one more queue.
pub(super) fn roomiest(votes: &[Vote]) -> Option<&str> {
    let writable = votes.iter().filter(|vote| vote.is_writable);
    let best = writable.min_by_key(|vote| (!vote.has_room, vote.homes, &vote.broker));
    best.map(|vote| vote.broker.as_str())
}
