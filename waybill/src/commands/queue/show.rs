//! `waybill queue list`, and the counts of a job queue over all brokers.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;
use waybill_admin::{groups, jobs, queues};
use waybill_protocol::internal::job_queue::{Placement, Settings, held_tenants, is_queue_group};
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
    #[serde(rename = "heldTenants", skip_serializing_if = "Vec::is_empty")]
    held_tenants: Vec<String>,
    settings: Settings,
    #[serde(skip_serializing_if = "Option::is_none")]
    home: Option<String>,
    #[serde(rename = "movingFrom", skip_serializing_if = "BTreeSet::is_empty")]
    moving_from: BTreeSet<String>,
}

impl Queue {
    pub(super) fn of(group: &SubscriptionGroupConfig, placement: Option<&Placement>) -> Self {
        let Placement { home, leaving, .. } = placement.cloned().unwrap_or_default();
        Self {
            name: group.group_name.clone(),
            paused: !group.consume_enable,
            held_tenants: held_tenants(&group.attributes).map(str::to_owned).collect(),
            settings: Settings::of(group),
            home,
            moving_from: leaving,
        }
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
    #[serde(skip)]
    pub(super) placement: Placement,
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
    placement: Option<Placement>,
) -> Result<CountedQueue, Failure> {
    let (counts, approximate) = count(broker, &group.group_name).await?;
    let queue = Queue::of(&group, placement.as_ref());
    Ok(CountedQueue { queue, counts, approximate, group, placement: placement.unwrap_or_default() })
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
        let mut found = Vec::new();
        let all: Vec<SubscriptionGroupConfig> =
            waybill_admin::collect(groups::list, |page| broker.ask(page)).await?;
        for group in all.into_iter().filter(|group| is_queue_group(&group.attributes)) {
            let counting = async {
                let placement = broker.ask(queues::find(&group.group_name)).await?.placement;
                counted(broker, group, placement).await
            };
            match counting.await {
                // The user has the group, but may not read its topic.
                Err(failure) if failure.is(&Cause::Forbidden) => {}
                queue => found.push(queue?),
            }
        }
        Ok(found)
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
    let row_with_home = |queue: &CountedQueue| {
        let [name, scheduled, waiting, running, retrying, failed, state] = row(queue);
        let home = queue.placement.describe().unwrap_or_else(|| "none".to_owned());
        [name, scheduled, waiting, running, retrying, failed, state, home]
    };
    output::print(format, &queues, |queues| {
        if queues.iter().all(|queue| queue.placement.home.is_none()) {
            return output::table(heading, queues.iter().map(row));
        }
        let [name, scheduled, waiting, running, retrying, failed, state] = heading;
        let heading = [name, scheduled, waiting, running, retrying, failed, state, "HOME"];
        output::table(heading, queues.iter().map(row_with_home))
    })?;
    results.outcome
}
