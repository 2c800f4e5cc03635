//! `waybill topic`.

mod bounds;
mod change;
mod remove;

use std::collections::BTreeMap;

use clap::builder::{PossibleValue, PossibleValuesParser, TypedValueParser};
use serde::Serialize;
use waybill_admin::{offsets, topics};
use waybill_protocol::lite;
use waybill_protocol::names::RETRY_PREFIX;
use waybill_protocol::remoting::TopicConfig;
use waybill_protocol::topic::{
    DEFAULT_PRIORITY, MessageType, declared_type, default_priority, perm, retention_hours,
    unfinished_choice,
};

use self::bounds::{BoundArgs, Bounds};
use self::change::Mode;
use super::ListArgs;
use super::consent::Consent;
use super::deduplication::{self, DedupArgs};
use super::retention::{self, Retention, Unfinished};
use crate::broker::{Address, Broker};
use crate::failure::{Cause, Failure};
use crate::names;
use crate::output::{self, Format};

/// System topics that have no recognizable prefix or suffix.
const SYSTEM_TOPICS: [&str; 7] = [
    "TBW102",
    "SCHEDULE_TOPIC_XXXX",
    "BenchmarkTest",
    "DefaultHeartBeatSyncerTopic",
    "TRANS_CHECK_MAX_TIME_TOPIC",
    "SELF_TEST_TOPIC",
    "OFFSET_MOVED_EVENT",
];

#[derive(Debug, clap::Subcommand)]
pub(crate) enum Command {
    /// Create a topic
    #[command(after_help = "\
Examples:
  waybill topic create orders
  waybill topic create orders --type fifo --queues 16
  waybill topic create payments --dedup-window 10m --dedup-by key
  waybill topic create reports --unique on --type priority --queues 3 --default-priority 1
  waybill topic create clicks --unfinished drop")]
    Create(CreateArgs),
    /// Change settings; omitted options keep their value
    #[command(after_help = "\
Examples:
  waybill topic update orders --queues 32
  waybill topic update orders --retention 12h --dry-run

To remove queues without hiding their messages, lower the write queues, let the consumers finish,
then lower the read queues:
  waybill topic update orders --write-queues 4
  waybill topic update orders --read-queues 4")]
    Update(TopicArgs),
    /// List the topics
    #[command(after_help = "Example:\n  waybill topic list --output json")]
    List(ListArgs),
    /// Show a topic's settings and the size of its queues
    #[command(after_help = "Example:\n  waybill topic describe orders")]
    Describe(NameArgs),
    /// Remove a topic's messages for all groups, and keep the topic
    #[command(after_help = "\
Leases on the messages end, and late acknowledgements have no effect. Delayed messages that are not
due and messages of open transactions stay.

Examples:
  waybill topic purge orders --dry-run
  waybill topic purge orders --before 2d")]
    Purge(remove::PurgeArgs),
    /// Delete a topic and all its messages
    #[command(after_help = "Example:\n  waybill topic delete orders --dry-run")]
    Delete(remove::DeleteArgs),
}

#[derive(Debug, clap::Args)]
pub(crate) struct NameArgs {
    #[command(flatten)]
    address: Address,
    /// The topic
    #[arg(value_name = "TOPIC", value_parser = names::topic)]
    name: String,
}

#[derive(Debug, clap::Args)]
pub(crate) struct CreateArgs {
    #[command(flatten)]
    topic: TopicArgs,
    /// Update the topic if it exists with other settings
    #[arg(long)]
    update: bool,
}

#[derive(Debug, clap::Args)]
pub(crate) struct TopicArgs {
    #[command(flatten)]
    name: NameArgs,
    /// Type of the messages that the topic accepts; normal for a new topic
    #[arg(long = "type", value_parser = message_type())]
    message_type: Option<MessageType>,
    /// Number of queues on each broker; 8 for a new topic
    #[arg(long, value_parser = clap::value_parser!(i32).range(1..=1024))]
    queues: Option<i32>,
    /// Number of queues that consumers read from, if it differs from the write queues
    #[arg(long, conflicts_with = "queues", value_parser = clap::value_parser!(i32).range(1..=1024))]
    read_queues: Option<i32>,
    /// Number of queues that producers write to
    #[arg(long, conflicts_with = "queues", value_parser = clap::value_parser!(i32).range(1..=1024))]
    write_queues: Option<i32>,
    /// Priority of messages that have none, for the type priority. With it, the topic also accepts
    /// plain, delayed and transactional messages
    #[arg(long, value_name = "N|none", value_parser = priority)]
    default_priority: Option<DefaultPriority>,
    /// Access that clients have; read-write for a new topic
    #[arg(long, value_enum)]
    permission: Option<Permission>,
    /// Drop messages after this time, finished or not, in hours or days (12h, 3d). The broker's
    /// fileReservedTime is the upper limit
    #[arg(long, value_name = "DURATION|default", value_parser = retention::parse)]
    retention: Option<Retention>,
    #[command(flatten)]
    deduplication: DedupArgs,
    /// What retention does with messages that a group has not finished. With keep, the topic
    /// refuses sends in a full log instead. The default is keep, or drop with --retention
    #[arg(long, value_enum)]
    unfinished: Option<Unfinished>,
    /// Time without a message after which a lite topic of this topic expires, unless a group has
    /// yet to finish it: 12h, or a number of minutes; 0 for never
    #[arg(long, value_name = "DURATION", value_parser = lite_expiration)]
    lite_expiration: Option<i64>,
    #[command(flatten)]
    bounds: BoundArgs,
    #[command(flatten)]
    consent: Consent,
}

#[derive(Debug, Clone, Copy)]
struct DefaultPriority(Option<u32>);

fn priority(text: &str) -> Result<DefaultPriority, &'static str> {
    if text == "none" {
        return Ok(DefaultPriority(None));
    }
    let level = text.parse().map_err(|_| "expected a number from 0, or none")?;
    Ok(DefaultPriority(Some(level)))
}

fn lite_expiration(text: &str) -> Result<i64, String> {
    crate::quantity::minutes(text, 0..=lite::EXPIRATION_MINUTES_MAX)
}

/// Parses the option that names a message type.
pub(super) fn message_type() -> impl TypedValueParser<Value = MessageType> {
    let types = MessageType::SUPPORTED.iter();
    let values = types.map(|kind| PossibleValue::new(kind.option()).help(kind.meaning()));
    PossibleValuesParser::new(values).try_map(|name| name.to_uppercase().parse::<MessageType>())
}

#[derive(Debug, Clone, Copy, clap::ValueEnum)]
enum Permission {
    ReadWrite,
    Read,
    Write,
}

/// A topic as it is printed.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Topic {
    name: String,
    pub(crate) message_type: String,
    read_queues: i32,
    write_queues: i32,
    pub(crate) permission: &'static str,
    /// The topic's own retention, if it has one.
    #[serde(skip_serializing_if = "Option::is_none")]
    retention_hours: Option<i64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    lite_expiration_minutes: Option<i64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) default_priority: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    deduplication: Option<deduplication::Settings>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    keeps_unfinished: bool,
    /// What the topic itself says about that.
    #[serde(skip)]
    unfinished_choice: Option<bool>,
    #[serde(flatten)]
    bounds: Bounds,
}

/// A topic with the sizes of its queues.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct TopicDescription {
    #[serde(flatten)]
    topic: Topic,
    attributes: BTreeMap<String, String>,
    /// Delayed messages not yet due, if the broker reports them.
    #[serde(skip_serializing_if = "Option::is_none")]
    delayed: Option<u64>,
    /// The broker's retention, if the broker reports it.
    #[serde(skip_serializing_if = "Option::is_none")]
    broker_retention_hours: Option<i64>,
    queues: Vec<Queue>,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct Queue {
    id: i32,
    min_offset: i64,
    next_offset: i64,
}

impl Command {
    pub(crate) async fn run(self, format: Format) -> Result<(), Failure> {
        match self {
            Self::Create(args) => change::run(&args.topic, args.mode(), format).await,
            Self::Update(args) => change::run(&args, Mode::Update, format).await,
            Self::List(args) => list(args, format).await,
            Self::Describe(args) => describe(args, format).await,
            Self::Purge(args) => args.run(format).await,
            Self::Delete(args) => args.run(format).await,
        }
    }
}

impl TopicArgs {
    /// Omitted options keep their current value, or the default for a new topic.
    pub(crate) fn wanted(&self, existing: Option<&TopicConfig>) -> TopicConfig {
        let new = || TopicConfig {
            topic_name: self.name.name.clone(),
            read_queue_nums: 8,
            write_queue_nums: 8,
            attributes: BTreeMap::from([MessageType::Normal.attribute()]),
            ..TopicConfig::default()
        };
        let mut wanted = existing.cloned().unwrap_or_else(new);
        if let Some(queues) = self.read_queues.or(self.queues) {
            wanted.read_queue_nums = queues;
        }
        if let Some(queues) = self.write_queues.or(self.queues) {
            wanted.write_queue_nums = queues;
        }
        if let Some(message_type) = self.message_type {
            wanted.attributes.extend([message_type.attribute()]);
        }
        match self.permission {
            Some(Permission::ReadWrite) => wanted.perm = perm::READ_WRITE,
            Some(Permission::Read) => wanted.perm = perm::READ,
            Some(Permission::Write) => wanted.perm = perm::WRITE,
            None => {}
        }
        self.bounds.set(&mut wanted.attributes);
        self.deduplication.set(&mut wanted.attributes);
        if let Some(DefaultPriority(level)) = self.default_priority {
            wanted.attributes.remove(DEFAULT_PRIORITY);
            wanted.attributes.extend(level.map(|it| (DEFAULT_PRIORITY.to_owned(), it.to_string())));
        }
        match self.lite_expiration {
            Some(0) => _ = wanted.attributes.remove(lite::EXPIRATION),
            Some(minutes) => {
                _ = wanted.attributes.insert(lite::EXPIRATION.into(), minutes.to_string())
            }
            None => {}
        }
        if let Some(retention) = self.retention {
            retention.set(&mut wanted.attributes);
        }
        if let Some(unfinished) = self.unfinished {
            unfinished.set(&mut wanted.attributes);
        }
        wanted
    }
}

async fn list(args: ListArgs, format: Format) -> Result<(), Failure> {
    let listed = args.address.each(async |broker| {
        let mut topics: Vec<Topic> = broker.topics().await?.into_iter().map(Topic::from).collect();
        topics.retain(|topic| args.all || !is_system(&topic.name));
        topics.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(topics)
    });
    let name: fn(&Topic) -> &str = |topic| &topic.name;
    listed.await?.print_catalog(format, name, |topics| {
        let rows = topics.iter().map(|topic| {
            let queues = format!("{}/{}", topic.read_queues, topic.write_queues);
            let kept = topic.retention_hours.map_or_else(|| "-".to_owned(), retention::text);
            [
                topic.name.clone(),
                topic.message_type.clone(),
                queues,
                topic.permission.to_owned(),
                kept,
            ]
        });
        output::table(["TOPIC", "TYPE", "QUEUES (READ/WRITE)", "PERMISSION", "RETENTION"], rows)
    })
}

async fn description(args: &NameArgs, broker: &Broker) -> Result<TopicDescription, Failure> {
    let found = broker.ask(topics::find(&args.name)).await?.ok_or_else(|| missing(&args.name))?;
    let topics::StoredTopic { config, delayed, broker_retention_hours } = found;
    let mut queues = Vec::new();
    for id in 0..config.read_queue_nums.max(config.write_queue_nums) {
        queues.push(Queue {
            id,
            min_offset: broker.ask(offsets::first(&args.name, id)).await?,
            next_offset: broker.ask(offsets::next(&args.name, id)).await?,
        });
    }
    let attributes = config.attributes.clone();
    let topic = Topic::from(config);
    Ok(TopicDescription { topic, attributes, delayed, broker_retention_hours, queues })
}

async fn describe(args: NameArgs, format: Format) -> Result<(), Failure> {
    let described = args.address.each(async |broker| description(&args, broker).await).await?;
    described.print(format, &["delayed"], |described| {
        let rows = described.queues.iter().map(|queue| {
            let messages = queue.next_offset - queue.min_offset;
            [i64::from(queue.id), queue.min_offset, queue.next_offset, messages]
                .map(|number| number.to_string())
        });
        let topic = &described.topic;
        let kept = described.broker_retention_note();
        let delayed = described.delayed.map(|count| {
            let waiting = ["delayed message is not due yet", "delayed messages are not due yet"];
            format!("\n{}", output::counted(count, waiting[0], waiting[1]))
        });
        format!(
            "topic {}: {}{}{}\n\n{}",
            topic.name,
            topic.settings(),
            kept.unwrap_or_default(),
            delayed.unwrap_or_default(),
            output::table(["QUEUE", "MIN OFFSET", "NEXT OFFSET", "MESSAGES"], rows)
        )
    })
}

/// Returns the brokers that have a topic, with its settings there. Fails if none has.
pub(super) async fn brokers_with<'a>(
    brokers: &'a [Broker],
    name: &str,
) -> Result<Vec<(&'a Broker, TopicConfig)>, Failure> {
    let mut parts = Vec::new();
    for broker in brokers {
        parts.extend(broker.topic(name).await?.map(|config| (broker, config)));
    }
    if parts.is_empty() { Err(missing(name)) } else { Ok(parts) }
}

fn missing(name: &str) -> Failure {
    Failure::failed(format!("there is no topic {name}"))
        .absent()
        .caused_by(Cause::UnknownName(Some(name.to_owned())))
        .hint("waybill topic list")
}

impl Broker {
    /// Lists all topics.
    pub(crate) async fn topics(&self) -> Result<Vec<TopicConfig>, Failure> {
        waybill_admin::collect(topics::list, |page| self.ask(page)).await
    }

    /// Returns a topic's settings, or `None` if it does not exist.
    async fn topic(&self, name: &str) -> Result<Option<TopicConfig>, Failure> {
        Ok(self.ask(topics::find(name)).await?.map(|topic| topic.config))
    }
}

impl From<TopicConfig> for Topic {
    fn from(config: TopicConfig) -> Self {
        Self {
            keeps_unfinished: config.keeps_unfinished(),
            name: config.topic_name,
            retention_hours: retention_hours(&config.attributes),
            deduplication: deduplication::Settings::of(&config.attributes),
            default_priority: default_priority(&config.attributes),
            unfinished_choice: unfinished_choice(&config.attributes),
            bounds: Bounds::of(&config.attributes),
            lite_expiration_minutes: lite::expiration_minutes(&config.attributes),
            message_type: declared_type(&config.attributes).to_owned(),
            read_queues: config.read_queue_nums,
            write_queues: config.write_queue_nums,
            permission: match (config.perm & perm::READ != 0, config.perm & perm::WRITE != 0) {
                (true, true) => "read-write",
                (true, false) => "read",
                (false, true) => "write",
                (false, false) => "none",
            },
        }
    }
}

impl Topic {
    /// Summarizes the settings. Equal summaries mean equal settings.
    fn settings(&self) -> String {
        let Self { message_type, read_queues, write_queues, permission, retention_hours, .. } =
            self;
        let queues = match read_queues == write_queues {
            true => output::counted(*read_queues, "queue", "queues"),
            false => format!(
                "{} to read, {write_queues} to write",
                output::counted(*read_queues, "queue", "queues")
            ),
        };
        let kept =
            retention_hours.map(|hours| format!(", messages kept for {}", retention::text(hours)));
        let idle = self.lite_expiration_minutes.map_or_else(String::new, |minutes| {
            format!(", lite topics expire after {}", output::counted(minutes, "minute", "minutes"))
        });
        let once = self.deduplication.as_ref().map(|it| format!(", {}", it.text()));
        let priority = self.default_priority.map(|level| format!(", default priority {level}"));
        let kept = kept.into_iter().chain(once).chain(priority).collect::<String>();
        let unfinished = match self.unfinished_choice {
            Some(true) => ", unfinished messages kept",
            Some(false) => ", unfinished messages dropped",
            None => "",
        };
        let bounds = self.bounds.text();
        format!("type {message_type}, {queues}, {permission}{kept}{unfinished}{idle}{bounds}")
    }
}

impl TopicDescription {
    /// Describes the broker's retention if it is the effective one.
    fn broker_retention_note(&self) -> Option<String> {
        let all = self.broker_retention_hours?;
        let kept = retention::text(all);
        match self.topic.retention_hours {
            None => {
                let longer = if self.topic.keeps_unfinished { ", and until finished" } else { "" };
                Some(format!("\nmessages are kept for {kept}, the broker's default{longer}"))
            }
            Some(hours) if hours > all => {
                Some(format!("\nbut this broker keeps messages for {kept} only"))
            }
            Some(_shorter) => None,
        }
    }
}

/// Summarizes a topic's settings. Equal summaries mean equal settings.
pub(crate) fn settings(config: &TopicConfig) -> String {
    Topic::from(config.clone()).settings()
}

/// Whether `name` is a system topic.
pub(crate) fn is_system(name: &str) -> bool {
    let prefixed =
        ["rmq_sys_", "RMQ_SYS_", RETRY_PREFIX].iter().any(|prefix| name.starts_with(prefix));
    prefixed || name.ends_with("_REPLY_TOPIC") || SYSTEM_TOPICS.contains(&name)
}
