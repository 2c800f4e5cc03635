//! The requests with which a draining broker empties itself.

use std::time::Duration;

use futures::future::{BoxFuture, join_all};
use tokio::time::timeout;
use tracing::warn;
use waybill_ops::config::sidecar::addresses;
use waybill_protocol::remoting::Command;
use waybill_protocol::remoting::codes::response;

use crate::Broker;
use crate::core::{CLOSES, RECEIPT, Receipt, SENDER_LOG, TAKES_EXTRAS, TAKES_RESTS};
use crate::error::BrokerError;
use crate::server::{HandlerResult, ok, peers, required_field};

/// The pause before a broker that does not respond is asked about a shipment again.
const PAUSE: Duration = Duration::from_secs(1);

impl Broker {
    /// Ends the shipments in doubt until the broker stops, also if their transfer is called off.
    pub(crate) fn watch_shipments(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let watch = async {
                loop {
                    self.settle_shipments().await;
                    let _due = timeout(PAUSE, self.core().manage.wait_for_doubt()).await;
                }
            };
            self.stopping().run_until_cancelled(watch).await;
        })
    }

    /// Asks other brokers whether they have stored the shipments that a failure has left in doubt.
    pub async fn settle_shipments(&self) {
        let core = self.core();
        let doubts = core.manage.doubts();
        let requests = Vec::from_iter(doubts.iter().map(|(_, ticket)| ticket.closing_request()));
        let mut calls = Vec::with_capacity(doubts.len());
        for ((name, _), request) in doubts.iter().zip(&requests) {
            calls.push(peers::call(self, name, request));
        }
        for ((name, ticket), answer) in doubts.iter().zip(join_all(calls).await) {
            let receipt = match answer {
                Ok(Some(answer)) if answer.code == response::SUCCESS => Receipt::of(&answer),
                Ok(None) => None,
                _ => continue,
            };
            // Another broker has got its address.
            if receipt.as_ref().is_some_and(|receipt| receipt.broker != *name) {
                continue;
            }
            let has_arrived = receipt.and_then(|receipt| receipt.confirms(ticket));
            if has_arrived.is_none() {
                warn!(
                    broker = name,
                    "keeping the messages of a shipment whose receiver is removed, replaced or \
                     downgraded; it may have copies of them"
                );
            }
            if let Err(error) = core.manage.end_doubt(ticket, has_arrived == Some(true)).await {
                warn!(broker = name, %error, "cannot end a shipment, retrying");
            }
        }
    }
}

pub(crate) async fn transfer(broker: &Broker, command: &Command) -> HandlerResult {
    let targets = addresses(required_field(command, "targets")?);
    // The broker signs its requests as a super user, so only its configuration may name a receiver.
    let peers = addresses(&broker.effective_config().cluster_brokers);
    let is_known = |target| peers.contains(target);
    if targets.is_empty() || targets.len() > peers.len() || !targets.iter().all(is_known) {
        let reason = "targets must list one or more of this broker's clusterBrokers";
        return Err(BrokerError::InvalidParameter(reason.into()));
    }
    let moved = Box::pin(broker.core().manage.transfer(&targets, &*broker.cluster)).await?;
    let mut answer = ok();
    answer.ext.set_number("moved", moved);
    Ok(answer)
}

pub(crate) async fn store(broker: &Broker, command: &Command) -> HandlerResult {
    let core = broker.core();
    let mut answer = ok();
    if let Some(number) = command.ext.get(CLOSES) {
        let invalid = |_| BrokerError::InvalidParameter(format!("{CLOSES} is not a number"));
        let number = number.parse().map_err(invalid)?;
        Box::pin(core.manage.close_shipments(required_field(command, SENDER_LOG)?, number)).await?;
    } else {
        let is_taken = Box::pin(core.manage.store_transferred(command.body.clone())).await?;
        answer.ext.set(TAKES_RESTS, is_taken.to_string());
        answer.ext.set(TAKES_EXTRAS, "true");
    }
    if let Some(sender) = command.ext.get(SENDER_LOG) {
        answer.ext.set(RECEIPT, core.manage.receipt(sender)?);
    }
    Ok(answer)
}

pub(crate) async fn share_readers(broker: &Broker, command: &Command) -> HandlerResult {
    let others = serde_json::from_slice(&command.body).map_err(|error| {
        BrokerError::InvalidParameter(format!("the body must list groups by topic: {error}"))
    })?;
    let all = broker.core().manage.share_readers(&others).await?;
    Ok(ok().with_body(serde_json::json!(all).to_string()))
}
