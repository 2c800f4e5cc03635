//! Detects distinct brokers that share a name.

use std::collections::{HashMap, HashSet};

use parking_lot::Mutex;
use waybill_protocol::remoting::BrokerData;

use super::MASTER;
use crate::limits;

/// The conflicts that were already logged.
#[derive(Default)]
pub(super) struct DuplicateNames {
    reported: Mutex<HashSet<[String; 3]>>,
}

impl DuplicateNames {
    /// Returns whether this conflict is new; always false after [`limits::DUPLICATE_NAMES_LOGGED`].
    pub(super) fn is_new(&self, name: &str, used: &str, other: &str) -> bool {
        let mut reported = self.reported.lock();
        reported.len() < limits::DUPLICATE_NAMES_LOGGED
            && reported.insert([name, used, other].map(str::to_owned))
    }
}

/// Returns the name, used address and ignored address for each name shared by several masters.
pub(super) fn find<'a>(
    reported: impl IntoIterator<Item = &'a BrokerData>,
) -> Vec<(&'a str, &'a str, &'a str)> {
    let mut masters: HashMap<&str, &str> = HashMap::new();
    let mut found: HashMap<&str, (&str, &str)> = HashMap::new();
    for broker in reported {
        let Some(address) = broker.broker_addrs.get(&MASTER) else { continue };
        let used = *masters.entry(&broker.broker_name).or_insert(address);
        if used != address {
            found.entry(&broker.broker_name).or_insert((used, address));
        }
    }
    found.into_iter().map(|(name, (used, other))| (name, used, other)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pair_is_reported_once() {
        let broker = |address: &str| BrokerData {
            broker_name: "x".into(),
            broker_addrs: [(MASTER, address.to_owned())].into(),
            ..BrokerData::default()
        };
        let replica = BrokerData { broker_addrs: [(1, "c:1".to_owned())].into(), ..broker("") };
        let reported = [broker("a:1"), replica, broker("b:1"), broker("b:1")];
        assert_eq!(find(&reported), [("x", "a:1", "b:1")]);
        assert_eq!(find(reported.iter().take(2)), []);
        let duplicate_names = DuplicateNames::default();
        assert!(duplicate_names.is_new("x", "a:1", "b:1"));
        assert!(!duplicate_names.is_new("x", "a:1", "b:1"));
        assert!(duplicate_names.is_new("x", "a:1", "c:1"));
    }
}
