//! Creates the job queue of `--queue` on first use, as the libraries do.
//!
//! The server would otherwise create a plain topic, which drops jobs that wait for long.

use clap::parser::ValueSource;

use super::Arguments;
use crate::client::Client;
use crate::failure::{Failure, Protocol};
use crate::profile;

/// Does nothing unless the command sends or receives jobs. The profile must have been selected.
pub(crate) async fn open_queue(arguments: &Arguments) -> Result<(), Failure> {
    let leaf = match arguments.matches.subcommand() {
        Some(("message" | "job", below)) => below.subcommand(),
        other => other,
    };
    let (Some(queue), Some(("send" | "receive" | "work", command))) = (&arguments.queue, leaf)
    else {
        return Ok(());
    };
    let is_given = command.value_source("endpoint") == Some(ValueSource::CommandLine);
    let endpoint = match command.get_one::<String>("endpoint") {
        Some(given) if is_given => given.as_str(),
        _default => profile::endpoint(),
    };
    let opened = Client::connect(endpoint, "queue", 0).await?.open_queue(queue).await;
    opened.map_err(|error| Failure::from(error).expecting(endpoint, Protocol::Grpc))
}
