//! The counters of a whole broker, which the console samples.

use std::collections::BTreeMap;

use waybill_protocol::internal::job_queue::held_tenants;
use waybill_protocol::remoting::admin::TopicCounts;
use waybill_protocol::remoting::inspect::{GroupSummary, SubscriptionSummary, Summary};

use super::Inspector;
use crate::core::ledger::census::{RecountBudget, RowKind};
use crate::core::state::group_topic::max_attempts;
use crate::core::state::queues::queues;
use crate::error::BrokerError;
use waybill_store::{Admit, Health, QueueKey};

/// Estimated bytes allowed for the topics, and again for the groups. Both fit into one frame.
const BYTES_MAX: usize = 6 << 20;
/// The topics at their bound that a summary names.
const BOUNDED_TOPICS_MAX: usize = 100;

impl Inspector {
    /// Counts everything but the members of groups. Scans the rows of queues that changed.
    pub(crate) fn summary(&self) -> Result<Summary, BrokerError> {
        let config = self.state.config.load();
        // A cache may fill its disk without harm.
        let disk = self.state.store.disk_usage().ok().filter(|_| !self.state.store.has_objects());
        let space_holders = self.append.space_holders();
        let mut summary = Summary {
            broker_name: config.broker_name.clone(),
            disk_percent: disk
                .and_then(|disk| disk.used.saturating_mul(100).checked_div(disk.total)),
            disk_max_percent: config.disk_max_used_space_ratio,
            store_problem: match self.state.store.health() {
                Health::Ok => None,
                Health::DiskFull
                    if self.state.store.object_stats().is_some_and(|it| it.is_full) =>
                {
                    self.state.store.admit(Admit::Append).err().map(|error| error.to_string())
                }
                Health::DiskFull => Some("the disk is full".to_owned()),
                Health::Failed(reason) => Some(reason),
                Health::Fenced => Some("another broker has taken over the log".to_owned()),
            },
            refusing_topics: space_holders.iter().map(|(topic, ..)| topic.clone()).collect(),
            space_holders,
            bounded_topics: self.bounded_topics(),
            ..Summary::default()
        };
        self.summarize_topics(&mut summary);
        self.summarize_groups(&mut summary)?;
        Ok(summary)
    }

    fn bounded_topics(&self) -> Vec<String> {
        let mut usages = self.append.topic_usage();
        usages.retain(|usage| usage.alarming_refusal().is_some_and(|refusal| refusal.is_bound()));
        usages.into_iter().take(BOUNDED_TOPICS_MAX).map(|usage| usage.topic).collect()
    }

    fn summarize_topics(&self, summary: &mut Summary) {
        let mut bytes = 0;
        for topic in self.state.catalog.topics() {
            let end = |queue| self.state.store.bounds(QueueKey { topic: topic.id, queue }).1;
            let (queued, delayed) =
                ((0..queues(&topic)).map(end).sum(), self.append.delayed(&topic));
            if (queued, delayed) == (0, 0) {
                continue;
            }
            bytes += topic.config.topic_name.len() + 32;
            if bytes > BYTES_MAX {
                summary.truncated = true;
                return;
            }
            summary.topics.push((topic.config.topic_name.clone(), queued, delayed));
        }
    }

    fn summarize_groups(&self, summary: &mut Summary) -> Result<(), BrokerError> {
        let mut bytes = 0;
        for group in self.counts(None, None)? {
            bytes += group.group.len() + 64;
            let mut topics = Vec::new();
            for counts in group.topics {
                let row = self.subscription(&group.group, counts);
                let filters: usize = row.counts.differing_filters.iter().map(String::len).sum();
                bytes += row.counts.topic.len() + filters + 16 * row.queue_lags.len() + 224;
                if bytes <= BYTES_MAX {
                    topics.push(row);
                }
            }
            let dead_letters = group.dead_letters;
            let info = self.state.catalog.group(&group.group);
            let config = info.as_ref().map(|info| &info.config);
            summary.groups.push(GroupSummary {
                paused: config.is_some_and(|config| !config.consume_enable),
                held_tenants: config.map_or(0, |config| held_tenants(&config.attributes).count()),
                group: group.group,
                members: 0,
                dead_letters,
                topics,
                detail: None,
            });
            if bytes > BYTES_MAX {
                summary.truncated = true;
                break;
            }
        }
        Ok(())
    }

    fn subscription(&self, group: &str, counts: TopicCounts) -> SubscriptionSummary {
        let delivered = self.state.metrics.delivered(&counts.topic, group);
        let mut row = SubscriptionSummary { counts, delivered, ..Default::default() };
        if row.counts.lag == 0 {
            return row;
        }
        let (Some(info), Some(topic)) =
            (self.state.catalog.group(group), self.state.catalog.topic(&row.counts.topic))
        else {
            return row;
        };
        let now = self.state.now();
        let mut open = vec![0; queues(&topic) as usize];
        let mut next = BTreeMap::new();
        if let Some(group_topic) = self.state.find_group_topic(info.id, topic.id)
            && let Some(mut ledger) = group_topic.open_ledger()
        {
            next.extend(ledger.progress().map(|(queue, progress)| (queue, progress.next)));
            for (queue, open) in (0..).zip(&mut open) {
                *open = ledger.open_len(queue) as u64 + ledger.in_lanes(queue);
            }
            let mut budget = RecountBudget::EXACT;
            let of_kind = |kind| ledger.censuses(kind, now, max_attempts(&info), &mut budget);
            for (_, census) in RowKind::ALL.into_iter().flat_map(of_kind) {
                row.ending_soon += census.ending_soon;
                row.failing += census.failing;
            }
        }
        for (queue, open) in (0..).zip(open) {
            // Pull consumers commit offsets and have no progress in the ledger.
            let committed =
                || self.receive.consumer_offset(group, &row.counts.topic, queue).ok().flatten();
            let next = next.get(&queue).copied().or_else(committed).unwrap_or(0);
            let lag =
                self.state.unread_in(info.id, QueueKey { topic: topic.id, queue }, next) + open;
            if lag > 0 {
                row.queue_lags.push((queue, lag));
            }
        }
        row
    }
}
