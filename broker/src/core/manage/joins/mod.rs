//! The changes to joins. The server adds what takes the other brokers.
//!
//! - `steps`: the requests of a parent's worker
//! - `parts`: stores and reads calls and ends
//! - `calls`: gives each call of a later run its own child
//! - `claims`: finds ids for the children that no other job has
//! - `children`: which children to look at, and what follows from their states
//! - `parents`: wakes them, cancels their children, and forgets them
//!
//! # Rules
//! - All calls of a join are stored before its first child is sent. From then on, it is fixed.
//! - The ids of its children are claimed, durably, before the first is sent.
//! - A child's end is copied at once. Calls and ends are kept until the parent has succeeded or is
//!   cancelled, or its dead letter is gone.
//! - Condition and lease meet under the ledger's lock, after each change of either.

mod calls;
mod children;
mod claims;
mod parents;
mod parts;
mod steps;

use serde::{Deserialize, Serialize};
use waybill_protocol::remoting::codes::own;
use waybill_protocol::remoting::{Command, JsonBody};

pub(crate) use self::children::{Child, ChildFinding};
pub(crate) use self::claims::{ClaimFinding, ClaimedIds};
use self::parents::CancelledChildren;
pub(crate) use self::parents::CancelledParent;
use super::transfer::JoinShipment;
use crate::core::state::joins::Hints;

/// The body of SHARE_JOINS.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum PeerMessage {
    /// Children have ended at the broker with this name.
    Hints(String, Hints),
    /// Their parent is cancelled.
    Cancel(CancelledChildren),
    /// The parent of this join is about to arrive.
    Transfer(Box<JoinShipment>),
    /// A join at the broker with this name wants these ids. The response says if one here has them.
    Claim(String, ClaimedIds),
}

impl JsonBody for PeerMessage {}

impl PeerMessage {
    pub(crate) fn request(&self) -> Command {
        Command::request(own::SHARE_JOINS).with_json(self)
    }
}
