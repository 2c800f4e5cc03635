//! Forwards the decision on a transaction to the broker that it names.
//!
//! A Java producer that knows no address for that broker sends the decision to its name server.
//! Flink's committer is such a producer. It never repeats a decision, and answers the later check
//! with a rollback, so this broker retries in its place.

use std::time::Duration;

use futures::FutureExt;
use waybill_net::remoting::cluster::THIS_BROKER_ONLY;
use waybill_protocol::remoting::{Command, EndTransactionRequestHeader};

use super::{is_from_rocketmq, peers, route};
use crate::error::BrokerError;
use crate::{Broker, limits};

const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// Returns the response of the broker that the decision names, or `None` if it names no peer.
///
/// The request keeps its principal, so the peer checks the permissions of the client's user.
pub(super) async fn forward(
    broker: &Broker,
    command: &Command,
    header: &EndTransactionRequestHeader,
) -> Result<Option<Command>, BrokerError> {
    let is_from_client = is_from_rocketmq(command) && command.ext.get(THIS_BROKER_ONLY).is_none();
    let Some(name) = other_broker(broker, header).filter(|_| is_from_client) else {
        return Ok(None);
    };
    let undelivered = |reason: String| {
        BrokerError::PeerUnavailable(format!(
            "cannot forward the decision on transaction {:.64} to broker {name:.127}: {reason}",
            header.msg_id
        ))
    };
    let request = route::for_one_broker(command)
        .ok_or_else(|| BrokerError::InvalidParameter("too many header fields".into()))?;
    let mut waiting = None;
    let deadline_ms = broker.now() + limits::FORWARD_DECISION_MS;
    loop {
        // A burst waits here. The bound on a connection's requests then slows its sender down.
        let calling = broker.forwarded_decisions.acquire().await;
        let reason = match peers::call(broker, name, &request).await {
            Ok(answer) => return Ok(answer),
            Err(reason) => reason,
        };
        drop(calling);
        waiting = waiting.or_else(|| broker.waiting_decisions.try_acquire().ok());
        if waiting.is_none() {
            let others = limits::WAITING_DECISIONS_MAX;
            return Err(undelivered(format!("{reason}, and {others} others are waiting")));
        }
        let is_stopping = broker.core().receive.polls_stopped().now_or_never().is_some();
        if is_stopping || broker.now() >= deadline_ms {
            return Err(undelivered(reason));
        }
        if let Some(suppressed) = broker.forwarding_log.lock().record(std::time::Instant::now()) {
            let error = undelivered(reason).to_string();
            tracing::warn!(error, suppressed, "a transaction's broker is unavailable, retrying");
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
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
