//! `--url`: a job is one POST to a web server, and the answer is its outcome.

mod answer;
mod blockage;
mod connections;
mod exchange;
mod probes;
mod request;
mod route;

use std::collections::HashSet;
use std::path::PathBuf;
use std::pin::pin;
use std::time::Duration;

use http::header::CONTENT_TYPE;
use http::{HeaderValue, Uri};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, timeout};
use waybill_ops::logs::LogLimiter;
use waybill_protocol::job::JobState;

use self::blockage::Blockage;
use self::connections::Connections;
use self::exchange::{Breaks, Exchange, unsent};
use self::probes::Probes;
use self::request::{HeaderSource, Template};
use self::route::RouteCheck;
use super::ending::{Ending, Outcome, Trouble};
use super::input::Input;
use super::job::JobContext;
use super::pod::Pod;
use super::report::is_lasting;
use super::watch::must_stop;
use crate::client::Delivery;
use crate::failure::Failure;
use crate::quantity;

/// The pause between attempts to connect to a handler that is not up.
const PROBE_PAUSE: Duration = Duration::from_millis(200);
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);
/// The default of the sidecar's limit on a delay.
const USUAL_DELAY_MAX: Duration = Duration::from_secs(12 * 3_600);
/// A server that takes longer to react counts as blocked.
const REACTION_TIME: Duration = Duration::from_millis(250);
const STOP_TIMEOUT: Duration = Duration::from_secs(3_600);
const BLOCKED: &str = "its server does not react, so a job blocks its event loop or all threads";
const NOT_READY: &str = "the handler is not ready";

#[derive(Debug, clap::Args)]
#[group(id = "handler", conflicts_with = "command")]
pub(super) struct Options {
    /// Post each job to this URL, instead of running a command
    #[arg(long, value_parser = parse_url)]
    url: Option<Uri>,
    /// The Content-Type of the requests; by default application/octet-stream
    #[arg(long, value_name = "TYPE", conflicts_with = "envelope")]
    content_type: Option<HeaderValue>,
    /// A header for every request, as 'Name: value', or @FILE with one on each line; may be
    /// repeated
    #[arg(long = "header", value_name = "HEADER", value_parser = HeaderSource::parse)]
    headers: Vec<HeaderSource>,
    /// Post the whole job as JSON, for properties and checkpoints that are too large for headers
    #[arg(long)]
    envelope: bool,
    /// Verify an https URL with the CAs in this PEM file, instead of the system's
    #[arg(long, value_name = "FILE")]
    url_ca: Option<PathBuf>,
    /// Post a job only after a GET of this path, on the same server, has answered with 2xx
    #[arg(long, value_name = "PATH", value_parser = parse_path)]
    ready_path: Option<Uri>,
    /// Keep the request of a cancelled or lost job open until the response. Use this if the handler
    /// keeps running after a disconnect, as with uvicorn, Express and nginx
    #[arg(long)]
    keep_open: bool,
    /// How long to wait for the handler of a cancelled or lost job before starting another job; 1h
    /// by default. After a job timeout without --keep-open, the default is not to wait
    #[arg(long, value_name = "DURATION", value_parser = quantity::duration)]
    stop_timeout: Option<Duration>,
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
    /// Only an injected worker has these two.
    probes: Option<Probes>,
    route_check: Option<RouteCheck>,
    /// `None` once the handler has been ready.
    startup_problem: Mutex<Option<String>>,
    keeps_open: bool,
    stop_timeout: Duration,
    /// Whether a job that has timed out keeps its slot too, although it may hang.
    awaits_timed_out: bool,
    breaks: Breaks,
    blockage: Mutex<Blockage>,
    /// The message ids of the jobs that have a slot.
    open_jobs: Mutex<HashSet<String>>,
}

impl Handler {
    /// Returns `None` without `--url`.
    pub(super) fn new(options: Options, pod: Option<Pod>) -> Result<Option<Self>, Failure> {
        let Options { url, content_type, mut headers, envelope, url_ca, ready_path, .. } = options;
        let Some(url) = url else { return Ok(None) };
        headers.extend(content_type.map(|value| HeaderSource::Literal(CONTENT_TYPE, value)));
        let template = Template::new(&url, headers, envelope)?;
        Ok(Some(Self {
            connections: Connections::new(&url, url_ca)?,
            template,
            route_check: pod.as_ref().map(|pod| RouteCheck::new(pod, &url, ready_path.as_ref())),
            probes: pod.map(Probes::new).transpose()?,
            startup_problem: Mutex::new(Some("the handler has not responded yet".to_owned())),
            ready_path,
            keeps_open: options.keep_open,
            stop_timeout: options.stop_timeout.unwrap_or(STOP_TIMEOUT),
            awaits_timed_out: options.keep_open || options.stop_timeout.is_some(),
            breaks: Breaks::default(),
            blockage: Mutex::default(),
            open_jobs: Mutex::default(),
        }))
    }

    /// Returns when the handler could take a job.
    pub(super) async fn ready(&self) {
        let address = &self.connections.address;
        let (unreachable, news) = match self.ready_path {
            Some(_) => (NOT_READY, "the handler is ready"),
            None => ("cannot connect to the handler", "the handler accepts connections"),
        };
        let was_blocked = self.is_blocked();
        if was_blocked {
            let _late = timeout(self.stop_timeout, self.connections.reaction()).await;
        }
        let mut log = LogLimiter::default();
        loop {
            let (problem, error) = if let Err(error) = self.check_ready().await {
                (unreachable, error)
            } else if let Err(error) = self.check_pod().await {
                (NOT_READY, error)
            } else {
                break;
            };
            if let Some(shown) = self.startup_problem.lock().as_mut() {
                *shown = format!("{problem} at {address}: {error}");
            }
            if log.record(Instant::now().into_std()).is_some() {
                tracing::warn!(address, %error, "{problem}, retrying");
            }
            sleep(PROBE_PAUSE).await;
        }
        if was_blocked {
            self.blockage.lock().end(Instant::now());
        }
        *self.startup_problem.lock() = None;
        tracing::info!(address, "{news}");
    }

    /// Returns when the server accepts connections, or at once if it has ever been ready.
    pub(super) async fn started(&self) {
        while self.startup_problem().is_some() && self.connections.open().await.is_err() {
            sleep(PROBE_PAUSE).await;
        }
    }

    /// Returns the reason why the handler has never been ready.
    pub(super) fn startup_problem(&self) -> Option<String> {
        self.startup_problem.lock().clone()
    }

    /// Runs the further checks of an injected worker.
    async fn check_pod(&self) -> Result<(), String> {
        let (Some(probes), Some(route)) = (&self.probes, &self.route_check) else { return Ok(()) };
        probes.check(true).await?;
        if self.startup_problem().is_some() {
            route.run(self).await?;
        }
        Ok(())
    }

    fn is_blocked(&self) -> bool {
        self.blockage.lock().lasts()
    }

    /// Connects, and asks `--ready-path` if there is one.
    async fn check_ready(&self) -> Result<(), String> {
        let mut connection = self.connections.open().await.map_err(|error| error.to_string())?;
        let Some(path) = &self.ready_path else {
            self.connections.discard(connection);
            return Ok(());
        };
        let request = self.template.probe(path).map_err(|error| error.message().to_owned())?;
        match timeout(PROBE_TIMEOUT, connection.sender.send_request(request)).await {
            Ok(Ok(response)) if response.status().is_success() => Ok(()),
            Ok(Ok(response)) => Err(format!("{path} answers {}", response.status())),
            Ok(Err(error)) => Err(format!("{path}: {error}")),
            Err(_) => Err(format!("{path} does not answer within {PROBE_TIMEOUT:?}")),
        }
    }

    /// Finds out whether the server is blocked. `stopped` has just lost its lease there.
    async fn check_blockage(&self, stopped: Option<&str>) {
        let reacts = match self.ready_path {
            Some(_) => timeout(REACTION_TIME, self.check_ready()).await.is_ok(),
            None => timeout(REACTION_TIME, self.connections.reaction()).await.is_ok(),
        };
        if reacts {
            self.blockage.lock().end(Instant::now());
        } else {
            self.blockage.lock().record_silence(stopped);
        }
    }

    /// Returns the ending of a job that must not be posted, because of a blockage.
    async fn withhold(&self, job: &str, is_repeat: bool) -> Option<Ending> {
        let is_trusted = self.blockage.lock().has_just_ended(Instant::now());
        if !is_trusted {
            // A retry can arrive before its earlier attempt has noticed the end of its lease.
            self.check_blockage(is_repeat.then_some(job)).await;
        }
        if self.is_blocked() {
            return Some(unsent(BLOCKED));
        }
        let reason = "it timed out with other jobs, of which one has blocked the handler's server";
        self.blockage.lock().take_suspicion(job).then(|| Ending {
            trouble: Some(Trouble::NotReady),
            ..Ending::with_error(Outcome::Crashed, "", reason)
        })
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
        let is_repeat = !self.open_jobs.lock().insert(message_id.clone());
        let ending = self.supervise(context, delivery, &input, is_repeat).await;
        if !is_repeat {
            self.open_jobs.lock().remove(message_id);
        }
        let ending = ending?;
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
    ///
    /// `is_repeat` says that an earlier attempt of the job still has a slot.
    async fn supervise(
        &self,
        context: &JobContext,
        delivery: &Delivery,
        input: &Input,
        is_repeat: bool,
    ) -> Result<Ending, Failure> {
        let job = delivery.message_id.as_str();
        let needs_probe = is_repeat || self.blockage.lock().concerns(job);
        if needs_probe && let Some(ending) = Box::pin(self.withhold(job, is_repeat)).await {
            return Ok(ending);
        }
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
                if stop.has_lost_lease() {
                    Box::pin(self.wait_unless_hung(context, delivery, ended, is_repeat)).await;
                } else {
                    Box::pin(self.wait_for_end(context, delivery, ended)).await;
                }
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

    /// Waits for the end of a job that has lost its lease, unless such waits could fill all slots.
    async fn wait_unless_hung(
        &self,
        context: &JobContext,
        delivery: &Delivery,
        ended: impl Future<Output = ()>,
        is_repeat: bool,
    ) {
        let message_id = &delivery.message_id;
        let may_hang = async {
            is_repeat || (!self.awaits_timed_out && was_given_up(context, delivery).await)
        };
        let wait = async {
            tokio::select! {
                biased;
                () = self.wait_for_end(context, delivery, ended) => {}
                true = may_hang => {
                    tracing::warn!(message_id, "the job's handler may hang, freeing its slot");
                }
            }
        };
        tokio::join!(wait, self.check_blockage(Some(message_id)));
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

/// Returns whether the server has given up an attempt, as at a time-out and unlike a cancel.
async fn was_given_up(context: &JobContext, delivery: &Delivery) -> bool {
    use JobState::{Cancelled, Finished};
    match context.consumer.job_state(delivery).await {
        Ok(state) => !matches!(state, None | Some(Cancelled | Finished)),
        Err(error) => is_lasting(&error),
    }
}
