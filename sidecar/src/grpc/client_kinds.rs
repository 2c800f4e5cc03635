//! Rejects the kinds of client that Waybill does not serve, before they receive a message.

use std::sync::Arc;

use futures::FutureExt;
use waybill_protocol::grpc::v2::{ClientType, Settings};
use waybill_protocol::lite::parent_of;

use super::session::ClientSettings;
use super::{metadata::GrpcCaller, settings::is_lite};
use crate::messaging::{Messaging, Problem};

/// Checks the `client_type` of a request. An unknown value belongs to a newer protocol.
pub(super) fn check(kind: i32) -> Result<(), Problem> {
    match ClientType::try_from(kind) {
        Ok(_) => Ok(()),
        Err(_) => Err(Problem::NotImplemented("this type of client")),
    }
}

/// Checks that a client with these settings may receive messages.
pub(super) fn check_receiver(own: &Settings) -> Result<(), Problem> {
    match own.client_type() {
        ClientType::PullConsumer => Err(Problem::WrongClientType("receive")),
        _ => check(own.client_type.unwrap_or_default()),
    }
}

/// Like [`check`], for a client without settings. Records a rejected one, whose receives would
/// otherwise pass for those of an ordinary consumer.
pub(super) fn check_unconfigured(
    context: &Messaging,
    caller: &GrpcCaller,
    kind: i32,
    group: Option<&str>,
) -> Result<(), Problem> {
    let fits_group = |()| {
        // A heartbeat waits for no broker. A lookup started here is ready by the next.
        let group = group.filter(|_| ClientType::try_from(kind).is_ok_and(is_lite));
        let known =
            group.and_then(|it| context.messages.group_config(it, None).now_or_never()?.ok());
        match known.filter(|config| parent_of(&config.attributes).is_none()) {
            Some(config) => Err(Problem::NoLiteGroup(config.group_name.clone())),
            None => Ok(()),
        }
    };
    let Err(problem) = check(kind).and_then(fits_group) else { return Ok(()) };
    let own = Arc::new(Settings { client_type: Some(kind), ..Settings::default() });
    let profile = ClientSettings { merged: (*own).clone(), own }.into_profile(None);
    context
        .sessions
        .register_inferred(&caller.client_id, profile)
        .map_err(|_full| Problem::TooManyClients)?;
    Err(problem)
}
