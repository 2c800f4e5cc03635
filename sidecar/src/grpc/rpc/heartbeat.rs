//! Heartbeat: the client reports that it is alive.

use futures::FutureExt;
use waybill_protocol::grpc::v2::{
    ClientType, HeartbeatRequest, HeartbeatResponse, settings::PubSub,
};

use crate::clients::Profile;
use crate::grpc::session::{ClientSettings, push_settings};
use crate::grpc::settings::{behaviour, merge};
use crate::grpc::{client_kinds, errors, metadata::GrpcCaller, validate};
use crate::messaging::{Messaging, Problem};

pub(in crate::grpc) async fn answer(
    context: &Messaging,
    caller: &GrpcCaller,
    request: HeartbeatRequest,
) -> Result<HeartbeatResponse, Problem> {
    let Some(profile) = context.sessions.profile(&caller.client_id) else {
        client_kinds::check_unconfigured(
            context,
            caller,
            request.client_type,
            validate::group(request.group.as_ref()).ok(),
        )?;
        if let Ok(group) = validate::group(request.group.as_ref()) {
            context.sessions.record_unconfigured(&caller.client_id, group, Some(&caller.link));
        }
        return Err(Problem::NoSettings);
    };
    client_kinds::check(ClientSettings::of(&profile).own.client_type.unwrap_or_default())?;
    match client_type(&profile) {
        ClientType::Producer => {}
        ClientType::PushConsumer | ClientType::SimpleConsumer => {
            validate::group(request.group.as_ref())?;
            refresh(context, caller, &profile);
            if caller.python {
                context.sessions.record_heartbeat(&caller.client_id);
            }
        }
        _ => return Err(Problem::WrongClientType("heartbeat")),
    }
    Ok(HeartbeatResponse { status: Some(errors::ok()) })
}

/// Returns the declared client type, or infers it from the settings.
fn client_type(profile: &Profile) -> ClientType {
    let settings = ClientSettings::of(profile);
    match (behaviour(&settings.own), &settings.own.pub_sub) {
        (ClientType::Unspecified, Some(PubSub::Publishing(_))) => ClientType::Producer,
        (ClientType::Unspecified, Some(PubSub::Subscription(_))) => ClientType::SimpleConsumer,
        (declared, _) => declared,
    }
}

/// Pushes changed group settings, so a new retry policy need not wait five minutes for the next
/// sync.
///
/// Never waits for a broker, because clients drop connections with late heartbeats. A lookup
/// started here is ready by the next heartbeat.
fn refresh(context: &Messaging, caller: &GrpcCaller, profile: &Profile) {
    let Some(group) = &profile.group else { return };
    let settings = ClientSettings::of(profile);
    let known = context
        .messages
        .group_config(group, super::telemetry::first_topic(&settings.own))
        .now_or_never();
    // Treat the group as unchanged while its settings are unavailable.
    let Some(Ok(group)) = known else { return };
    let merged = merge(&settings.own, &group, &context.config.get());
    if merged != settings.merged {
        push_settings(&context.sessions, &caller.client_id, merged);
    }
}
