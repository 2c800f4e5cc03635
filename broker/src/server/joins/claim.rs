//! Asks all brokers whether the ids that a join wants for its children are free.

use std::time::Duration;

use tokio::time::{Instant, timeout};
use waybill_protocol::remoting::Command;
use waybill_protocol::remoting::codes::response;

use super::survey::{self, CHILDREN_AT_ONCE};
use crate::core::Core;
use crate::core::manage::joins::{ClaimFinding, ClaimedIds, PeerMessage};
use crate::core::state::joins::JoinKey;
use crate::error::BrokerError;
use crate::server::peers;
use crate::{Broker, limits};

/// The field of a response to a claim that says that a join at that broker has the ids.
pub(super) const TAKEN: &str = "taken";
/// A request asks no further question after this time, and leaves the rest to the next.
const ASKING_TIME: Duration = Duration::from_millis(250);
/// The time after which a broker counts as silent. Sidecars wait for longer.
const SILENCE_TIME: Duration = Duration::from_secs(2);

/// Goes on with the claim of a join, if that has all its calls and has yet to claim its ids.
pub(super) async fn advance(
    broker: &Broker,
    core: &Core,
    key: &JoinKey,
) -> Result<(), BrokerError> {
    let Some(ids) = core.manage.unclaimed_ids(key) else { return Ok(()) };
    let placement = core.state.catalog().homes.placement(&ids.queue);
    let has_home = placement.is_some_and(|placement| placement.home.is_some());
    let asked = timeout(SILENCE_TIME, Box::pin(ask(broker, core, key, ids))).await;
    let mut finding = asked.unwrap_or(Ok(ClaimFinding::Unknown))?;
    // Any broker may have a rival, but a lost one must not stop a queue that lives elsewhere.
    if finding == ClaimFinding::Unknown && has_home {
        finding = ClaimFinding::Taken;
    }
    core.manage.record_claim(broker.name(), key, finding)
}

/// Joins come before jobs, because a join that ends between the two questions leaves its jobs.
async fn ask(
    broker: &Broker,
    core: &Core,
    key: &JoinKey,
    ids: ClaimedIds,
) -> Result<ClaimFinding, BrokerError> {
    let until = Instant::now() + ASKING_TIME;
    let mut finding = ask_joins(broker, core, key, ids).await;
    while matches!(finding, ClaimFinding::FreeBefore(_)) {
        let children = core.manage.unclaimed_children(key, CHILDREN_AT_ONCE);
        let Some(end) = children.last().map(|last| last.index + 1) else { break };
        finding = match survey::has_any_job(broker, core, &children).await {
            Some(false) => ClaimFinding::FreeBefore(end),
            Some(true) => ClaimFinding::Taken,
            None => ClaimFinding::Unknown,
        };
        if finding != ClaimFinding::FreeBefore(end) || Instant::now() >= until {
            break;
        }
        core.manage.record_claim(broker.name(), key, finding)?;
    }
    Ok(finding)
}

async fn ask_joins(broker: &Broker, core: &Core, key: &JoinKey, ids: ClaimedIds) -> ClaimFinding {
    if core.manage.has_rival_join(&ids, Some(key)) {
        return ClaimFinding::Taken;
    }
    if !peers::has_any(broker) {
        return ClaimFinding::FreeBefore(0);
    }
    let request = PeerMessage::Claim(broker.name().to_owned(), ids).request();
    let read = |answer: &Command| match answer.code {
        response::SUCCESS => Some(answer.ext.get(TAKEN).is_some()),
        // An older broker has no joins.
        response::REQUEST_CODE_NOT_SUPPORTED => Some(false),
        _ => None,
    };
    let (rivals, are_all) =
        peers::ask_with(broker, &request, limits::CLUSTER_CALL_TIMEOUT, read).await;
    if rivals.contains(&true) {
        ClaimFinding::Taken
    } else if are_all {
        ClaimFinding::FreeBefore(0)
    } else {
        ClaimFinding::Unknown
    }
}
