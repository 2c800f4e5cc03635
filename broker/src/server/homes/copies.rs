//! Keeps a copy of each job queue's definition at the brokers that are not its home.
//!
//! A home that has lost its log, or whose backup is older than a queue, creates the queue from such
//! a copy. Otherwise the next worker would create it, without its limits and its pause. A home that
//! has the queue never takes a copy: it owns the settings.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use tracing::{info, warn};
use waybill_protocol::internal::job_queue::Placement;

use super::peer::{self, PeerRequest};
use super::{is_default, placement_of};
use crate::Broker;
use crate::error::BrokerError;
use crate::rows::home::QueueCopy;
use crate::server::job_queues::checked_name;
use crate::server::peers;

/// The queues in one request.
const PAGE: usize = 64;

/// The digests of copies, by the name of the queue.
pub(super) type Digests = BTreeMap<String, u64>;

/// Stands for the copies of all queues of one home.
#[derive(Serialize, Deserialize)]
pub(super) struct Summary {
    home: String,
    digest: u64,
}

/// What a peer knows about a queue that its home may have lost.
#[derive(Serialize, Deserialize)]
pub(super) struct Memory {
    placement: Placement,
    copy: Option<QueueCopy>,
}

fn own_placements(broker: &Broker) -> BTreeMap<String, Placement> {
    // Such a broker may have another's volume.
    if !peers::has_any(broker) || broker.reason_to_refuse().is_some() {
        return BTreeMap::new();
    }
    let is_own = |placement: &Placement| placement.home.as_deref() == Some(broker.name());
    broker.core().state.catalog().homes.select(is_own)
}

fn own_copies(broker: &Broker) -> Vec<QueueCopy> {
    let core = broker.core();
    let placements = own_placements(broker);
    placements.iter().filter_map(|(queue, known)| core.manage.copy_of(queue, known)).collect()
}

/// Sums up what the other brokers should have of this one's queues, if it has any.
pub(super) fn summary(broker: &Broker) -> Option<Summary> {
    let digest = own_copies(broker).iter().map(QueueCopy::digest).reduce(u64::wrapping_add)?;
    Some(Summary { home: broker.name().to_owned(), digest })
}

/// Returns this broker's copies of a home's queues, unless they are those of the summary.
pub(super) fn compare(broker: &Broker, summary: &Summary) -> Option<Digests> {
    let digests = broker.core().state.copy_digests(&summary.home);
    let digest = digests.values().copied().fold(0, u64::wrapping_add);
    if digest == summary.digest { None } else { Some(digests) }
}

/// Sends the copies that one of these peers lacks. The next exchange repeats a failure.
pub(super) async fn send(broker: &Broker, of_peers: &[Digests]) {
    if of_peers.is_empty() {
        return;
    }
    let mut copies = own_copies(broker);
    copies.retain(|copy| {
        let queue = &copy.definition.group.group_name;
        let digest = copy.digest();
        of_peers.iter().any(|digests| digests.get(queue) != Some(&digest))
    });
    for page in copies.chunks(PAGE) {
        peer::ask(broker, &PeerRequest::Remember { copies: page.to_vec() }).await;
    }
}

/// Takes the copies that a home has sent.
pub(super) fn remember(broker: &Broker, copies: &[QueueCopy]) -> Result<(), BrokerError> {
    for copy in copies {
        let queue = checked_name(&copy.definition.group.group_name)?;
        if broker.core().state.store_copy(copy)? {
            let paused = !copy.definition.group.consume_enable;
            info!(queue, paused, "copied the settings of a job queue");
        }
    }
    Ok(())
}

/// Returns what this broker knows about those of the queues that have a placement.
pub(super) fn recall(
    broker: &Broker,
    queues: &[String],
) -> Result<BTreeMap<String, Memory>, BrokerError> {
    let mut memories = BTreeMap::new();
    for queue in queues.iter().take(PAGE) {
        if let Some(placement) = placement_of(broker, queue) {
            let copy = broker.core().state.stored_copy(queue)?;
            memories.insert(queue.clone(), Memory { placement, copy });
        }
    }
    Ok(memories)
}

/// Creates each queue whose home is this broker, and that only its peers know.
pub(super) async fn recover_all(broker: &Broker) {
    let mut queues = Vec::from_iter(own_placements(broker).into_keys());
    queues.retain(|queue| broker.core().manage.lacks_own_queue(queue));
    for page in queues.chunks(PAGE) {
        if let Err(error) = recover(broker, page).await {
            warn!(%error, "cannot create job queues from the copies of peers, retrying");
        }
    }
}

/// Precedes the creation of a queue, since a caller may be quicker than the exchange.
pub(in crate::server) async fn recover_if_lost(
    broker: &Broker,
    queue: &str,
) -> Result<(), BrokerError> {
    let core = broker.core();
    if !peers::has_any(broker) || core.manage.job_queue_parts(queue).exists() {
        return Ok(());
    }
    // A broker that has lost a queue may have lost its placement too.
    let may_be_home = match placement_of(broker, queue).filter(|known| !known.is_released) {
        Some(known) => known.home.is_some(),
        None => is_default(broker) || core.state.catalog().homes.is_used() || has_past(broker),
    };
    if may_be_home { recover(broker, &[queue.to_owned()]).await } else { Ok(()) }
}

/// Returns whether the peers may know of homes that this broker's log has never heard of.
pub(super) fn has_past(broker: &Broker) -> bool {
    let is_successor = !broker.identity.own().record.ended.is_empty();
    broker.identity.reports_loss()
        || (is_successor && !broker.core().state.catalog().homes.is_informed())
}

async fn recover(broker: &Broker, queues: &[String]) -> Result<(), BrokerError> {
    let request = PeerRequest::Recall { queues: queues.to_vec() };
    let (answers, _are_all) = peer::ask(broker, &request).await;
    let mut copies = Vec::new();
    for (queue, memory) in answers.into_iter().flat_map(|answer| answer.memories) {
        broker.learn_placement(checked_name(&queue)?, &memory.placement)?;
        copies.extend(memory.copy);
    }
    // The newest copy of a queue creates it, and the others then find it there.
    copies.sort_by_key(|copy| Reverse((copy.placement, copy.copied_ms)));
    let core = broker.core();
    let mut outcome = Ok(());
    for copy in copies {
        let queue = copy.definition.group.group_name.clone();
        match Box::pin(core.manage.recover_queue(copy)).await {
            Ok(true) => warn!(queue, "created a lost job queue with its settings, but no jobs"),
            Ok(false) => {}
            Err(error) => outcome = Err(error),
        }
    }
    outcome
}
