//! Finds the topic or group that a name means in a namespace.

use waybill_protocol::internal::imported::{NameMatch, NameQuery, is_imported};
use waybill_protocol::names::{DLQ_PREFIX, RETRY_PREFIX, in_namespace};

use super::State;

impl State {
    /// Returns what this broker has for a name. The plain name of a job queue serves no namespace,
    /// even if the queue was made from an imported topic.
    pub(crate) fn resolve_name(&self, query: &NameQuery) -> NameMatch {
        // The dead letters of a group are where the group is, also before there is one.
        let of_group = [DLQ_PREFIX, RETRY_PREFIX].map(|prefix| query.name.strip_prefix(prefix));
        let (name, is_group) = match of_group.into_iter().flatten().next() {
            Some(group) if !query.is_group => (group, true),
            _ => (query.name.as_str(), query.is_group),
        };
        let find_mark = |name: &str| {
            if is_group {
                self.catalog.group(name).map(|group| is_imported(&group.config.attributes))
            } else {
                self.catalog.topic(name).map(|topic| is_imported(&topic.config.attributes))
            }
        };
        let own = in_namespace(&query.namespace, name);
        if find_mark(&own).is_some() || self.catalog.is_job_queue(&own) {
            NameMatch::Own
        } else if find_mark(name) == Some(true) && !self.catalog.is_job_queue(name) {
            NameMatch::Imported
        } else {
            NameMatch::Missing
        }
    }
}
