//! `--url`: a job is one POST to a web server, and the answer is its outcome.

mod answer;
mod connections;
mod request;

use std::error::Error;
use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use http::header::CONTENT_TYPE;
use http::{HeaderValue, Request, Response, Uri};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use tokio::time::{Instant, sleep, timeout};
use waybill_ops::clock;
use waybill_ops::logs::LogLimiter;
use waybill_protocol::job::{RESULT_BYTES_MAX, shorten_error};

use self::answer::Verdict;
use self::connections::{Connection, Connections};
use self::request::{HeaderSource, Template};
use super::ending::{self, Ending, Outcome, Trouble};
use super::input::Input;
use super::job::JobContext;
use super::watch::must_stop;
use crate::client::Delivery;
use crate::failure::Failure;

/// The pause between attempts to connect to a handler that is not up.
const PROBE_PAUSE: Duration = Duration::from_millis(200);
/// How much of a failure's body is read, and how long it may take to arrive.
const ERROR_BODY_BYTES: usize = 1024 * 1024;
const ERROR_WAIT: Duration = Duration::from_secs(2);
/// A reused connection that ends this soon may have been closed before the request arrived.
const CLOSE_RACE: Duration = Duration::from_millis(100);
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
}

impl Handler {
    /// Returns `None` without `--url`.
    pub(super) fn new(options: Options) -> Result<Option<Self>, Failure> {
        let Options { url, content_type, mut headers, envelope, url_ca } = options;
        let Some(url) = url else { return Ok(None) };
        headers.extend(content_type.map(|value| HeaderSource::Literal(CONTENT_TYPE, value)));
        let template = Template::new(&url, headers, envelope)?;
        Ok(Some(Self { connections: Connections::new(&url, url_ca)?, template }))
    }

    /// Returns when the handler accepts a connection.
    pub(super) async fn reachable(&self) {
        let address = &self.connections.address;
        let mut log = LogLimiter::default();
        while let Err(error) = self.connections.open().await {
            if log.record(Instant::now().into_std()).is_some() {
                tracing::warn!(address, %error, "cannot connect to the handler, retrying");
            }
            sleep(PROBE_PAUSE).await;
        }
        tracing::info!(address, "the handler accepts connections");
    }

    /// Runs a job until the handler has answered, or the job must stop.
    pub(super) async fn run(
        &self,
        context: &JobContext,
        delivery: &Delivery,
        input: Input,
    ) -> Result<Ending, Failure> {
        let request = self.template.request(&input)?;
        let Delivery { message_id, attempt, .. } = delivery;
        tracing::info!(message_id, attempt, "job started");
        let began = Instant::now();
        let ending = tokio::select! {
            biased;
            ending = self.post(context, request) => ending,
            stop = must_stop(context, delivery) => {
                let ending = stop.ending("");
                // The closed connection is the handler's warning. Its checkpoint needs the lease.
                if let (Outcome::Interrupted, Some(grace)) = (ending.outcome, stop.grace) {
                    sleep(grace).await;
                }
                ending
            }
        };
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
            Outcome::Released => tracing::warn!(message_id, attempt, "job released"),
        }
        Ok(ending)
    }

    async fn post(&self, context: &JobContext, mut request: Request<Full<Bytes>>) -> Ending {
        // Each further round uses up one idle connection.
        let reason = loop {
            let mut connection = match self.connections.get().await {
                Ok(connection) => connection,
                Err(error) => break error.to_string(),
            };
            let began = Instant::now();
            let mut failure = match connection.sender.try_send_request(request).await {
                Ok(response) => match self.read(context, response, connection).await {
                    Ok(ending) => return ending,
                    Err(error) => return broken(context, error, began).await,
                },
                Err(failure) => failure,
            };
            let unsent = failure.take_message();
            let error = failure.into_error();
            let may_be_race = connection.is_reused() && began.elapsed() < CLOSE_RACE;
            match unsent {
                Some(unsent) if connection.is_reused() => request = unsent,
                Some(_) => break error.to_string(),
                None if may_be_race && !error.is_parse() => {
                    return Ending::new(Outcome::Interrupted);
                }
                None => return broken(context, error, began).await,
            }
        };
        tracing::warn!(reason, "a job did not reach the handler");
        Ending { trouble: Some(Trouble::NoConnection), ..Ending::new(Outcome::Released) }
    }

    async fn read(
        &self,
        context: &JobContext,
        response: Response<Incoming>,
        connection: Connection,
    ) -> hyper::Result<Ending> {
        let (head, mut body) = response.into_parts();
        let now = SystemTime::UNIX_EPOCH + Duration::from_millis(clock::now_ms().unsigned_abs());
        let Verdict { outcome, trouble, remark } =
            answer::judge(head.status, &head.headers, &context.fail_on, now);
        let mut bytes = Vec::new();
        if outcome != Outcome::Succeeded {
            // The outcome stands, whatever becomes of its explanation.
            let read =
                timeout(ERROR_WAIT, read_body(&mut body, &mut bytes, ERROR_BODY_BYTES)).await;
            if matches!(read, Ok(Ok(()))) && bytes.len() <= ERROR_BODY_BYTES {
                self.connections.keep(connection);
            }
            if let Outcome::Snoozed(_) = outcome {
                return Ok(Ending::new(outcome));
            }
            let reason = format!("HTTP {}{remark}", head.status);
            let text = shorten_error(String::from_utf8_lossy(&bytes).trim(), ending::ERROR_BYTES);
            return Ok(Ending { trouble, ..Ending::with_error(outcome, &text, &reason) });
        }
        if context.keeps_result {
            read_body(&mut body, &mut bytes, RESULT_BYTES_MAX).await?;
        } else {
            while body.frame().await.transpose()?.is_some() {}
        }
        if let Some(reason) = ending::oversize(&bytes) {
            return Ok(Ending::with_error(Outcome::FailedForGood, "", &reason));
        }
        self.connections.keep(connection);
        Ok(Ending::success(context.keeps_result.then(|| bytes.into())))
    }
}

/// Reads to the end, or until there are more than `limit` bytes.
async fn read_body(body: &mut Incoming, bytes: &mut Vec<u8>, limit: usize) -> hyper::Result<()> {
    while bytes.len() <= limit
        && let Some(frame) = body.frame().await
    {
        bytes.extend_from_slice(&frame?.into_data().unwrap_or_default());
    }
    Ok(())
}

/// Returns the end of a job whose request got no complete answer.
async fn broken(context: &JobContext, error: hyper::Error, began: Instant) -> Ending {
    let seconds = began.elapsed().as_secs_f64();
    let cause = error.source().map_or_else(|| error.to_string(), ToString::to_string);
    let reason = if error.is_parse() {
        format!("the handler's answer is not HTTP/1: {cause}")
    } else if context.is_stopping().await {
        return Ending::new(Outcome::Interrupted);
    } else {
        format!(
            "the handler's side ended the connection after {seconds:.1} s: {cause}; look for a \
             crash, or a time limit of its server or a proxy"
        )
    };
    Ending::with_error(Outcome::Failed(None), "", &reason)
}
