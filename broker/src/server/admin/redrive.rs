//! Waybill's requests for dead letters, which the command repeats until done, and for a purge.

use waybill_protocol::internal::jobs::{ChangedJobs, EXAMPLES_MAX, JobFilter};
use waybill_protocol::remoting::admin::{RedriveAnswer, RedriveBody};
use waybill_protocol::remoting::codes::{canonical, own};
use waybill_protocol::remoting::{Command, SelectedJobs, SelectionCursor};

use super::counts::json_body;
use crate::Broker;
use crate::core::Redrive;
use crate::core::append::deduplication::KeyOrigin;
use crate::core::manage::redrive::key_taken_by;
use crate::error::BrokerError;
use crate::limits;
use crate::server::send_once::{Firsts, find_firsts};
use crate::server::{HandlerResult, optional_number};

pub(crate) async fn redrive(broker: &Broker, command: &Command) -> HandlerResult {
    json_body(&redrive_page(broker, &selection(command)?).await?)
}

/// Returns the dead letters of one page of the selected jobs, and the start of that page.
fn select_jobs(
    broker: &Broker,
    (group, topic): (&str, &str),
    filter: JobFilter,
) -> Result<(Redrive, SelectionCursor), BrokerError> {
    if filter.selection.at.is_some() {
        let reason = "a failed job is not selected by its offset; name it by its id or key";
        return Err(BrokerError::InvalidParameter(reason.into()));
    }
    // The end of the dead letters at the first page takes the place of the log's end.
    let start = SelectionCursor {
        log_end: broker.core().manage.letters_end(group),
        ..SelectionCursor::default()
    };
    let from = filter.selection.from.clone().unwrap_or(start);
    let selection = Redrive {
        group: group.to_owned(),
        from: (from.queue, from.offset),
        end: Some(from.log_end),
        max: usize::MAX,
        dry_run: filter.selection.dry_run,
        jobs: Some((topic.to_owned(), filter)),
        ..Redrive::default()
    };
    Ok((selection, from))
}

/// Dismisses one page of the selected jobs of a topic.
pub(crate) async fn dismiss_jobs(
    broker: &Broker,
    names: (&str, &str),
    filter: JobFilter,
) -> Result<SelectedJobs, BrokerError> {
    let (selection, from) = select_jobs(broker, names, filter)?;
    let page = broker.core().manage.dismiss(&selection).await?;
    Ok(SelectedJobs {
        jobs: page.letters.len() as u64,
        examples: page
            .letters
            .into_iter()
            .take(EXAMPLES_MAX)
            .map(|letter| letter.message_id)
            .collect(),
        next: page.next.map(|(queue, offset)| SelectionCursor { queue, offset, ..from }),
        ..SelectedJobs::default()
    })
}

/// Redrives one page of the selected jobs of a topic.
pub(crate) async fn redrive_jobs(
    broker: &Broker,
    names: (&str, &str),
    filter: JobFilter,
) -> Result<ChangedJobs, BrokerError> {
    let (selection, from) = select_jobs(broker, names, filter)?;
    let RedriveAnswer { moved, refused, next, .. } = redrive_page(broker, &selection).await?;
    Ok(ChangedJobs {
        is_draining: false,
        selected: SelectedJobs {
            jobs: moved.len() as u64,
            examples: moved.into_iter().take(EXAMPLES_MAX).map(|it| it.message_id).collect(),
            next: next.map(|(queue, offset)| SelectionCursor { queue, offset, ..from }),
            ..SelectedJobs::default()
        },
        refused: refused.len() as u64,
        refusals: refused
            .into_iter()
            .take(EXAMPLES_MAX)
            .map(|it| (it.message_id, it.refused.unwrap_or_default()))
            .collect(),
    })
}

async fn redrive_page(broker: &Broker, selection: &Redrive) -> Result<RedriveAnswer, BrokerError> {
    let core = broker.core();
    let mut plan = core.manage.plan_redrive(selection).await?;
    let origin = KeyOrigin { sender: None, redriver: Some(&selection.group) };
    for (topic, keys) in plan.unique_keys() {
        let Firsts { claim, receipts, unchecked } =
            find_firsts(broker, &core, &topic, (&keys, &[]), origin).await?;
        let doubt = "a broker that may have a job with its unique key does not answer; retry";
        let refusals = receipts.iter().map(|first| match first {
            Some(first) => Some(key_taken_by(&first.receipt.message_id)),
            None => (unchecked > 0).then(|| doubt.to_owned()),
        });
        plan.apply_keys(topic.id, claim, refusals.collect());
    }
    core.manage.redrive(selection, plan).await
}

/// LIST_DEAD_LETTERS and DISMISS_DEAD_LETTERS.
pub(crate) async fn dismiss(broker: &Broker, command: &Command) -> HandlerResult {
    let mut selection = selection(command)?;
    selection.dry_run |= canonical(command.code) == own::LIST_DEAD_LETTERS;
    json_body(&broker.core().manage.dismiss(&selection).await?)
}

pub(crate) async fn purge(broker: &Broker, command: &Command) -> HandlerResult {
    let topic = command.ext.get("topic").filter(|topic| !topic.is_empty());
    let topic = topic.ok_or_else(|| BrokerError::InvalidParameter("topic is missing".into()))?;
    let before_ms = optional_number(command, "storedBefore")?;
    let ends = command.ext.get("ends").map(read_ends).transpose()?;
    let dry_run = is_dry_run(command)?;
    json_body(&broker.core().retention.purge(topic, before_ms, ends.as_deref(), dry_run).await?)
}

fn read_ends(text: &str) -> Result<Vec<u64>, BrokerError> {
    let ends: Result<Vec<u64>, _> = text.split(',').map(str::parse::<u64>).collect();
    ends.map_err(|_| {
        BrokerError::InvalidParameter("ends is invalid, expected offsets between commas".into())
    })
}

/// A misspelled value must not destroy anything.
fn is_dry_run(command: &Command) -> Result<bool, BrokerError> {
    let text = command.ext.get("dryRun").unwrap_or("false");
    text.parse().map_err(|_| {
        BrokerError::InvalidParameter(format!("dryRun is {text:?}, expected true or false"))
    })
}

fn selection(command: &Command) -> Result<Redrive, BrokerError> {
    if command.body.len() > limits::BATCH_BODY_BYTES_MAX {
        return Err(BrokerError::InvalidParameter(format!(
            "more than {} bytes of ids",
            limits::BATCH_BODY_BYTES_MAX
        )));
    }
    let wanted: RedriveBody = match command.body.is_empty() {
        true => RedriveBody::default(),
        false => serde_json::from_slice(&command.body).map_err(|error| {
            BrokerError::InvalidParameter(format!("the body is not a list of ids: {error}"))
        })?,
    };
    let group = command.ext.get("consumerGroup").filter(|group| !group.is_empty());
    let group =
        group.ok_or_else(|| BrokerError::InvalidParameter("consumerGroup is missing".into()))?;
    Ok(Redrive {
        group: group.to_owned(),
        ids: wanted.ids.into_iter().collect(),
        from: (
            optional_number(command, "queueId")?.unwrap_or(0),
            optional_number(command, "offset")?.unwrap_or(0),
        ),
        end: optional_number(command, "end")?,
        max: optional_number(command, "max")?.unwrap_or(usize::MAX),
        dry_run: is_dry_run(command)?,
        jobs: None,
    })
}
