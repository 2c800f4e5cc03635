//! The broker's memory of one member of a group: its slots, and the topics that it asks for.

use std::collections::BTreeSet;

/// A member with more topics is assumed to read all of its group's.
const TOPICS_MAX: usize = 16;
/// The same for a longer list of subscriptions.
const LIST_BYTES_MAX: usize = 2_048;

/// A member's receive.
#[derive(Clone, Copy)]
pub(in crate::core) struct MemberPoll<'a> {
    pub(in crate::core) topic: &'a str,
    /// All its topics, joined by commas; empty if they are unknown.
    pub(in crate::core) subscribed: &'a str,
}

/// One member. Times are lease times.
#[derive(Clone, Debug, Default)]
pub(in crate::core) struct Member {
    /// The time of its last poll, or of the news that it is too busy to poll.
    pub(in crate::core) seen_ms: i64,
    pub(in crate::core) slots: Option<usize>,
    subscribed: String,
    /// The topics that it has polled, each with the latest time.
    polled: Vec<(String, i64)>,
    has_more_topics: bool,
}

impl Member {
    #[inline]
    pub(super) fn note_poll(
        &mut self,
        now_ms: i64,
        MemberPoll { topic, subscribed }: MemberPoll<'_>,
    ) {
        if subscribed.len() > LIST_BYTES_MAX {
            self.has_more_topics = true;
        } else if !subscribed.is_empty() && self.subscribed != subscribed {
            subscribed.clone_into(&mut self.subscribed);
            self.polled.clear();
            self.has_more_topics = false;
        }
        if let Some((_, at_ms)) = self.polled.iter_mut().find(|(known, _)| known == topic) {
            *at_ms = now_ms;
            return;
        }
        if self.polled.len() >= TOPICS_MAX {
            self.has_more_topics = true;
            self.polled.pop();
        }
        self.polled.push((topic.to_owned(), now_ms));
    }

    /// Returns the topics that it has polled after `since_ms`.
    pub(in crate::core) fn polled_since(&self, since_ms: i64) -> impl Iterator<Item = &str> {
        self.polled.iter().filter(move |(_, at_ms)| *at_ms > since_ms).map(|(name, _)| &**name)
    }

    /// Returns all its topics, or none if they are unknown or too many.
    pub(in crate::core) fn topics(&self) -> BTreeSet<String> {
        let names = self.subscribed.split_terminator(',').chain(self.polled_since(i64::MIN));
        let topics: BTreeSet<_> = names.map(str::to_owned).collect();
        if self.has_more_topics || topics.len() > TOPICS_MAX { BTreeSet::new() } else { topics }
    }
}
