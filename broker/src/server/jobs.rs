//! Waybill's requests that cancel a single job, or count or change many.

use waybill_ops::access::remoting::READER;
use waybill_protocol::internal::function_stats::QueueFunctions;
use waybill_protocol::internal::jobs::{ACTION, ChangedJobs, JobAction, JobFilter};
use waybill_protocol::internal::tallies::TallyQuery;
use waybill_protocol::remoting::Command;
use waybill_protocol::remoting::codes::{canonical, own};
use waybill_protocol::topic::perm;

use super::admin::redrive::{dismiss_jobs, redrive_jobs};
use super::joins::with_children;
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
    let core = broker.core();
    let jobs =
        with_children(broker, core.manage.cancel_job(group, topic, selector, dry_run)).await?;
    Ok(ok().with_body(serde_json::json!({ "cancelled": jobs }).to_string()))
}

/// CHANGE_JOBS, its newer form CHANGE_FOUND_JOBS, and its older forms CANCEL_JOBS and RETRY_JOBS.
pub(super) async fn change_selected(broker: &Broker, command: &Command) -> HandlerResult {
    super::bounded_body(command)?;
    let (group, topic) = names(command)?;
    let core = broker.core();
    let mut filter = command.json::<JobFilter>()?;
    limit_to_reader(&mut filter, command);
    let action = match canonical(command.code) {
        own::CANCEL_JOBS => JobAction::Cancel,
        own::RETRY_JOBS => JobAction::Retry,
        _ => JobAction::of_word(required_field(command, ACTION)?).ok_or_else(|| {
            BrokerError::InvalidParameter("the action is unknown to this broker".into())
        })?,
    };
    if let Some(state) = filter.state.filter(|state| !action.states().contains(state)) {
        let states = Vec::from_iter(action.states().iter().map(|state| state.word())).join(" or ");
        let reason =
            format!("{} is for jobs that are {states}, not {}", action.word(), state.word());
        return Err(BrokerError::InvalidParameter(reason));
    }
    let page = match action {
        JobAction::Retry => core.manage.retry_jobs(group, topic, &filter).await?,
        JobAction::Run => core.manage.run_jobs(group, topic, &filter).await?,
        JobAction::Cancel => {
            let selected =
                with_children(broker, core.manage.cancel_jobs(group, topic, &filter)).await?;
            let is_draining = broker.effective_config().permission() & perm::WRITE == 0
                || core.state.other_home(topic).is_some();
            if is_draining && !filter.selection.dry_run {
                let page = ChangedJobs { selected, is_draining, ..ChangedJobs::default() };
                return Ok(ok().with_json(&page));
            }
            selected
        }
        JobAction::Dismiss => dismiss_jobs(broker, (group, topic), filter).await?,
        JobAction::Redrive => {
            let page = redrive_jobs(broker, (group, topic), filter).await?;
            return Ok(ok().with_json(&page));
        }
    };
    Ok(ok().with_json(&page))
}

pub(super) async fn tally(broker: &Broker, command: &Command) -> HandlerResult {
    super::bounded_body(command)?;
    let mut query = command.json::<TallyQuery>()?;
    limit_to_reader(&mut query.filter, command);
    Ok(ok().with_json(&broker.core().inspect.tally_jobs(names(command)?, &query).await?))
}

pub(super) fn function_stats(broker: &Broker, command: &Command) -> HandlerResult {
    let functions = broker.core().inspect.function_stats(names(command)?)?;
    Ok(ok().with_json(&QueueFunctions { functions }))
}

/// Lets the reader that this broker's port has established replace the one in a filter.
pub(super) fn limit_to_reader(filter: &mut JobFilter, command: &Command) {
    if let Some(reader) = command.ext.get(READER) {
        filter.reader = Some(reader.to_owned());
    }
}

pub(super) fn names(command: &Command) -> Result<(&str, &str), BrokerError> {
    Ok((required_field(command, "consumerGroup")?, required_field(command, "topic")?))
}
