//! Access control at the remoting port.

use waybill_net::remoting::client::is_probe;
use waybill_ops::access::remoting::{
    BODY_TAG, Port, Principal, RequestError, ResultsIn, gains_from_body_tag,
};
use waybill_ops::access::{AccessError, Operation};
use waybill_protocol::names::RETRY_PREFIX;
use waybill_protocol::remoting::{Command, codes::response};

use super::Peer;
use super::admin::broker_config::changes_address;
use crate::Broker;

/// Handles a request at a volume's port, with the access control and the audit line that apply.
pub(super) async fn handle_audited(
    broker: &Broker,
    peer: &Peer,
    request: Command,
) -> Option<Command> {
    let audited = broker.gate.access.audit(peer.address, &request);
    let answer = match broker.gate.access.is_enabled() {
        true => handle(broker, peer, request).await?,
        false => broker.respond_boxed(peer, request).await?,
    };
    if let Some(audited) = audited {
        audited.end(&answer);
    }
    Some(answer)
}

/// Returns the test of whether a response may name a topic or a group, which `operation` is about.
pub(super) fn visibility<'a>(
    broker: &'a Broker,
    request: &Command,
    operation: Operation,
) -> impl Fn(&str) -> bool + use<'a> {
    let (user, access) = (Principal::of(request), &broker.gate.access);
    move |name: &str| {
        user.as_ref().is_none_or(|user| operation.needs(name, name).all(|it| user.may(it, access)))
    }
}

/// Handles a request if its user is permitted to make it.
pub(crate) async fn handle(broker: &Broker, peer: &Peer, mut request: Command) -> Option<Command> {
    broker.gate.wait_for_users(&request).await;
    let offers_tags = gains_from_body_tag(&request);
    let admitted = match is_probe(&request) {
        // Probes are never signed, and would fill the log with rejections.
        true => Err(RequestError::Denied(AccessError::Unsigned)),
        false => broker.gate.access.admit(Port::Broker, &peer.origin, &mut request),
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
    if let Some((operation, group)) = &plan.in_every_topic {
        let topics = broker.core().inspect.topics_by_group(Some(&**group));
        let topics = topics.values().flatten().filter(|name| !name.starts_with(RETRY_PREFIX));
        let needs = topics.flat_map(|topic| operation.needs(group, topic));
        if let Err(error) = broker.gate.access.authorize(&caller, needs) {
            return Some(RequestError::Denied(error).to_response().reply_to(&request));
        }
    }
    if let Some(queue) = &plan.managed_queue
        && let Err(reason) = super::managers::check(broker, queue, &request)
    {
        return Some(Command::response(response::NO_PERMISSION, reason).reply_to(&request));
    }
    if let Some(lookup) = broker.gate.access.lookup(&caller, &plan) {
        let found = broker.respond_boxed(peer, lookup).await?;
        if let Some(rejection) = broker.gate.access.reject_found(&caller, found) {
            return Some(rejection.reply_to(&request));
        }
    }
    let results_in = ResultsIn::response_to(&request);
    let shown = |answer| broker.gate.access.withhold_inherited(&caller, results_in, answer);
    if !plan.is_poll {
        let mut answer = broker.respond_boxed(peer, request).await?;
        if offers_tags && answer.code == response::SUCCESS {
            answer.ext.set(BODY_TAG, "1");
        }
        return Some(shown(answer));
    }
    // Dropping a poll could strand its leases, so it ends as if the connection had closed.
    let peer = Peer { closed: peer.closed.child_token(), ..peer.clone() };
    let mut poll = broker.respond_boxed(&peer, request);
    tokio::select! {
        biased;
        answer = &mut poll => return answer.map(shown),
        _error = broker.gate.access.revoked(&caller, plan.needs()) => peer.closed.cancel(),
    }
    poll.await.map(shown)
}
