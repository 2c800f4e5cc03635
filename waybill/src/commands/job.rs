//! `waybill job`: lists jobs and acts on them, and takes the reports of a running job.

mod cluster;
mod inside;
mod join;
mod list;
mod output;

use clap::builder::{PossibleValuesParser, TypedValueParser};
use waybill_protocol::job::JobState;

pub(crate) use self::cluster::Cluster;
pub(crate) use self::inside::OWN_OUTCOME;
use super::message::{self, client};
use crate::failure::Failure;
use crate::output::Format;

#[derive(Debug, clap::Subcommand)]
pub(crate) enum Command {
    /// Send one job, or one per line
    #[command(after_help = "\
This is the same command as `waybill message send`.

Examples:
  waybill job send --queue videos --body intro.mov --follow
  waybill job send --queue videos --body intro.mov --key intro --delay 1h
  ls *.mov | waybill job send --queue videos --lines")]
    Send(Box<message::SendArgs>),
    /// Show the state of a job, or follow it to its end
    #[command(after_help = "\
This is `waybill message status`, whose help has the details.

Example:
  waybill job status --queue videos --key intro --follow")]
    Status(message::StatusArgs),
    /// Print what a job has written, or follow it to the job's end
    #[command(after_help = "\
The text goes to standard output. The start of a further attempt, and a gap, are noted on standard
error. With --output json, each part is one line of JSON.

Examples:
  waybill job output --queue videos --key intro
  waybill job output --queue videos --key intro --follow")]
    Output(output::OutputArgs),
    /// Count the jobs by state, or list those in one state
    #[command(after_help = "\
Scheduled jobs are listed soonest first, other unfinished ones oldest first, and ended ones newest
first. The command needs SUB on the topic and the group. If a broker does not answer, it prints the
jobs of the others, names that broker, and exits with 69.

Examples:
  waybill job list --queue videos
  waybill job list --queue videos --state failed --error TimeoutError")]
    List(list::ListArgs),
    /// Cancel scheduled, waiting or running jobs
    #[command(after_help = "\
This is `waybill message cancel`, whose help has the details.

Example:
  waybill job cancel --queue videos --state scheduled --dry-run")]
    Cancel(message::CancelArgs),
    /// Retry jobs now, without waiting for their backoff
    #[command(after_help = "\
This is `waybill message retry`, whose help has the details.

Example:
  waybill job retry --queue videos --error ConnectionError")]
    Retry(message::RetryArgs),
    /// Let scheduled jobs run now
    #[command(after_help = "\
This is `waybill message run`, whose help has the details.

Example:
  waybill job run --queue videos --key intro")]
    Run(message::RunArgs),
    /// Run failed or expired jobs again
    #[command(after_help = "\
This is `waybill message redrive`, whose help has the details.

Example:
  waybill job redrive --queue videos --tenant acme")]
    Redrive(message::RedriveArgs),
    /// Give up failed or expired jobs
    #[command(after_help = "\
A dismissed job is no longer counted or listed, and cannot be redriven. It keeps its status.

Example:
  waybill job dismiss --queue videos --error 'no such file' --dry-run")]
    Dismiss(message::DismissJobsArgs),
    /// Inside a job: send children, wait for them without a worker, and print their results
    #[command(after_help = "\
Each line of standard input is the body of one child. They are sent once. A later run must pass the
same lines, in any order, unless it has --with-calls.

While a child is unfinished, the command snoozes the job and exits with 75. The job should exit
next, and runs again from its top when all children have ended. The command then prints their
results in order, each followed by a line break. If a child has not succeeded, it prints nothing and
exits with 3. With --output json, it prints the status of every child instead.

Example:
  sizes=$(ls *.mov | waybill job join sizes --queue videos) || exit")]
    Join(join::JoinArgs),
    #[command(flatten)]
    Inside(inside::Command),
}

impl Command {
    pub(crate) async fn run(self, format: Format) -> Result<(), Failure> {
        let same = match self {
            Self::List(args) => return args.run(format).await,
            Self::Output(args) => return args.run(format).await,
            Self::Dismiss(args) => return Box::pin(args.run(format)).await,
            Self::Join(args) => return args.run(format).await,
            Self::Inside(command) => return command.run(format).await,
            Self::Send(args) => message::Command::Client(client::Command::Send(args)),
            Self::Status(args) => message::Command::Client(client::Command::Status(args)),
            Self::Retry(args) => message::Command::Retry(args),
            Self::Run(args) => message::Command::Run(args),
            Self::Redrive(args) => message::Command::Redrive(args),
            Self::Cancel(args) => message::Command::Cancel(args),
        };
        Box::pin(same.run(format)).await
    }
}

/// Returns the states whose jobs can be listed.
fn states() -> impl Iterator<Item = JobState> {
    JobState::ALL.into_iter().filter(|state| *state != JobState::Finished)
}

pub(crate) fn state_parser() -> impl TypedValueParser<Value = JobState> {
    PossibleValuesParser::new(states().map(JobState::word))
        .map(|word| JobState::of_word(&word).unwrap_or_default())
}
