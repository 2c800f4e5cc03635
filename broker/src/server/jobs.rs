//! CANCEL_MESSAGE and PREVIEW_CANCEL, Waybill's requests about a single job.

use waybill_protocol::remoting::Command;
use waybill_protocol::remoting::codes::{canonical, own};

use super::{HandlerResult, ok, required_field, required_number};
use crate::Broker;
use crate::core::{JobSelector, MessageSelector};
use crate::error::BrokerError;

pub(super) async fn cancel(broker: &Broker, command: &Command) -> HandlerResult {
    let search = |wanted: fn(String) -> MessageSelector, text: &str| {
        JobSelector::Search(wanted(text.to_owned()))
    };
    let selector = match ["messageId", "key", "offset"].map(|name| command.ext.get(name)) {
        [Some(id), None, None] if !id.is_empty() => search(MessageSelector::Id, id),
        [None, Some(key), None] if !key.is_empty() => search(MessageSelector::Key, key),
        [None, None, Some(_)] => JobSelector::At(
            required_number(command, "queueId")?,
            required_number(command, "offset")?,
        ),
        _ => {
            let reason = "name the job by one of messageId, key, or queueId and offset";
            return Err(BrokerError::InvalidParameter(reason.into()));
        }
    };
    let (group, topic) = names(command)?;
    let dry_run = canonical(command.code) == own::PREVIEW_CANCEL;
    let jobs = broker.core().manage.cancel_job(group, topic, selector, dry_run).await?;
    Ok(ok().with_body(serde_json::json!({ "cancelled": jobs }).to_string()))
}

/// CANCEL_JOBS and RETRY_JOBS.
pub(super) async fn change_selected(broker: &Broker, command: &Command) -> HandlerResult {
    super::bounded_body(command)?;
    let (group, topic) = names(command)?;
    let (selection, core) = (command.json()?, broker.core());
    let page = if canonical(command.code) == own::RETRY_JOBS {
        core.manage.retry_jobs(group, topic, &selection).await?
    } else {
        core.manage.cancel_jobs(group, topic, &selection).await?
    };
    Ok(ok().with_json(&page))
}

fn names(command: &Command) -> Result<(&str, &str), BrokerError> {
    Ok((required_field(command, "consumerGroup")?, required_field(command, "topic")?))
}
