//! The simulated network between clients, sidecars and brokers, with delays, loss and cuts.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;

use crate::broker::BrokerNode;
use crate::sim::Sim;
use crate::tap::Taps;

/// How a link fails.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LinkFault {
    /// New connections are refused and existing ones break.
    Refused,
    /// Traffic is dropped silently.
    Silent,
    /// A relay accepts connections but carries nothing. They stay dead after the link is restored.
    HalfOpen,
}

/// The network.
pub struct Net {
    sim: Arc<Sim>,
    brokers: Vec<Arc<BrokerNode>>,
    cuts: Mutex<BTreeMap<(String, String), LinkFault>>,
    /// For each link, the number of the last connection that is half-open for good.
    half_open: Mutex<BTreeMap<(String, String), u64>>,
    frozen: Mutex<BTreeSet<String>>,
    numbers: AtomicU64,
    pub(crate) taps: Taps,
}

impl Net {
    /// Creates a network without faults.
    #[must_use]
    pub fn new(sim: &Arc<Sim>, brokers: Vec<Arc<BrokerNode>>) -> Arc<Self> {
        Arc::new(Self {
            sim: sim.clone(),
            brokers,
            cuts: Mutex::default(),
            half_open: Mutex::default(),
            frozen: Mutex::default(),
            numbers: AtomicU64::new(0),
            taps: Taps::default(),
        })
    }

    /// All brokers.
    #[must_use]
    pub fn brokers(&self) -> &[Arc<BrokerNode>] {
        &self.brokers
    }

    /// Cuts the link between two nodes, or restores it with `None`.
    pub fn cut(&self, from: &str, to: &str, cut: Option<LinkFault>) {
        self.sim.log("net", format_args!("{from} <-> {to}: {cut:?}"));
        let link = (from.to_owned(), to.to_owned());
        let before = match cut {
            Some(cut) => self.cuts.lock().insert(link.clone(), cut),
            None => self.cuts.lock().remove(&link),
        };
        if before == Some(LinkFault::HalfOpen) {
            self.half_open.lock().insert(link, self.numbers.load(Ordering::SeqCst));
        }
    }

    /// Silences all links of a client, or ends that. A freeze outlasts the period of faults.
    pub fn freeze(&self, client: &str, frozen: bool) {
        self.sim.log(client, format_args!("FROZEN {frozen}"));
        let mut clients = self.frozen.lock();
        if frozen {
            clients.insert(client.to_owned());
        } else {
            clients.remove(client);
        }
    }

    /// Returns the fault on the link between two nodes, if any.
    #[must_use]
    pub fn state(&self, from: &str, to: &str) -> Option<LinkFault> {
        if self.frozen.lock().contains(from) {
            return Some(LinkFault::Silent);
        }
        self.cuts.lock().get(&(from.to_owned(), to.to_owned())).copied()
    }

    /// Returns the number of a new connection.
    pub fn next_connection(&self) -> u64 {
        self.numbers.fetch_add(1, Ordering::SeqCst) + 1
    }

    /// Returns the fault that affects one connection of a link, if any.
    #[must_use]
    pub fn state_of(&self, from: &str, to: &str, connection: u64) -> Option<LinkFault> {
        match self.half_open.lock().get(&(from.to_owned(), to.to_owned())) {
            Some(last) if connection <= *last => Some(LinkFault::HalfOpen),
            _ => self.state(from, to),
        }
    }

    /// Restores all links.
    pub fn heal(&self) {
        let links: Vec<_> = self.cuts.lock().keys().cloned().collect();
        for (from, to) in links {
            self.cut(&from, &to, None);
        }
    }
}
