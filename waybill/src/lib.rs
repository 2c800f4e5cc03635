//! The `waybill` command: a standalone server, broker administration, a client for single messages,
//! a console, and a load generator.

#![forbid(unsafe_code)]

mod address;
mod bench;
mod body;
mod broker;
mod bucket;
mod cli;
mod client;
mod commands;
mod completion;
mod console;
mod credentials;
mod endpoint;
mod failure;
mod lines;
mod monitor;
mod names;
mod outbox;
mod output;
mod profile;
mod protocol_probe;
mod quantity;
mod readable;
mod shutdown;
mod standalone;
mod terminal;
mod timestamp;
mod top;
mod work;

use std::process::ExitCode;

use clap::Parser;

/// Runs the program with the arguments of this process.
pub fn main() -> ExitCode {
    if std::env::args_os().nth(1).is_some_and(|first| first == completion::QUESTION) {
        return completion::answer();
    }
    if let Some(code) = waybill_sidecar::probe::run_if_requested() {
        return code;
    }
    let arguments = cli::arguments();
    let format = arguments.matches.get_one("output").copied().unwrap_or_default();
    match run(arguments) {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => failure.report(format),
    }
}

fn run(arguments: cli::Arguments) -> Result<(), failure::Failure> {
    let runtime = waybill_ops::runtime::build()
        .map_err(|error| failure::Failure::failed(format!("cannot start the runtime: {error}")))?;
    runtime.block_on(async {
        broker::audit::begin(arguments.kind(), &arguments.matches);
        let command = async {
            profile::select(&arguments.matches).await?;
            cli::first_use::open_queue(&arguments).await?;
            // The profile has changed the defaults of the addresses.
            cli::Cli::parse_from(&arguments.words).run().await
        };
        let result = command.await;
        let result = result.map_err(|failure| cli::first_use::explain(&arguments, failure));
        broker::audit::end(result.as_ref().err()).await;
        match result {
            Ok(()) => Ok(()),
            Err(failure) => Err(protocol_probe::explain(failure).await),
        }
    })
}
