//! Sorted pages of leases. Each page is one scan, so that deliveries pay for no further index.

use std::collections::{BinaryHeap, HashSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use waybill_protocol::remoting::inspect::{LeaseCursor, LeasePage, LeaseRow, LeasesQuery};

use super::PAGE_MAX;
use crate::core::Core;
use crate::core::delivery::group_topic::GroupTopic;
use crate::core::delivery::ledger::{Lease, MAX_MS};
use crate::error::BrokerError;
use crate::store::QueueKey;

impl Core {
    pub(crate) fn lease_page(&self, query: &LeasesQuery) -> Result<LeasePage, BrokerError> {
        let (now, max) = (self.now(), query.max.min(PAGE_MAX));
        let rank: fn(&Lease, i64) -> i64 = match query.order.as_str() {
            "age" => |lease, _| lease.pop_time_ms,
            "attempts" => |lease, _| -i64::from(lease.attempts),
            _ => |lease, now| lease.deadline_ms() + if lease.is_live(now) { 0 } else { MAX_MS },
        };
        let holder = self.holders.numbers(&[query.client.as_str().into()]).into_iter().next();
        let mut page = LeasePage { now, ..LeasePage::default() };
        let mut first: BinaryHeap<LeaseCursor> = BinaryHeap::new();
        for group_topic in self.selected_ledgers(query)? {
            let Some(ledger) = group_topic.open_ledger() else { continue };
            let max_attempts = group_topic.max_attempts.load(Ordering::Relaxed);
            let [source, group, topic] =
                [query.source, group_topic.group, group_topic.topic].map(i64::from);
            let mut visit = |(queue, offset, lease): (u32, u64, &Lease)| {
                if lease.is_deferred() || !query.client.is_empty() && holder != Some(lease.holder) {
                    return;
                }
                page.total += 1;
                if lease.is_live(now) {
                    page.live += 1;
                    page.waiting += u64::from(lease.is_released());
                    page.last_attempts += u64::from(lease.is_exhausted(max_attempts));
                }
                let cursor =
                    [rank(lease, now), source, group, topic, queue.into(), offset.cast_signed()];
                let fits = first.len() < max || first.peek().is_some_and(|last| cursor < *last);
                if fits && query.after.is_none_or(|after| cursor > after) {
                    if first.len() == max {
                        first.pop();
                    }
                    first.push(cursor);
                }
            };
            match query.message {
                None => ledger.iter().for_each(visit),
                Some((queue, offset)) => {
                    if let Some(lease) = ledger.get(queue, offset) {
                        visit((queue, offset, lease));
                    }
                }
            }
        }
        for cursor in first.into_sorted_vec() {
            let [_, _, group, topic, queue, offset] = cursor;
            let key = QueueKey { topic: topic as u32, queue: queue as u32 };
            let row = self.lease_row(group as u32, key, offset.cast_unsigned());
            page.leases.extend(row.map(|row| LeaseRow { cursor, ..row }));
        }
        Ok(page)
    }

    fn selected_ledgers(&self, query: &LeasesQuery) -> Result<Vec<Arc<GroupTopic>>, BrokerError> {
        let group = (!query.group.is_empty()).then(|| self.group(&query.group)).transpose()?;
        let topic = (!query.topic.is_empty()).then(|| self.topic(&query.topic)).transpose()?;
        let ids = |(group, topic): &(String, String)| {
            Some((self.catalog.group(group)?.id, self.catalog.topic(topic)?.id))
        };
        let only: Option<HashSet<_>> =
            query.only.as_ref().map(|pairs| pairs.iter().filter_map(ids).collect());
        let ledgers = self.ledgers.read();
        let selected = ledgers.values().filter(|ledger| {
            group.as_ref().is_none_or(|group| group.id == ledger.group)
                && topic.as_ref().is_none_or(|topic| topic.id == ledger.topic)
                && only.as_ref().is_none_or(|only| only.contains(&(ledger.group, ledger.topic)))
        });
        Ok(selected.cloned().collect())
    }

    /// Returns a group's latest delivery of a message, unless the message is finished.
    pub(super) fn lease_row(&self, group: u32, key: QueueKey, offset: u64) -> Option<LeaseRow> {
        let group_topic = self.find_group_topic(group, key.topic)?;
        let lease = *group_topic.open_ledger()?.get(key.queue, offset)?;
        let topic = self.catalog.topic_by_id(key.topic)?;
        let entry = self.entry(key, offset).ok().flatten().filter(|entry| entry.offset == offset);
        (!lease.is_deferred()).then(|| LeaseRow {
            lease: self.lease_view(
                &group_topic.group_name,
                &topic.config.topic_name,
                key.queue,
                offset,
                &lease,
            ),
            cursor: LeaseCursor::default(),
            first_pop_time: lease.first_pop_ms,
            deaths: lease.deaths,
            max_attempts: group_topic.max_attempts.load(Ordering::Relaxed),
            position: entry.map(|entry| entry.position),
        })
    }
}
