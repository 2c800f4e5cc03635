//! The unfinished messages that a copy of the topics does not include.
//!
//! An import that leaves some behind fails, unless `--leave` names their kind.

use waybill_admin::{drain, offsets, status};
use waybill_ops::access::remoting::HALF_TOPIC;

use super::backlog::table;
use super::{Args, EntryKind, ImportOutcome, ImportResult};
use crate::broker::Broker;
use crate::failure::Failure;
use crate::output::counted;

/// The group with which Apache's broker goes through its transactions.
const CHECKING_GROUP: &str = "CID_RMQ_SYS_TRANS";

/// A kind of message that may stay on the old broker.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum Leftover {
    Delayed,
    Retries,
    DeadLetters,
    SkippedTopics,
    SkippedGroups,
    Transactions,
}

impl Leftover {
    /// Reports that such messages stay behind. `reason` says which, and how to bring them along.
    pub(super) fn outcome(self, args: &Args, name: &str, reason: String) -> ImportOutcome {
        if args.leave.contains(&self) {
            return ImportOutcome::new(
                EntryKind::Messages,
                name,
                ImportResult::LeftOut,
                vec![reason],
            );
        }
        let word = match self {
            Self::Delayed => "delayed",
            Self::Retries => "retries",
            Self::DeadLetters => "dead-letters",
            Self::SkippedTopics => "skipped-topics",
            Self::SkippedGroups => "skipped-groups",
            Self::Transactions => "transactions",
        };
        let remarks = vec![reason, format!("--leave {word} accepts their loss")];
        ImportOutcome::new(EntryKind::Messages, name, ImportResult::Failed, remarks)
    }
}

/// Reports the messages that are in no queue yet.
///
/// A copy would become due on both brokers, and the next import would bring the original too.
pub(super) async fn delayed(source: &Broker, args: &Args) -> Option<ImportOutcome> {
    let address = &source.address;
    let reason = match source.ask(status::get()).await.map(|status| status.delayed()) {
        Ok(0) => return None,
        Ok(count) => format!(
            "{address} still has {}; keep that broker until all are due, and import again",
            counted(count, "delayed message or retry", "delayed messages or retries")
        ),
        Err(error) => format!("cannot count the delayed messages: {}", error.message()),
    };
    Some(Leftover::Delayed.outcome(args, "delayed", reason))
}

/// Reports the messages that their producers may still commit.
pub(super) async fn transactions(source: &Broker, args: &Args) -> Option<ImportOutcome> {
    let address = &source.address;
    let reason = match count_transactions(source).await {
        Ok(0) => return None,
        Ok(count) => format!(
            "{address} still has {}; keep that broker until it has settled all, and import again",
            counted(count, "open transaction", "open transactions")
        ),
        Err(error) => format!("cannot count the open transactions: {}", error.message()),
    };
    Some(Leftover::Transactions.outcome(args, "transactions", reason))
}

/// At Apache, a decided transaction still counts until the broker's next check.
async fn count_transactions(source: &Broker) -> Result<u64, Failure> {
    if source.is_waybill().await? {
        return Ok(source.ask(drain::report(false)).await?.half);
    }
    let rows = table(source, offsets::of_group(CHECKING_GROUP, Some(HALF_TOPIC))).await?;
    let lags = rows.iter().map(|(_, row)| row.broker_offset.saturating_sub(row.consumer_offset));
    Ok(lags.map(|lag| u64::try_from(lag).unwrap_or(0)).fold(0, u64::saturating_add))
}
