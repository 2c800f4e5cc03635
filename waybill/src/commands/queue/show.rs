//! `waybill queue list`, and the counts of a job queue over all brokers.

use std::collections::BTreeMap;

use serde::Serialize;
use waybill_admin::{groups, jobs};
use waybill_protocol::internal::job_queue::{Settings, is_queue_group};
use waybill_protocol::internal::jobs::JobCounts;
use waybill_protocol::remoting::SubscriptionGroupConfig;
use waybill_protocol::remoting::codes::response;

use crate::broker::{Address, Broker};
use crate::failure::{Cause, Failure};
use crate::output::{self, Format};

/// A job queue as it is printed, with the fields that it has over HTTP.
#[derive(Serialize)]
pub(super) struct Queue {
    name: String,
    paused: bool,
    settings: Settings,
}

impl Queue {
    pub(super) fn of(group: &SubscriptionGroupConfig) -> Self {
        let name = group.group_name.clone();
        Self { name, paused: !group.consume_enable, settings: Settings::of(group) }
    }
}

#[derive(Serialize)]
pub(super) struct CountedQueue {
    #[serde(flatten)]
    queue: Queue,
    pub(super) counts: JobCounts,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(super) approximate: bool,
    #[serde(skip)]
    pub(super) group: SubscriptionGroupConfig,
}

/// Returns one broker's counts, and whether they are estimates. Half a queue has no jobs.
pub(super) async fn count(broker: &Broker, name: &str) -> Result<(JobCounts, bool), Failure> {
    let lacking = &[response::TOPIC_NOT_EXIST, response::SUBSCRIPTION_GROUP_NOT_EXIST];
    let page = broker.ask(jobs::count(name, name).unless(lacking)).await?;
    Ok(page.map(|page| (page.counts, page.approximate)).unwrap_or_default())
}

pub(super) async fn counted(
    broker: &Broker,
    group: SubscriptionGroupConfig,
) -> Result<CountedQueue, Failure> {
    let (counts, approximate) = count(broker, &group.group_name).await?;
    Ok(CountedQueue { queue: Queue::of(&group), counts, approximate, group })
}

/// Adds up the brokers' parts of each queue, and sorts the queues by name.
pub(super) fn join(parts: impl Iterator<Item = CountedQueue>) -> Vec<CountedQueue> {
    let mut by_name = BTreeMap::<String, CountedQueue>::new();
    for part in parts {
        let name = &part.queue.name;
        let Some(first) = by_name.get_mut(name) else {
            by_name.insert(name.clone(), part);
            continue;
        };
        first.counts.add(&part.counts);
        first.approximate |= part.approximate;
        if first.group != part.group {
            output::note(&format!(
                "warning: the brokers have different settings for {name}; repeat the last change"
            ));
        }
    }
    by_name.into_values().collect()
}

pub(super) async fn list(address: &Address, format: Format) -> Result<(), Failure> {
    let of_broker = async |broker: &Broker| -> Result<Vec<CountedQueue>, Failure> {
        let mut queues = Vec::new();
        let all: Vec<SubscriptionGroupConfig> =
            waybill_admin::collect(groups::list, |page| broker.ask(page)).await?;
        for group in all.into_iter().filter(|group| is_queue_group(&group.attributes)) {
            match counted(broker, group).await {
                // The user has the group, but may not read its topic.
                Err(failure) if failure.is(&Cause::Forbidden) => {}
                queue => queues.push(queue?),
            }
        }
        Ok(queues)
    };
    let results = address.each(of_broker).await?;
    let queues = join(results.found.into_iter().flat_map(|(_, queues)| queues));
    let row = |CountedQueue { queue, counts, .. }: &CountedQueue| {
        [
            queue.name.clone(),
            counts.scheduled.to_string(),
            counts.waiting.to_string(),
            counts.running.to_string(),
            counts.retrying.to_string(),
            counts.failed.to_string(),
            if queue.paused { "paused" } else { "active" }.to_owned(),
        ]
    };
    let heading = ["QUEUE", "SCHEDULED", "WAITING", "RUNNING", "RETRYING", "FAILED", "STATE"];
    output::print(format, &queues, |queues| output::table(heading, queues.iter().map(row)))?;
    results.outcome
}
