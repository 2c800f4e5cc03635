//! Finds the brokers of a job queue, without waiting for any other.

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use waybill_admin::queues;
use waybill_protocol::internal::job_queue::{Parts, Placement};

use crate::broker::{Address, Broker};
use crate::failure::Failure;
use crate::output::{self, Format};

/// One broker, and what it has under the queue's name.
pub(super) struct Holder {
    pub(super) broker: Broker,
    pub(super) parts: Parts,
}

/// The answers of the brokers that a command addresses.
pub(super) struct Survey {
    name: String,
    /// The brokers that have responded, in the order of the cluster.
    responding: Vec<Holder>,
    /// That of the first other broker.
    failure: Option<Failure>,
    pub(super) joined: Parts,
}

impl Survey {
    pub(super) async fn of(address: &Address, name: &str) -> Self {
        let ask = async |(number, broker): (usize, Broker)| {
            let answer = broker.ask(queues::find(name)).await;
            (number, answer.map(|parts| Holder { broker, parts }))
        };
        let mut calls: FuturesUnordered<_> =
            address.brokers().into_iter().enumerate().map(ask).collect();
        let mut answers = Vec::new();
        let mut found = Vec::new();
        while let Some((number, answer)) = calls.next().await {
            found.extend(answer.iter().map(|holder| holder.parts.clone()));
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
        Self { name: name.to_owned(), responding, failure, joined }
    }

    /// Returns a broker for a request that any of them passes on to the others.
    pub(super) fn any_broker(&self) -> Result<&Broker, Failure> {
        let first = self.responding.first().map(|holder| &holder.broker);
        first.ok_or_else(|| self.failure.clone().unwrap_or(Failure::failed("there is no broker")))
    }

    /// Lets a change of settings go ahead without the silent brokers, if the others pass it on.
    pub(super) fn excuse_silent(&mut self, format: Format) {
        if self.joined.pass_settings_on()
            && is_for_cluster()
            && let Some(failure) = self.failure.take_if(|failure| !failure.is_refusal())
        {
            let reason = failure.message();
            let text = format!("warning: a broker gets this change when it is back: {reason}");
            output::progress(format, &text);
        }
    }

    /// Returns the queue's brokers, so that a command changes none unless all of them respond.
    ///
    /// # Errors
    /// One is silent, or has a plain topic or group of the name.
    pub(super) fn holders(self) -> Result<Vec<Holder>, Failure> {
        let Self { name, mut responding, mut failure, joined } = self;
        if let Some(placement) = joined.home() {
            responding.retain(|holder| placement.includes(&holder.parts.broker));
            if are_all(placement, &parts_of(&responding)) {
                failure = None;
            } else if failure.is_none() {
                let home = placement.describe().unwrap_or_default();
                let text = format!("the job queue {name} has its home at {home}");
                let hint =
                    format!("--cluster, or if that broker is gone, waybill queue move {name}");
                failure = Some(Failure::failed(text).hint(hint));
            }
        }
        for Holder { broker, parts } in &responding {
            parts.check(&broker.address).map_err(Failure::failed)?;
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

/// Returns the words that follow the outcome of a change, such as ` at its home broker-1`.
pub(super) fn whereabouts(joined: &Parts, brokers: usize) -> String {
    match joined.home().and_then(Placement::describe) {
        Some(home) => format!(" at its home {home}"),
        None => crate::commands::consent::on_brokers(brokers),
    }
}

/// Returns whether the command addresses a whole cluster, even if that has a single broker.
pub(super) fn is_for_cluster() -> bool {
    !crate::profile::members().is_empty()
}

/// Warns of a change that reaches one broker, while the others of its cluster go on as before.
pub(super) fn warn_of_peers(all: &[Parts], format: Format) {
    if !is_for_cluster() && all.iter().any(|parts| parts.has_peers && parts.home().is_none()) {
        output::progress(
            format,
            "warning: this changes only one broker of a cluster; --cluster reaches all of them",
        );
    }
}
