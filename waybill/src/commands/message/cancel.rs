//! `waybill message cancel`: finishes one job for one group, whether it waits or runs.

use clap::ArgGroup;
use clap::builder::NonEmptyStringValueParser;
use serde_json::Value;
use waybill_admin::search::{self, Job, Term};
use waybill_ops::text::printable;

use crate::broker::{Address, Broker};
use crate::commands::consent::Consent;
use crate::failure::Failure;
use crate::names;
use crate::output::Format;

#[derive(Debug, clap::Args)]
#[command(group = ArgGroup::new("which").args(["id", "key", "offset"]).required(true))]
pub(crate) struct CancelArgs {
    #[command(flatten)]
    address: Address,
    /// The topic
    #[arg(long, value_parser = names::topic)]
    topic: String,
    /// The consumer group. Other groups still receive the message
    #[arg(long, value_parser = names::group)]
    group: String,
    /// The job with this message id
    #[arg(long, value_name = "MESSAGE_ID", value_parser = NonEmptyStringValueParser::new())]
    id: Option<String>,
    /// The only unfinished job with this key
    #[arg(long, value_parser = NonEmptyStringValueParser::new())]
    key: Option<String>,
    /// The queue of --offset
    #[arg(long, value_name = "QUEUE_ID", requires = "offset")]
    queue: Option<u32>,
    /// The job at this offset
    #[arg(long, requires = "queue")]
    offset: Option<u64>,
    #[command(flatten)]
    consent: Consent,
}

pub(super) async fn run(args: CancelArgs, format: Format) -> Result<(), Failure> {
    if args.queue.is_some() {
        args.address.needs_one("--queue")?;
    }
    if let Some(key) = &args.key {
        args.check_key(key).await?;
    }
    let dry_run = args.consent.dry_run;
    if args.consent.asks(format) {
        args.consent.ask(format, &format!("{}Cancel it?", args.preview().await?)).await?;
    }
    let cancelled = args.address.each(async |broker| args.cancel(broker, dry_run).await).await?;
    cancelled.print(format, &[], |answer| args.text(answer, dry_run))
}

impl CancelArgs {
    /// Cancels the job without printing, and returns the report.
    pub(crate) async fn apply(&self, broker: &Broker) -> Result<String, Failure> {
        Ok(self.text(&self.cancel(broker, false).await?, false))
    }

    /// A broker rejects a key of several jobs, but knows only its own.
    async fn check_key(&self, key: &str) -> Result<(), Failure> {
        if self.address.needs_one("--key").is_ok() {
            return Ok(());
        }
        let request = || search::query(&self.topic, Term::Key(key), 0..=i64::MAX, 1);
        let searched = self.address.each(async |broker| broker.ask(request()).await).await?;
        searched.outcome?;
        let found = searched.found.iter().filter(|(_, found)| !found.messages.is_empty());
        match found.count() {
            0 | 1 => Ok(()),
            count => Err(Failure::failed(format!("{count} brokers have messages with this key"))
                .hint("--id; `waybill message query --key` lists the ids")),
        }
    }

    /// Lists the jobs for the question. A broker that cannot list its own may still cancel them.
    async fn preview(&self) -> Result<String, Failure> {
        let previews = self.address.each(async |broker| self.ask(broker, true).await).await?;
        let listed = previews.found.iter().filter_map(|(_, answer)| answer.as_ref());
        let mut jobs: String = listed.map(|answer| self.text(answer, true)).collect();
        if previews.outcome.is_err() || previews.found.iter().any(|(_, it)| it.is_none()) {
            jobs.push_str("not every broker has said what it would cancel\n");
        }
        Ok(jobs)
    }

    /// Returns `None` if the server does not know the request.
    async fn ask(&self, broker: &Broker, dry_run: bool) -> Result<Option<Value>, Failure> {
        let (id, key) = (self.id.as_deref(), self.key.as_deref());
        let job = Job { id, key, position: self.queue.zip(self.offset) };
        broker.ask(search::cancel(&self.group, &self.topic, job, dry_run).if_supported()).await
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
            let running = text("holder").map(|holder| format!("; it {was} leased to {holder}"));
            let id = text("messageId").unwrap_or_default();
            format!("job {id} {done} for {}{}\n", self.group, running.unwrap_or_default())
        };
        answer.get("cancelled").and_then(Value::as_array).into_iter().flatten().map(line).collect()
    }
}
