//! Checks that no message is delivered before its predecessors in its message group are finished.

use std::collections::{BTreeMap, BTreeSet};

use super::{Audit, MessageLocation, Promise};
use crate::plan::GROUPS;

/// The members of each message group.
#[derive(Debug, Default)]
pub(super) struct Order {
    /// Offsets of a message group in one queue, by broker, topic, queue and name.
    offsets: BTreeMap<(String, String, i32, String), BTreeSet<i64>>,
}

impl Order {
    /// Records that a message belongs to a message group.
    pub(super) fn record_message(&mut self, location: &MessageLocation, message_group: &str) {
        self.offsets.entry(key(location, message_group)).or_default().insert(location.offset);
    }

    fn before(&self, location: &MessageLocation, message_group: &str) -> Vec<i64> {
        let known = self.offsets.get(&key(location, message_group));
        known.into_iter().flat_map(|offsets| offsets.range(..location.offset)).copied().collect()
    }
}

fn key(location: &MessageLocation, message_group: &str) -> (String, String, i32, String) {
    (location.broker.clone(), location.topic.clone(), location.queue, message_group.to_owned())
}

impl Audit {
    /// Whether another message of its message group may have blocked this one since `since`.
    pub(super) fn may_wait_for_its_group(
        &self,
        location: &MessageLocation,
        group: &str,
        since: i64,
    ) -> bool {
        let members = self.order.offsets.iter().find(|((broker, _, queue, _), offsets)| {
            (broker, *queue) == (&location.broker, location.queue)
                && offsets.contains(&location.offset)
        });
        let Some((_, offsets)) = members else { return false };
        // A broker that failed may have stored members without confirming them.
        self.excused(0, &[&location.broker])
            || offsets.iter().filter(|offset| **offset != location.offset).any(|&offset| {
                let other = MessageLocation { offset, ..location.clone() };
                let history = self.histories.get(&(other.clone(), group.to_owned()));
                let acked_at = history.and_then(|history| history.acked_at);
                let delivered = history.is_some_and(|history| history.last.is_some());
                (offset < location.offset || delivered)
                    && acked_at.or(self.dead_at(&other, group)).is_none_or(|done| done >= since)
            })
    }

    /// Checks the order of a delivery. `together` has the earlier messages of the same response.
    pub(super) fn in_order(
        &mut self,
        location: &MessageLocation,
        (group, message_group): (&str, &str),
        pop_time: i64,
        together: &BTreeSet<MessageLocation>,
    ) {
        self.note("in_order");
        // A broker that failed may have delivered the message before without responding.
        let is_first =
            self.history(location, group).deliveries == 1 && !self.excused(0, &[&location.broker]);
        for offset in self.order.before(location, message_group) {
            let before = MessageLocation { offset, ..location.clone() };
            let history = self.history(&before, group);
            // A later delivery's response overtook this one, so its state proves nothing here.
            let overtaken = history.last.as_ref().is_some_and(|last| last.pop_time > pop_time);
            if together.contains(&before) {
                if is_first
                    && !overtaken
                    && history.last.as_ref().is_some_and(|last| last.attempt > 1)
                {
                    let what = format!("{location} for {group} comes with the retry of {before}");
                    self.broken(Promise::Retries, what);
                }
                // A simple consumer may stop before this message, which then uses no attempt.
                if group == GROUPS[1]
                    && let Some(last) = &mut self.history(location, group).last
                {
                    last.suspended |= last.pop_time == pop_time;
                }
                continue;
            }
            if history.is_done() || overtaken {
                continue;
            }
            let wrong = format!(
                "at {} ms: {location} for {group}: given out although its predecessor {before} in {message_group} is not done",
                self.now
            );
            // This is allowed if the predecessor was dead-lettered.
            self.suspicions.push((before, group.to_owned(), wrong));
        }
    }
}
