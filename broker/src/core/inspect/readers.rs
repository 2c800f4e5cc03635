//! The groups that read each topic, without locking a ledger.

use std::collections::BTreeMap;

use super::Inspector;

impl Inspector {
    /// Returns the topics that each group, or only `group`, has ever read.
    pub(crate) fn topics_by_group(&self, group: Option<&str>) -> BTreeMap<String, Vec<String>> {
        let group_topics = match group.map(|name| self.state.catalog.group(name)) {
            None => self.state.ledgers.read().values().cloned().collect(),
            Some(group) => {
                group.map(|group| self.state.group_topics_of(group.id)).unwrap_or_default()
            }
        };
        let mut all: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for one in group_topics {
            if let Some(topic) = self.state.catalog.topic_by_id(one.topic) {
                all.entry(one.group_name.clone())
                    .or_default()
                    .push(topic.config.topic_name.clone());
            }
        }
        all
    }

    /// Returns (topic, filter) for each topic that the group has popped recently.
    pub(crate) fn pop_filters(&self, group: &str) -> Vec<(String, String)> {
        let Some(group) = self.state.catalog.group(group) else { return Vec::new() };
        let filters = self.state.group_topics_of(group.id).into_iter().filter_map(|one| {
            let topic = self.state.catalog.topic_by_id(one.topic)?;
            Some((topic.config.topic_name.clone(), one.filters.now(self.state.now()).pop()?))
        });
        filters.collect()
    }
}
