//! Topics and groups for the console: searched lists, details, and the preview of a reset.

use std::collections::BTreeMap;

use waybill_protocol::internal::job_queue::is_queue_group;
use waybill_protocol::remoting::Slots;
use waybill_protocol::remoting::inspect::{
    GroupClient, GroupDetail, GroupPage, GroupsQuery, ResetPreview, ResetQuery, TopicDetail,
    TopicPage, TopicsQuery,
};

use super::{Inspector, PAGE_MAX};
use crate::core::ledger::census::{RecountBudget, RowKind, Tally};
use crate::core::state::group_topic::max_attempts;
use crate::core::state::queues::queues;
use crate::error::BrokerError;
use waybill_store::QueueKey;

const DAY_MS: u64 = 24 * 3_600_000;

impl Inspector {
    pub(crate) fn topic_page(&self, query: &TopicsQuery) -> TopicPage {
        let topics = self.state.catalog.topics().into_iter();
        let found =
            topics.filter(|topic| matches(&topic.config.topic_name, &query.search, &query.after));
        let rows = found.take(query.max.min(PAGE_MAX)).map(|topic| {
            let bounds = (0..queues(&topic))
                .map(|queue| self.state.store.bounds(QueueKey { topic: topic.id, queue }));
            (topic.config.clone(), bounds.map(|(min, end)| end.saturating_sub(min)).sum())
        });
        TopicPage { topics: rows.collect() }
    }

    pub(crate) fn group_page(&self, query: &GroupsQuery) -> GroupPage {
        let groups = self.state.catalog.groups();
        let names = groups.iter().map(|group| &group.config.group_name);
        let found = names.filter(|name| matches(name, &query.search, &query.after));
        GroupPage { groups: found.take(query.max.min(PAGE_MAX)).cloned().collect() }
    }

    pub(crate) async fn topic_detail(&self, name: &str) -> Result<TopicDetail, BrokerError> {
        let topic = self.state.topic(name)?;
        let mut days = BTreeMap::new();
        let count = |due_ms: u64, _position| {
            *days.entry((due_ms / DAY_MS).cast_signed()).or_default() += 1;
            true
        };
        self.scan_delayed(&topic, 0, i64::MAX, count).await?;
        Ok(TopicDetail {
            lite_topics: self.lite_parent(&topic.config.topic_name).ok().map(|it| it.lite_topics),
            config: topic.config.clone(),
            broker_retention_hours: self.state.config.load().file_reserved_time,
            queues: self.topic_stats(name)?,
            groups: self
                .groups_of(name)?
                .iter()
                .map(|group| group.config.group_name.clone())
                .collect(),
            half: self
                .append
                .open_halves()
                .iter()
                .filter(|half| half.queue.topic == topic.id)
                .count() as u64,
            delayed: self.append.delayed(&topic),
            delayed_by_day: days.into_iter().collect(),
        })
    }

    /// Lists the members of a group, and the other clients that have its leases.
    pub(crate) fn group_detail(&self, name: &str) -> Result<GroupDetail, BrokerError> {
        let (group, now) = (self.state.group(name)?, self.state.now());
        let (max_attempts, mut budget) = (max_attempts(&group), RecountBudget::PAGE);
        let mut holders: BTreeMap<u32, Tally> = BTreeMap::new();
        let mut oldest_ms = BTreeMap::new();
        for group_topic in self.state.group_topics_of(group.id) {
            if let Some(topic) = self.state.catalog.topic_by_id(group_topic.topic)
                && oldest_ms.len() < PAGE_MAX
                && let age_ms @ 1.. = self.oldest_unfinished_ms(&group, &topic)
            {
                oldest_ms.insert(topic.config.topic_name.clone(), age_ms);
            }
            let Some(mut ledger) = group_topic.open_ledger() else { continue };
            for (_, census) in ledger.censuses(RowKind::Unreleased, now, max_attempts, &mut budget)
            {
                for (holder, tally) in &census.by_holder {
                    holders.entry(*holder).or_default().add(tally);
                }
            }
        }
        holders.retain(|_, tally| tally.live > tally.waiting);
        let truncated = holders.len() > PAGE_MAX;
        let mut clients = BTreeMap::new();
        for (holder, tally) in holders.into_iter().take(PAGE_MAX) {
            let id = self.state.holders.name(holder).map(|id| id.to_string()).unwrap_or_default();
            let client = GroupClient {
                member: self.state.workers.lock().is_connected(&id),
                leases: tally.live - tally.waiting,
                oldest_lease: tally.oldest_ms,
                ..GroupClient::default()
            };
            clients.insert(id, client);
        }
        let members = self.members_of(&group);
        for (id, member) in &members {
            let client = clients.entry(id.clone()).or_default();
            client.member = true;
            client.last_seen = Some(member.seen_ms);
            client.slots = member.slots.map(|slots| slots as usize);
        }
        let ordered = group.config.consume_message_orderly;
        let advice = self.receive.slots_advice(&group, &clients, &members);
        let is_queue = is_queue_group(&group.config.attributes);
        let refusal = if is_queue { self.append.refusal_of(name) } else { None };
        let detail = GroupDetail {
            is_at_bound: refusal.is_some_and(|refusal| refusal.is_bound()),
            lacks_space: refusal.is_some_and(|refusal| !refusal.is_bound()),
            bypassed: self.receive.bypassed_settings(&group),
            config: None,
            fairness: None,
            lite: None,
            now,
            max_attempts,
            ordered,
            slots: Slots::of(&group.config.attributes).to_string(),
            attributes: group.config.attributes.clone(),
            clients,
            jobs: Vec::new(),
            oldest_ms,
            counted_at: budget.outdated_ms,
            truncated,
        };
        Ok(detail.with_slots_advice(advice))
    }

    /// Counts single messages, because offsets alone would miss acks that came out of order.
    pub(crate) fn preview_reset(&self, query: &ResetQuery) -> Result<ResetPreview, BrokerError> {
        let (group, topic) = (self.state.group(&query.group)?, self.state.topic(&query.topic)?);
        let mut offsets = Vec::new();
        for queue in 0..queues(&topic) {
            let key = QueueKey { topic: topic.id, queue };
            let (min, end) = self.state.floor.bounds(key, &self.state.store);
            let target = match query.timestamp {
                ..0 => end,
                time => self.state.offset_at(key, time)?.max(min),
            };
            let committed = self.receive.consumer_offset(&query.group, &query.topic, queue)?;
            offsets.push((committed.unwrap_or(0).max(min), target));
        }
        let group_topic = self.state.find_group_topic(group.id, topic.id);
        let ledger = group_topic.as_ref().and_then(|group_topic| group_topic.open_ledger());
        let (mut preview, now) = (ResetPreview::default(), self.state.now());
        for (queue, &(committed, target)) in (0..).zip(&offsets) {
            let next =
                ledger.as_ref().and_then(|ledger| ledger.next(queue)).unwrap_or(0).max(committed);
            let key = QueueKey { topic: topic.id, queue };
            let between = |from: u64, to: u64| {
                to.saturating_sub(from + self.state.group_copies.foreign(key, from..to, group.id))
            };
            preview.again += between(target, next);
            preview.skipped += between(next, target);
            if let Some(ledger) = &ledger {
                let below = ledger.in_lanes_below(queue, target);
                preview.skipped += below;
                preview.again = preview.again.saturating_sub(ledger.in_lanes(queue) - below);
            }
        }
        for (queue, offset, lease) in ledger.iter().flat_map(|ledger| ledger.iter()) {
            let Some(&(_, target)) = offsets.get(queue as usize) else { continue };
            if offset < target {
                preview.skipped += 1;
            } else {
                preview.again = preview.again.saturating_sub(1);
            }
            preview.leases += u64::from(lease.is_live(now) && !lease.is_released());
        }
        Ok(preview)
    }
}

fn matches(name: &str, search: &str, after: &str) -> bool {
    let is_search = |part: &[u8]| part.eq_ignore_ascii_case(search.as_bytes());
    name > after && (search.is_empty() || name.as_bytes().windows(search.len()).any(is_search))
}
