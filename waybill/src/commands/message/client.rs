//! The `waybill message` commands that act as a client: send, status, recall, receive, ack.

use super::recall::{RecallArgs, recall};
use super::receive::{ReceiveArgs, receive};
use super::send::{SendArgs, send};
use super::status::{StatusArgs, status};
use crate::address;
use crate::client::{Client, receipt};
use crate::failure::{Failure, Protocol};
use crate::names;
use crate::output::{self, Format};

#[derive(Debug, Clone, clap::Args)]
pub(crate) struct Endpoint {
    /// Address of a Waybill sidecar or an Apache proxy. If it requires credentials, set
    /// WAYBILL_ACCESS_KEY and WAYBILL_SECRET_KEY in the environment
    #[arg(long, value_name = "HOST:PORT", default_value = crate::profile::endpoint())]
    #[arg(value_parser = address::parse_endpoint)]
    pub(crate) endpoint: String,
    // The client gets these through the profile.
    #[command(flatten)]
    _tls: crate::broker::TlsOptions,
}

#[derive(Debug, clap::Subcommand)]
pub(crate) enum Command {
    /// Send one message, or one per line
    #[command(after_help = "\
Examples:
  waybill message send --topic orders --body 'hello'
  echo hello | waybill message send --topic orders --tag paid --key 4711 --property region=eu
  waybill message send --topic orders --file order.json
  waybill message send --topic reminders --body 'wake up' --delay 1h30m
  waybill message send --topic videos --body intro.mov --wait --group encoders
  seq 1000 | waybill message send --topic jobs --lines
  waybill message send --topic orders --json-lines --file orders.jsonl")]
    Send(Box<SendArgs>),
    /// Show the state of a job, with its progress, error and result, or wait for its end
    #[command(after_help = "\
States: scheduled, waiting, running, retrying, succeeded, failed, cancelled, expired. In a group
that keeps no results, a job that was acknowledged or skipped is finished.

The exit code is 1 if there is no such job, and 69 if a broker that may have it does not answer.
With --wait, it is 3 if the job has failed, was cancelled or has expired. In a group with results,
it is also 3 for a skipped job, and 1 if the job's result may have been dropped.

Examples:
  waybill message status --queue videos --key intro --follow
  waybill message status --topic videos --group encoders --key intro --wait --raw > result.json")]
    Status(StatusArgs),
    /// Cancel a delayed message before it is delivered
    #[command(after_help = "\
--dry-run only reads the handle, so it cannot tell that the message was recalled before.

Example:
  waybill message recall --topic reminders '<recall handle as printed by send --delay>'")]
    Recall(RecallArgs),
    /// Receive messages; they are redelivered unless acknowledged within the invisible duration
    #[command(after_help = "\
This command consumes as a member of the group: each delivery counts as an attempt, and the whole
group skips the messages that do not match a filter. `waybill message peek` shows messages
without consuming them. Without --ack, the group must exist.

Examples:
  waybill message receive --topic orders --group billing
  waybill message receive --topic orders --group billing --max 32 --wait 20s --ack
  waybill message receive --topic orders --group billing --raw --ack > order.json
  waybill message receive --topic orders --group paid-orders --tags 'paid || sent' --skip-others")]
    Receive(ReceiveArgs),
    /// Acknowledge deliveries by their receipt handles
    #[command(after_help = "\
Example:
  waybill message ack --topic orders --group billing '<receipt handle as printed by receive>'")]
    Ack(AckArgs),
}

#[derive(Debug, clap::Args)]
pub(crate) struct AckArgs {
    #[command(flatten)]
    endpoint: Endpoint,
    /// The topic the message was received from
    #[arg(long, value_parser = names::topic)]
    topic: String,
    /// The consumer group that received the message
    #[arg(long, value_parser = names::group)]
    group: String,
    /// Receipt handles as printed by `waybill message receive`; quote them, as they contain spaces
    #[arg(required = true, value_name = "HANDLE")]
    handles: Vec<String>,
}

impl Command {
    pub(crate) async fn run(self, format: Format) -> Result<(), Failure> {
        let endpoint = match &self {
            Self::Send(args) => args.endpoint.endpoint.clone(),
            Self::Status(args) => args.endpoint.endpoint.clone(),
            Self::Recall(args) => args.endpoint.endpoint.clone(),
            Self::Receive(args) => args.endpoint.endpoint.clone(),
            Self::Ack(args) => args.endpoint.endpoint.clone(),
        };
        let done = match self {
            Self::Send(args) => send(*args, format).await,
            Self::Status(args) => status(args, format).await,
            Self::Recall(args) => recall(args, format).await,
            Self::Receive(args) => receive(args, format).await,
            Self::Ack(args) => ack(args, format).await,
        };
        done.map_err(|failure| failure.expecting(&endpoint, Protocol::Grpc))
    }
}

async fn ack(args: AckArgs, format: Format) -> Result<(), Failure> {
    let client = Client::connect(&args.endpoint.endpoint, "ack", 0).await?;
    // Servers require a message id, but use only the handle.
    let deliveries = args.handles.iter().map(|handle| receipt("unknown", handle)).collect();
    let results = client.ack(&args.topic, &args.group, deliveries).await?;
    let acked = results.iter().filter(|result| result.is_ok()).count();
    let printed = serde_json::json!({"acked": acked, "refused": results.len() - acked});
    output::print(format, &printed, |_json| format!("acknowledged {acked} of {}", results.len()))?;
    results.into_iter().collect::<Result<(), _>>().map_err(Failure::from)
}
