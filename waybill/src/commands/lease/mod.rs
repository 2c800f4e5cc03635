//! `waybill lease`: lists and changes leases. Only Waybill's brokers support it.

mod change;
mod list;
pub(crate) mod table;

use std::time::Duration;

use clap::ArgGroup;
use clap::builder::NonEmptyStringValueParser;

use crate::broker::{Address, Broker};
use crate::failure::Failure;
use crate::names;
use crate::output::Format;
use crate::quantity;

/// Minimum for `lease extend --for`.
const FROM_NOW_MIN: Duration = Duration::from_secs(1);

#[derive(Debug, clap::Subcommand)]
pub(crate) enum Command {
    /// List the messages that consumers have received and not acknowledged yet
    #[command(after_help = "\
Examples:
  waybill lease list
  waybill lease list --group billing --topic orders
  waybill lease list --client pod-1@7@0@x --output json

WHY shows what set the current deadline:
  as received      the lease was never changed
  consume timeout  the same, and the lease lasts for the group's consume timeout
  renewed          a sidecar renewed it, because the client is still working
  by client        the client released it for a retry
  extended         a simple consumer extended it
  returned         the client left, or never got the message
  client gone      no sidecar's heartbeat listed the client
  by operator      `waybill lease` changed it
  changed          a proxy that gives no reason, such as Apache's, changed it

CHANGES counts all changes, RENEWALS only those made by a sidecar's renewal. ENDS IN shows `over`
for an expired lease whose message has not been redelivered yet. HEARD is the time since a
sidecar's heartbeat last listed the client, or - if the broker expects no heartbeat. Once that
time exceeds clientGoneAfter, the broker releases the client's renewed leases.

The second table shows each group's settings for new leases. Where a group has none, the
sidecar's configuration applies (see its /config).")]
    List(ListArgs),
    /// End leases now, so that their messages are redelivered
    #[command(after_help = "\
The delivery counts as an attempt. The holder can still acknowledge the message until it is
redelivered.

Examples:
  waybill lease release --client pod-1@7@0@x --dry-run
  waybill lease release --group billing --topic orders
  waybill lease release --group billing --topic orders --queue 3 --offset 1742")]
    Release(ChangeArgs),
    /// Extend leases, giving consumers more time
    #[command(after_help = "\
A sidecar that renews the lease keeps doing so, which may shorten the extension.

Examples:
  waybill lease extend --group billing --by 10m
  waybill lease extend --client pod-1@7@0@x --for 1h --dry-run")]
    Extend(ExtendArgs),
}

/// Selects leases. Empty values are rejected: the broker would match everything, and `--group "$G"`
/// with an unset `G` is an easy mistake.
#[derive(Debug, Clone, Default, clap::Args)]
pub(crate) struct Filters {
    /// Only leases of this consumer group
    #[arg(long, value_parser = names::group)]
    group: Option<String>,
    /// Only leases in this topic
    #[arg(long, value_parser = names::topic)]
    topic: Option<String>,
    /// Only leases of the client with this id
    #[arg(long, value_name = "CLIENT_ID", value_parser = NonEmptyStringValueParser::new())]
    client: Option<String>,
    /// Only leases in this queue
    #[arg(long, value_name = "QUEUE_ID")]
    queue: Option<u32>,
    /// Only the message at this offset
    #[arg(long, requires = "queue")]
    offset: Option<u64>,
}

#[derive(Debug, clap::Args)]
pub(crate) struct ListArgs {
    #[command(flatten)]
    address: Address,
    #[command(flatten)]
    filters: Filters,
}

#[derive(Debug, clap::Args)]
#[command(group = ArgGroup::new("which").args(["group", "topic", "client", "all"]).required(true).multiple(true))]
pub(crate) struct ChangeArgs {
    #[command(flatten)]
    address: Address,
    #[command(flatten)]
    filters: Filters,
    /// Every lease
    #[arg(long, conflicts_with_all = ["group", "topic", "client"])]
    all: bool,
    /// Count the matching leases without changing them
    #[arg(long)]
    dry_run: bool,
}

#[derive(Debug, clap::Args)]
#[command(group = ArgGroup::new("how_long").args(["by", "from_now"]).required(true))]
pub(crate) struct ExtendArgs {
    #[command(flatten)]
    change: ChangeArgs,
    /// Postpone each deadline by this much: 500ms, 30s, 5m, 2h
    #[arg(long, value_name = "DURATION", value_parser = quantity::duration)]
    by: Option<Duration>,
    /// Set each deadline this far from now, 1s or more
    #[arg(long = "for", id = "from_now", value_name = "DURATION", value_parser = from_now)]
    from_now: Option<Duration>,
}

impl Command {
    pub(crate) async fn run(self, format: Format) -> Result<(), Failure> {
        match self {
            Self::List(args) => list(args, format).await,
            Self::Release(args) => change::run(args, change::LeaseChange::Release, format).await,
            Self::Extend(args) => {
                let requested = args.requested();
                change::run(args.change, requested, format).await
            }
        }
    }
}

impl ChangeArgs {
    /// Releases the leases without printing, and returns the report.
    pub(crate) async fn release(&self, broker: &Broker) -> Result<String, Failure> {
        change::report(broker, self, change::LeaseChange::Release).await
    }
}

impl ExtendArgs {
    /// Extends the leases without printing, and returns the report.
    pub(crate) async fn apply(&self, broker: &Broker) -> Result<String, Failure> {
        change::report(broker, &self.change, self.requested()).await
    }

    fn requested(&self) -> change::LeaseChange {
        match (self.by, self.from_now) {
            (Some(by), _) => change::LeaseChange::ExtendBy(millis(by)),
            (None, from_now) => change::LeaseChange::ExpireIn(millis(from_now.unwrap_or_default())),
        }
    }
}

/// Rejects durations so short that they would end the leases.
fn from_now(text: &str) -> Result<Duration, String> {
    let duration = quantity::duration(text)?;
    if duration < FROM_NOW_MIN {
        return Err("the minimum is 1s; `waybill lease release` ends leases at once".to_owned());
    }
    Ok(duration)
}

/// Saturates on overflow; the broker rejects such a value.
fn millis(duration: Duration) -> i64 {
    i64::try_from(duration.as_millis()).unwrap_or(i64::MAX)
}

async fn list(args: ListArgs, format: Format) -> Result<(), Failure> {
    let listed = args.address.each(async |broker| broker.leases(&args.filters, None).await);
    listed.await?.print(format, &["truncated"], table::table)
}
