//! Forwards the decision on a transaction to the broker that it names.
//!
//! A Java producer that knows no address for that broker sends the decision to its name server.
//! Flink's committer is such a producer.

use futures::FutureExt;
use waybill_net::remoting::cluster::THIS_BROKER_ONLY;
use waybill_protocol::remoting::codes::request;
use waybill_protocol::remoting::{Command, EndTransactionRequestHeader};

use super::{is_from_rocketmq, peers, route};
use crate::Broker;
use crate::error::BrokerError;

/// Returns the broker that a client's decision names, and the request as that broker gets it.
///
/// The request keeps its principal, so that broker checks the permissions of the client's user.
pub(crate) fn addressed_decision(command: &Command) -> Option<(&str, Command)> {
    let is_from_client = is_from_rocketmq(command) && command.ext.get(THIS_BROKER_ONLY).is_none();
    if command.code != request::END_TRANSACTION || !is_from_client {
        return None;
    }
    command.ext.get("bname").filter(|name| !name.is_empty()).zip(route::for_one_broker(command))
}

/// Returns the response of the broker that the decision names, or `None` if it names no peer.
pub(super) async fn forward(
    broker: &Broker,
    command: &Command,
    header: &EndTransactionRequestHeader,
) -> Result<Option<Command>, BrokerError> {
    let addressed = other_broker(broker, header).and_then(|_| addressed_decision(command));
    let Some((name, request)) = addressed else { return Ok(None) };
    let now_ms = || broker.now();
    let is_stopping = || broker.core().receive.polls_stopped().now_or_never().is_some();
    let forwarded =
        broker.gate.decision_retries.run((command, name), now_ms, is_stopping, || async {
            let _calling = broker.gate.decision_calls.acquire().await;
            peers::call(broker, name, &request).await
        });
    forwarded.await.map_err(BrokerError::PeerUnavailable)
}

/// Adds the remedy to the error of a decision that names a broker which is no peer.
pub(super) fn explain(
    broker: &Broker,
    header: &EndTransactionRequestHeader,
    error: BrokerError,
) -> BrokerError {
    match (error, other_broker(broker, header)) {
        (BrokerError::NotFound(reason), Some(name)) => BrokerError::NotFound(format!(
            "{reason}; the decision names broker {name:.127}, so add that one to clusterBrokers"
        )),
        (error, _) => error,
    }
}

fn other_broker<'a>(broker: &Broker, header: &'a EndTransactionRequestHeader) -> Option<&'a str> {
    header.broker_name.as_deref().filter(|name| !name.is_empty() && *name != broker.name())
}
