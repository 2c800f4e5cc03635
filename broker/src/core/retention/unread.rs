//! Counts the unfinished messages among those that retention drops.

use std::collections::{BTreeMap, HashMap};

use tracing::warn;
use waybill_protocol::job::results;
use waybill_protocol::names::DLQ_PREFIX;

use super::Retainer;
use super::pins::PinScope;
use crate::core::ledger::{LITE_QUEUE, Lease};
use crate::core::state::State;
use crate::core::state::group_topic::GroupTopic;
use crate::core::state::lite::is_bound;
use crate::error::BrokerError;
use crate::rows::ids::IDS_TOPIC;
use crate::rows::join::JOIN_TOPIC;
use crate::rows::output::OUTPUT_TOPIC;
use crate::rows::topic::TopicInfo;
use waybill_store::QueueKey;

/// The number of messages that a group has not finished on a topic.
pub(super) struct UnreadCount {
    topic: String,
    /// Without readers, this is the owner of a dead-letter topic, or else empty.
    pub(super) group: String,
    pub(super) messages: u64,
}

impl Retainer {
    /// Counts the unfinished messages below these offsets that are neither pinned nor dropped yet.
    pub(super) async fn count_unread(
        &self,
        mins: &HashMap<QueueKey, u64>,
        keep: PinScope,
    ) -> Result<Vec<UnreadCount>, BrokerError> {
        let mut of_topic: BTreeMap<u32, Vec<(u32, u64, u64)>> = BTreeMap::new();
        for (key, min) in mins {
            let (low, next) = self.state.floor.bounds(*key, &self.state.store);
            of_topic.entry(key.topic).or_default().push((key.queue, low, (*min).min(next)));
        }
        let mut all = Vec::new();
        for (topic, mut spans) in of_topic {
            spans.sort_unstable();
            let topic = self.state.catalog.topic_by_id(topic);
            // Kept dead letters end only at a time that somebody has chosen.
            let topic = topic.filter(|topic| self.state.kept_letters(topic, 0).is_none());
            let Some(topic) = topic.filter(|topic| !topic.config.keeps_unfinished()) else {
                continue;
            };
            all.extend(self.unread_of(&topic, &spans, self.state.now(), keep).await?);
        }
        all.retain(|unread| unread.messages > 0);
        Ok(all)
    }

    /// `spans` are sorted (queue, first offset, end offset) triples.
    pub(super) async fn unread_of(
        &self,
        topic: &TopicInfo,
        spans: &[(u32, u64, u64)],
        at_ms: i64,
        keep: PinScope,
    ) -> Result<Vec<UnreadCount>, BrokerError> {
        let name = &topic.config.topic_name;
        let unread = |group: &str, messages| UnreadCount {
            topic: name.clone(),
            group: group.to_owned(),
            messages,
        };
        let group_topics = self.state.topic_queues(topic.id).group_topics();
        if group_topics.is_empty() {
            // Callers read results by their job, which needs no group.
            if name.contains(results::PREFIX)
                || [JOIN_TOPIC, IDS_TOPIC, OUTPUT_TOPIC].contains(&name.as_str())
            {
                return Ok(Vec::new());
            }
            // Redriven and dismissed dead letters are no loss.
            let open = |&(queue, low, end): &(u32, u64, u64)| {
                let key = QueueKey { topic: topic.id, queue };
                self.state.redrive_marks.count_open(key, low..end)
            };
            let messages = spans.iter().map(open).sum();
            return Ok(vec![unread(name.strip_prefix(DLQ_PREFIX).unwrap_or_default(), messages)]);
        }
        let (groups, mut all) = (self.state.catalog.groups(), Vec::new());
        for at in &group_topics {
            let group = groups.iter().find(|group| group.id == at.group);
            let counts = unfinished(&self.state, at, spans, self.pinned_rows(at, at_ms, keep));
            let (Some(group), Some((mut fresh, open))) = (group, counts) else { continue };
            if is_bound(group, name) {
                // The ledger knows only how far the foremost lite topic was read.
                let span = spans.iter().find(|(queue, ..)| *queue == LITE_QUEUE);
                let offsets = span.map_or(0..0, |(_, low, end)| *low..*end);
                fresh = self.unread_of_names(group, at, offsets).await?;
            }
            all.push(unread(&group.config.group_name, fresh + open));
        }
        Ok(all)
    }

    /// Counts and logs dropped unread messages.
    pub(super) fn report_dropped(&self, unread: &[UnreadCount]) {
        for UnreadCount { topic, group, messages } in unread {
            self.state.metrics.unread_dropped(topic, group, *messages);
            if let Ok(Some(reader)) = self.state.group_topic_by_name(group, topic) {
                reader.stats.note_dropped(self.state.now(), *messages);
            }
            warn!(topic, group, messages, "unread messages were dropped by retention");
        }
    }
}

/// Counts a group's unread and open messages in `spans`. Returns `None` if its ledger is closed.
fn unfinished(
    state: &State,
    group_topic: &GroupTopic,
    spans: &[(u32, u64, u64)],
    is_pinned: impl Fn(u32, u64, &Lease) -> bool,
) -> Option<(u64, u64)> {
    let mut ledger = group_topic.open_ledger()?;
    state.find_skipped(&mut ledger, group_topic.group, group_topic.topic);
    let fresh = spans.iter().map(|&(queue, low, end)| {
        let key = QueueKey { topic: group_topic.topic, queue };
        state.wanted_among(group_topic.group, key, ledger.next(queue).unwrap_or(0).max(low)..end)
    });
    let is_pinned = &is_pinned;
    let open = spans.iter().flat_map(|&(queue, _, end)| {
        // A row below the floor was still leased when the floor passed it.
        ledger.rows(queue, 0..end).filter(move |(offset, lease)| !is_pinned(queue, *offset, lease))
    });
    let in_lanes = spans.iter().map(|(queue, _, end)| ledger.in_lanes_below(*queue, *end));
    Some((fresh.sum::<u64>() + in_lanes.sum::<u64>(), open.count() as u64))
}
