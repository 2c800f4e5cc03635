//! Infers members from their pops: direct clients, those of sidecars up to 0.3.0, and any member
//! until its sidecar's next report.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};

use waybill_protocol::internal::members::{MemberState, TOPICS_MAX};

use super::{Member, MemberSource};
use crate::core::state::subscriptions::{is_fresh, truncate};

/// A consumer with a free thread begins its next receive within this time.
const RECEIVING_MS: i64 = 5_000;
/// The most members of one group.
const MEMBERS_MAX: usize = 1_024;
/// A member with a longer list of subscriptions is assumed to read all of its group's topics.
const LIST_BYTES_MAX: usize = 2_048;

/// A request that reveals a member.
#[derive(Clone, Copy, Default)]
pub(in crate::core) struct MemberPoll<'a> {
    pub(in crate::core) client: &'a str,
    pub(in crate::core) slots: Option<usize>,
    /// `None` if the member is too busy to poll.
    pub(in crate::core) topic: Option<&'a str>,
    /// All its topics, joined by commas; empty if they are unknown.
    pub(in crate::core) subscribed: &'a str,
}

/// The facts that speak for a member whose last pop is old.
pub(in crate::core) struct PollEvidence<'a> {
    /// Returns whether a sidecar vouches for a client.
    pub(in crate::core) is_alive: &'a dyn Fn(&str) -> bool,
    /// The topics on which a poll of the group waits.
    pub(in crate::core) awaited_topics: BTreeSet<String>,
}

/// The pops of one member. Times are lease times.
#[derive(Debug, Default)]
struct PollHistory {
    seen_ms: i64,
    slots: Option<usize>,
    subscribed: String,
    /// The topics that it has polled, each with the latest time.
    polled: Vec<(String, i64)>,
    has_more_topics: bool,
}

impl PollHistory {
    #[inline]
    fn record(&mut self, now_ms: i64, poll: MemberPoll<'_>) {
        (self.seen_ms, self.slots) = (now_ms, poll.slots);
        let MemberPoll { topic: Some(topic), subscribed, .. } = poll else { return };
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

    fn member(&self, now_ms: i64, awaited_topics: &BTreeSet<String>) -> Member {
        let is_recent = |at_ms: i64| now_ms - at_ms < RECEIVING_MS;
        let is_receiving = self.polled.iter().any(|(topic, at_ms)| {
            is_recent(*at_ms) || (is_fresh(*at_ms, now_ms) && awaited_topics.contains(topic))
        });
        let polled = self.polled.iter().map(|(topic, _)| topic.as_str());
        let mut topics: BTreeSet<_> =
            self.subscribed.split_terminator(',').chain(polled).map(str::to_owned).collect();
        if self.has_more_topics || topics.len() > TOPICS_MAX {
            topics.clear();
        }
        Member {
            topics,
            slots: self.slots.and_then(|slots| slots.try_into().ok()),
            share: None,
            state: if is_receiving { MemberState::Receiving } else { MemberState::NotReceiving },
            source: match is_recent(self.seen_ms) {
                true => MemberSource::RecentPop,
                false => MemberSource::OldPop,
            },
            seen_ms: self.seen_ms,
        }
    }
}

/// The clients that have popped, by group and client id.
#[derive(Debug, Default)]
pub(crate) struct InferredMembers(BTreeMap<String, HashMap<String, PollHistory>>);

impl InferredMembers {
    /// Records a request of a member of an existing group.
    pub(in crate::core) fn record(&mut self, now_ms: i64, group: &str, poll: MemberPoll<'_>) {
        let client = truncate(poll.client);
        if let Some(known) = self.0.get_mut(group).and_then(|members| members.get_mut(client)) {
            return known.record(now_ms, poll);
        }
        let members = self.0.entry(group.to_owned()).or_default();
        if members.len() >= MEMBERS_MAX {
            members.retain(|_, member| is_fresh(member.seen_ms, now_ms));
        }
        if members.len() < MEMBERS_MAX {
            members.entry(client.to_owned()).or_default().record(now_ms, poll);
        }
    }

    /// Forgets these clients in all groups, until they poll again.
    pub(crate) fn forget(&mut self, clients: &[impl AsRef<str>]) {
        let clients: HashSet<&str> = clients.iter().map(|id| truncate(id.as_ref())).collect();
        for members in self.0.values_mut().take_while(|_| !clients.is_empty()) {
            // Walks the shorter list, or the cost would be groups times clients.
            if members.len() < clients.len() {
                members.retain(|id, _| !clients.contains(id.as_str()));
            } else {
                for client in &clients {
                    members.remove(*client);
                }
            }
        }
    }

    pub(in crate::core) fn forget_group(&mut self, group: &str) {
        self.0.remove(group);
    }

    /// Returns the topics that a group has recently polled at this broker.
    pub(in crate::core) fn polled_topics(&self, now_ms: i64, group: &str) -> BTreeSet<String> {
        let polls = self.0.get(group).into_iter().flatten().flat_map(|(_, it)| &it.polled);
        polls.filter(|(_, at_ms)| is_fresh(*at_ms, now_ms)).map(|(name, _)| name.clone()).collect()
    }

    /// Returns the clients that have polled recently or are alive, and forgets the others.
    pub(super) fn of_group(
        &mut self,
        now_ms: i64,
        group: &str,
        evidence: &PollEvidence<'_>,
    ) -> BTreeMap<String, Member> {
        let Some(members) = self.0.get_mut(group) else { return BTreeMap::new() };
        members.retain(|id, member| is_fresh(member.seen_ms, now_ms) || (evidence.is_alive)(id));
        let awaited = &evidence.awaited_topics;
        members.iter().map(|(id, history)| (id.clone(), history.member(now_ms, awaited))).collect()
    }

    /// Returns the clients that were seen recently, and have polled a topic.
    pub(super) fn pollers(
        &self,
        now_ms: i64,
        group: &str,
        topic: &str,
    ) -> impl Iterator<Item = &String> {
        self.0.get(group).into_iter().flatten().filter_map(move |(id, member)| {
            let has_polled = member.polled.iter().any(|(name, _)| name == topic);
            (has_polled && is_fresh(member.seen_ms, now_ms)).then_some(id)
        })
    }

    pub(super) fn has_other(&self, now_ms: i64, group: &str, client: &str) -> bool {
        let mut members = self.0.get(group).into_iter().flatten();
        members.any(|(id, member)| id != truncate(client) && is_fresh(member.seen_ms, now_ms))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn poll(client: &str) -> MemberPoll<'_> {
        MemberPoll { client, ..MemberPoll::default() }
    }

    fn count(members: &mut InferredMembers, now_ms: i64, alive: &str) -> usize {
        let evidence = PollEvidence { is_alive: &|id| id == alive, awaited_topics: [].into() };
        members.of_group(now_ms, "g", &evidence).len()
    }

    #[test]
    fn members_are_recent_callers_and_later_live_clients() {
        let members = &mut InferredMembers::default();
        for (now_ms, client) in [(0, "a"), (0, "b"), (50_000, "b")] {
            members.record(now_ms, "g", poll(client));
        }
        assert_eq!(count(members, 59_999, ""), 2);
        assert_eq!(count(members, 60_000, "a"), 2, "it works on its jobs");
        assert_eq!(count(members, 60_000, ""), 1);
        assert_eq!(count(members, 60_000, "a"), 1, "only a poll brings it back");
    }

    #[test]
    fn a_group_is_bounded() {
        let members = &mut InferredMembers::default();
        (0..2 * MEMBERS_MAX).for_each(|n| members.record(0, "g", poll(&n.to_string())));
        assert_eq!(count(members, 0, ""), MEMBERS_MAX);
    }
}
