//! The commands of `waybill job` with which a running job reports on itself.

use std::ffi::OsString;
use std::io::{IsTerminal, Read};
use std::time::Duration;

use tokio::time::{Instant, sleep};
use waybill_protocol::grpc::v2::Code;
use waybill_protocol::job::{
    CHECKPOINT_BYTES_MAX, DELIVERY, DeliveryToken, JobOutcome, Progress, Report,
};
use waybill_sidecar::http::wire;

use crate::client::{CallError, Client};
use crate::commands::message::client::Endpoint;
use crate::failure::Failure;
use crate::output::{self, Format};
use crate::quantity;

/// How long a report is repeated during an outage, so that a restart fails no job.
const OUTAGE_MAX: Duration = Duration::from_secs(600);
const RETRY_PAUSE: Duration = Duration::from_millis(500);
/// Ends the line on standard error that confirms an outcome. The worker reads it for its log.
pub(crate) const OWN_OUTCOME: &str = ", whatever its exit code";

#[derive(Debug, clap::Subcommand)]
pub(crate) enum Command {
    /// Inside a job: store a checkpoint, which later attempts get in WAYBILL_CHECKPOINT
    #[command(after_help = "\
Exit code 0 means that the checkpoint is durable. If the job has lost its lease or is cancelled,
the code is 1, and the job should stop.

Example:
  waybill job checkpoint \"$part\"")]
    Checkpoint {
        /// Up to 8 KiB, by default from standard input. An empty text removes the checkpoint
        #[arg(allow_negative_numbers = true)]
        text: Option<String>,
        #[command(flatten)]
        endpoint: Endpoint,
    },
    /// Inside a job: report progress, which its status and the console show
    #[command(after_help = "\
If the progress cannot be reported, the command only prints a warning. The exit code is 1 only if
the job has lost its lease or is cancelled.

Example:
  waybill job progress 3/8 'encoding the audio'")]
    Progress {
        /// The part that is done: 0.4, 40% or 2/5. Anything else is shown as text
        #[arg(allow_hyphen_values = true)]
        fraction: OsString,
        /// One line, which is cut to 256 bytes
        #[arg(allow_hyphen_values = true)]
        text: Option<OsString>,
        #[command(flatten)]
        endpoint: Endpoint,
    },
    /// Inside a job: fail this attempt, and choose the delay before the retry
    #[command(after_help = "\
The job should exit next. Its exit code no longer matters.

Example:
  exec waybill job retry-after 5m 'the API answered 429'")]
    RetryAfter {
        /// The time until the next attempt: 30s, 1h30m
        #[arg(value_parser = quantity::duration)]
        delay: Duration,
        /// Why the attempt has failed
        error: Option<String>,
        #[command(flatten)]
        endpoint: Endpoint,
    },
    /// Inside a job: run it again later, without using an attempt
    #[command(after_help = "\
The job should exit next. Its exit code no longer matters.

With FRACTION, the job counts as started: its status shows the progress, and it does not expire.

Examples:
  exec waybill job snooze 10s 212/300 'waiting for the parts'
  [ -e \"$upload\" ] || exec waybill job snooze 30s")]
    Snooze {
        /// The time until the job is delivered again: 30s, 1h30m
        #[arg(value_parser = quantity::duration)]
        delay: Duration,
        /// The part that is done, as for `waybill job progress`
        fraction: Option<String>,
        /// One line, which is cut to 256 bytes
        text: Option<String>,
        #[command(flatten)]
        endpoint: Endpoint,
    },
    /// Inside a job: fail it with a non-retryable error
    #[command(after_help = "\
The job should exit next. Its exit code no longer matters.

Example:
  exec waybill job fail 'the file is not a video'")]
    Fail {
        /// Why the job has failed
        error: Option<String>,
        #[command(flatten)]
        endpoint: Endpoint,
    },
}

impl Command {
    /// Leaves standard output alone unless JSON is asked for, because it may be the job's result.
    pub(crate) async fn run(self, format: Format) -> Result<(), Failure> {
        let token = token()?;
        let (endpoint, report) = self.into_report()?;
        report.check().map_err(|error| Failure::usage(error.to_string()))?;
        let is_reported = send_through_outage(&endpoint.endpoint, &token, &report).await?;
        if format == Format::Json {
            let printed = serde_json::json!({"reported": is_reported});
            return output::print(format, &printed, |_json| String::new());
        }
        let delay = quantity::exact(report.outcome.duration_ms().unwrap_or_default());
        let outcome = match report.outcome {
            JobOutcome::Fail => "the job has failed for good".to_owned(),
            JobOutcome::Retry { .. } => format!("the attempt has failed, with a delay of {delay}"),
            JobOutcome::Snooze { .. } => format!("the job is put off for {delay}"),
            _ => return Ok(()),
        };
        output::note(&format!("{outcome}{OWN_OUTCOME}"));
        Ok(())
    }

    fn into_report(self) -> Result<(Endpoint, Report), Failure> {
        let millis = |delay: Duration| Some(i64::try_from(delay.as_millis()).unwrap_or(i64::MAX));
        Ok(match self {
            Self::Checkpoint { text, endpoint } => {
                let checkpoint = Some(text.map_or_else(read_checkpoint, Ok)?);
                (endpoint, Report { checkpoint, ..Report::default() })
            }
            Self::Progress { fraction, text, endpoint } => {
                let text = text.map(|text| text.to_string_lossy().into_owned());
                let progress = wire::Progress::of_words(&fraction.to_string_lossy(), text).into();
                (endpoint, Report { progress: Some(progress), ..Report::default() })
            }
            Self::RetryAfter { delay, error, endpoint } => {
                let outcome = JobOutcome::Retry { delay_ms: millis(delay) };
                (endpoint, Report { error, ..outcome.into() })
            }
            Self::Snooze { delay, fraction, text, endpoint } => {
                let progress = fraction.map(|it| wire::Progress::of_words(&it, text).into());
                let outcome = JobOutcome::Snooze { delay_ms: millis(delay) };
                (endpoint, Report { progress, ..outcome.into() })
            }
            Self::Fail { error, endpoint } => {
                (endpoint, Report { error, ..JobOutcome::Fail.into() })
            }
        })
    }
}

pub(super) fn token() -> Result<String, Failure> {
    let token = std::env::var(DELIVERY).unwrap_or_default();
    if token.is_empty() {
        return Err(Failure::usage(format!("{DELIVERY} is not set, so this is not inside a job"))
            .hint("this command inside a job of `waybill work`"));
    }
    // A receipt handle from HTTP has its worker's name behind the token.
    match token.split('~').next().unwrap_or_default().parse::<DeliveryToken>() {
        Ok(_) => Ok(token),
        Err(error) => Err(Failure::usage(format!("{DELIVERY}: {error}"))),
    }
}

fn read_checkpoint() -> Result<String, Failure> {
    let mut bytes = Vec::new();
    if !std::io::stdin().is_terminal() {
        let read = std::io::stdin().take(CHECKPOINT_BYTES_MAX as u64 + 1).read_to_end(&mut bytes);
        read.map_err(|error| Failure::failed(format!("cannot read the checkpoint: {error}")))?;
    }
    // An unset variable, or a failed command before the pipe, must not remove the checkpoint.
    if bytes.is_empty() {
        return Err(Failure::usage("there is no checkpoint").hint("a text, or '' to remove it"));
    }
    if bytes.len() > CHECKPOINT_BYTES_MAX {
        return Err(Failure::usage(format!("the checkpoint exceeds {CHECKPOINT_BYTES_MAX} bytes"))
            .hint("store the data elsewhere, and name it"));
    }
    String::from_utf8(bytes)
        .map_err(|_| Failure::usage("the checkpoint is not UTF-8").hint("base64"))
}

/// Returns false for a progress that could not be reported.
async fn send_through_outage(
    endpoint: &str,
    token: &str,
    report: &Report,
) -> Result<bool, Failure> {
    let is_optional = report.progress.is_some() && !report.outcome.ends_delivery();
    if !is_optional {
        return through_outage(endpoint, async |client| send(client, token, report).await)
            .await
            .map(|()| true);
    }
    let failure = match Client::connect(endpoint, "job", 0).await {
        Err(unreachable) => unreachable,
        Ok(client) => match send(&client, token, report).await {
            Ok(()) => return Ok(true),
            Err(error) if error.is(Code::InvalidReceiptHandle) => return Err(refusal(error)),
            Err(error) => error.into(),
        },
    };
    output::note(&format!("the progress is not reported: {}", failure.message()));
    Ok(false)
}

/// Repeats a call about a delivery until it is answered.
pub(super) async fn through_outage<T>(
    endpoint: &str,
    call: impl AsyncFn(&Client) -> Result<T, CallError>,
) -> Result<T, Failure> {
    let began = Instant::now();
    let mut has_warned = false;
    loop {
        let failure = match Client::connect(endpoint, "job", 0).await {
            Err(unreachable) => unreachable,
            Ok(client) => match call(&client).await {
                Err(error) if error.is_outage() => error.into(),
                answer => return answer.map_err(refusal),
            },
        };
        if began.elapsed() >= OUTAGE_MAX {
            return Err(failure);
        }
        if !std::mem::replace(&mut has_warned, true) {
            output::note(&format!("{}; retrying", failure.message()));
        }
        sleep(RETRY_PAUSE).await;
    }
}

fn refusal(error: CallError) -> Failure {
    if error.is(Code::InvalidReceiptHandle) {
        return Failure::from(error).hint("stop the job: its delivery has ended");
    }
    error.into()
}

/// Puts no job off at an older broker, where the worker's ack of exit code 0 would then finish it.
async fn send(client: &Client, token: &str, report: &Report) -> Result<(), CallError> {
    if matches!(report.outcome, JobOutcome::Retry { .. } | JobOutcome::Snooze { .. }) {
        // Only a broker that keeps the first outcome takes a progress.
        let probe = Report { progress: Some(Progress::default()), ..Report::default() };
        if let Err(error) = client.report(token, &probe).await
            && (error.is(Code::NotImplemented) || error.is_outage())
        {
            return Err(error);
        }
    }
    client.report(token, report).await
}
