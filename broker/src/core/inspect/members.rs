//! Reports on a group's members: their number, and whether their subscriptions differ.

use std::sync::Arc;

use super::Inspector;

impl Inspector {
    /// Returns (topic, group, number of filters) wherever members use different filters.
    pub fn differing_filters(&self) -> Vec<(String, String, usize)> {
        let now = self.state.now();
        let group_topics: Vec<_> = self.state.ledgers.read().values().cloned().collect();
        let differing = group_topics.into_iter().filter_map(|group_topic| {
            match group_topic.differing_filters(now).len() {
                0 => None,
                filters => Some((group_topic, filters)),
            }
        });
        let named = differing.filter_map(|(group_topic, filters)| {
            let topic = self
                .state
                .catalog
                .topics()
                .into_iter()
                .find(|topic| topic.id == group_topic.topic)?;
            let group = self
                .state
                .catalog
                .groups()
                .into_iter()
                .find(|group| group.id == group_topic.group)?;
            Some((topic.config.topic_name.clone(), group.config.group_name.clone(), filters))
        });
        named.collect()
    }

    /// Counts a group's members: clients that polled recently, or earlier and are still `alive`.
    pub(crate) fn members(&self, group: &str, alive: &dyn Fn(&str) -> bool) -> usize {
        let Some(id) = self.state.catalog.group(group).map(|group| group.id) else { return 0 };
        let subscribed = self.state.subscribed.lock().get(&id).cloned();
        subscribed.map_or(0, |members| members.members(self.state.now(), alive))
    }

    /// Returns (group, number of topic lists) wherever members subscribe to different topics.
    pub fn differing_topics(&self) -> Vec<(String, usize)> {
        let now = self.state.now();
        let subscribed: Vec<_> = self
            .state
            .subscribed
            .lock()
            .iter()
            .map(|(group, of)| (*group, Arc::clone(of)))
            .collect();
        let differing: Vec<_> = subscribed
            .iter()
            .map(|(group, of)| (*group, of.differing(now).len()))
            .filter(|(_, lists)| *lists > 0)
            .collect();
        let named = |(id, lists)| {
            let group = self.state.catalog.groups().into_iter().find(|group| group.id == id)?;
            Some((group.config.group_name.clone(), lists))
        };
        differing.into_iter().filter_map(named).collect()
    }
}
