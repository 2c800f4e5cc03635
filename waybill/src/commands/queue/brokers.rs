//! The brokers of a command, for the work on job queues that `waybill-admin` does.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::future::BoxFuture;
use parking_lot::Mutex;
use waybill_admin::jobs::Brokers;
use waybill_admin::queues::{QueueError, Queues};
use waybill_protocol::remoting::Command;

use super::missing;
use crate::broker::{Address, Broker, Results};
use crate::failure::Failure;

/// Brokers go by their addresses here, which is how a command's errors name them.
pub(super) struct QueueBrokers {
    /// With the name of each.
    brokers: Vec<(String, Arc<Broker>)>,
    is_cluster: bool,
    is_for_manager: bool,
    /// The latest outage of each address, with its hint.
    outages: Mutex<BTreeMap<String, Failure>>,
}

impl QueueBrokers {
    pub(super) fn new(address: &Address) -> Self {
        let brokers = address.named_brokers().into_iter();
        let brokers = brokers.map(|(name, broker)| (name, Arc::new(broker))).collect();
        Self {
            brokers,
            is_cluster: is_for_cluster(),
            is_for_manager: false,
            outages: Mutex::default(),
        }
    }

    /// Takes the console's brokers. They know only its own user, and cannot restrain a manager.
    pub(super) fn of_console(cluster: &[Arc<Broker>], is_for_manager: bool) -> Self {
        let brokers = cluster.iter().map(|broker| (broker.address.clone(), Arc::clone(broker)));
        Self {
            brokers: brokers.collect(),
            is_cluster: true,
            is_for_manager,
            outages: Mutex::default(),
        }
    }

    pub(super) fn queues(&self) -> Queues<'_> {
        Queues { brokers: self, is_cluster: self.is_cluster, is_for_manager: self.is_for_manager }
    }

    fn find(&self, address: &str) -> Option<&(String, Arc<Broker>)> {
        self.brokers.iter().find(|(_, broker)| broker.address == address)
    }

    /// Words an error about the job queue `name`.
    pub(super) fn failure(&self, error: QueueError, name: &str) -> Failure {
        let text = error.to_string();
        match error {
            QueueError::Missing => missing(name),
            QueueError::Silent { broker, .. } => {
                self.outages.lock().get(&broker).cloned().unwrap_or(Failure::unavailable(text))
            }
            QueueError::Broker { broker, error } => match self.find(&broker) {
                Some((_, broker)) => broker.failure(&error),
                None => Failure::failed(text),
            },
            QueueError::Invalid(_) => Failure::usage(text),
            QueueError::Elsewhere { .. } => Failure::failed(text)
                .hint(format!("--cluster, or if that broker is gone, waybill queue move {name}")),
            QueueError::Recreated(_) => {
                Failure::failed(text).hint("stop its workers and senders first")
            }
            QueueError::Partly { done, cause } => {
                self.failure(*cause, name).after(&format!("{done}, so repeat the command"))
            }
            _ => Failure::failed(text),
        }
    }

    /// Sorts the results of the brokers. Fails only if none has succeeded.
    pub(super) fn results<T>(
        &self,
        parts: Vec<(String, Result<T, QueueError>)>,
        name: &str,
    ) -> Result<Results<T>, Failure> {
        let mut results = Vec::new();
        for (address, part) in parts {
            let broker = self.find(&address).map_or(address, |(broker, _)| broker.clone());
            results.push((broker, part.map_err(|error| self.failure(error, name))));
        }
        Results::new(results)
    }
}

impl Brokers for QueueBrokers {
    fn names(&self) -> Vec<String> {
        self.brokers.iter().map(|(_, broker)| broker.address.clone()).collect()
    }

    fn call<'a>(
        &'a self,
        address: &'a str,
        request: Command,
    ) -> BoxFuture<'a, Result<Command, String>> {
        Box::pin(async move {
            let (_, broker) = self.find(address).ok_or("there is no such broker")?;
            broker.call(request).await.map_err(|failure| {
                let reason = failure.message().to_owned();
                self.outages.lock().insert(address.to_owned(), failure);
                reason
            })
        })
    }
}

/// Returns whether the command addresses a whole cluster, even if that has a single broker.
pub(crate) fn is_for_cluster() -> bool {
    !crate::profile::members().is_empty()
}
