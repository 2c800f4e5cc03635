//! Keeps the parts of a JobQueue from changing or deleting anything else of their name.

use waybill_admin::queues;
use waybill_protocol::internal::job_queue::{Parts, Placement, Settings};

use super::{AdminError, ApplyOutcome, Change, Connection};

/// One broker's view of a job queue that has a home.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Site {
    /// The name of the broker.
    pub broker: String,
    /// The queue's brokers.
    pub placement: Placement,
    /// Whether the broker neither has the queue nor is meant to get it.
    pub is_elsewhere: bool,
}

impl Site {
    pub(super) fn of(parts: &Parts) -> Option<Self> {
        let placement = parts.home()?.clone();
        let is_elsewhere = !placement.is_served_by(&parts.broker) && parts.definition().is_none();
        Some(Self { broker: parts.broker.clone(), placement, is_elsewhere })
    }
}

/// Returns the outcome at a broker that has nothing to do with a job queue.
pub(super) fn elsewhere(site: Option<&Site>) -> Option<ApplyOutcome> {
    let site = site.filter(|site| site.is_elsewhere)?;
    Some(ApplyOutcome { change: Change::Unchanged, is_paused: false, site: Some(site.clone()) })
}

/// Like [`find`], but first lets the brokers choose the home of a new queue, if they give it one.
pub(super) async fn find_placed(
    broker: &mut Connection,
    name: &str,
    is_ordered: bool,
) -> Result<Parts, AdminError> {
    let parts = find(broker, name, is_ordered).await?.map_err(AdminError::Refused)?;
    if parts.awaits_home() { broker.ask(queues::place(name, None)).await } else { Ok(parts) }
}

/// Returns the parts that a broker has, or the reason why it cannot have this job queue.
///
/// # Errors
/// The broker is unreachable or rejects the request.
pub(super) async fn find(
    broker: &mut Connection,
    name: &str,
    is_ordered: bool,
) -> Result<Result<Parts, String>, AdminError> {
    Ok(match broker.ask(queues::find(name).if_supported()).await? {
        Some(parts) => check(&parts, name, is_ordered).map(|()| parts),
        None => Err("this broker is too old for job queues: upgrade it".to_owned()),
    })
}

fn check(parts: &Parts, name: &str, is_ordered: bool) -> Result<(), String> {
    parts.check("at this address")?;
    if parts.topic.is_none() && parts.group.is_none() {
        return Ok(());
    }
    let actual = parts.clone().completed(name, &Settings::default())?.group.consume_message_orderly;
    if actual == is_ordered {
        return Ok(());
    }
    Err(format!(
        "the job queue {name} has ordered: {actual}, which cannot change; create the JobQueue \
         again with that value, or with another name"
    ))
}
