//! The list of all brokers.

use std::collections::{BTreeMap, BTreeSet};

use waybill_protocol::remoting::{BrokerData, ClusterInfo};

use super::MASTER;
use crate::backend::error::BackendError;

/// The number of the connection to each source, which is 0 without one.
pub(super) type Connections = BTreeMap<String, u64>;

/// All brokers of all sources.
#[derive(Clone, Debug, Default)]
pub(crate) struct Cluster {
    /// Sorted by name.
    pub(crate) brokers: Vec<BrokerData>,
    /// Broker names by cluster.
    by_cluster: BTreeMap<String, Vec<String>>,
    /// The error of a source that did not respond. If set, the list may be incomplete.
    pub(crate) silent: Option<BackendError>,
    /// The connections as they were before the lookup.
    pub(super) connections: Connections,
}

impl Cluster {
    /// Merges the responses of several sources. The first one to name a broker wins.
    pub(crate) fn merge(
        answers: impl IntoIterator<Item = ClusterInfo>,
        silent: Option<BackendError>,
    ) -> Self {
        let mut brokers: BTreeMap<String, BrokerData> = BTreeMap::new();
        let mut by_cluster: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for answer in answers {
            for (name, mut broker) in answer.broker_addr_table {
                broker.broker_name.clone_from(&name);
                brokers.entry(name).or_insert(broker);
            }
            for (cluster, names) in answer.cluster_addr_table {
                by_cluster.entry(cluster).or_default().extend(names);
            }
        }
        for names in by_cluster.values_mut() {
            names.sort_unstable();
            names.dedup();
        }
        Self {
            brokers: brokers.into_values().collect(),
            by_cluster,
            silent,
            connections: Connections::new(),
        }
    }

    /// Returns whether another lookup over these connections could only find the same brokers.
    ///
    /// A broker that is its own source names only itself, and keeps its name while it keeps the
    /// connection. A name server may learn of another broker at any time.
    pub(super) fn holds_for(&self, connections: &Connections) -> bool {
        let addresses: BTreeSet<&String> =
            self.brokers.iter().filter_map(|broker| broker.broker_addrs.get(&MASTER)).collect();
        self.silent.is_none()
            && self.connections == *connections
            && connections.values().all(|number| *number != 0)
            && addresses.into_iter().eq(connections.keys())
    }

    /// Returns whether a broker has this name.
    pub(crate) fn has(&self, name: &str) -> bool {
        self.brokers.iter().any(|broker| broker.broker_name == name)
    }

    /// Returns the broker names of `cluster`, or all broker names if there is no such cluster.
    pub(crate) fn names(&self, cluster: &str) -> Vec<String> {
        self.by_cluster.get(cluster).cloned().unwrap_or_else(|| {
            self.brokers.iter().map(|broker| broker.broker_name.clone()).collect()
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn connections(sources: &[&str], number: u64) -> Connections {
        sources.iter().map(|source| ((*source).to_owned(), number)).collect()
    }

    /// Returns a list with the one broker at `a:1`.
    fn found_over(connections: Connections) -> Cluster {
        let broker = BrokerData {
            broker_addrs: BTreeMap::from([(MASTER, "a:1".to_owned())]),
            ..BrokerData::default()
        };
        Cluster { brokers: vec![broker], connections, ..Cluster::default() }
    }

    #[test]
    fn a_list_holds_only_while_each_source_is_a_broker_on_the_same_connection() {
        let own = connections(&["a:1"], 7);
        let cluster = found_over(own.clone());
        assert!(cluster.holds_for(&own));
        assert!(!cluster.holds_for(&connections(&["a:1"], 8)), "the broker may have restarted");
        assert!(!cluster.holds_for(&connections(&["a:1", "b:1"], 7)), "a source is new");
        assert!(!Cluster { silent: Some(BackendError::Timeout), ..cluster }.holds_for(&own));
        for other in [connections(&["name-server:1"], 7), connections(&["a:1"], 0)] {
            assert!(!found_over(other.clone()).holds_for(&other), "{other:?}");
        }
    }
}
