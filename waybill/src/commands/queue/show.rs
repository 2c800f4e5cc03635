//! `waybill queue list`.

use waybill_admin::queues::CountedQueue;
use waybill_sidecar::http::wire::{Queue, QueueList};

use super::brokers::QueueBrokers;
use super::placement;
use crate::broker::Address;
use crate::client::segment;
use crate::endpoint::{self, Endpoint};
use crate::failure::Failure;
use crate::output::{self, Format};

/// Some job queues, and the failure of the brokers whose parts they lack.
type Found = (Vec<Queue>, Result<(), Failure>);

/// Warns of brokers that disagree, which the printed queue does not show.
pub(super) fn note_difference(queue: &mut Queue) {
    if queue.differs.take().is_some() {
        let name = &queue.name;
        output::note(&format!(
            "warning: the brokers have different settings for {name}; repeat the last change"
        ));
    }
}

pub(super) async fn list(address: &Address, format: Format) -> Result<(), Failure> {
    let (mut queues, outcome) = match Endpoint::chosen() {
        Some(endpoint) => through(endpoint).await?,
        None => at_brokers(address).await?,
    };
    queues.iter_mut().for_each(note_difference);
    let row = |Queue { name, paused, counts, .. }: &Queue| {
        [
            name.clone(),
            counts.scheduled.to_string(),
            counts.waiting.to_string(),
            counts.running.to_string(),
            counts.retrying.to_string(),
            counts.failed.to_string(),
            if *paused { "paused" } else { "active" }.to_owned(),
        ]
    };
    let heading = ["QUEUE", "SCHEDULED", "WAITING", "RUNNING", "RETRYING", "FAILED", "STATE"];
    let row_with_home = |queue: &Queue| {
        let [name, scheduled, waiting, running, retrying, failed, state] = row(queue);
        let home = placement(&queue.home, &queue.moving_from).describe();
        let home = home.unwrap_or_else(|| "none".to_owned());
        [name, scheduled, waiting, running, retrying, failed, state, home]
    };
    output::print(format, &queues, |queues| {
        if queues.iter().all(|queue| queue.home.is_none()) {
            return output::table(heading, queues.iter().map(row));
        }
        let [name, scheduled, waiting, running, retrying, failed, state] = heading;
        let heading = [name, scheduled, waiting, running, retrying, failed, state, "HOME"];
        output::table(heading, queues.iter().map(row_with_home))
    })?;
    outcome
}

async fn at_brokers(address: &Address) -> Result<Found, Failure> {
    let brokers = QueueBrokers::new(address);
    let prefix = crate::names::namespace_prefix();
    let listing = brokers.queues().list(&|name| name.starts_with(&prefix), usize::MAX).await;
    let results = brokers.results(listing.parts, "")?;
    let queues = CountedQueue::join(results.found.into_iter().flat_map(|(_, queues)| queues));
    Ok((queues.into_iter().map(Queue::from).collect(), results.outcome))
}

async fn through(endpoint: Endpoint<'_>) -> Result<Found, Failure> {
    let mut queues = Vec::new();
    let mut outcome = Ok(());
    let mut cursor = String::new();
    loop {
        let path = format!("queues?{}&cursor={}", endpoint::prefix_query(), segment(&cursor));
        let page: QueueList = endpoint.get(&path).await?;
        queues.extend(page.queues);
        let unavailable = endpoint::unavailable(page.unavailable);
        outcome = outcome.and(endpoint::require_all(&unavailable, "the output lacks"));
        let Some(next) = page.next else { return Ok((queues, outcome)) };
        cursor = next;
    }
}
