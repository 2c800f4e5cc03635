//! Heartbeat: the client is there.

use std::sync::Arc;

use futures::FutureExt;
use waybill_protocol::grpc::v2::{
    ClientType, HeartbeatRequest, HeartbeatResponse, settings::PubSub,
};

use crate::grpc::{ServiceContext, errors, errors::Problem, metadata::Caller, validate};
use crate::session::{Profile, merge};

pub(in crate::grpc) async fn answer(
    context: &ServiceContext,
    caller: &Caller,
    request: HeartbeatRequest,
) -> Result<HeartbeatResponse, Problem> {
    let Some(profile) = context.sessions.profile(&caller.client_id) else {
        if request.group.is_some() {
            context.sessions.record_unconfigured(&caller.client_id);
        }
        return Err(Problem::NoSettings);
    };
    match client_type(&profile) {
        ClientType::Producer => {}
        ClientType::PushConsumer
        | ClientType::SimpleConsumer
        | ClientType::LitePushConsumer
        | ClientType::LiteSimpleConsumer => {
            validate::group(request.group.as_ref())?;
            refresh(context, caller, &profile);
        }
        ClientType::PullConsumer | ClientType::Unspecified => {
            return Err(Problem::WrongClientType("heartbeat"));
        }
    }
    Ok(HeartbeatResponse { status: Some(errors::ok()) })
}

/// What the client said it is; a client that does not say is known by what its settings hold.
fn client_type(profile: &Profile) -> ClientType {
    match (profile.own.client_type(), &profile.own.pub_sub) {
        (ClientType::Unspecified, Some(PubSub::Publishing(_))) => ClientType::Producer,
        (ClientType::Unspecified, Some(PubSub::Subscription(_))) => ClientType::SimpleConsumer,
        (declared, _) => declared,
    }
}

/// Tells the client when its group has changed, so that a new retry policy does not wait for the client's next settings
/// (five minutes).
///
/// No broker is waited for: clients drop a connection whose heartbeats are late. What must be looked up is there at the next one.
fn refresh(context: &ServiceContext, caller: &Caller, profile: &Profile) {
    let Some(group) = &profile.group else { return };
    let known = context
        .messages
        .group_config(group, super::telemetry::first_topic(&profile.own))
        .now_or_never();
    // A group that cannot be asked for now has not changed as far as anybody knows.
    let Some(Ok(group)) = known else { return };
    let merged = merge(&profile.own, &group, &context.config.get());
    if merged != *profile.merged {
        context.sessions.settings_changed(&caller.client_id, Arc::new(merged));
    }
}
