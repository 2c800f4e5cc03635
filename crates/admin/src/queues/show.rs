//! Lists and describes job queues. Each broker has its own result, so one that fails hides no other.

use std::collections::{BTreeMap, BTreeSet};

use futures::future::join_all;
use serde::{Deserialize, Serialize};
use waybill_protocol::blocked::Backlog;
use waybill_protocol::internal::job_queue::{Ceilings, Parts, Placement, is_queue_group};
use waybill_protocol::internal::jobs::JobCounts;
use waybill_protocol::remoting::SubscriptionGroupConfig;
use waybill_protocol::remoting::codes::response;
use waybill_protocol::remoting::inspect::GroupDetail;

use super::{QueueError, Queues};
use crate::{groups, jobs};

/// The result of each broker, after its name.
type ByBroker<T> = Vec<(String, Result<T, QueueError>)>;

/// A job queue with the number of its jobs, at one broker or at all.
#[derive(Debug, Clone)]
pub struct CountedQueue {
    /// Its group, which has the settings.
    pub group: SubscriptionGroupConfig,
    /// Where it lives.
    pub placement: Placement,
    /// The bounds that its settings cannot lift.
    pub ceilings: Ceilings,
    /// Its jobs.
    pub counts: JobCounts,
    /// Whether a count is an estimate.
    pub approximate: bool,
    /// Whether its brokers have different settings.
    pub differs: bool,
    /// In a description, what each broker sees of its workers and its waiting jobs.
    pub views: Vec<BrokerView>,
}

/// What one broker sees of a job queue's workers and waiting jobs.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct BrokerView {
    /// The workers, and the group with its settings.
    pub detail: GroupDetail,
    /// The waiting jobs, unless the broker is too old to explain them.
    pub backlog: Option<Backlog>,
}

/// A page of job queues.
#[derive(Debug)]
pub struct Listing {
    /// The parts at each broker, for [`CountedQueue::join`].
    pub parts: ByBroker<Vec<CountedQueue>>,
    /// The last name of this page, if more queues follow.
    pub next: Option<String>,
}

impl CountedQueue {
    /// Adds up the brokers' parts of each queue, and sorts the queues by name.
    pub fn join(parts: impl IntoIterator<Item = Self>) -> Vec<Self> {
        let mut by_name = BTreeMap::<String, Self>::new();
        for part in parts {
            let Some(first) = by_name.get_mut(&part.group.group_name) else {
                by_name.insert(part.group.group_name.clone(), part);
                continue;
            };
            first.counts.add(&part.counts);
            first.approximate |= part.approximate;
            first.differs |= first.group != part.group;
            first.ceilings = Ceilings::common([&first.ceilings, &part.ceilings]);
            first.views.extend(part.views);
        }
        by_name.into_values().collect()
    }
}

impl Queues<'_> {
    /// Lists the first `max` job queues whose names are wanted.
    pub async fn list(self, is_wanted: &(dyn Fn(&str) -> bool + Sync), max: usize) -> Listing {
        let brokers = self.brokers.names();
        let mut calls = Vec::new();
        for broker in &brokers {
            calls.push(crate::collect(groups::list, move |page| self.ask(broker, page)));
        }
        let mut lists = join_all(calls).await;
        let mut names = BTreeSet::new();
        for groups in lists.iter_mut().flatten() {
            groups
                .retain(|group| is_queue_group(&group.attributes) && is_wanted(&group.group_name));
            names.extend(groups.iter().map(|group| group.group_name.clone()));
        }
        let mut next = None;
        if names.len() > max {
            next = names.into_iter().take(max).next_back();
        }
        let last = next.as_deref();
        let mut calls = Vec::new();
        for (broker, groups) in brokers.iter().zip(lists) {
            calls.push(async move { self.count_all(broker, groups?, last).await });
        }
        let results = join_all(calls).await;
        Listing { parts: brokers.into_iter().zip(results).collect(), next }
    }

    /// Returns each broker's part of a job queue, with its view.
    pub async fn describe(self, name: &str) -> ByBroker<CountedQueue> {
        let brokers = self.brokers.names();
        let mut calls = Vec::new();
        for broker in &brokers {
            calls.push(self.describe_at(broker, name));
        }
        let results = join_all(calls).await;
        brokers.into_iter().zip(results).collect()
    }

    async fn count_all(
        self,
        broker: &str,
        groups: Vec<SubscriptionGroupConfig>,
        last: Option<&str>,
    ) -> Result<Vec<CountedQueue>, QueueError> {
        let mut found = Vec::new();
        for group in groups {
            if last.is_some_and(|last| group.group_name.as_str() > last) {
                continue;
            }
            let counting = async {
                let parts = self.ask(broker, super::find(&group.group_name)).await?;
                self.counted(broker, group, parts).await
            };
            match counting.await {
                // The user has the group, but may not read its topic.
                Err(error) if error.is_denial() => {}
                queue => found.push(queue?),
            }
        }
        Ok(found)
    }

    async fn describe_at(self, broker: &str, name: &str) -> Result<CountedQueue, QueueError> {
        let mut parts = self.parts_at(broker, name).await?;
        let group = parts.group.take().ok_or(QueueError::Missing)?;
        let mut queue = self.counted(broker, group, parts).await?;
        let view = self.ask(broker, groups::workers(name, true)).await?;
        let (mut detail, backlog) = view.ok_or(QueueError::Missing)?;
        detail.config = Some(queue.group.clone());
        // The tenants would have to be filtered for each user, and no description shows them.
        detail.fairness = None;
        queue.views.push(BrokerView { detail, backlog });
        Ok(queue)
    }

    async fn counted(
        self,
        broker: &str,
        group: SubscriptionGroupConfig,
        Parts { placement, ceilings, .. }: Parts,
    ) -> Result<CountedQueue, QueueError> {
        let (counts, approximate) = self.count_at(broker, &group.group_name).await?;
        let placement = placement.unwrap_or_default();
        let views = Vec::new();
        Ok(CountedQueue { group, placement, ceilings, counts, approximate, differs: false, views })
    }

    /// Returns one broker's counts, and whether they are estimates. Half a queue has no jobs.
    pub(super) async fn count_at(
        self,
        broker: &str,
        name: &str,
    ) -> Result<(JobCounts, bool), QueueError> {
        let lacking = &[response::TOPIC_NOT_EXIST, response::SUBSCRIPTION_GROUP_NOT_EXIST];
        let page = self.ask(broker, jobs::count(name, name).unless(lacking)).await?;
        Ok(page.map(|page| (page.counts, page.approximate)).unwrap_or_default())
    }
}
