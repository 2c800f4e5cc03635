//! The brokers to watch.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use waybill_protocol::remoting::codes::{own, response};
use waybill_protocol::remoting::inspect::COST_MICROS;
use waybill_protocol::remoting::{Command, HostStatus};

use crate::address;
use crate::broker::{Broker, TlsOptions};
use crate::failure::Failure;

const IN_FLIGHT_MAX: usize = 64;

/// Options for connecting to several brokers.
#[derive(Debug, clap::Args)]
pub(crate) struct Brokers {
    /// Address of a broker's remoting port; may be repeated
    #[arg(long, value_name = "HOST:PORT", default_values = crate::profile::brokers())]
    #[arg(value_parser = address::parse)]
    broker: Vec<String>,
    #[command(flatten)]
    tls: TlsOptions,
}

/// Clients for several brokers.
pub(crate) struct Cluster {
    pub(crate) brokers: Vec<Arc<Broker>>,
    pub(crate) tls: TlsOptions,
}

impl From<Brokers> for Cluster {
    fn from(Brokers { broker, tls }: Brokers) -> Self {
        let addresses = BTreeSet::from_iter(broker);
        let brokers = addresses.iter().map(|address| Arc::new(tls.broker(address, IN_FLIGHT_MAX)));
        Self { brokers: brokers.collect(), tls }
    }
}

impl Cluster {
    pub(crate) fn single(broker: Broker) -> Self {
        Self { brokers: vec![Arc::new(broker)], tls: TlsOptions::default() }
    }

    /// Points the client of a broker that failed at the peer that hosts its log, or back home.
    ///
    /// The peers know the broker by its address in `takeoverPeers`. Returns whether it moved.
    pub(super) async fn relocate(&self, failed: &Broker) -> bool {
        let others = self.brokers.iter().filter(|other| other.address != failed.address);
        let calls: Vec<_> = others.map(|other| other.host_status()).collect();
        let hosts: Vec<_> = join_all(calls).await.into_iter().flatten().collect();
        let peer =
            hosts.iter().flat_map(|host| &host.peers).find(|it| it.address == failed.address);
        let owner = peer.and_then(|peer| HostStatus::owner(&hosts, &peer.name));
        let address = owner.map(|(_, log)| log.address.clone());
        std::mem::replace(&mut *failed.moved_to.lock(), address.clone()) != address
    }
}

impl Broker {
    /// Returns the response, unless the broker lacks its subject, and the CPU time that it cost.
    pub(crate) async fn inspect(
        &self,
        request: Command,
    ) -> Result<(Option<Command>, Duration), Failure> {
        // An older broker has the views, but no record of jobs.
        let is_about_jobs = matches!(
            request.code,
            own::JOB_STATUS | own::JOB_STATUSES | own::LIST_JOBS | own::READ_OUTPUT
        );
        let answer = self.call(request).await?;
        let micros = answer.ext.get(COST_MICROS).and_then(|micros| micros.parse().ok());
        let cost = Duration::from_micros(micros.unwrap_or(0));
        match answer.code {
            response::SUCCESS => Ok((Some(answer), cost)),
            response::TOPIC_NOT_EXIST
            | response::SUBSCRIPTION_GROUP_NOT_EXIST
            | response::QUERY_NOT_FOUND => Ok((None, cost)),
            response::REQUEST_CODE_NOT_SUPPORTED if is_about_jobs => Ok((None, cost)),
            response::REQUEST_CODE_NOT_SUPPORTED => Err(Failure::failed(format!(
                "the broker at {} cannot be inspected: use a Waybill broker of 0.2.0 or newer",
                self.address
            ))),
            _other => Err(self.refused(&answer)),
        }
    }
}
