//! The options of commands that destroy data, and the question that a person gets.

use std::io::{IsTerminal, Write, stderr, stdin, stdout};

use tokio::sync::oneshot;
use waybill_ops::text::printable_lines;

use crate::failure::Failure;
use crate::output::Format;
use crate::{profile, terminal};

#[derive(Debug, Clone, Copy, clap::Args)]
pub(crate) struct Consent {
    /// Show what would be lost, and change nothing
    #[arg(long)]
    pub(super) dry_run: bool,
    /// Do not ask for confirmation. The command never asks in a script or with --output json
    #[arg(long, short)]
    yes: bool,
}

impl Consent {
    /// Returns whether [`Consent::ask`] would put its question.
    pub(super) fn asks(self, format: Format) -> bool {
        let is_watched = stdin().is_terminal() && stdout().is_terminal() && stderr().is_terminal();
        is_watched && terminal::is_typed() && !self.dry_run && !self.yes && format != Format::Json
    }

    /// Fails unless the user agrees or is not asked. Returns whether the user was asked.
    pub(super) async fn ask(self, format: Format, question: &str) -> Result<bool, Failure> {
        if !self.asks(format) {
            return Ok(false);
        }
        let question = format!("{question} (at {})", profile::target());
        // Without a visible question, the answer is still no.
        let _closed = write!(stderr(), "{} [y/N] ", printable_lines(&question));
        let (answered, answer) = oneshot::channel();
        // A thread reads, so that the runtime can still act on Ctrl-C.
        std::thread::spawn(move || answered.send(stdin().lines().next().and_then(Result::ok)));
        match answer.await.ok().flatten().unwrap_or_default().trim().to_lowercase().as_str() {
            "y" | "yes" => Ok(true),
            _other => Err(Failure::failed("nothing was changed").hint("answer y, or add --yes")),
        }
    }

    /// Words a result: `deleted`, or `would be deleted`.
    pub(super) fn outcome(self, done: &str) -> String {
        if self.dry_run { format!("would be {done}") } else { done.to_owned() }
    }
}

/// Adds to a failure that `done` of `all` brokers have made the change.
pub(super) fn partly(failure: Failure, done: usize, all: usize) -> Failure {
    match done {
        0 => failure,
        done => failure.after(&format!("done on {done} of {all} brokers, so repeat the command")),
    }
}

/// Words the reach of a change, for appending to its result.
pub(super) fn on_brokers(count: usize) -> String {
    if count > 1 { format!(" on {count} brokers") } else { String::new() }
}
