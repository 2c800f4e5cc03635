//! `--url`: a job is one POST to a web server, and the answer is its outcome.

mod answer;
mod connections;
mod exchange;
mod request;

use std::path::PathBuf;
use std::pin::pin;
use std::time::Duration;

use http::header::CONTENT_TYPE;
use http::{HeaderValue, Uri};
use tokio::time::{Instant, sleep, timeout};
use waybill_ops::logs::LogLimiter;

use self::connections::Connections;
use self::exchange::{Breaks, Exchange};
use self::request::{HeaderSource, Template};
use super::ending::{Ending, Outcome};
use super::input::Input;
use super::job::JobContext;
use super::watch::must_stop;
use crate::client::Delivery;
use crate::failure::Failure;
use crate::quantity;

/// The pause between attempts to connect to a handler that is not up.
const PROBE_PAUSE: Duration = Duration::from_millis(200);
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);
/// The default of the sidecar's limit on a delay.
const USUAL_DELAY_MAX: Duration = Duration::from_secs(12 * 3_600);
const HEADING: &str = "Options for a web server";

#[derive(Debug, clap::Args)]
#[group(id = "handler", conflicts_with = "command")]
pub(super) struct Options {
    /// Post each job to this URL, instead of running a command
    #[arg(long, value_parser = parse_url, help_heading = HEADING)]
    url: Option<Uri>,
    /// The Content-Type of the requests; by default application/octet-stream
    #[arg(long, value_name = "TYPE", conflicts_with = "envelope", help_heading = HEADING)]
    content_type: Option<HeaderValue>,
    /// A header for every request, as 'Name: value', or @FILE with one on each line; may be
    /// repeated
    #[arg(long = "header", value_name = "HEADER", value_parser = HeaderSource::parse)]
    #[arg(help_heading = HEADING)]
    headers: Vec<HeaderSource>,
    /// Post the whole job as JSON, for properties and checkpoints that are too large for headers
    #[arg(long, help_heading = HEADING)]
    envelope: bool,
    /// Verify an https URL with the CAs in this PEM file, instead of the system's
    #[arg(long, value_name = "FILE", help_heading = HEADING)]
    url_ca: Option<PathBuf>,
    /// Post a job only after a GET of this path, on the same server, has answered with 2xx
    #[arg(long, value_name = "PATH", value_parser = parse_path, help_heading = HEADING)]
    ready_path: Option<Uri>,
    /// Wait for the answer to a cancelled or lost job instead of hanging up, for servers that
    /// would let its handler run on unseen, such as uvicorn, Express and nginx
    #[arg(long, help_heading = HEADING)]
    keep_open: bool,
    /// Longest time that the handler of a cancelled or lost job keeps its slot
    #[arg(long, value_name = "DURATION", default_value = "1h", value_parser = quantity::duration)]
    #[arg(help_heading = HEADING)]
    stop_timeout: Duration,
}

fn parse_path(text: &str) -> Result<Uri, &'static str> {
    text.parse().ok().filter(|_| text.starts_with('/')).ok_or("a path has the form /ready")
}

fn parse_url(text: &str) -> Result<Uri, String> {
    let invalid = || "a URL has the form http://127.0.0.1:8080/job, or the same with https";
    let url: Uri = text.parse().map_err(|_| invalid())?;
    let authority = url.authority().ok_or_else(invalid)?;
    if authority.as_str().contains('@') {
        return Err("credentials do not belong in the URL; use --header @FILE".to_owned());
    }
    let has_bad_port = authority.as_str() != authority.host() && authority.port().is_none();
    let is_web = matches!(url.scheme_str(), Some("http" | "https"));
    if !is_web || has_bad_port || authority.host().is_empty() {
        return Err(invalid().to_owned());
    }
    Ok(url)
}

/// The web server that runs the jobs.
pub(super) struct Handler {
    connections: Connections,
    template: Template,
    ready_path: Option<Uri>,
    keeps_open: bool,
    stop_timeout: Duration,
    breaks: Breaks,
}

impl Handler {
    /// Returns `None` without `--url`.
    pub(super) fn new(options: Options) -> Result<Option<Self>, Failure> {
        let Options { url, content_type, mut headers, envelope, url_ca, ready_path, .. } = options;
        let Some(url) = url else { return Ok(None) };
        headers.extend(content_type.map(|value| HeaderSource::Literal(CONTENT_TYPE, value)));
        let template = Template::new(&url, headers, envelope)?;
        Ok(Some(Self {
            connections: Connections::new(&url, url_ca)?,
            template,
            ready_path,
            keeps_open: options.keep_open,
            stop_timeout: options.stop_timeout,
            breaks: Breaks::default(),
        }))
    }

    /// Returns when the handler could take a job.
    pub(super) async fn ready(&self) {
        let address = &self.connections.address;
        let (problem, news) = match self.ready_path {
            Some(_) => ("the handler is not ready", "the handler is ready"),
            None => ("cannot connect to the handler", "the handler accepts connections"),
        };
        let mut log = LogLimiter::default();
        while let Err(error) = self.check_ready().await {
            if log.record(Instant::now().into_std()).is_some() {
                tracing::warn!(address, %error, "{problem}, retrying");
            }
            sleep(PROBE_PAUSE).await;
        }
        tracing::info!(address, "{news}");
    }

    /// Connects, and asks `--ready-path` if there is one.
    async fn check_ready(&self) -> Result<(), String> {
        let mut connection = self.connections.open().await.map_err(|error| error.to_string())?;
        let Some(path) = &self.ready_path else { return Ok(()) };
        let request = self.template.probe(path).map_err(|error| error.message().to_owned())?;
        match timeout(PROBE_TIMEOUT, connection.sender.send_request(request)).await {
            Ok(Ok(response)) if response.status().is_success() => Ok(()),
            Ok(Ok(response)) => Err(format!("{path} answers {}", response.status())),
            Ok(Err(error)) => Err(format!("{path}: {error}")),
            Err(_) => Err(format!("{path} does not answer within {PROBE_TIMEOUT:?}")),
        }
    }

    /// Runs a job until the handler has answered, or the job must stop.
    pub(super) async fn run(
        &self,
        context: &JobContext,
        delivery: &Delivery,
        input: Input,
    ) -> Result<Ending, Failure> {
        let Delivery { message_id, attempt, .. } = delivery;
        tracing::info!(message_id, attempt, "job started");
        let began = Instant::now();
        let ending = self.supervise(context, delivery, &input).await?;
        if let Outcome::Failed(Some(delay)) | Outcome::Snoozed(Some(delay)) = ending.outcome
            && delay > USUAL_DELAY_MAX
        {
            tracing::warn!(
                message_id,
                retry_after_s = delay.as_secs(),
                "Retry-After is cut to 12 hours, unless the sidecar has a higher \
                 maxInvisibleTimeMills"
            );
        }
        let took_ms = began.elapsed().as_millis() as u64;
        let error = ending.error.as_deref();
        match ending.outcome {
            Outcome::Succeeded => tracing::info!(message_id, attempt, took_ms, "job succeeded"),
            Outcome::Snoozed(_) => tracing::info!(message_id, attempt, took_ms, "job snoozed"),
            Outcome::Failed(_) => tracing::warn!(message_id, attempt, took_ms, error, "job failed"),
            Outcome::FailedForGood => {
                tracing::warn!(message_id, attempt, took_ms, error, "job failed for good");
            }
            Outcome::Interrupted => tracing::warn!(message_id, attempt, took_ms, "job stopped"),
            Outcome::Crashed => {
                tracing::warn!(message_id, attempt, took_ms, error, "job lost with its handler");
            }
            Outcome::Released => tracing::warn!(message_id, attempt, "job released"),
        }
        Ok(ending)
    }

    /// Posts a job, and keeps its slot until the handler has ended.
    async fn supervise(
        &self,
        context: &JobContext,
        delivery: &Delivery,
        input: &Input,
    ) -> Result<Ending, Failure> {
        let exchange = Exchange::new(self, context);
        let stop = {
            let mut post = pin!(exchange.post(
                self.template.request(input)?,
                &input.checkpoint,
                delivery.attempt > 1
            ));
            let stop = tokio::select! {
                biased;
                ending = &mut post => return Ok(ending),
                stop = must_stop(context, delivery) => stop,
            };
            if !stop.is_shutdown() {
                let mut late = None;
                let ended = async {
                    if self.keeps_open {
                        late = Some(post.await);
                    } else {
                        exchange.hang_up().await;
                    }
                };
                Box::pin(self.wait_for_end(context, delivery, ended)).await;
                // It counts unless the job has ended otherwise.
                if let Some(success) = late.filter(|it| it.outcome == Outcome::Succeeded) {
                    return Ok(success);
                }
            }
            stop
        };
        let ending = stop.ending("");
        // The closed connection is the handler's warning. Its checkpoint needs the lease.
        if let (Outcome::Interrupted, Some(grace)) = (ending.outcome, stop.grace) {
            sleep(grace).await;
        }
        Ok(ending)
    }

    async fn wait_for_end(
        &self,
        context: &JobContext,
        Delivery { message_id, .. }: &Delivery,
        ended: impl Future<Output = ()>,
    ) {
        tracing::info!(message_id, "waiting for the handler of a stopped job to end");
        // A worker that drains starts no job in this slot.
        let ended = context.signalled.run_until_cancelled(ended);
        if timeout(self.stop_timeout, ended).await.is_err() {
            tracing::warn!(message_id, "the handler outlasts --stop-timeout, freeing its slot");
        }
    }
}
