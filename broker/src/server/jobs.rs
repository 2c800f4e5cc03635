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
    let jobs = match canonical(command.code) {
        own::PREVIEW_CANCEL => broker.core().manage.preview_cancel(group, topic, selector).await?,
        _ => broker.core().manage.cancel(group, topic, selector).await?,
    };
    Ok(ok().with_body(serde_json::json!({ "cancelled": jobs }).to_string()))
}

fn names(command: &Command) -> Result<(&str, &str), BrokerError> {
    Ok((required_field(command, "consumerGroup")?, required_field(command, "topic")?))
}
