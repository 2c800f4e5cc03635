//! `waybill queue delete`.

use futures::future::join_all;
use waybill_admin::{groups, topics};
use waybill_protocol::internal::job_queue::Parts;
use waybill_protocol::internal::jobs::JobCounts;
use waybill_protocol::job::results;
use waybill_protocol::names::{dlq_topic, retry_topic_of_group};

use super::locate::{Survey, parts_of, warn_of_peers, whereabouts};
use super::{DeleteArgs, missing, show};
use crate::broker::Broker;
use crate::failure::{Cause, Failure};
use crate::output::{self, Format};

pub(super) async fn run(args: &DeleteArgs, format: Format) -> Result<(), Failure> {
    let name = &args.queue.name;
    let consent = args.consent;
    let holders = Survey::of(&args.queue.address, name).await.holders()?;
    let found = parts_of(&holders);
    let joined = Parts::join(&found);
    let brokers = Vec::from_iter(holders.into_iter().map(|holder| holder.broker));
    if !joined.exists() {
        return Err(missing(name));
    }
    warn_of_peers(&found, format);
    let mut counts = JobCounts::default();
    for broker in &brokers {
        counts.add(&show::count(broker, name).await?.0);
    }
    let unfinished = counts.scheduled + counts.waiting + counts.running + counts.retrying;
    let loss = format!(
        "{}, with {unfinished} unfinished and {} failed jobs, and all results",
        whereabouts(&joined, brokers.len()),
        counts.failed
    );
    if counts != JobCounts::default() {
        consent.ask(format, &format!("Delete job queue {name}{loss}?")).await?;
    }
    if !consent.dry_run {
        // All at once, because a broker that lacks the queue copies it from one that has it.
        let outcomes = join_all(brokers.iter().map(|broker| delete(broker, name))).await;
        let is_untouched = outcomes.iter().all(|it| it.as_ref().is_err_and(is_forbidden));
        if let Some(failure) = outcomes.into_iter().find_map(Result::err) {
            let partly = "partly deleted, so repeat the command";
            return Err(if is_untouched { failure } else { failure.after(partly) });
        }
        for broker in &brokers {
            if super::find(broker, name).await?.exists() {
                let text = format!("the jobs are deleted, but a client has created {name} again");
                return Err(Failure::failed(text).hint("stop its workers and senders first"));
            }
        }
    }
    let result = consent.outcome("deleted");
    let printed = serde_json::json!({
        "queue": name, "result": result, "dryRun": consent.dry_run, "counts": counts,
    });
    output::print(format, &printed, |_json| format!("job queue {name} {result}{loss}"))
}

/// All steps need the same right, so a broker refuses the first.
fn is_forbidden(failure: &Failure) -> bool {
    failure.is(&Cause::Forbidden)
}

/// The group goes last, so that a repeated command still finds the queue.
async fn delete(broker: &Broker, name: &str) -> Result<(), Failure> {
    for topic in
        [name.to_owned(), dlq_topic(name), results::topic(name), retry_topic_of_group(name)]
    {
        broker.ask(topics::delete(&topic, false)).await?;
    }
    broker.ask(groups::delete(name)).await
}
