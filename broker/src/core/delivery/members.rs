//! Reports on a group's members: their number, and whether their subscriptions differ.

use std::sync::Arc;

use tracing::{info, warn};

use super::candidates::ResolvedPop;
use super::pop::Pop;
use super::subscriptions::{Subscriptions, text};
use crate::core::Core;

impl Core {
    /// Notes what a client asks for. Said once when members begin to differ, and once when they are alike again.
    pub(in crate::core) fn note_subscription(&self, pop: &Pop, resolved: &ResolvedPop) {
        let Some(client) = pop.client_id.as_deref().filter(|client| !client.is_empty()) else {
            return;
        };
        let group = &resolved.group.config.group_name;
        resolved.group_topic.topics.note_member(self.now(), client);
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
                "members of a group ask with different filters: each misses what another passes over"
            );
        } else {
            info!(group, topic, "all members of the group ask with the same filter again");
        }
    }

    /// Groups whose members use different filters on a topic: topic, group, how many filters.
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

    /// How many clients consume in a group: those that asked for messages a moment ago, and those that did so earlier and are `alive`.
    pub(crate) fn members(&self, group: &str, alive: &dyn Fn(&str) -> bool) -> usize {
        let Some(id) = self.catalog.group(group).map(|group| group.id) else { return 0 };
        let subscribed = self.subscribed.lock().get(&id).cloned();
        subscribed.map_or(0, |members| members.members(self.now(), alive))
    }

    /// The topics that members of a group subscribe to.
    pub(in crate::core) fn subscribed_by(&self, group: u32) -> Arc<Subscriptions> {
        Arc::clone(self.subscribed.lock().entry(group).or_default())
    }

    /// Groups whose members subscribe to different topics: group, how many lists of topics there are.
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
