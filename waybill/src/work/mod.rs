//! `waybill work`: runs a program for each message.
//!
//! - `worker`: receives while a job could start, and drains on a signal
//! - `job`: one delivery, from its start to its ack
//! - `input`: what the program gets of a message
//! - `process`: the program and its process group
//! - `output`: its standard output and error
//! - `signals`: the requests to stop

mod input;
mod job;
mod output;
mod process;
mod signals;
mod worker;

use std::ffi::OsString;
use std::sync::Arc;
use std::time::Duration;

use tokio_util::sync::CancellationToken;
use waybill_ops::logs::{self, LogFormat};

use self::job::JobContext;
use self::process::Program;
use self::signals::Signals;
use self::worker::Worker;
use crate::client::{Client, PushConsumer, WORK};
use crate::commands::message::client::Endpoint;
use crate::failure::{Failure, Protocol};
use crate::output::Format;
use crate::{names, quantity};

#[derive(Debug, clap::Args)]
#[command(after_help = "\
The command runs once for each message, with the body on standard input. Exit code 0 acknowledges
the message; anything else fails the attempt, and the group's retries and dead letters apply.

Its environment has WAYBILL_TOPIC, WAYBILL_GROUP, WAYBILL_MESSAGE_ID, WAYBILL_ATTEMPT, WAYBILL_TAG,
WAYBILL_KEYS, WAYBILL_MESSAGE_GROUP, WAYBILL_PROPERTIES (JSON) and WAYBILL_PROPERTY_<NAME>.

A job that runs `waybill` itself connects as the worker does.

After SIGTERM, Ctrl-C or SIGHUP, the worker finishes its jobs and takes no new one. A second SIGTERM
or Ctrl-C, or the end of --drain-timeout, stops the jobs and releases their messages.

Examples:
  waybill work --topic videos --group encoders -- ./encode.sh
  waybill work --topic jobs --group runners --concurrency 4 -- python3 job.py --verbose")]
pub(crate) struct Args {
    #[command(flatten)]
    endpoint: Endpoint,
    /// The topic to receive from
    #[arg(long, value_parser = names::topic)]
    topic: String,
    /// The consumer group
    #[arg(long, value_parser = names::group)]
    group: String,
    /// Most jobs at once, 1 to 1024. The group's slots can set a lower limit
    #[arg(long, value_name = "N", default_value_t = 1)]
    #[arg(value_parser = clap::value_parser!(u16).range(1..=1024))]
    concurrency: u16,
    /// Time for the jobs to finish after a signal. The rest is stopped and released, without
    /// counting the attempt. By default there is no limit
    #[arg(long, value_name = "DURATION", value_parser = quantity::duration)]
    drain_timeout: Option<Duration>,
    /// Time from SIGTERM to SIGKILL for a job that must stop, as when its lease is lost
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = quantity::duration)]
    kill_after: Duration,
    /// Format of the log on standard error: text or json
    #[arg(long, value_name = "FORMAT", default_value_t)]
    log_format: LogFormat,
    /// The program and its arguments. No shell interprets them
    #[arg(last = true, required = true, value_name = "COMMAND")]
    command: Vec<OsString>,
}

impl Args {
    pub(crate) async fn run(self, format: Format) -> Result<(), Failure> {
        if format == Format::Json {
            return Err(Failure::usage("--output json does not apply: the jobs write the output")
                .hint("--log-format json"));
        }
        logs::init(self.log_format, "info");
        let signals = Signals::catch()?;
        let program = Program::find(self.command)?;
        let endpoint = &self.endpoint.endpoint;
        // Workers in containers share their process id, and may start in the same millisecond.
        let client = Client::connect(endpoint, WORK, rand::random::<u32>() as usize).await?;
        let consumer = PushConsumer::open(client, &self.topic, &self.group, self.concurrency)
            .await
            .map_err(|error| Failure::from(error).expecting(endpoint, Protocol::Grpc))?;
        let (topic, group, concurrency) = (&self.topic, &self.group, self.concurrency);
        tracing::info!(topic, group, concurrency, "waiting for jobs");
        let context = JobContext {
            consumer,
            program,
            kill_after: self.kill_after,
            abort: CancellationToken::new(),
            signalled: CancellationToken::new(),
            unchecked_warning: std::sync::Once::new(),
        };
        Worker::new(Arc::new(context), concurrency.into(), self.drain_timeout).run(signals).await
    }
}
