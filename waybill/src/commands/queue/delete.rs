//! `waybill queue delete`.

use http::Method;
use serde_json::json;
use waybill_protocol::internal::jobs::JobCounts;
use waybill_sidecar::http::wire::QueueDeletion;

use super::brokers::QueueBrokers;
use super::{DeleteArgs, path, reword, warn, whereabouts};
use crate::endpoint::Endpoint;
use crate::failure::Failure;
use crate::output::{self, Format};

pub(super) async fn run(args: &DeleteArgs, format: Format) -> Result<(), Failure> {
    let name = &args.queue.name;
    let consent = args.consent;
    let deletion = match Endpoint::chosen() {
        Some(endpoint) => through(endpoint, args, format).await?,
        None => at_brokers(args, format).await?,
    };
    let result = consent.outcome("deleted");
    let printed = json!({
        "queue": name, "result": result, "dryRun": consent.dry_run, "counts": deletion.counts,
    });
    output::print(format, &printed, |_json| format!("job queue {name} {result}{}", loss(&deletion)))
}

/// Deletes a job queue without asking or printing, and returns the report.
pub(super) async fn apply(brokers: &QueueBrokers, name: &str) -> Result<String, Failure> {
    let failure = |error| brokers.failure(error, name);
    let plan = brokers.queues().plan_deletion(name).await.map_err(failure)?;
    brokers.queues().delete(&plan).await.map_err(failure)?;
    Ok(format!("job queue {name} deleted{}", loss(&QueueDeletion::from(&plan))))
}

async fn at_brokers(args: &DeleteArgs, format: Format) -> Result<QueueDeletion, Failure> {
    let name = &args.queue.name;
    let brokers = QueueBrokers::new(&args.queue.address);
    let failure = |error| brokers.failure(error, name);
    let plan = brokers.queues().plan_deletion(name).await.map_err(failure)?;
    warn(&plan.warnings, format);
    let deletion = QueueDeletion::from(&plan);
    confirm(args, &deletion, format).await?;
    if !args.consent.dry_run {
        brokers.queues().delete(&plan).await.map_err(failure)?;
    }
    Ok(deletion)
}

async fn through(
    endpoint: Endpoint<'_>,
    args: &DeleteArgs,
    format: Format,
) -> Result<QueueDeletion, Failure> {
    let name = &args.queue.name;
    let delete = async |is_dry_run: bool| {
        let path = path(name, &format!("?dryRun={is_dry_run}"));
        let answer = endpoint.call::<QueueDeletion>(Method::DELETE, &path, &json!({})).await;
        answer.map_err(|failure| reword(failure, name))
    };
    if args.consent.asks(format) {
        confirm(args, &delete(true).await?, format).await?;
    }
    delete(args.consent.dry_run).await
}

async fn confirm(
    args: &DeleteArgs,
    deletion: &QueueDeletion,
    format: Format,
) -> Result<(), Failure> {
    if JobCounts::from(deletion.counts.clone()) != JobCounts::default() {
        let question = format!("Delete job queue {}{}?", args.queue.name, loss(deletion));
        args.consent.ask(format, &question).await?;
    }
    Ok(())
}

fn loss(QueueDeletion { counts, place, brokers }: &QueueDeletion) -> String {
    let unfinished = counts.scheduled + counts.waiting + counts.running + counts.retrying;
    format!(
        "{}, with {unfinished} unfinished and {} failed jobs, and all results",
        whereabouts(place, *brokers),
        counts.failed
    )
}
