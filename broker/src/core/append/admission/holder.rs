//! Finds who holds the space of a topic in a full log, and the command that frees it.

use std::sync::Arc;

use waybill_protocol::group_settings::KEEP_RESULTS;
use waybill_protocol::internal::job_queue::is_queue_group;
use waybill_protocol::internal::shell::quote;
use waybill_protocol::job::results;
use waybill_protocol::names::{dlq_topic, retry_topic_of_group};
use waybill_store::QueueKey;

use super::tally::Refusal;
use crate::core::append::Appender;
use crate::core::ledger::LITE_QUEUE;
use crate::core::state::lite::{is_bound, is_parent};
use crate::core::state::queues::queues;
use crate::rows::topic::TopicInfo;

/// The cause of a topic's refusals.
#[derive(Debug, Clone)]
pub(crate) struct SpaceHolder {
    /// The group that holds most of the space; empty if none does.
    pub(crate) group: String,
    /// Says what holds the space, and what frees it.
    pub(crate) remedy: String,
}

/// The reason why messages stay.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Reason {
    /// The topic has no group.
    NoGroup,
    /// The group has not finished them.
    Unfinished,
    /// They are, or follow, an unread message of a lite topic.
    UnreadName,
    /// They are the group's dead letters.
    Failed,
    /// They are results that the group keeps for a time.
    Results,
}

/// The messages of one topic that stay for one group.
pub(super) struct Holding {
    pub(super) reason: Reason,
    pub(super) topic: Arc<TopicInfo>,
    group: String,
    pub(super) messages: u64,
}

impl Appender {
    /// Returns the largest holder of a topic's space. It reads only a few entries.
    pub(super) fn holder_of(&self, topic: &TopicInfo, refusal: Refusal) -> SpaceHolder {
        if refusal == Refusal::Table {
            let remedy = "delete topics, lower logBytesMax, end any transaction that holds back \
                          vacuum, or raise the limit";
            return SpaceHolder { group: String::new(), remedy: remedy.to_owned() };
        }
        let own = self.state.catalog.topic_by_id(topic.id).map(|topic| self.backlogs(&topic));
        let all = own.into_iter().flatten().chain(self.kept_ends(topic));
        match all.max_by_key(|holding| self.estimate(holding)) {
            Some(holding) => SpaceHolder { remedy: self.remedy(&holding), group: holding.group },
            None => SpaceHolder {
                group: String::new(),
                remedy: "wait for its delayed messages, or give the log more space".to_owned(),
            },
        }
    }

    /// Returns what stays of the dead letters, retries and results of a topic's groups.
    pub(super) fn kept_ends(&self, topic: &TopicInfo) -> Vec<Holding> {
        let (state, mut all) = (&*self.state, Vec::new());
        for of in state.keeping_groups(topic.id) {
            let name = &of.group_name;
            let mut add = |reason, topic, messages| {
                all.push(Holding { reason, topic, group: name.clone(), messages });
            };
            if let Some(letters) = state.catalog.topic(&dlq_topic(name))
                && let Some(kept) = state.kept_letters(&letters, 0)
            {
                let key = QueueKey { topic: letters.id, queue: 0 };
                add(Reason::Failed, letters, state.redrive_marks.count_open(key, kept));
            }
            let group = state.catalog.group(name);
            if group.is_some_and(|group| KEEP_RESULTS.number(&group.config.attributes).is_some())
                && let Some(results) = state.catalog.topic(&results::topic(name))
            {
                let (min, end) = state.store.bounds(QueueKey { topic: results.id, queue: 0 });
                add(Reason::Results, results, end - min);
            }
            for derived in [retry_topic_of_group(name), results::topic(name)] {
                all.extend(
                    state.catalog.topic(&derived).iter().flat_map(|topic| self.backlogs(topic)),
                );
            }
        }
        all.retain(|holding| holding.messages > 0);
        all
    }

    /// Returns the unfinished messages that a topic keeps, for each of its groups.
    fn backlogs(&self, topic: &Arc<TopicInfo>) -> Vec<Holding> {
        let state = &*self.state;
        if state.first_kept(topic, 0).is_none() {
            return Vec::new();
        }
        let bounds = |queue| state.store.bounds(QueueKey { topic: topic.id, queue });
        let from = |queue, first: u64| bounds(queue).1.saturating_sub(first.max(bounds(queue).0));
        let holding = |reason, group: &str, messages| Holding {
            reason,
            topic: Arc::clone(topic),
            group: group.to_owned(),
            messages,
        };
        let readers = state.keeping_groups(topic.id);
        let mut all = Vec::new();
        if is_parent(topic) {
            let first = state.topic_queues(topic.id).lite.lock().first_unread.clone();
            all.push(holding(Reason::UnreadName, &first.group, from(LITE_QUEUE, first.offset)));
        } else if readers.is_empty() {
            let stored = (0..queues(topic)).map(|queue| from(queue, 0)).sum();
            all.push(holding(Reason::NoGroup, "", stored));
        }
        for of in readers {
            let group = state.catalog.group(&of.group_name);
            if group.is_none_or(|group| is_bound(&group, &topic.config.topic_name)) {
                continue;
            }
            let Some(ledger) = of.open_ledger() else { continue };
            let of_queue =
                |queue| from(queue, ledger.first_unread(queue)) + ledger.open_len(queue) as u64;
            let messages = (0..queues(topic)).map(of_queue).sum();
            all.push(holding(Reason::Unfinished, &of.group_name, messages));
        }
        all.retain(|holding| holding.messages > 0);
        all
    }

    /// Estimates the bytes of a holding by the newest message of its topic's longest queue.
    pub(super) fn estimate(&self, holding: &Holding) -> u64 {
        let key = |queue| QueueKey { topic: holding.topic.id, queue };
        let ends = (0..queues(&holding.topic)).map(|at| (self.state.store.bounds(key(at)).1, at));
        let (end, queue) = ends.max().unwrap_or_default();
        let newest = self.state.entry(key(queue), end.saturating_sub(1)).ok().flatten();
        holding.messages.saturating_mul(newest.map_or(1, |entry| entry.len.into()))
    }

    fn remedy(&self, holding: &Holding) -> String {
        let name = &holding.group;
        let (group, topic) = (quote(name), quote(&holding.topic.config.topic_name));
        let is_queue = self
            .state
            .catalog
            .group(name)
            .is_some_and(|group| is_queue_group(&group.config.attributes));
        let has_others = self.state.keeping_groups(holding.topic.id).len() > 1;
        // With --unfinished keep, a retention time would concern only finished messages.
        let expire = format!("waybill topic update {topic} --retention 1d --unfinished drop");
        match holding.reason {
            Reason::NoGroup => format!(
                "no group reads it: start one, remove its messages with waybill topic purge \
                 {topic}, or, if it has only broadcasting consumers or cursors, let them expire \
                 with {expire}"
            ),
            Reason::UnreadName if name.is_empty() => format!(
                "a lite topic that no group reads holds the space: read it, set \
                 --lite-expiration, or let messages expire with {expire}"
            ),
            Reason::UnreadName => format!(
                "a lite topic that the group {name} has not finished holds the space: let the \
                 group read it, or let messages expire with {expire}"
            ),
            Reason::Unfinished if is_queue => format!(
                "its unfinished jobs hold the space: let its workers catch up, or cancel jobs with \
                 waybill job cancel --queue {group}"
            ),
            Reason::Unfinished if has_others => format!(
                "the group {name} holds the space: let it catch up, or, if it is no longer used, \
                 run waybill group delete {group}"
            ),
            // Without its last group, the topic would keep everything.
            Reason::Unfinished => format!(
                "the group {name} holds the space: let it catch up, or skip its messages with \
                 waybill group reset --group {group} --topic {topic} --to latest"
            ),
            Reason::Failed if is_queue => format!(
                "its failed jobs hold the space: redrive them, or run waybill job dismiss --queue \
                 {group} --all"
            ),
            Reason::Failed => format!(
                "the dead letters of the group {name} hold the space: redrive them, or run waybill \
                 message dismiss --group {group} --all"
            ),
            Reason::Results => format!(
                "the results of {name} hold the space: shorten their time with waybill {} update \
                 {group} --keep-results",
                if is_queue { "queue" } else { "group" }
            ),
        }
    }
}
