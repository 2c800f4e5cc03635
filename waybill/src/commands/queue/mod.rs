//! `waybill queue`.

mod brokers;
mod change;
mod delete;
mod describe;
mod home;
mod settings;
mod show;

use std::sync::Arc;

use waybill_admin::queues::Change;
use waybill_protocol::internal::job_queue::{Placement, Settings};
use waybill_sidecar::http::wire::QueueHome;

use self::brokers::QueueBrokers;
pub(crate) use self::brokers::is_for_cluster;
use self::settings::SettingArgs;
pub(crate) use self::settings::setting_rows;
use super::consent::{Consent, on_brokers};
use crate::broker::Broker;
use crate::client::segment;
use crate::endpoint::Servers;
use crate::failure::Failure;
use crate::output::{self, Format};

#[derive(Debug, clap::Subcommand)]
pub(crate) enum Command {
    /// Create a job queue at its home, or on every broker that does not have it yet
    #[command(after_help = "\
Examples:
  waybill queue create videos
  waybill queue create mails --retries 10 --job-timeout 5m --rate-limit 30/m")]
    Create(CreateArgs),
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
    Pause(PauseArgs),
    /// Let a paused job queue start jobs again
    Resume(PauseArgs),
    /// Move a job queue to one broker, or spread it over all, while it stays in use
    #[command(after_help = "\
Examples:
  waybill queue move videos --home broker-2 --wait
  waybill queue move mails --home none")]
    Move(MoveArgs),
    /// Delete a job queue with all its jobs and results
    Delete(DeleteArgs),
}

#[derive(Debug, clap::Args)]
pub(crate) struct ListArgs {
    #[command(flatten)]
    address: Servers,
}

#[derive(Debug, clap::Args)]
pub(crate) struct NameArgs {
    #[command(flatten)]
    address: Servers,
    /// The job queue
    #[arg(value_name = "QUEUE", value_parser = crate::names::queue)]
    name: String,
}

#[derive(Debug, clap::Args)]
pub(crate) struct PauseArgs {
    #[command(flatten)]
    queue: NameArgs,
    /// Hold or release only the jobs of this tenant
    #[arg(long, value_name = "VALUE", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    tenant: Option<String>,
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
pub(crate) struct CreateArgs {
    #[command(flatten)]
    change: ChangeArgs,
    /// The broker of a new queue: a name, `auto` for the one with the most room, or `none` for all;
    /// by default the brokers' jobQueueHome
    #[arg(long, value_name = "BROKER")]
    home: Option<String>,
}

#[derive(Debug, clap::Args)]
pub(crate) struct MoveArgs {
    #[command(flatten)]
    queue: NameArgs,
    /// A broker's name, `auto` for the present home or else the broker with the most room, or
    /// `none` for all brokers
    #[arg(long, value_name = "BROKER", default_value = "auto")]
    home: String,
    /// Return only when all jobs have moved, and those that run at the old broker have ended
    #[arg(long)]
    wait: bool,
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
        match &self {
            Self::List(args) => show::list(&args.address, format).await,
            Self::Describe(queue) => describe::run(queue, format).await,
            Self::Delete(args) => delete::run(args, format).await,
            Self::Move(args) => home::run(args, format).await,
            Self::Create(_) | Self::Update(_) | Self::Pause(_) | Self::Resume(_) => {
                let (change, queue) = self.change()?;
                change::run(queue, &change, format).await
            }
        }
    }

    /// Makes a change at the console's brokers, and returns the report.
    pub(crate) async fn apply(
        &self,
        cluster: &[Arc<Broker>],
        is_for_manager: bool,
    ) -> Result<String, Failure> {
        let brokers = QueueBrokers::of_console(cluster, is_for_manager);
        if let Self::Delete(args) = self {
            return delete::apply(&brokers, &args.queue.name).await;
        }
        let (change, queue) = self.change()?;
        change::apply(&brokers, &queue.name, &change).await
    }

    /// Returns the settings that a creation or an update states.
    pub(crate) fn new_settings(&self) -> Option<&Settings> {
        let (Self::Create(CreateArgs { change: args, .. }) | Self::Update(args)) = self else {
            return None;
        };
        Some(&args.settings.0)
    }

    fn change(&self) -> Result<(Change, &NameArgs), Failure> {
        Ok(match self {
            Self::List(_) | Self::Describe(_) | Self::Delete(_) | Self::Move(_) => {
                return Err(Failure::usage("this command changes no settings"));
            }
            Self::Create(CreateArgs { change, home }) => {
                (Change::Create { edit: change.edit(), home: home.clone() }, &change.queue)
            }
            Self::Update(args) => (Change::Update(args.edit()), &args.queue),
            Self::Pause(PauseArgs { queue, tenant }) => {
                (tenant.clone().map_or(Change::Pause, Change::Hold), queue)
            }
            Self::Resume(PauseArgs { queue, tenant }) => {
                (tenant.clone().map_or(Change::Resume, Change::Release), queue)
            }
        })
    }
}

/// Returns the path of a call about a job queue.
fn path(name: &str, rest: &str) -> String {
    format!("queues/{}{rest}", segment(name))
}

/// Gives a missing job queue the same words at the endpoint as at the brokers.
pub(crate) fn reword(failure: Failure, name: &str) -> Failure {
    if failure.lacks(name) { missing(name) } else { failure }
}

fn warn(warnings: &[String], format: Format) {
    for warning in warnings {
        output::progress(format, &format!("warning: {warning}"));
    }
}

fn placement(home: &Option<String>, moving_from: &Option<Vec<String>>) -> Placement {
    let leaving = moving_from.iter().flatten().cloned().collect();
    Placement { home: home.clone(), leaving, ..Placement::default() }
}

/// Returns the words that follow the outcome of a change, such as ` at its home broker-1`.
fn whereabouts(QueueHome { home, moving_from }: &QueueHome, brokers: usize) -> String {
    match placement(home, moving_from).describe() {
        Some(home) => format!(" at its home {home}"),
        None => on_brokers(brokers),
    }
}

pub(crate) fn missing(name: &str) -> Failure {
    Failure::failed(format!("the job queue {name} does not exist"))
        .absent()
        .hint("waybill queue list")
}
