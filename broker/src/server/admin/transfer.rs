//! The requests with which a draining broker empties itself.

use waybill_ops::config::sidecar::addresses;
use waybill_protocol::remoting::Command;

use crate::Broker;
use crate::core::{TAKES_EXTRAS, TAKES_RESTS};
use crate::error::BrokerError;
use crate::server::{HandlerResult, ok, required_field};

pub(crate) async fn transfer(broker: &Broker, command: &Command) -> HandlerResult {
    let targets = addresses(required_field(command, "targets")?);
    // The broker signs its requests as a super user, so only its configuration may name a receiver.
    let peers = addresses(&broker.effective_config().cluster_brokers);
    let is_known = |target| peers.contains(target);
    if targets.is_empty() || targets.len() > peers.len() || !targets.iter().all(is_known) {
        let reason = "targets must list one or more of this broker's clusterBrokers";
        return Err(BrokerError::InvalidParameter(reason.into()));
    }
    let moved = broker.core().manage.transfer(&targets, &*broker.cluster).await?;
    let mut answer = ok();
    answer.ext.set_number("moved", moved);
    Ok(answer)
}

pub(crate) async fn store(broker: &Broker, command: &Command) -> HandlerResult {
    let is_taken = Box::pin(broker.core().manage.store_transferred(command.body.clone())).await?;
    let mut answer = ok();
    answer.ext.set(TAKES_RESTS, is_taken.to_string());
    answer.ext.set(TAKES_EXTRAS, "true");
    Ok(answer)
}

pub(crate) async fn share_readers(broker: &Broker, command: &Command) -> HandlerResult {
    let others = serde_json::from_slice(&command.body).map_err(|error| {
        BrokerError::InvalidParameter(format!("the body must list groups by topic: {error}"))
    })?;
    let all = broker.core().manage.share_readers(&others).await?;
    Ok(ok().with_body(serde_json::json!(all).to_string()))
}
