//! `waybill schedule`.

mod settings;
pub(crate) mod show;

use waybill_admin::jobs::JobsError;
use waybill_admin::schedules::{self, ScheduleError};
use waybill_protocol::internal::schedules::{
    Declared, Definition, Expected, RefusalKind, Schedule, ScheduleAnswer, ScheduleRequest,
    check_name,
};

use self::settings::SettingArgs;
use super::job::Cluster;
use crate::endpoint::{Endpoint, Servers};
use crate::failure::Failure;
use crate::output::{self, Format, quote};

#[derive(Debug, clap::Subcommand)]
pub(crate) enum Command {
    /// Create a schedule, which sends a job at each time of a cron expression
    #[command(mut_arg("cron", |option| option.required(true)))]
    #[command(after_help = "\
The command needs PUB on the job queue. It succeeds if an equal schedule exists.

Example:
  waybill schedule create nightly --queue reports --cron '30 2 * * *' \\
    --timezone Europe/Berlin --tag report --body '{\"region\": \"eu\"}'")]
    Create(Box<ChangeArgs>),
    /// Change the given settings of a schedule; an empty value removes a setting of its job
    #[command(after_help = "\
The command needs PUB and SUB on the job queue.

Example:
  waybill schedule update nightly --queue reports --cron '0 4 * * *'")]
    Update(Box<ChangeArgs>),
    /// List the schedules of a job queue, with their next times and last jobs
    List(ListArgs),
    /// Show a schedule's definition, its next times, its last job, and why it is late
    Describe(NameArgs),
    /// Let the planned times pass without a job
    Pause(NameArgs),
    /// Send jobs again, from the next planned time on
    Resume(NameArgs),
    /// Send the job now; the planned times stay as they are
    Run(NameArgs),
    /// Delete a schedule; the jobs that it has sent stay
    Delete(DeleteArgs),
}

#[derive(Debug, clap::Args)]
pub(crate) struct QueueArgs {
    #[command(flatten)]
    address: Servers,
    /// The job queue
    #[arg(long, value_name = "NAME", value_parser = crate::names::queue)]
    queue: String,
}

#[derive(Debug, clap::Args)]
pub(crate) struct NameArgs {
    /// The schedule
    #[arg(value_name = "SCHEDULE", value_parser = schedule_name)]
    name: String,
    #[command(flatten)]
    of: QueueArgs,
}

#[derive(Debug, clap::Args)]
pub(crate) struct ListArgs {
    #[command(flatten)]
    of: QueueArgs,
    /// List at most this many schedules
    #[arg(long, value_name = "N", default_value_t = 1_000)]
    #[arg(value_parser = clap::value_parser!(u32).range(1..))]
    max: u32,
    /// Continue an earlier list, from the cursor that it printed
    #[arg(long)]
    cursor: Option<String>,
}

#[derive(Debug, clap::Args)]
pub(crate) struct ChangeArgs {
    #[command(flatten)]
    schedule: NameArgs,
    #[command(flatten)]
    settings: SettingArgs,
}

#[derive(Debug, clap::Args)]
pub(crate) struct DeleteArgs {
    #[command(flatten)]
    schedule: NameArgs,
    /// Also delete a schedule of the workers' code or of a JobQueue. It returns if they still have it
    #[arg(long)]
    force: bool,
}

/// The result of a change.
#[derive(serde::Serialize)]
#[serde(rename_all = "camelCase")]
struct Report {
    queue: String,
    schedule: String,
    result: &'static str,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    next: Vec<i64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    message_id: Option<String>,
}

impl Report {
    fn text(&self) -> String {
        let Self { queue, schedule, result, next, message_id } = self;
        match (message_id, next.first()) {
            (Some(id), _) if *result == "sent" => format!("schedule {schedule} has sent job {id}"),
            (Some(id), _) => format!("schedule {schedule} has sent no job: {id} is unfinished"),
            (None, Some(time)) => {
                let time = show::time(*time);
                format!("schedule {schedule} of {queue} {result}; its next time is {time}")
            }
            (None, None) => format!("schedule {schedule} of {queue} {result}"),
        }
    }
}

impl Command {
    pub(crate) async fn run(self, format: Format) -> Result<(), Failure> {
        match &self {
            Self::List(args) => show::list(args, format).await,
            Self::Describe(args) => {
                let schedule = args.get(&Cluster::new(&args.of.address)).await?;
                output::print(format, &schedule, show::description)
            }
            _ => output::print(format, &self.change(None).await?, Report::text),
        }
    }

    /// Makes a change through these brokers, and returns its report.
    pub(crate) async fn apply(&self, cluster: Cluster) -> Result<String, Failure> {
        Ok(self.change(Some(cluster)).await?.text())
    }

    async fn change(&self, cluster: Option<Cluster>) -> Result<Report, Failure> {
        let args = match self {
            Self::Create(args) | Self::Update(args) => &args.schedule,
            Self::Pause(args) | Self::Resume(args) | Self::Run(args) => args,
            Self::Delete(args) => &args.schedule,
            Self::List(_) | Self::Describe(_) => return Err(Failure::usage("this is no change")),
        };
        let cluster = cluster.unwrap_or_else(|| Cluster::new(&args.of.address));
        let name = args.name.clone();
        let (request, done) = match self {
            Self::Create(change) => (change.put(Definition::new(""), Expected::Absent)?, "created"),
            Self::Update(change) => {
                (change.put(args.get(&cluster).await?.definition, Expected::Present)?, "updated")
            }
            Self::Pause(_) => (ScheduleRequest::Pause { name, paused: true }, "paused"),
            Self::Resume(_) => (ScheduleRequest::Pause { name, paused: false }, "resumed"),
            Self::Delete(args) => (ScheduleRequest::Delete { name, force: args.force }, "deleted"),
            _ => {
                let id = format!("{:032X}", rand::random::<u128>());
                (ScheduleRequest::Run { name, id }, "sent")
            }
        };
        let answer = args.of.ask(&cluster, &request).await?;
        if matches!(self, Self::Delete(_)) && !answer.changed {
            let text = format!("the job queue {} has no schedule {}", args.of.queue, args.name);
            return Err(args.of.missing(text));
        }
        Ok(Report {
            queue: args.of.queue.clone(),
            schedule: args.name.clone(),
            result: if answer.changed { done } else { "unchanged" },
            next: answer.schedules.into_iter().flat_map(|schedule| schedule.next).collect(),
            message_id: answer.job_id,
        })
    }
}

impl ChangeArgs {
    fn put(&self, mut old: Definition, expected: Expected) -> Result<ScheduleRequest, Failure> {
        self.settings.apply(&mut old)?;
        let name = self.schedule.name.clone();
        let schedule = Box::new(Declared::new(name, old));
        Ok(ScheduleRequest::Put { schedule, expected })
    }
}

impl NameArgs {
    async fn get(&self, cluster: &Cluster) -> Result<Schedule, Failure> {
        let request = ScheduleRequest::Get { name: self.name.clone() };
        let mut answer = self.of.ask(cluster, &request).await?;
        answer.schedules.pop().ok_or_else(|| Failure::failed("the broker's answer is empty"))
    }
}

impl QueueArgs {
    async fn ask(
        &self,
        cluster: &Cluster,
        request: &ScheduleRequest,
    ) -> Result<ScheduleAnswer, Failure> {
        if let Some(endpoint) = Endpoint::chosen() {
            return endpoint.ask_schedules(&self.queue, request).await.map_err(|failure| {
                if failure.is_absence() && !failure.lacks(&self.queue) {
                    return self.missing(failure.message().to_owned());
                }
                super::queue::reword(failure, &self.queue)
            });
        }
        schedules::ask(cluster, &self.queue, request).await.map_err(|error| match error {
            ScheduleError::Refused(RefusalKind::Invalid, text) => Failure::usage(text),
            ScheduleError::Refused(RefusalKind::NotFound, text) => self.missing(text),
            ScheduleError::Refused(RefusalKind::QueueFull, text) => Failure::unavailable(text),
            ScheduleError::Refused(_, text) => Failure::failed(text),
            ScheduleError::NoQueue => super::queue::missing(&self.queue),
            ScheduleError::Broker(error) => cluster.failure(JobsError::Broker(error)),
            ScheduleError::Unavailable(reason) => cluster.failure(JobsError::Unavailable(reason)),
        })
    }

    fn missing(&self, text: String) -> Failure {
        Failure::failed(text).hint(format!("waybill schedule list --queue {}", quote(&self.queue)))
    }
}

fn schedule_name(text: &str) -> Result<String, String> {
    check_name(text).map(|()| text.to_owned())
}
