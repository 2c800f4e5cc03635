//! `waybill group`.

mod change;
mod counts;
mod delete;
mod members;
mod reset;
pub(crate) mod retry;
pub(crate) mod settings;
mod work_limit;

use std::collections::BTreeMap;

use serde::Serialize;
use waybill_admin::groups;
use waybill_protocol::group_settings::{self, Attributes};
use waybill_protocol::remoting::{
    GroupOverrides, GroupRetryPolicy, GroupRetryPolicyType, RetrySchedule, Slots,
    SubscriptionGroupConfig,
};

pub(crate) use self::change::Change;
use self::counts::Counts;
use self::settings::{Overrides, SettingArgs};
pub(crate) use self::work_limit::WorkLimit;
use super::ListArgs;
use crate::broker::{Address, Broker};
use crate::failure::{Cause, Failure};
use crate::monitor::{Member, Members};
use crate::names;
use crate::output::{self, Format};

/// Prefix of system groups.
const SYSTEM_PREFIX: &str = "CID_RMQ_SYS_";
/// Other system groups of Apache's brokers.
const SYSTEM_GROUPS: [&str; 7] = [
    "TOOLS_CONSUMER",
    "FILTERSRV_CONSUMER",
    "SELF_TEST_C_GROUP",
    "CID_ONS-HTTP-PROXY",
    "CID_ONSAPI_PULL",
    "CID_ONSAPI_PERMISSION",
    "CID_ONSAPI_OWNER",
];

#[derive(Debug, clap::Subcommand)]
pub(crate) enum Command {
    /// Create a consumer group
    #[command(after_help = "\
Examples:
  waybill group create billing
  waybill group create billing --retry-max-times 3 --job-timeout 30m
  waybill group create reports --slots 1
  waybill group create reports --renew off --consume-timeout-minutes 60")]
    Create(CreateArgs),
    /// Change settings; omitted options keep their value
    #[command(after_help = "\
Examples:
  waybill group update billing --retry-max-times 5 --retry-delays 10s,1m,5m
  waybill group update reports --renew default --invisible-duration 30s")]
    Update(GroupArgs),
    /// Stop deliveries to a consumer group; running jobs go on, and other messages wait
    #[command(after_help = "Example:\n  waybill group pause billing")]
    Pause(NameArgs),
    /// Deliver to a paused consumer group again
    #[command(after_help = "Example:\n  waybill group resume billing")]
    Resume(NameArgs),
    /// List the consumer groups
    #[command(after_help = "Example:\n  waybill group list --output json")]
    List(ListArgs),
    /// Show a consumer group's message counts by state, why jobs wait, its members and settings
    #[command(after_help = "\
LAG counts unfinished messages: READY could be delivered now, IN FLIGHT are leased to consumers,
WAITING RETRY will be redelivered later, and BLOCKED wait for an earlier message of their message
group. DELAYED messages are not due yet and are not part of the lag. A member's JOBS are its
leases. OLDEST is the age of the oldest unfinished message.

Example:
  waybill group describe billing")]
    Describe(NameArgs),
    /// Move a consumer group's position in a topic forward or back
    #[command(after_help = "\
Current leases end. Messages at or after the new position are delivered again with a fresh
attempt count, earlier ones count as consumed, and late acknowledgements have no effect. A
redriven dead letter is a copy in the same topic, so a group that moves back before both the
original and the copy receives both.

Examples:
  waybill group reset --group billing --topic orders --to earliest --dry-run
  waybill group reset --group billing --topic orders --to 2h
  waybill group reset --group billing --topic orders --queue 3 --to 2026-11-30T16:00:00Z
  waybill group reset --group billing --topic orders --to latest")]
    Reset(reset::ResetArgs),
    /// Delete a consumer group and its progress
    #[command(after_help = "Example:\n  waybill group delete billing --dry-run")]
    Delete(delete::DeleteArgs),
}

#[derive(Debug, clap::Args)]
pub(crate) struct NameArgs {
    #[command(flatten)]
    address: Address,
    /// The consumer group
    #[arg(value_name = "GROUP", value_parser = names::group)]
    name: String,
}

#[derive(Debug, clap::Args)]
pub(crate) struct CreateArgs {
    #[command(flatten)]
    group: GroupArgs,
    /// Update the group if it exists with other settings
    #[arg(long)]
    update: bool,
}

#[derive(Debug, clap::Args)]
pub(crate) struct GroupArgs {
    #[command(flatten)]
    name: NameArgs,
    /// Retries before a message is dead-lettered, 0 to 1000; 16 for a new group
    #[arg(long, allow_negative_numbers = true)]
    #[arg(value_parser = clap::value_parser!(i32).range(0..=1000))]
    retry_max_times: Option<i32>,
    /// The waits before retries: a list whose last item repeats (10s,1m,5m), or a range in which
    /// each wait doubles (1s..10m) or grows by another factor (1s..10m:3); default is 10s to 2h
    #[arg(long, value_name = "DELAYS|default", value_parser = retry::parse)]
    retry_delays: Option<GroupRetryPolicy>,
    /// The length of a push consumer's lease if renewal is off; with renewal, --job-timeout applies
    /// instead. Takes 1m to 24h, or a number of minutes; 15m for a new group
    #[arg(long, visible_alias = "consume-timeout", value_name = "DURATION")]
    #[arg(allow_negative_numbers = true, value_parser = consume_timeout)]
    consume_timeout_minutes: Option<i32>,
    /// Whether the messages of a message group are delivered in order; false for a new group
    #[arg(long, value_name = "BOOL", num_args = 0..=1, default_missing_value = "true")]
    orderly: Option<bool>,
    /// Whether receives are rejected, so that messages wait; false for a new group
    #[arg(long, value_name = "BOOL", num_args = 0..=1, default_missing_value = "true")]
    paused: Option<bool>,
    #[command(flatten)]
    settings: SettingArgs,
}

/// A group as it is printed.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct Group {
    name: String,
    consume_enabled: bool,
    orderly: bool,
    retry_max_times: i32,
    consume_timeout_minutes: i32,
    work_limit: WorkLimit,
    retry_policy: &'static str,
    /// The group's own delays, as `--retry-delays` takes them.
    #[serde(skip_serializing_if = "Option::is_none")]
    retry_delays: Option<String>,
    /// A number, `auto` or `unlimited`.
    slots: String,
    /// RocketMQ calls even its default policy customized.
    #[serde(skip)]
    has_default_policy: bool,
    /// The group's overrides of the sidecars' lease settings.
    overrides: Overrides,
    /// Every setting that the group has, in the shape of a ConsumerGroup's `spec`.
    settings: serde_json::Map<String, serde_json::Value>,
    #[serde(skip)]
    attributes: Attributes,
}

/// A group with its message counts.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct GroupDescription<'a> {
    #[serde(flatten)]
    group: Group,
    /// How long a message waits before each retry.
    waits: String,
    attributes: BTreeMap<String, String>,
    members: &'a BTreeMap<String, Member>,
    /// `None` if the broker does not support counting.
    #[serde(flatten)]
    counts: Option<Counts>,
}

impl Command {
    pub(crate) async fn run(self, format: Format) -> Result<(), Failure> {
        match self {
            Self::Create(args) => Change::Create(&args).run(format).await,
            Self::Update(args) => Change::Update(&args).run(format).await,
            Self::Pause(args) => Change::Pause(&args).run(format).await,
            Self::Resume(args) => Change::Resume(&args).run(format).await,
            Self::List(args) => list(args, format).await,
            Self::Describe(args) => describe(args, format).await,
            Self::Reset(args) => reset::run(args, format).await,
            Self::Delete(args) => delete::run(args, format).await,
        }
    }
}

async fn list(args: ListArgs, format: Format) -> Result<(), Failure> {
    let listed = args.address.each(async |broker| {
        let groups = broker.groups().await?.into_iter().map(Group::from);
        Ok(groups.filter(|group| args.all || !is_system(&group.name)).collect::<Vec<_>>())
    });
    let name: fn(&Group) -> &str = |group| &group.name;
    listed.await?.print_catalog(format, name, |groups| {
        let rows = groups.iter().map(|group| {
            [
                group.name.clone(),
                group.order().to_owned(),
                group.retry_max_times.to_string(),
                group.work_limit.minutes(),
                group.work_limit.source().to_owned(),
                if group.has_default_policy { "default" } else { group.retry_policy }.to_owned(),
                if group.consume_enabled { "" } else { "paused" }.to_owned(),
            ]
        });
        let heading =
            ["GROUP", "ORDER", "RETRIES", "TIMEOUT (MINUTES)", "TIMEOUT FROM", "RETRY POLICY", ""];
        output::table(heading, rows)
    })
}

async fn describe(args: NameArgs, format: Format) -> Result<(), Failure> {
    let parts = args.address.each(async |broker| {
        let config = broker.group(&args.name).await?.ok_or_else(|| missing(&args.name))?;
        let counts = broker.counts(&config).await?;
        Ok((config, broker.detail(&args.name).await?, counts))
    });
    let parts = parts.await?;
    let (mut first, mut members, mut counts) = (None, Members::default(), None::<Counts>);
    for (broker, (config, detail, more)) in parts.found {
        let (first_broker, first) = first.get_or_insert_with(|| (broker.clone(), config.clone()));
        if *first != config {
            let other = settings(&config);
            output::note(&format!("{broker} has other settings than {first_broker}: {other}"));
        }
        detail.iter().for_each(|detail| members.add(detail));
        counts = counts.into_iter().chain(more).reduce(Counts::plus);
    }
    let (_, config) = first.ok_or_else(|| missing(&args.name))?;
    let work_limit = WorkLimit::of(&config).with_members(&members);
    let described = GroupDescription {
        members: &members.by_id,
        waits: waits(&config),
        attributes: config.attributes.clone(),
        counts,
        group: Group { work_limit, ..Group::from(config) },
    };
    output::print(format, &described, |GroupDescription { group, waits, counts, .. }| {
        let counts = counts.as_ref().map_or_else(
            || "this broker does not count messages\n".to_owned(),
            |it| it.text(&group.name),
        );
        let details = settings::details(&group.attributes);
        format!(
            "group {}: {}\n{counts}{}\nlimit on work: {}\nwaits before a retry: {waits}\n{details}",
            group.name,
            group.settings(),
            members::text(&group.name, &members),
            group.work_limit.text()
        )
    })?;
    parts.outcome
}

fn consume_timeout(text: &str) -> Result<i32, String> {
    crate::quantity::minutes(text, 1..=1_440).map(|minutes| minutes as i32)
}

/// Formats the delay before each retry.
fn waits(config: &SubscriptionGroupConfig) -> String {
    let time = crate::quantity::millis;
    match RetrySchedule::of(config) {
        RetrySchedule::List(next) => next.into_iter().map(time).collect::<Vec<_>>().join(", "),
        RetrySchedule::Formula(formula) if formula.multiplier == 1 => {
            format!("{} each time", time(formula.initial))
        }
        RetrySchedule::Formula(formula) => {
            format!(
                "from {} to {}, times {}",
                time(formula.initial),
                time(formula.max),
                formula.multiplier
            )
        }
    }
}

/// Returns the brokers that have a group. Fails if none has.
pub(super) async fn brokers_with<'a>(
    brokers: &'a [Broker],
    name: &str,
) -> Result<Vec<&'a Broker>, Failure> {
    let mut found = Vec::new();
    for broker in brokers {
        found.extend(broker.group(name).await?.map(|_| broker));
    }
    if found.is_empty() { Err(missing(name)) } else { Ok(found) }
}

fn missing(name: &str) -> Failure {
    Failure::failed(format!("there is no group {name}"))
        .absent()
        .caused_by(Cause::UnknownName(Some(name.to_owned())))
        .hint("waybill group list")
}

impl Broker {
    /// Lists all groups. A lookup by name could create the group as a side effect.
    pub(super) async fn groups(&self) -> Result<Vec<SubscriptionGroupConfig>, Failure> {
        let mut groups = waybill_admin::collect(groups::list, |page| self.ask(page)).await?;
        groups.sort_by(|a: &SubscriptionGroupConfig, b| a.group_name.cmp(&b.group_name));
        Ok(groups)
    }

    /// Returns a group's settings, or `None` if it does not exist.
    async fn group(&self, name: &str) -> Result<Option<SubscriptionGroupConfig>, Failure> {
        let list = |from| groups::list_for(Some(name), from);
        let all: Vec<SubscriptionGroupConfig> =
            waybill_admin::collect(list, |page| self.ask(page)).await?;
        Ok(all.into_iter().find(|group| group.group_name == name))
    }
}

impl From<SubscriptionGroupConfig> for Group {
    fn from(config: SubscriptionGroupConfig) -> Self {
        Self {
            has_default_policy: config.group_retry_policy == Default::default(),
            retry_delays: retry::typed(&config),
            work_limit: WorkLimit::of(&config),
            slots: Slots::of(&config.attributes).to_string(),
            name: config.group_name,
            consume_enabled: config.consume_enable,
            orderly: config.consume_message_orderly,
            retry_max_times: config.retry_max_times,
            consume_timeout_minutes: config.consume_timeout_minute,
            overrides: Overrides::from(GroupOverrides::understood(&config.attributes)),
            retry_policy: match config.group_retry_policy.kind {
                GroupRetryPolicyType::Customized => "customized",
                GroupRetryPolicyType::Exponential => "exponential",
            },
            settings: group_settings::to_spec(&config.attributes),
            attributes: config.attributes,
        }
    }
}

impl Group {
    fn order(&self) -> &'static str {
        if self.orderly { "fifo" } else { "any" }
    }

    /// Summarizes the settings.
    fn settings(&self) -> String {
        let enabled = if self.consume_enabled { "" } else { ", paused" };
        let delays = self.retry_delays.as_ref().map(|delays| format!(" after {delays}"));
        format!(
            "order {}, {}{}, {}{enabled}{}",
            self.order(),
            output::counted(self.retry_max_times, "retry", "retries"),
            delays.unwrap_or_default(),
            self.work_limit.summary(self.consume_timeout_minutes),
            settings::summary(&self.attributes)
        )
    }
}

/// Summarizes a group's settings.
pub(super) fn settings(config: &SubscriptionGroupConfig) -> String {
    Group::from(config.clone()).settings()
}

/// Whether `name` is a system group.
pub(super) fn is_system(name: &str) -> bool {
    name.starts_with(SYSTEM_PREFIX) || SYSTEM_GROUPS.contains(&name)
}
