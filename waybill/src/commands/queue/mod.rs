//! `waybill queue`.

mod change;
mod delete;
mod describe;
mod home;
mod locate;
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
use crate::output::Format;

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
        let (change, queue) = match &self {
            Self::List(args) => return show::list(&args.address, format).await,
            Self::Describe(queue) => return describe::run(queue, format).await,
            Self::Delete(args) => return delete::run(args, format).await,
            Self::Move(args) => return home::run(args, format).await,
            Self::Create(args) => return change::create(args, format).await,
            Self::Update(args) => (Change::Update(args), &args.queue),
            Self::Pause(PauseArgs { queue, tenant }) => {
                (tenant.as_deref().map_or(Change::Pause, Change::Hold), queue)
            }
            Self::Resume(PauseArgs { queue, tenant }) => {
                (tenant.as_deref().map_or(Change::Resume, Change::Release), queue)
            }
        };
        change.run(locate::Survey::of(&queue.address, &queue.name).await, &queue.name, format).await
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

pub(crate) fn missing(name: &str) -> Failure {
    Failure::failed(format!("the job queue {name} does not exist"))
        .absent()
        .hint("waybill queue list")
}
