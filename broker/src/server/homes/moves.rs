//! Hands this broker's part of a job queue over to the queue's home.
//!
//! From the moment at which it knows of another home, a broker neither takes nor delivers the
//! queue's jobs. It transfers them as in a drain, and waits for those that are running. Only then
//! does it delete its part and leave the placement. Every step can be repeated after a crash.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::timeout;
use tracing::{info, warn};
use waybill_protocol::internal::job_queue::Placement;

use super::agree::{Situation, agree};
use super::{peer, place, placement_of};
use crate::Broker;
use crate::error::BrokerError;
use crate::server::peers;

/// The pause while only running jobs are left, or after a failure.
const PAUSE: Duration = Duration::from_secs(1);

pub(super) async fn run(broker: &Broker) {
    loop {
        let core = broker.core();
        let homes = &core.state.catalog().homes;
        let mut is_busy = false;
        let mut obstacles = BTreeMap::new();
        for (queue, placement) in homes.select(|placement| placement.home.is_some()) {
            if placement.is_served_by(broker.name()) {
                place::leave_if_read_only(broker, &queue).await;
            } else if placement.includes(broker.name()) || core.manage.has_part_of(&queue) {
                match hand_over(broker, &queue).await {
                    Ok(moved) => is_busy |= moved > 0,
                    Err(error) => {
                        let cause = error.to_string();
                        if homes.obstacle(&queue).as_ref() != Some(&cause) {
                            warn!(queue, %error, "cannot move a job queue to its home, retrying");
                        }
                        obstacles.insert(queue, cause);
                    }
                }
            }
        }
        homes.set_obstacles(obstacles);
        if !is_busy {
            let _due = timeout(PAUSE, homes.changed.notified()).await;
        }
    }
}

/// Lets ordered queues take jobs during their move to this broker, and deliver those afterwards.
pub(super) async fn release_held_jobs(broker: &Broker) {
    loop {
        let core = broker.core();
        let homes = &core.state.catalog().homes;
        let is_arriving = |placement: &Placement| {
            placement.home.as_deref() == Some(broker.name()) && !placement.leaving.is_empty()
        };
        for (queue, placement) in homes.select(is_arriving) {
            let topic = core.state.catalog().topic(&queue);
            if topic.is_some_and(|topic| core.state.holds_jobs_of(&topic))
                && homes.awaits_announcement(&queue)
                && peer::tell_its_brokers(broker, &queue, &placement).await
            {
                homes.set_announced(&queue, &placement);
            }
        }
        for queue in homes.moved_and_holding() {
            if let Err(error) = Box::pin(core.append.release_held_jobs(&queue)).await {
                warn!(queue, %error, "cannot queue the jobs sent during a move, retrying");
            }
        }
        let _due = timeout(PAUSE, homes.may_release.notified()).await;
    }
}

/// Works on one queue for a few seconds, and returns the number of messages that it has moved.
async fn hand_over(broker: &Broker, queue: &str) -> Result<usize, BrokerError> {
    let core = broker.core();
    let Some(placement) = placement_of(broker, queue) else { return Ok(0) };
    let Some(home) = placement.home.clone().filter(|home| home != broker.name()) else {
        return Ok(0);
    };
    let version = placement.version;
    let mut moved = 0;
    if core.manage.has_part_of(queue) {
        let parts = core.manage.job_queue_parts(queue);
        let definition = if parts.check("").is_ok() { parts.definition() } else { None };
        peer::create(broker, placement.clone(), definition).await?;
        let address = peers::address(broker, &home).await.ok_or_else(|| {
            BrokerError::PeerUnavailable(format!("its home {home} does not respond"))
        })?;
        moved = Box::pin(core.manage.transfer_queue(queue, address, &*broker.cluster)).await?;
        if has_schedules(broker, queue) || !core.manage.remove_part_of(queue, version).await? {
            return Ok(moved);
        }
        info!(queue, home, "moved a job queue to its home");
    }
    let without_this = |situation: &Situation| -> Result<Placement, BrokerError> {
        let mut placement = situation.current.clone();
        // The queue may have moved back here and away again in the meantime.
        if !core.manage.has_part_of(queue) {
            placement.leaving.remove(broker.name());
        }
        Ok(placement)
    };
    if placement.includes(broker.name()) {
        agree(broker, queue, None, &without_this).await?;
    }
    Ok(moved)
}

/// The schedules' own timer moves them.
fn has_schedules(broker: &Broker, queue: &str) -> bool {
    let core = broker.core();
    let Some(topic) = core.state.catalog().topic(queue) else { return false };
    let table = core.schedules.table(topic.id);
    table.index().role.is_some()
}
