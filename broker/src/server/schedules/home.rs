//! Finds the broker that has a queue's schedules, and makes sure that there is only one.

use std::time::Duration;

use tracing::warn;
use waybill_protocol::message::java_hash;

use super::peer::{self, PeerRequest, Place};
use super::{Queue, is_writable};
use crate::core::schedules::table::Table;
use crate::error::BrokerError;
use crate::rows::schedule::Role;

/// The times that a broker steps back for another. The pauses add up to about a second.
const ROUNDS: u32 = 8;

/// What the brokers say of a queue's home.
enum Finding {
    At(String),
    /// The schedules are moving, or another broker is about to become the home.
    Unsettled,
    Nowhere,
}

/// Shows other brokers that a role is about to change, until it is dropped.
pub(super) struct RoleChange<'a>(&'a Table);

impl<'a> RoleChange<'a> {
    /// The caller is the writer.
    pub(super) fn begin(table: &'a Table) -> Self {
        table.index().is_changing_role = true;
        Self(table)
    }
}

impl Drop for RoleChange<'_> {
    fn drop(&mut self) {
        self.0.index().is_changing_role = false;
    }
}

pub(super) fn moving(queue: &Queue<'_>) -> BrokerError {
    let name = queue.name();
    BrokerError::PeerUnavailable(format!("the schedules of {name} are moving to a broker; retry"))
}

/// Returns the name of the home. With `claims`, this broker becomes that of a queue without one.
pub(super) async fn find(queue: &Queue<'_>, claims: bool) -> Result<Option<String>, BrokerError> {
    for round in 0..ROUNDS {
        let finding = match search(queue).await? {
            Finding::Nowhere if claims => claim(queue).await?,
            // A short move may have passed between the answers of its two brokers.
            Finding::Nowhere => search(queue).await?,
            finding => finding,
        };
        match finding {
            Finding::At(home) => return Ok(Some(home)),
            Finding::Nowhere => return Ok(None),
            Finding::Unsettled => {}
        }
        // Two brokers that step back for each other must not return together.
        let spread = java_hash(queue.broker.name()).unsigned_abs().wrapping_mul(round + 1) % 5;
        tokio::time::sleep(Duration::from_millis(u64::from(spread + 2) << round)).await;
    }
    Err(moving(queue))
}

async fn search(queue: &Queue<'_>) -> Result<Finding, BrokerError> {
    let (mut places, are_all) = peer::locate(queue.broker, queue.name()).await;
    places.push(Place { is_changing_role: false, ..peer::place(queue.broker, queue.name()) });
    if let Some((_, home)) = places.iter().filter_map(rank).max() {
        return Ok(Finding::At(home.to_owned()));
    }
    if !are_all {
        return Err(BrokerError::PeerUnavailable(format!(
            "a broker that may have the schedules of {} does not respond, or is of a release \
             without schedules; retry",
            queue.name()
        )));
    }
    let is_unsettled = places.iter().any(|place| place.role.is_some() || place.is_changing_role);
    Ok(if is_unsettled { Finding::Unsettled } else { Finding::Nowhere })
}

/// Each broker announces its claim before it asks, so of two at least one sees the other.
async fn claim(queue: &Queue<'_>) -> Result<Finding, BrokerError> {
    let name = queue.broker.name();
    if !is_writable(queue.broker, queue.name()) {
        let reason = format!("the broker {name} is read-only, and takes no schedules");
        return Err(BrokerError::PeerUnavailable(reason));
    }
    let _writer = queue.table.writer.lock().await;
    let _claim = RoleChange::begin(&queue.table);
    let finding = search(queue).await?;
    if !matches!(finding, Finding::Nowhere) {
        return Ok(finding);
    }
    queue.table.set_role(Some(Role::Home { since_ms: queue.date() }))?;
    queue.table.commit().await?;
    Ok(Finding::At(name.to_owned()))
}

/// Orders the homes of a queue. The newest one stays.
pub(super) fn rank(place: &Place) -> Option<(i64, &str)> {
    match place.role {
        Some(Role::Home { since_ms }) => Some((since_ms, &place.broker)),
        _ => None,
    }
}

/// Compares this broker's roles with those of the others, and mends what no move will.
///
/// A queue has two homes after a restore from backups of different times, or when an abandoned
/// broker returns. And a broker that is abandoned during a move leaves its successor waiting.
/// Returns whether all brokers have responded.
pub(super) async fn review(queues: &[Queue<'_>]) -> bool {
    let Some(first) = queues.first() else { return true };
    let broker = first.broker;
    let before = Vec::from_iter(queues.iter().map(|queue| peer::place(broker, queue.name())));
    let names = queues.iter().map(|queue| queue.name().to_owned()).collect();
    let (answers, are_all) = peer::ask(broker, &PeerRequest::Locate { queues: names }).await;
    for (number, (queue, own)) in queues.iter().zip(before).enumerate() {
        let others = Vec::from_iter(answers.iter().filter_map(|answer| answer.places.get(number)));
        if let Err(error) = mend(queue, &own, &others, are_all).await {
            warn!(queue = queue.name(), %error, "cannot end a move of schedules, retrying");
        }
    }
    are_all
}

async fn mend(
    queue: &Queue<'_>,
    own: &Place,
    others: &[&Place],
    are_all: bool,
) -> Result<(), BrokerError> {
    let _writer = queue.table.writer.lock().await;
    if queue.table.index().role != own.role {
        return Ok(());
    }
    let other_home = others.iter().filter_map(|place| rank(place)).max();
    let is_moving =
        |place: &&Place| place.is_changing_role || matches!(place.role, Some(Role::Left { .. }));
    match own.role {
        Some(Role::Home { .. }) => queue.table.index().has_twin = other_home > rank(own),
        Some(Role::Arriving { .. }) if are_all && !others.iter().any(is_moving) => {
            if other_home.is_some() {
                return queue.table.clear().await;
            }
            warn!(queue = queue.name(), "the broker that sent schedules is gone; some may be lost");
            queue.table.set_role(Some(Role::Home { since_ms: queue.date() }))?;
        }
        _ => {}
    }
    Ok(())
}
