//! `waybill queue`.

mod change;
mod delete;
mod describe;
mod settings;
mod show;

use waybill_admin::queues;
use waybill_protocol::internal::job_queue::{Parts, check_name};

use self::change::Change;
use self::settings::SettingArgs;
pub(crate) use self::settings::setting_rows;
use super::consent::Consent;
use crate::broker::{Address, Broker};
use crate::failure::Failure;
use crate::output::{self, Format};

#[derive(Debug, clap::Subcommand)]
pub(crate) enum Command {
    /// Create a job queue on every broker that does not have it yet
    #[command(after_help = "\
Examples:
  waybill queue create videos
  waybill queue create mails --retries 10 --job-timeout 5m --rate-limit 30/m")]
    Create(ChangeArgs),
    /// List the job queues, with the number of their jobs
    List(ListArgs),
    /// Show a job queue's counts, why its jobs wait, its workers and its settings
    Describe(NameArgs),
    /// Change a job queue's settings; the value `default` resets a setting
    #[command(mut_arg("ordered", |option| option.hide(true)))]
    #[command(after_help = "\
Example:
  waybill queue update videos --job-timeout 12h --retries default")]
    Update(ChangeArgs),
    /// Stop starting jobs; running jobs continue, and new jobs wait
    Pause(NameArgs),
    /// Let a paused job queue start jobs again
    Resume(NameArgs),
    /// Delete a job queue with all its jobs and results
    Delete(DeleteArgs),
}

#[derive(Debug, clap::Args)]
pub(crate) struct ListArgs {
    #[command(flatten)]
    address: Address,
}

#[derive(Debug, clap::Args)]
pub(crate) struct NameArgs {
    #[command(flatten)]
    address: Address,
    /// The job queue
    #[arg(value_name = "QUEUE", value_parser = queue_name)]
    name: String,
}

#[derive(Debug, clap::Args)]
pub(crate) struct ChangeArgs {
    #[command(flatten)]
    queue: NameArgs,
    #[command(flatten)]
    settings: SettingArgs,
    /// Whether code may change the settings, as it may those of a queue that it has made
    #[arg(long, value_name = "on|off", value_parser = ["on", "off"], hide_possible_values = true)]
    code_may_change: Option<String>,
}

#[derive(Debug, clap::Args)]
pub(crate) struct DeleteArgs {
    #[command(flatten)]
    queue: NameArgs,
    #[command(flatten)]
    consent: Consent,
}

impl Command {
    pub(crate) async fn run(self, format: Format) -> Result<(), Failure> {
        let (change, queue) = match &self {
            Self::List(args) => return show::list(&args.address, format).await,
            Self::Describe(queue) => return describe::run(queue, format).await,
            Self::Delete(args) => return delete::run(args, format).await,
            Self::Create(args) => (Change::Create(args), &args.queue),
            Self::Update(args) => (Change::Update(args), &args.queue),
            Self::Pause(queue) => (Change::Pause, queue),
            Self::Resume(queue) => (Change::Resume, queue),
        };
        change.run(queue, format).await
    }
}

pub(crate) fn queue_name(text: &str) -> Result<String, String> {
    check_name(text).map(|()| text.to_owned())
}

/// Returns a broker's parts of a job queue, and fails for a plain topic or group.
async fn find(broker: &Broker, name: &str) -> Result<Parts, Failure> {
    let parts = broker.ask(queues::find(name)).await?;
    parts.check(&broker.address).map_err(Failure::failed)?;
    Ok(parts)
}

/// Asks every broker, so that a command changes none unless all respond.
async fn find_all(brokers: &[Broker], name: &str) -> Result<Vec<Parts>, Failure> {
    let mut all = Vec::new();
    for broker in brokers {
        all.push(find(broker, name).await?);
    }
    Ok(all)
}

/// Warns of a change that reaches one broker, while the others of its cluster go on as before.
fn warn_of_peers(all: &[Parts], format: Format) {
    // With `--cluster`, a single broker is the whole cluster.
    if crate::profile::members().is_empty() && all.iter().any(|parts| parts.has_peers) {
        output::progress(
            format,
            "warning: this changes only one broker of a cluster; --cluster reaches all of them",
        );
    }
}

fn is_absent(all: &[Parts]) -> bool {
    all.iter().all(|parts| parts.topic.is_none() && parts.group.is_none())
}

pub(crate) fn missing(name: &str) -> Failure {
    Failure::failed(format!("the job queue {name} does not exist"))
        .absent()
        .hint("waybill queue list")
}
