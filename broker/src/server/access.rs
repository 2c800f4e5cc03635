//! Access control at the remoting port.

use waybill_net::remoting::client::is_probe;
use waybill_ops::access::AccessError;
use waybill_ops::access::remoting::{BODY_TAG, Port, RequestError, gains_from_body_tag};
use waybill_protocol::remoting::{Command, codes::response};

use super::Peer;
use super::admin::broker_config::changes_address;
use crate::Broker;

/// Handles a request if its user is permitted to make it.
pub(crate) async fn handle(broker: &Broker, peer: &Peer, mut request: Command) -> Option<Command> {
    broker.gate.wait_for_users(&request).await;
    let offers_tags = gains_from_body_tag(&request);
    let admitted = match is_probe(&request) {
        // Probes are never signed, and would fill the log with rejections.
        true => Err(RequestError::Denied(AccessError::Unsigned)),
        false => broker.gate.access.admit(Port::Broker, &mut request),
    };
    let (caller, plan) = match admitted {
        Ok(admitted) => admitted,
        Err(error) => return Some(error.to_response().reply_to(&request)),
    };
    // Sidecars take their users, super users included, from the address in routes.
    if changes_address(&request)
        && let Err(error) = broker.gate.access.require_super_user(&caller)
    {
        return Some(RequestError::Denied(error).to_response().reply_to(&request));
    }
    if let Some(lookup) = broker.gate.access.lookup(&caller, &plan) {
        let found = broker.respond_boxed(peer, lookup).await?;
        if let Some(rejection) = broker.gate.access.reject_found(&caller, found) {
            return Some(rejection.reply_to(&request));
        }
    }
    if !plan.is_poll {
        let mut answer = broker.respond_boxed(peer, request).await?;
        if offers_tags && answer.code == response::SUCCESS {
            answer.ext.set(BODY_TAG, "1");
        }
        return Some(answer);
    }
    // Dropping a poll could strand its leases, so it ends as if the connection had closed.
    let peer = Peer { closed: peer.closed.child_token(), ..peer.clone() };
    let mut poll = broker.respond_boxed(&peer, request);
    tokio::select! {
        biased;
        answer = &mut poll => return answer,
        _error = broker.gate.access.revoked(&caller, plan.needs()) => peer.closed.cancel(),
    }
    poll.await
}
