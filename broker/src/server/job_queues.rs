//! OPEN_JOB_QUEUE, and the copy of a job queue that was created while this broker was away.

use tracing::info;
use waybill_protocol::internal::job_queue::{Parts, QueueRequest, Settings, check_name};
use waybill_protocol::remoting::{Command, JsonBody};

use super::{HandlerResult, bounded_body, ok_json, peers};
use crate::Broker;
use crate::error::BrokerError;

pub(super) async fn open(broker: &Broker, command: &Command) -> HandlerResult {
    let core = broker.core();
    let name = match QueueRequest::from_json(bounded_body(command)?)? {
        QueueRequest::Find(name) => name,
        QueueRequest::Complete(definition) => {
            let name = definition.group.group_name.clone();
            core.manage.complete_job_queue(*definition).await?;
            name
        }
        QueueRequest::State { name, settings, intent } => {
            let settings = Settings::parse(&settings).map_err(BrokerError::InvalidParameter)?;
            Box::pin(core.manage.state_job_queue(&name, &settings, intent)).await?;
            name
        }
    };
    Ok(ok_json(&Parts { has_peers: peers::has_any(broker), ..core.manage.job_queue_parts(&name) }))
}

/// Copies a job queue from the other brokers, where a first use would create a plain topic or
/// group of its name. Clients look up a route or a group before any such use.
pub(super) async fn adopt(broker: &Broker, name: &str) -> Result<(), BrokerError> {
    let creates = {
        let config = broker.effective_config();
        config.auto_create_topic_enable || config.auto_create_subscription_group
    };
    if !creates || !peers::has_any(broker) || check_name(name).is_err() {
        return Ok(());
    }
    let request = QueueRequest::Find(name.to_owned()).command();
    let (mut found, _) = Box::pin(peers::ask::<Parts>(broker, &request)).await;
    found.retain(|parts| parts.check("").is_ok());
    let Some(definition) = Parts::join(&found).definition() else { return Ok(()) };
    info!(queue = name, "copying a job queue from another broker");
    Box::pin(broker.core().manage.complete_job_queue(definition)).await
}

/// Like [`adopt`], if this broker has no group of that name.
pub(super) async fn adopt_for_group(broker: &Broker, name: &str) -> Result<(), BrokerError> {
    let is_missing = broker.core().state.catalog().group(name).is_none();
    if is_missing { adopt(broker, name).await } else { Ok(()) }
}
