//! `waybill message cancel`: finishes delayed, waiting or running jobs for one group.

use serde_json::{Value, json};
use waybill_admin::search::{self, Job, Term};
use waybill_ops::text::printable;
use waybill_protocol::internal::jobs::JobAction;
use waybill_protocol::job::{JobName, JobState, JobStatus};

use super::selection::{Selection, Tally};
use crate::broker::Broker;
use crate::commands::consent::Consent;
use crate::endpoint::Endpoint;
use crate::failure::{Cause, Failure};
use crate::output::{self, Format};

/// A consumer keeps a job in its buffer or at work, whatever becomes of the lease.
const MAY_RUN: &str =
    "the libraries and waybill work stop a cancelled job, but RocketMQ's clients are not told";

#[derive(Debug, clap::Args)]
pub(crate) struct CancelArgs {
    #[command(flatten)]
    jobs: Selection,
    #[command(flatten)]
    consent: Consent,
}

pub(super) async fn run(mut args: CancelArgs, format: Format) -> Result<(), Failure> {
    if !args.jobs.names_one() {
        return args.cancel_many(format).await;
    }
    if let Some(endpoint) = Endpoint::chosen() {
        return args.cancel_through(endpoint, format).await;
    }
    if args.jobs.queue.is_some() {
        args.jobs.address.needs_one("--queue")?;
    }
    if let Some(key) = &args.jobs.key
        && let Some(id) = args.resolve_key(key).await?
    {
        (args.jobs.id, args.jobs.key) = (Some(id), None);
    }
    let dry_run = args.consent.dry_run;
    if args.consent.asks(format) {
        args.consent.ask(format, &format!("{}Cancel it?", args.preview().await?)).await?;
    }
    let is_cluster = args.jobs.address.needs_one("--id").is_err();
    let cancel = async || {
        let on_one = async |broker: &Broker| args.cancel(broker, dry_run).await;
        args.jobs.address.each(on_one).await
    };
    let cancelled = match cancel().await {
        Err(failure) if is_cluster && may_have_moved(&failure) => cancel().await?,
        result => result?,
    };
    cancelled.print(format, &[], |answer| args.text(answer, dry_run))
}

/// A transfer between the answers of two brokers hides a job from both. To the old one, the job is
/// unknown or finished.
fn may_have_moved(failure: &Failure) -> bool {
    failure.is_absence() || failure.is(&Cause::WrongState)
}

/// Returns what a broker answers to the cancellation of a job that had this status.
fn as_cancelled(job: JobStatus, dry_run: bool) -> Result<Value, Failure> {
    let id = &job.message_id;
    if job.state.has_ended() {
        return Err(Failure::failed(format!("job {id} has already ended: {}", job.state.word())));
    }
    if job.other_unfinished > 0 {
        return Err(
            Failure::failed(format!("several jobs have this key, such as {id}")).hint("--id")
        );
    }
    let holder = if job.state == JobState::Running { job.worker } else { None };
    let mut cancelled =
        json!({"messageId": id, "queueId": job.queue_id, "offset": job.offset, "holder": holder});
    if job.state == JobState::Scheduled {
        cancelled["due"] = json!(job.next_at);
    }
    Ok(json!({"cancelled": [cancelled], "dryRun": dry_run}))
}

impl CancelArgs {
    /// Cancels the job without printing, and returns the report, and whether selected jobs may
    /// have moved to another broker.
    pub(crate) async fn apply(&self, broker: &Broker) -> Result<(String, bool), Failure> {
        if !self.jobs.names_one() {
            let tally = self.jobs.walk(broker, JobAction::Cancel, false).await?;
            return Ok((self.summary(&tally), tally.is_draining));
        }
        Ok((self.text(&self.cancel(broker, false).await?, false), false))
    }

    async fn cancel_many(&self, format: Format) -> Result<(), Failure> {
        let Self { jobs, consent } = self;
        let walk = async |dry_run| jobs.walk_all(JobAction::Cancel, dry_run, Ok).await;
        if consent.asks(format) {
            let previews = walk(true).await?;
            previews.outcome?;
            let listed: String = previews.found.iter().map(|(_, it)| self.summary(it)).collect();
            consent.ask(format, &format!("{listed}Cancel them?")).await?;
        }
        let mut tallies = walk(consent.dry_run).await?;
        let has_drain = tallies.found.iter().any(|(_, tally)| tally.is_draining);
        if has_drain && tallies.is_cluster && tallies.outcome.is_ok() {
            // Jobs may have moved to a broker that the walk had passed. No more can follow now.
            let again = walk(false).await?;
            tallies.outcome = again.outcome;
            for (broker, more) in again.found {
                match tallies.found.iter_mut().find(|(name, _)| *name == broker) {
                    Some((_, tally)) => tally.add(more),
                    None => tallies.found.push((broker, more)),
                }
            }
        }
        tallies.print(format, Tally::TOTALS, |tally| self.summary(tally))
    }

    async fn cancel_through(&self, endpoint: Endpoint<'_>, format: Format) -> Result<(), Failure> {
        let name = match (&self.jobs.id, &self.jobs.key) {
            (Some(id), _) => JobName::Id(id),
            (None, Some(key)) => JobName::Key(key),
            (None, None) => return Err(crate::endpoint::offset_refusal()),
        };
        let cancel = async |dry_run| {
            as_cancelled(
                endpoint.cancel_job(self.jobs.names(), name, dry_run).await?.status,
                dry_run,
            )
        };
        if self.consent.asks(format) {
            let preview = self.text(&cancel(true).await?, true);
            self.consent.ask(format, &format!("{preview}Cancel it?")).await?;
        }
        let dry_run = self.consent.dry_run;
        output::print(format, &cancel(dry_run).await?, |answer| self.text(answer, dry_run))
    }

    fn summary(&self, tally: &Tally) -> String {
        let Tally { jobs, running, delayed, .. } = *tally;
        let done = if tally.dry_run { "would be cancelled" } else { "cancelled" };
        let waiting = jobs.saturating_sub(running + delayed);
        let mut text = format!(
            "{} {done} for {}: {delayed} delayed, {waiting} waiting, {running} leased\n{}",
            tally.count(),
            self.jobs.group,
            tally.ids()
        );
        if running > 0 {
            text += &format!("their holders may still run the leased ones\n{MAY_RUN}\n");
        }
        text
    }

    /// Returns the job's id if several brokers have the key, since each knows only its own jobs.
    async fn resolve_key(&self, key: &str) -> Result<Option<String>, Failure> {
        if self.jobs.address.needs_one("--key").is_ok() {
            return Ok(None);
        }
        let request = || search::query(&self.jobs.topic, Term::Key(key), 0..=i64::MAX, 1);
        let searched = self.jobs.address.each(async |broker| broker.ask(request()).await).await?;
        searched.outcome?;
        let found = searched.found.iter().filter(|(_, found)| !found.messages.is_empty());
        let count = found.count();
        if count <= 1 {
            return Ok(None);
        }
        match self.job_with_key(key).await {
            Some(job) if job.other_unfinished == 0 => Ok(Some(job.message_id)),
            _ => Err(Failure::failed(format!("{count} brokers have messages with this key"))
                .hint("--id; `waybill message query --key` lists the ids")),
        }
    }

    /// Returns the job that a key names, unless a broker cannot tell.
    async fn job_with_key(&self, key: &str) -> Option<JobStatus> {
        let Selection { address, group, topic, .. } = &self.jobs;
        let request = || waybill_admin::jobs::status(group, topic, JobName::Key(key), 0);
        let asked = address.each(async |broker| broker.ask(request()).await).await.ok()?;
        asked.outcome.ok()?;
        JobStatus::choose(asked.found.into_iter().filter_map(|(_, job)| job))
    }

    /// Lists the jobs for the question. A broker that cannot list its own may still cancel them.
    async fn preview(&self) -> Result<String, Failure> {
        let previews = self.jobs.address.each(async |broker| self.ask(broker, true).await).await?;
        let listed = previews.found.iter().filter_map(|(_, answer)| answer.as_ref());
        let mut jobs: String = listed.map(|answer| self.text(answer, true)).collect();
        if previews.outcome.is_err() || previews.found.iter().any(|(_, it)| it.is_none()) {
            jobs.push_str("not every broker has said what it would cancel\n");
        }
        Ok(jobs)
    }

    /// Returns `None` if the server does not know the request.
    async fn ask(&self, broker: &Broker, dry_run: bool) -> Result<Option<Value>, Failure> {
        let (id, key) = (self.jobs.id.as_deref(), self.jobs.key.as_deref());
        let job = Job { id, key, position: self.jobs.queue.zip(self.jobs.offset) };
        broker
            .ask(search::cancel(&self.jobs.group, &self.jobs.topic, job, dry_run).if_supported())
            .await
    }

    async fn cancel(&self, broker: &Broker, dry_run: bool) -> Result<Value, Failure> {
        let mut answer = self.ask(broker, dry_run).await?.ok_or_else(|| {
            let what = if dry_run { "preview a cancellation" } else { "cancel jobs" };
            Failure::failed(format!("this server cannot {what}"))
                .hint("give --broker the address of a Waybill broker as new as this command")
        })?;
        if let Some(fields) = answer.as_object_mut() {
            fields.insert("dryRun".to_owned(), dry_run.into());
        }
        Ok(answer)
    }

    fn text(&self, answer: &Value, dry_run: bool) -> String {
        let (done, was) = if dry_run { ("would be cancelled", "is") } else { ("cancelled", "was") };
        let line = |job: &Value| {
            let text = |name| job.get(name).and_then(Value::as_str).map(printable);
            let running = text("holder").map(|holder| {
                format!("; it {was} leased to {holder}, which may still run it\n{MAY_RUN}")
            });
            let id = text("messageId").unwrap_or_default();
            format!("job {id} {done} for {}{}\n", self.jobs.group, running.unwrap_or_default())
        };
        answer.get("cancelled").and_then(Value::as_array).into_iter().flatten().map(line).collect()
    }
}
