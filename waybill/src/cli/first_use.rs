//! Creates the job queue of `--queue` on first use, as the libraries do.
//!
//! The server would otherwise create a plain topic, on which no worker can run jobs.

use clap::parser::ValueSource;

use super::Arguments;
use crate::client::Client;
use crate::failure::{Cause, Failure, Protocol};
use crate::{commands, profile};

/// Does nothing unless the command sends or receives jobs. The profile must have been selected.
pub(crate) async fn open_queue(arguments: &Arguments) -> Result<(), Failure> {
    let Some(queue) = &arguments.queue else { return Ok(()) };
    let command = match leaf(arguments) {
        Some(("send" | "receive" | "work", command)) => command,
        Some(("bench", bench)) => match bench.subcommand() {
            // The other loads go straight to a broker.
            Some((_, load)) if load.ids().any(|id| id == "endpoint") => load,
            _ => return Ok(()),
        },
        _ => return Ok(()),
    };
    let is_given = command.value_source("endpoint") == Some(ValueSource::CommandLine);
    let endpoint = match command.get_one::<String>("endpoint") {
        Some(given) if is_given => given.as_str(),
        _default => profile::endpoint(),
    };
    let opened = Client::connect(endpoint, "queue", 0).await?.open_queue(queue).await;
    opened.map_err(|error| Failure::from(error).expecting(endpoint, Protocol::Grpc))
}

/// Rewords failures for `--queue`. Only commands that create no job queue can miss one.
pub(crate) fn explain(arguments: &Arguments, failure: Failure) -> Failure {
    let Some(queue) = &arguments.queue else { return failure };
    match leaf(arguments) {
        // The usual hint is another type of topic, which a job queue cannot have.
        _ if failure.is(&Cause::TypeConflict) => Failure::failed(failure.message()),
        Some(("send" | "receive" | "work", _)) => failure,
        _ if failure.lacks(queue) => commands::queue::missing(queue),
        Some(("status" | "cancel" | "output", command))
            if failure.is_absence() && command.try_contains_id("key").unwrap_or(false) =>
        {
            failure.hint("--id instead of --key, for a job's id; or waybill queue list")
        }
        // A status is the same for a missing job and a missing topic.
        Some(("status", _)) if failure.is_absence() => {
            failure.hint("waybill queue list, in case the job queue has another name")
        }
        _ => failure,
    }
}

fn leaf(arguments: &Arguments) -> Option<(&str, &clap::ArgMatches)> {
    match arguments.matches.subcommand() {
        Some(("message" | "job", below)) => below.subcommand(),
        other => other,
    }
}
