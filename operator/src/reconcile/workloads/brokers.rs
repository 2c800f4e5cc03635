//! Asks the brokers of a Broker over lasting connections, within the time that a round has.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use tokio::sync::Mutex;
use waybill_admin::Request;

use super::RETRY_MS;
use crate::admin::{AdminError, Link};
use crate::api::ConsumerGroup;
use crate::reconcile::broker_resource::{BrokerTargets, brokers, for_each_broker};
use crate::reconcile::{Context, KindContext};

/// The time that a round waits for a broker.
const TIMEOUT: Duration = Duration::from_secs(2);

/// The brokers of one Broker, and the connection to each by its address.
pub(super) struct Brokers {
    targets: BrokerTargets,
    links: BTreeMap<String, Arc<Link>>,
    read_ms: i64,
}

impl Brokers {
    /// Returns each broker's address and answer.
    pub(super) async fn ask_all<'a, T: Send>(
        &'a self,
        request: &'a Request<T>,
        context: &'a Context,
    ) -> Vec<(&'a str, Result<T, AdminError>)> {
        let ask = |address: &'a str| async move {
            let link = self.links.get(address).cloned().unwrap_or_default();
            let answer = link.call(address, &self.targets.connector, request.command(), TIMEOUT);
            Ok(request.read(answer.await?)?)
        };
        let ask = |address| context.unresponsive.ask(address, ask(address)).boxed();
        for_each_broker(&self.targets.addresses, ask).await
    }
}

/// Keeps [`Brokers`] from round to round. Reading their addresses and keys takes a Secret.
#[derive(Default)]
pub(super) struct KnownBrokers(Mutex<Option<Arc<Brokers>>>);

impl KnownBrokers {
    /// Returns the brokers of `group`, or `None` if its Broker cannot be read.
    pub(super) async fn get(
        &self,
        group: &ConsumerGroup,
        kind: &KindContext<ConsumerGroup>,
    ) -> Option<Arc<Brokers>> {
        let mut known = self.0.lock().await;
        let read_ms = kind.context.clock.now_ms();
        if known.as_ref().is_none_or(|last| read_ms - last.read_ms >= RETRY_MS) {
            let targets = brokers(group, kind).await.ok()??;
            let link = |address: &String| {
                let last = known.as_ref().and_then(|last| last.links.get(address));
                (address.clone(), last.cloned().unwrap_or_default())
            };
            let links = targets.addresses.iter().map(link).collect();
            *known = Some(Arc::new(Brokers { targets, links, read_ms }));
        }
        known.clone()
    }
}
