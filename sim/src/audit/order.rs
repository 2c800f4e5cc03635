//! Checks that no message is delivered before its predecessors in its message group are finished.

use std::collections::{BTreeMap, BTreeSet};

use super::{Audit, MessageLocation};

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
    /// Checks the order of a delivery. `together` has the earlier offsets of the same response.
    pub(super) fn in_order(
        &mut self,
        location: &MessageLocation,
        (group, message_group): (&str, &str),
        pop_time: i64,
        together: &BTreeSet<i64>,
    ) {
        self.note("in_order");
        for offset in self.order.before(location, message_group) {
            let before = MessageLocation { offset, ..location.clone() };
            let history = self.history(&before, group);
            // A later delivery's response overtook this one, so its state proves nothing here.
            let overtaken = history.last.as_ref().is_some_and(|last| last.pop_time > pop_time);
            if history.is_done() || overtaken || together.contains(&offset) {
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
