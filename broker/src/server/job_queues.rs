//! OPEN_JOB_QUEUE, and the copy of a job queue that was created while this broker was away.

use tracing::info;
use waybill_protocol::internal::job_queue::{
    Parts, Placement, QueueRequest, Settings, SettingsVersion, check_name,
};
use waybill_protocol::remoting::{Command, JsonBody};

use super::{HandlerResult, bounded_body, homes, ok_json, peers};
use crate::Broker;
use crate::error::BrokerError;

pub(super) async fn open(broker: &Broker, command: &Command) -> HandlerResult {
    let core = broker.core();
    let name = match QueueRequest::from_json(bounded_body(command)?)? {
        QueueRequest::Find(name) => name,
        QueueRequest::Complete(definition) => {
            let name = definition.group.group_name.clone();
            Box::pin(homes::recover_if_lost(broker, checked_name(&name)?)).await?;
            Box::pin(homes::place_new(broker, &name, Some(&definition))).await?;
            core.manage.complete_job_queue(*definition).await?;
            name
        }
        QueueRequest::Place { name, home } => {
            let queue = checked_name(&name)?;
            match &home {
                Some(choice) => Box::pin(homes::place(broker, queue, choice)).await?,
                None => Box::pin(homes::place_new(broker, queue, None)).await?,
            }
            name
        }
        QueueRequest::State { name, settings, intent } => {
            let settings = Settings::parse(&settings).map_err(BrokerError::InvalidParameter)?;
            let version = SettingsVersion::of(command);
            Box::pin(core.manage.state_job_queue(&name, &settings, intent, version)).await?;
            name
        }
    };
    let mut parts = core.manage.job_queue_parts(&name);
    // The operator asks each broker separately, and any caller may miss the older one.
    if broker.identity.has_older_peer() {
        parts.settings_version = None;
    }
    Ok(ok_json(&Parts {
        has_peers: peers::has_any(broker),
        gives_homes: homes::is_default(broker),
        ..parts
    }))
}

pub(super) fn checked_name(name: &str) -> Result<&str, BrokerError> {
    check_name(name).map(|()| name).map_err(BrokerError::InvalidParameter)
}

/// Returns the parts at the other brokers that respond, and learns the queue's placement from them.
pub(super) async fn find_elsewhere(broker: &Broker, name: &str) -> Result<Vec<Parts>, BrokerError> {
    if !peers::has_any(broker) {
        return Ok(Vec::new());
    }
    let request = QueueRequest::Find(name.to_owned()).command();
    let (found, _are_all) = Box::pin(peers::ask::<Parts>(broker, &request)).await;
    for placement in found.iter().filter_map(|parts| parts.placement.as_ref()) {
        broker.learn_placement(name, placement)?;
    }
    Ok(found)
}

/// Copies a job queue from the other brokers, where a first use would create a plain topic or
/// group of its name. Clients look up a route or a group before any such use.
pub(super) async fn adopt(broker: &Broker, name: &str) -> Result<(), BrokerError> {
    let creates = {
        let config = broker.effective_config();
        config.auto_create_topic_enable || config.auto_create_subscription_group
    };
    let core = broker.core();
    let homes = &core.state.catalog().homes;
    // A route must name every broker of a queue that is just being moved or spread.
    let is_wanted = |placement: &Placement| {
        placement.is_served_by(broker.name()) && (creates || !placement.is_released)
    };
    let may_need = homes.with(name, is_wanted).unwrap_or(creates) || homes.is_changing(name);
    if !may_need || !peers::has_any(broker) || check_name(name).is_err() {
        return Ok(());
    }
    let mut found = find_elsewhere(broker, name).await?;
    if core.state.other_home(name).is_some() {
        return Ok(());
    }
    found.retain(|parts| parts.check("").is_ok());
    let Some(definition) = Parts::join(&found).definition() else { return Ok(()) };
    info!(queue = name, "copying a job queue from another broker");
    Box::pin(core.manage.complete_job_queue(definition)).await
}

/// Like [`adopt`], if this broker has no group of that name.
pub(super) async fn adopt_for_group(broker: &Broker, name: &str) -> Result<(), BrokerError> {
    let is_missing = broker.core().state.catalog().group(name).is_none();
    if is_missing { adopt(broker, name).await } else { Ok(()) }
}
