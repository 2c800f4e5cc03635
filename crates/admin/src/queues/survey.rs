//! Finds the brokers of a job queue, without waiting for any other.

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use waybill_protocol::internal::job_queue::{Parts, Placement};

use super::{QueueError, Queues};

const ONE_BROKER: &str = "this changes only one broker of a cluster; --cluster reaches all of them";

/// One broker, and what it has under the queue's name.
pub(super) struct Holder {
    pub(super) broker: String,
    pub(super) parts: Parts,
}

/// The answers of the brokers about one name.
pub(super) struct Survey {
    name: String,
    /// The brokers that have responded, in the order of the cluster.
    responding: Vec<Holder>,
    /// That of the first other broker.
    failure: Option<QueueError>,
    /// Whether a change may go ahead without the silent brokers.
    is_excused: bool,
    pub(super) joined: Parts,
}

impl Queues<'_> {
    pub(super) async fn survey(self, name: &str) -> Survey {
        let mut calls = FuturesUnordered::new();
        for (number, broker) in self.brokers.names().into_iter().enumerate() {
            calls.push(async move {
                let answer = self.ask(&broker, super::find(name)).await;
                (number, answer.map(|parts| Holder { broker, parts }))
            });
        }
        let mut answers = Vec::new();
        let mut found = Vec::new();
        while let Some((number, answer)) = calls.next().await {
            if let Ok(holder) = &answer {
                found.push(holder.parts.clone());
            }
            answers.push((number, answer));
            if Parts::join(&found).home().is_some_and(|placement| are_all(placement, &found)) {
                break;
            }
        }
        answers.sort_by_key(|(number, _)| *number);
        let mut responding = Vec::new();
        let mut failure = None;
        for (_, answer) in answers {
            match answer {
                Ok(holder) => responding.push(holder),
                Err(error) => failure = failure.or(Some(error)),
            }
        }
        let joined = Parts::join(&parts_of(&responding));
        Survey { name: name.to_owned(), responding, failure, is_excused: false, joined }
    }

    /// Warns of a change that reaches one broker, while the others of its cluster go on as before.
    pub(super) fn warning_of_peers(self, all: &[Parts]) -> Option<String> {
        if self.is_cluster || !all.iter().any(|parts| parts.has_peers && parts.home().is_none()) {
            return None;
        }
        Some(ONE_BROKER.to_owned())
    }
}

impl Survey {
    /// Returns a broker for a request that any of them passes on to the others.
    pub(super) fn any_broker(&self) -> Result<&str, QueueError> {
        let first = self.responding.first().map(|holder| holder.broker.as_str());
        first.ok_or_else(|| self.failure.clone().unwrap_or(QueueError::NoBroker))
    }

    /// Lets a change of settings go ahead without the silent brokers, if the others pass it on.
    ///
    /// Returns the warning about them.
    pub(super) fn excuse_silent(&mut self) -> Option<String> {
        if !self.joined.pass_settings_on() {
            return None;
        }
        if let Some(placement) = self.joined.home() {
            let mut found = parts_of(&self.responding);
            found.retain(|parts| placement.includes(&parts.broker));
            if are_all(placement, &found) || found.iter().all(|parts| parts.definition().is_none())
            {
                return None;
            }
        }
        let reason =
            self.failure.take_if(|failure| matches!(failure, QueueError::Silent { .. }))?;
        self.is_excused = true;
        Some(format!("a broker gets this change when it is back: {reason}"))
    }

    /// Returns the queue's brokers, so that none is changed unless all of them respond.
    ///
    /// # Errors
    /// One is silent, or has a plain topic or group of the name.
    pub(super) fn holders(self) -> Result<Vec<Holder>, QueueError> {
        let Self { name, mut responding, mut failure, is_excused, joined } = self;
        if let Some(placement) = joined.home() {
            responding.retain(|holder| placement.includes(&holder.parts.broker));
            if is_excused || are_all(placement, &parts_of(&responding)) {
                failure = None;
            } else if failure.is_none() {
                let home = placement.describe().unwrap_or_default();
                failure = Some(QueueError::Elsewhere { name, home });
            }
        }
        for Holder { broker, parts } in &responding {
            parts.check(broker).map_err(QueueError::Plain)?;
        }
        failure.map_or(Ok(responding), Err)
    }
}

fn are_all(placement: &Placement, found: &[Parts]) -> bool {
    placement.brokers().all(|name| found.iter().any(|parts| parts.broker == *name))
}

pub(super) fn parts_of(holders: &[Holder]) -> Vec<Parts> {
    holders.iter().map(|holder| holder.parts.clone()).collect()
}
