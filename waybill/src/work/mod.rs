//! `waybill work`: runs a program, or calls a web server, for each message.
//!
//! - `worker`: receives while a job could start, and drains on a signal
//! - `intake`: the topic and size of the next receive
//! - `quota`: the exit after some jobs, or without any
//! - `job`: one delivery, from its `input` to its `ending` and the `report` of that
//! - `watch`: the reasons to stop a running job
//! - `command`: a job as a program, with its `process` group, its `output` and the `reaper`
//! - `kept_output`: sends what the program prints to the server
//! - `guard`: stops those groups if the worker is killed
//! - `handler`: a job as a request to a web server
//! - `gateway`: the retries that wait while that server's proxy may lack its application
//! - `pod`: the settings of an injected worker, and its port for the `kubelet`
//! - `signals`: the requests to stop

mod command;
mod ending;
mod gateway;
mod guard;
mod handler;
mod input;
mod intake;
mod job;
mod kept_output;
mod kubelet;
mod output;
mod pod;
mod process;
mod quota;
mod reaper;
mod report;
mod signals;
mod watch;
mod worker;

use std::ffi::OsString;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use waybill_ops::logs::{self, LogFormat};
use waybill_protocol::grpc::v2::Code;
use waybill_protocol::job::results;

use self::guard::Guard;
use self::handler::Handler;
use self::job::{JobContext, Runner};
use self::kubelet::KubeletPort;
use self::output::Destination;
use self::pod::Pod;
use self::process::Program;
use self::quota::Quota;
use self::reaper::Reaper;
use self::signals::Signals;
use self::worker::Worker;
use crate::client::{Client, Farewell, PushConsumer, WORK};
use crate::commands::message::client::Endpoint;
use crate::failure::{Failure, Protocol};
use crate::output::{Format, quote};
use crate::{names, profile, quantity};

/// Each topic has a long poll of its own.
const TOPICS_MAX: usize = 64;

#[derive(Debug, clap::Args)]
#[command(after_help = "\
The command runs once for each job, with the body on standard input. Exit code 0 means that the
job has succeeded. Any other code fails the attempt, and the job is retried if it has attempts
left.

Its environment has WAYBILL_TOPIC, WAYBILL_GROUP, WAYBILL_MESSAGE_ID, WAYBILL_ATTEMPT, WAYBILL_TAG,
WAYBILL_KEYS, WAYBILL_MESSAGE_GROUP, WAYBILL_PROPERTIES (JSON), WAYBILL_PROPERTY_<NAME>,
WAYBILL_CHECKPOINT, WAYBILL_DELIVERY and WAYBILL_LAST_ATTEMPT, which is true or empty. A job with a
trace has TRACEPARENT and TRACESTATE.

A job that runs `waybill` itself connects as the worker does. With `waybill job`, it stores a
checkpoint, reports its progress, or snoozes.

With --url, each job is one POST, with the body as it is and headers such as Waybill-Message-Id.
A status of 2xx means success. The request may last until the job timeout. Redirects are not
followed.

After SIGTERM, Ctrl-C or SIGHUP, the worker finishes its jobs and takes no new one. A second
SIGTERM or Ctrl-C, or the end of --drain-timeout, stops the jobs, so that other workers can run
them. In a pod of a ConsumerGroup's spec.workload, the worker also stops them shortly before the
pod is killed.

WAYBILL_CONCURRENCY is the default for --concurrency, and WAYBILL_QUEUE for --queue.

Examples:
  waybill work --queue videos -- ./encode.sh
  waybill work --queue videos --concurrency 4 --result --fail-on 65 -- python3 encode.py
  waybill work --queue videos --max-jobs 1 --idle-timeout 30s -- ./encode.sh
  waybill work --queue renders --url http://127.0.0.1:8080/render
  waybill work --topic orders --group billing -- ./bill.sh")]
pub(crate) struct Args {
    #[command(flatten)]
    endpoint: Endpoint,
    /// The topic to receive from; may be repeated, and the topics then take turns
    #[arg(long = "topic", value_name = "TOPIC", required = true, value_parser = names::topic)]
    #[arg(value_delimiter = ',')]
    topics: Vec<String>,
    /// The consumer group
    #[arg(long, value_parser = names::group)]
    group: String,
    /// How many jobs run at once, 1 to 1024. A group's --slots can set a lower limit
    #[arg(long, value_name = "N", default_value_t = 1)]
    #[arg(value_parser = clap::value_parser!(u16).range(1..=1024))]
    concurrency: u16,
    /// Exit codes that are non-retryable, such as 64,65. With --url, these are HTTP statuses
    #[arg(long, value_name = "CODES", value_delimiter = ',')]
    fail_on: Vec<u16>,
    /// Store a successful job's standard output as its result; with --url, the response body. The
    /// group of a plain topic needs --results on
    #[arg(long)]
    result: bool,
    /// Also store what the program prints as the job's output, for `waybill job output` and the
    /// console. With --result, that is only its standard error
    #[arg(long, conflicts_with = "url")]
    keep_output: bool,
    /// Exit with 0 after this many jobs, whether they succeed or fail
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    max_jobs: Option<u32>,
    /// Exit with 0 after this time without a job. The last receive takes up to 5 s more
    #[arg(long, value_name = "DURATION", value_parser = quantity::duration)]
    idle_timeout: Option<Duration>,
    /// Stop a job whose lease could not be confirmed for this time, at least 3s, since another
    /// worker may get it. By default, jobs go on through any outage
    #[arg(long, value_name = "DURATION", value_parser = quantity::duration)]
    offline_timeout: Option<Duration>,
    /// Time for running jobs to finish after a signal. Jobs that take longer are stopped, and run
    /// again without using an attempt. By default there is no limit
    #[arg(long, value_name = "DURATION", value_parser = quantity::duration)]
    drain_timeout: Option<Duration>,
    /// Time from SIGTERM to SIGKILL for a job that must stop, as when its lease is lost
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = quantity::duration)]
    #[arg(conflicts_with = "url")]
    kill_after: Duration,
    /// Format of the log on standard error: text or json
    #[arg(long, value_name = "FORMAT", default_value_t)]
    log_format: LogFormat,
    /// The program and its arguments. No shell interprets them
    #[arg(last = true, required_unless_present = "url", value_name = "COMMAND")]
    command: Vec<OsString>,
    #[command(flatten)]
    handler: handler::Options,
}

impl Args {
    pub(crate) async fn run(mut self, format: Format) -> Result<(), Failure> {
        if format == Format::Json {
            return Err(Failure::usage("--output json does not apply: the jobs write the output")
                .hint("--log-format json"));
        }
        logs::init(self.log_format, "info");
        let signals = Signals::catch()?;
        self.topics.sort_unstable();
        self.topics.dedup();
        self.check()?;
        if let Some(max) = self.max_jobs.and_then(|max| u16::try_from(max).ok()) {
            self.concurrency = self.concurrency.min(max);
        }
        // A worker with --url has children too, if a script has started its handler before it.
        let reaper = Reaper::start()?;
        let pod = Pod::from_environment()?;
        let listener = pod.as_ref().map(|pod| kubelet::listen(pod.listen)).transpose()?;
        let is_strict = pod.as_ref().is_some_and(|pod| pod.is_strict);
        let runner = match Handler::new(self.handler, pod)? {
            Some(handler) => Runner::Handler(Box::new(handler)),
            None => {
                let guard = Guard::start(&reaper, self.kill_after);
                let destination = if self.result {
                    Destination::Result
                } else if self.keep_output {
                    Destination::Pipe
                } else {
                    Destination::find()
                };
                Runner::Program(Program::find(self.command, destination, reaper, guard)?)
            }
        };
        let endpoint = &self.endpoint.endpoint;
        // A job that stops at --offline-timeout must not begin elsewhere before that.
        let departs_early = self.offline_timeout.is_none();
        let farewell = if departs_early { Farewell::Reset } else { Farewell::Close };
        // Workers in containers share their process id, and may start in the same millisecond.
        let number = rand::random::<u32>() as usize;
        let client = Client::connect_with(endpoint, WORK, number, farewell).await?;
        let consumer = PushConsumer::open(
            client.clone(),
            &self.topics,
            &self.group,
            self.concurrency,
            departs_early,
        )
        .await
        .map_err(|error| Failure::from(error).expecting(endpoint, Protocol::Grpc))?;
        // The first receive may yet create the group.
        if self.result
            && let Some(topic) = self.topics.first()
            && let Err(error) = client.check_job_calls(topic, &self.group).await
            && !error.is(Code::ConsumerGroupNotFound)
        {
            return Err(Failure::from(error).after("cannot use --result"));
        }
        if self.result {
            warn_without_results(&client, &self.group).await;
        }
        let (topic, group, concurrency) = (self.topics.join(","), &self.group, self.concurrency);
        tracing::info!(topic, group, concurrency, "waiting for jobs");
        let context = JobContext {
            consumer,
            runner,
            fail_on: self.fail_on,
            keeps_result: self.result,
            keeps_output: self.keep_output,
            kill_after: self.kill_after,
            offline_timeout: self.offline_timeout,
            check_every: watch::check_interval(self.offline_timeout),
            drain_deadline: std::sync::OnceLock::new(),
            abort: CancellationToken::new(),
            signalled: CancellationToken::new(),
            unchecked_warning: std::sync::Once::new(),
            has_checked_options: false.into(),
            excuses: 0.into(),
            gateway: parking_lot::Mutex::default(),
        };
        let max_jobs = self.max_jobs.map(|max| max as usize);
        let quota = Quota::new(Instant::now(), self.topics.len(), max_jobs, self.idle_timeout);
        let context = Arc::new(context);
        let kubelet = listener.map(|listener| KubeletPort::open(listener, Arc::clone(&context)));
        let worker = Worker::new(context, concurrency.into(), self.drain_timeout, quota);
        // On the main thread, each receive and each end of a job would wake another thread.
        let ended = tokio::spawn(worker.run(signals)).await;
        if let Some(kubelet) = kubelet {
            if is_strict {
                kubelet.wait_for_application().await;
            }
            kubelet.close().await;
        }
        ended.unwrap_or_else(|bug| Err(Failure::failed(bug.to_string())))
    }

    fn check(&self) -> Result<(), Failure> {
        if self.topics.len() > TOPICS_MAX {
            return Err(Failure::usage(format!("a worker reads at most {TOPICS_MAX} topics")));
        }
        if self.offline_timeout.is_some_and(|it| it < watch::OFFLINE_MIN) {
            return Err(Failure::usage("--offline-timeout must be at least 3s"));
        }
        let (allowed, kind) = if self.command.is_empty() {
            (300..=599, "statuses from 300 to 599")
        } else {
            (1..=255, "exit codes from 1 to 255")
        };
        match self.fail_on.iter().find(|code| !allowed.contains(*code)) {
            Some(code) => Err(Failure::usage(format!("--fail-on takes {kind}, not {code}"))),
            None => Ok(()),
        }
    }
}

/// Warns at the start. Only the first delivery allows a check that is certain.
async fn warn_without_results(client: &Client, group: &str) {
    // A worker needs no right on the result topic, and must not count as a rejected caller.
    if profile::keys().is_some() {
        return;
    }
    let route = client.query_route(&results::topic(group)).await;
    if route.is_err_and(|error| error.is(Code::TopicNotFound)) {
        let remedy = format!("waybill group create {} --update --results on", quote(group));
        tracing::warn!(remedy, "--result needs a group that keeps results");
    }
}
