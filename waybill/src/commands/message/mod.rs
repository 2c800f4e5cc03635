//! `waybill message`: client commands over gRPC; the others over remoting.

mod cancel;
pub(crate) mod client;
mod dead_letters;
mod describe;
mod dismiss_jobs;
mod lines;
mod own_settings;
mod peek;
mod printed;
mod progress_bar;
mod query;
mod reader;
mod recall;
mod receive;
mod redrive;
mod redrive_jobs;
mod resend;
mod retry;
mod run;
mod selection;
mod send;
mod send_lines;
mod status;

pub(crate) use self::cancel::CancelArgs;
pub(crate) use self::dismiss_jobs::DismissJobsArgs;
pub(crate) use self::redrive::RedriveArgs;
pub(crate) use self::retry::RetryArgs;
pub(crate) use self::run::RunArgs;
pub(crate) use self::send::SendArgs;
pub(crate) use self::status::{StatusArgs, progress_text};
use crate::failure::Failure;
use crate::output::Format;

#[derive(Debug, clap::Subcommand)]
pub(crate) enum Command {
    #[command(flatten)]
    Client(client::Command),
    /// Show the oldest messages of a topic, without consuming them
    #[command(after_help = "\
This command affects no consumer group, and needs only the permission SUB on the topic. It reads
the message queues, so it shows neither delayed messages that are not due nor copies from a
redrive.

Examples:
  waybill message peek --topic orders --group billing
  waybill message peek --topic orders --since 1h30m --tags 'paid || sent' --output json
  waybill message peek --topic orders --sql \"region = 'eu' AND amount > 100\"
  waybill message peek --topic %DLQ%billing --max 1 --raw > letter.bin")]
    Peek(peek::PeekArgs),
    /// Show the latest messages of a topic and follow it, without consuming them
    #[command(after_help = "\
Like `waybill message peek`, but it runs until Ctrl-C or --max. With --output json, each message
is one line.

Examples:
  waybill message tail --topic orders
  waybill message tail --topic orders --last 0 --tags paid --max 1 --output json")]
    Tail(peek::TailArgs),
    /// Find messages by id or by key
    #[command(after_help = "\
The broker has an index of ids and keys, which includes delayed messages. For dead letters, the
topic is %DLQ%GROUP. This command prints the contents of messages; `waybill message describe`
shows their state.

Examples:
  waybill message query --topic orders --key 4711 --since 2h
  waybill message query --topic orders --id 01AABBCCDDEEFF1234071A2B3C00000001 --output json
  waybill message query --topic orders --key 4711 --since 2026-11-30T16:00:00Z --until 2026-11-30T17:00:00Z --max 5")]
    Query(query::QueryArgs),
    /// Show where a message is, and what each consumer group has done with it
    #[command(after_help = "\
States in a group: Ready (can be delivered), Inflight (leased to a consumer), WaitingRetry (will
be redelivered later), Commit (acknowledged or filtered out), Cancelled, DLQ (dead-lettered). A
message that is in no queue yet is Timing (delayed) or Half (in an undecided transaction).

Example:
  waybill message describe --topic orders --id 01AABBCCDDEEFF1234071A2B3C00000001")]
    Describe(describe::DescribeArgs),
    /// Cancel delayed, waiting or running jobs for one consumer group
    #[command(after_help = "\
A cancelled job is not retried, and does not become a dead letter. `waybill work` and workers
with a session stop a running job within seconds; RocketMQ's clients are not told. The command
needs SUB on the topic and the group.

Examples:
  waybill message cancel --queue videos --key intro
  waybill message cancel --topic renders --group renderers --tenant acme --dry-run
  waybill message cancel --topic orders --group billing --id 01AABBCCDDEEFF1234071A2B3C00000001")]
    Cancel(cancel::CancelArgs),
    /// Retry jobs now, without waiting for their backoff
    #[command(after_help = "\
Running jobs are left alone, and no job gains or loses an attempt. For dead letters, use
`waybill message redrive`. The command needs SUB on the topic and the group.

Examples:
  waybill message retry --queue videos --key intro
  waybill message retry --topic renders --group renderers --all --dry-run")]
    Retry(retry::RetryArgs),
    /// Let scheduled jobs run now
    #[command(after_help = "\
The messages become due for every group, so the command needs the permissions PUB and SUB on the
topic, and SUB on the group.

Example:
  waybill message run --topic reports --group reporters --key monthly")]
    Run(run::RunArgs),
    /// List a group's dead letters with their origin and cause, oldest first
    #[command(after_help = "\
Redriven and dismissed ones are left out. `waybill message query --topic %DLQ%GROUP --id ID` shows
a body.

Example:
  waybill message dead-letters --group billing")]
    DeadLetters(dead_letters::ListArgs),
    /// Mark dead letters as dealt with, without delivering them again
    #[command(after_help = "\
A dismissed dead letter is no longer counted or listed, and cannot be redriven. It stays in the
dead-letter topic until retention drops it.

Examples:
  waybill message dismiss --group billing --id 01AABBCCDDEEFF1234071A2B3C00000001
  waybill message dismiss --group billing --all --dry-run")]
    Dismiss(dead_letters::DismissArgs),
    /// Move dead letters back to their original topic
    #[command(after_help = "\
Each dead letter is redriven once, as a copy with a fresh attempt count that only this group
receives. The original stays in the dead-letter topic but is no longer counted. Dead letters
whose topic no longer exists are reported and left in place.

Examples:
  waybill message redrive --queue videos --all --dry-run
  waybill message redrive --group billing --all
  waybill message redrive --group billing --max 10
  waybill message redrive --topic orders --group billing --error TimeoutError
  waybill message redrive --group billing --id 01AABBCCDDEEFF1234071A2B3C00000001")]
    Redrive(redrive::RedriveArgs),
    /// Send a copy of a stored message, which every group receives
    #[command(after_help = "\
The copy has a new id and the same body, tag, keys, message group, priority, lite topic and user
properties. It is neither delayed nor part of a transaction, and has no deadline of its own.

Example:
  waybill message resend --topic orders --position 52480")]
    Resend(resend::ResendArgs),
}

impl Command {
    pub(crate) async fn run(self, format: Format) -> Result<(), Failure> {
        match self {
            Self::Client(command) => command.run(format).await,
            Self::Peek(args) => peek::peek(args, format).await,
            Self::Tail(args) => peek::tail(args, format).await,
            Self::Query(args) => query::run(args, format).await,
            Self::Describe(args) => describe::run(args, format).await,
            Self::Cancel(args) => cancel::run(args, format).await,
            Self::Retry(args) => args.run(format).await,
            Self::Run(args) => args.run(format).await,
            Self::Resend(args) => resend::run(args, format).await,
            Self::DeadLetters(args) => dead_letters::list(args, format).await,
            Self::Dismiss(args) => args.run(format).await,
            Self::Redrive(args) => redrive::run(args, format).await,
        }
    }
}
