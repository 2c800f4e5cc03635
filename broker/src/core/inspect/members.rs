//! Reports on a group's members: their number, and whether their subscriptions differ.

use std::sync::Arc;

use tracing::{info, warn};

use crate::core::Core;
use crate::core::receive::candidates::ResolvedPop;
use crate::core::receive::pop::Pop;
use crate::core::state::subscriptions::{Subscriptions, text};

impl Core {
    /// Records a client's subscription, and logs when members start or stop differing.
    pub(in crate::core) fn note_subscription(&self, pop: &Pop, resolved: &ResolvedPop) {
        let Some(client) = pop.client_id.as_deref().filter(|client| !client.is_empty()) else {
            return;
        };
        let group = &resolved.group.config.group_name;
        resolved.group_topic.topics.note_member(self.now(), client, pop.client_slots);
        if let Some(topics) = &pop.subscribed_topics
            && let Some((differ, topics)) =
                resolved.group_topic.topics.record(self.now(), client, topics)
        {
            if differ {
                warn!(
                    group,
                    ?topics,
                    "members of a group subscribe to different topics: not all of them work on each"
                );
            } else {
                info!(group, "all members of the group subscribe to the same topics again");
            }
        }
        let text = text(&resolved.filter, pop.expression.as_deref());
        let Some((differ, filters)) =
            resolved.group_topic.filters.record(self.now(), client, &text)
        else {
            return;
        };
        let topic = &resolved.topic.config.topic_name;
        if differ {
            warn!(
                group,
                topic,
                ?filters,
                "members of a group use different filters: each misses messages that another skips"
            );
        } else {
            info!(group, topic, "all members of the group use the same filter again");
        }
    }

    /// Records a member that does not poll because all its slots are occupied.
    pub(crate) fn note_full_member(&self, group: &str, client: &str, slots: usize) {
        if let Some(group) = self.catalog.group(group) {
            self.subscribed_by(group.id).note_member(self.now(), client, Some(slots));
        }
    }

    /// Removes clients that have left or are lost from the members of all groups.
    pub(crate) fn forget_members(&self, clients: &[&str]) {
        if !clients.is_empty() {
            let groups: Vec<_> = self.subscribed.lock().values().cloned().collect();
            groups.iter().for_each(|group| group.forget_members(clients));
        }
    }

    /// Returns (topic, group, number of filters) wherever members use different filters.
    pub fn differing_filters(&self) -> Vec<(String, String, usize)> {
        let now = self.now();
        let group_topics: Vec<_> = self.ledgers.read().values().cloned().collect();
        let differing = group_topics.into_iter().filter_map(|group_topic| {
            match group_topic.differing_filters(now).len() {
                0 => None,
                filters => Some((group_topic, filters)),
            }
        });
        let named = differing.filter_map(|(group_topic, filters)| {
            let topic =
                self.catalog.topics().into_iter().find(|topic| topic.id == group_topic.topic)?;
            let group =
                self.catalog.groups().into_iter().find(|group| group.id == group_topic.group)?;
            Some((topic.config.topic_name.clone(), group.config.group_name.clone(), filters))
        });
        named.collect()
    }

    /// Counts a group's members: clients that polled recently, or earlier and are still `alive`.
    pub(crate) fn members(&self, group: &str, alive: &dyn Fn(&str) -> bool) -> usize {
        let Some(id) = self.catalog.group(group).map(|group| group.id) else { return 0 };
        let subscribed = self.subscribed.lock().get(&id).cloned();
        subscribed.map_or(0, |members| members.members(self.now(), alive))
    }

    /// Returns the tracker of a group's subscribed topics.
    pub(in crate::core) fn subscribed_by(&self, group: u32) -> Arc<Subscriptions> {
        Arc::clone(self.subscribed.lock().entry(group).or_default())
    }

    /// Returns (group, number of topic lists) wherever members subscribe to different topics.
    pub fn differing_topics(&self) -> Vec<(String, usize)> {
        let now = self.now();
        let subscribed: Vec<_> =
            self.subscribed.lock().iter().map(|(group, of)| (*group, Arc::clone(of))).collect();
        let differing: Vec<_> = subscribed
            .iter()
            .map(|(group, of)| (*group, of.differing(now).len()))
            .filter(|(_, lists)| *lists > 0)
            .collect();
        let named = |(id, lists)| {
            let group = self.catalog.groups().into_iter().find(|group| group.id == id)?;
            Some((group.config.group_name.clone(), lists))
        };
        differing.into_iter().filter_map(named).collect()
    }
}
