//! Keeps the requests of a user with MANAGE within a job queue and its settings.

use waybill_protocol::internal::job_queue::{
    QueueRequest, check_managed_change, check_managed_definition,
};
use waybill_protocol::remoting::codes::{canonical, own, request};
use waybill_protocol::remoting::{Command, SubscriptionGroupConfig};

use super::admin::groups::apply_entry;
use crate::Broker;

/// Returns the reason for which a request about the job queue `name` needs a super user.
pub(super) fn check(broker: &Broker, name: &str, command: &Command) -> Result<(), String> {
    let parts = broker.core().manage.job_queue_parts(name);
    let no_queue = || format!("{name} is no job queue, so changing it needs superUser");
    parts.check(broker.name()).map_err(|_plain| no_queue())?;
    match canonical(command.code) {
        own::OPEN_JOB_QUEUE => match command.json() {
            Ok(QueueRequest::Complete(definition)) => check_managed_definition(&definition),
            _ => Err(no_queue()),
        },
        request::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP => {
            let before = parts.group.ok_or_else(no_queue)?;
            let entry: SubscriptionGroupConfig = command.json().map_err(|_invalid| no_queue())?;
            let after = apply_entry(Some(&before), &entry);
            check_managed_change(&before, &after, &parts.ceilings)
        }
        _deletion => Ok(()),
    }
}
