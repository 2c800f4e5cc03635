//! The unfinished messages that a copy of the topics does not include.
//!
//! An import that leaves some behind fails, unless `--leave` names their kind.

use waybill_admin::status;

use super::{Args, EntryKind, ImportOutcome, ImportResult};
use crate::broker::Broker;
use crate::output::counted;

/// A kind of message that may stay on the old broker.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum Leftover {
    Delayed,
    Retries,
    DeadLetters,
    SkippedTopics,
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
