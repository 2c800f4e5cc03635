//! `waybill job output`: prints what a job has written, and follows it.

use std::time::Duration;

use clap::builder::NonEmptyStringValueParser;
use serde_json::json;
use tokio::time::sleep;
use waybill_ops::text::printable_json;
use waybill_protocol::job::JobName;
use waybill_sidecar::http::wire::OutputPart;

use crate::client::Client;
use crate::commands::message::client::Endpoint;
use crate::failure::Failure;
use crate::names;
use crate::output::{self, Format};

const WAIT: Duration = Duration::from_secs(10);
const RETRY_PAUSE: Duration = Duration::from_millis(500);

#[derive(Debug, clap::Args)]
#[command(group = clap::ArgGroup::new("job").required(true))]
pub(crate) struct OutputArgs {
    #[command(flatten)]
    endpoint: Endpoint,
    /// The topic of the job
    #[arg(long, value_parser = names::topic)]
    topic: String,
    /// The consumer group that runs it
    #[arg(long, value_parser = names::group)]
    group: String,
    /// The job's id
    #[arg(long, group = "job", value_parser = NonEmptyStringValueParser::new())]
    id: Option<String>,
    /// A key of the job, as for `waybill job status`
    #[arg(long, group = "job", value_parser = NonEmptyStringValueParser::new())]
    key: Option<String>,
    /// Go on printing until the job has ended, through retries and outages
    #[arg(long)]
    follow: bool,
}

impl OutputArgs {
    pub(super) async fn run(self, format: Format) -> Result<(), Failure> {
        let client = Client::connect(&self.endpoint.endpoint, "output", 0).await?;
        let id = self.find_id(&client).await?;
        let wait = if self.follow { WAIT } else { Duration::ZERO };
        let mut after = String::new();
        let mut has_printed = false;
        let mut has_warned = false;
        let mut is_mid_line = false;
        let mut is_in_gap = false;
        loop {
            let page = match client.job_output(&self.topic, &self.group, &id, &after, wait).await {
                Ok(page) => page,
                Err(error) if self.follow && error.is_outage() => {
                    if !std::mem::replace(&mut has_warned, true) {
                        output::progress(format, &format!("{}; retrying", error.message()));
                    }
                    sleep(RETRY_PAUSE).await;
                    continue;
                }
                Err(error) => return Err(Failure::from(error).after("cannot read the output")),
            };
            for mut part in page.parts {
                // A follower hears of a gap when it begins, and again with the text after it.
                if is_in_gap && !part.first && format != Format::Json {
                    part.gap = false;
                }
                is_in_gap = part.text.is_empty();
                if !print(&part, has_printed, &mut is_mid_line, format)? {
                    return Ok(());
                }
                has_printed = true;
            }
            if page.ended || !(page.more || self.follow) {
                break;
            }
            after = page.next;
        }
        if !has_printed {
            output::progress(format, "no output of this job is stored");
        }
        Ok(())
    }

    async fn find_id(&self, client: &Client) -> Result<String, Failure> {
        let name = match &self.id {
            Some(id) => JobName::Id(id),
            None => JobName::Key(self.key.as_deref().unwrap_or_default()),
        };
        let job = client.job_status(&self.topic, &self.group, name, Duration::ZERO, false).await?;
        let missing = || {
            let cause = "it was never sent, or a purge or retention has dropped it";
            Failure::failed(format!("{} has no such job: {cause}", self.topic)).absent()
        };
        Ok(job.ok_or_else(missing)?.record.status.message_id)
    }
}

/// Prints a part, and returns false if nobody reads any more.
fn print(
    part: &OutputPart,
    follows_text: bool,
    is_mid_line: &mut bool,
    format: Format,
) -> Result<bool, Failure> {
    if format == Format::Json {
        return output::write_bytes((printable_json(&json!(part).to_string()) + "\n").as_bytes());
    }
    let mut note = |text: &str| {
        // A terminal shows both streams, and a job may have stopped in the middle of a line.
        let line_break = if std::mem::take(is_mid_line) { "\n" } else { "" };
        output::note(&format!("{line_break}--- {text} ---"));
    };
    if part.first && (follows_text || part.attempt > 1) {
        note(&format!("attempt {}", part.attempt));
    }
    if part.gap {
        note("some output is missing");
    }
    if !part.text.is_empty() {
        *is_mid_line = !part.text.ends_with('\n');
    }
    output::write_body(part.text.as_bytes())
}
