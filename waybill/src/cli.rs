//! The arguments of the program.

pub(crate) mod first_use;
mod kinds;
mod layout;
#[cfg(test)]
mod page;
mod queue_option;
pub(crate) mod wording;
mod worker_defaults;

use std::ffi::OsString;

use clap::CommandFactory;
use clap::error::ErrorKind;

use crate::failure::{EXIT_CODES, Failure};
use crate::output::{self, Format};
use crate::{
    bench, commands, completion, console, names, outbox, profile, shutdown, standalone, top, work,
};

const FIRST_JOB: &str = "\
Run a first job, with each command in its own terminal:
  waybill standalone
  waybill work --queue words --result -- wc -w
  waybill job send --queue words --body 'hello, world' --wait";

/// Run, use and administer a queue for long jobs that speaks RocketMQ
#[derive(Debug, clap::Parser)]
#[command(name = "waybill", version, after_help = EXIT_CODES, arg_required_else_help = true)]
#[command(before_help = FIRST_JOB)]
pub(crate) struct Cli {
    /// How to print the result
    #[arg(long, global = true, value_enum, default_value_t)]
    output: Format,
    // `profile::select` reads these.
    #[command(flatten)]
    _profile: profile::Options,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    /// Run the whole server, with its web console, in this process
    Standalone(standalone::Args),
    /// Create, inspect, pause and delete job queues
    #[command(subcommand, arg_required_else_help = true)]
    Queue(commands::queue::Command),
    /// Send, list, follow, retry and cancel jobs, or report from inside a job
    #[command(subcommand, arg_required_else_help = true)]
    Job(commands::job::Command),
    /// Create, list, pause, run and delete the schedules of a job queue
    #[command(subcommand, arg_required_else_help = true)]
    Schedule(commands::schedule::Command),
    /// Run a worker, which starts a program or calls a web server for each job
    #[command(arg_required_else_help = true)]
    Work(Box<work::Args>),
    /// Send jobs within the transactions of your own PostgreSQL database
    #[command(subcommand, arg_required_else_help = true)]
    Outbox(outbox::Command),
    /// Show the console's overview in the terminal
    Top(top::Args),
    /// Serve the web console for running brokers
    Console(console::Args),
    /// Manage topics
    #[command(subcommand, arg_required_else_help = true)]
    Topic(commands::topic::Command),
    /// Manage consumer groups
    #[command(subcommand, arg_required_else_help = true)]
    Group(commands::group::Command),
    /// Send, receive and find the messages of a topic
    #[command(subcommand, arg_required_else_help = true)]
    Message(commands::message::Command),
    /// List, release and extend the leases on delivered messages
    #[command(subcommand, arg_required_else_help = true)]
    Lease(commands::lease::Command),
    /// Import the topics, consumer groups, users and backlog of a RocketMQ cluster
    #[command(arg_required_else_help = true)]
    Import(commands::import::Args),
    /// Save the addresses, keys and TLS of clusters under names
    #[command(subcommand, arg_required_else_help = true)]
    Context(commands::context::Command),
    /// Back up running brokers to a directory or a bucket, and restore them
    #[command(subcommand, arg_required_else_help = true)]
    Backup(commands::backup::Command),
    /// Check stored data for damage, repair it, or test a bucket or a database
    #[command(subcommand, arg_required_else_help = true)]
    Store(commands::store::Command),
    /// List and move logs in an object store, accept a lost log, or set an announced address
    #[command(subcommand, arg_required_else_help = true)]
    Broker(commands::broker::Command),
    /// Check configuration files without starting a server
    #[command(subcommand, arg_required_else_help = true)]
    Config(commands::config::Command),
    /// Put load on an endpoint and measure it
    #[command(subcommand, arg_required_else_help = true)]
    Bench(bench::Command),
    /// Print a shell's completion script
    #[command(after_help = "\
Examples:
  source <(waybill completion bash)
  waybill completion zsh > \"${fpath[1]}/_waybill\"
  waybill completion fish > ~/.config/fish/completions/waybill.fish

Bash, zsh and fish also complete job queues, topics, groups and contexts, and wait at most a
second for the server.")]
    Completion {
        /// The shell
        shell: clap_complete::Shell,
    },
}

/// Returns all commands, with the options that help and completion show.
pub(crate) fn command() -> clap::Command {
    queue_option::declare(Cli::command())
}

/// The arguments of this process.
pub(crate) struct Arguments {
    /// The words as [`Cli`] reads them.
    pub(crate) words: Vec<OsString>,
    pub(crate) matches: clap::ArgMatches,
    /// The full name of the job queue that `--queue` has named.
    queue: Option<String>,
}

/// Parses the arguments of this process, or exits with help or an error.
pub(crate) fn arguments() -> Arguments {
    let command = command();
    let variable = |name: &str| std::env::var(name).ok().filter(|value| !value.is_empty());
    let words = worker_defaults::add(&command, std::env::args_os().collect(), variable);
    // A console shows all namespaces, and its actions parse the full names on its pages.
    let (subcommand, _options) = queue_option::scan(&command, &words);
    if !matches!(subcommand.get_name(), "standalone" | "console")
        && let Some(namespace) = names::namespace_from(variable)
    {
        names::set_namespace(namespace);
    }
    let expanded = queue_option::expand(&command, words);
    let (words, queue) = expanded.unwrap_or_else(|error| error.exit());
    // Only help and errors pay for the usage lines and the layout.
    let parsed = command.try_get_matches_from(&words).or_else(|_| {
        layout::arrange(queue_option::add_usage(self::command(), "")).try_get_matches_from(&words)
    });
    let matches = parsed.unwrap_or_else(|error| {
        let is_value = error.kind() == ErrorKind::ValueValidation;
        let Some(message) = wording::plain(&error.to_string()).filter(|_| is_value) else {
            error.exit()
        };
        output::note(message.trim_end());
        std::process::exit(error.exit_code())
    });
    Arguments { words, matches, queue }
}

impl Cli {
    /// Runs the subcommand.
    pub(crate) async fn run(self) -> Result<(), Failure> {
        // Servers and workers handle signals themselves, so that they can drain. A backup has a
        // lock, and top restores its terminal; a shell does that after a prompt for a secret.
        if !matches!(
            self.command,
            Command::Standalone(_)
                | Command::Console(_)
                | Command::Top(_)
                | Command::Context(_)
                | Command::Work(_)
                | Command::Outbox(outbox::Command::Relay(_))
                | Command::Backup(commands::backup::Command::Create(_))
        ) {
            shutdown::exit_on_signal();
        }
        match self.command {
            Command::Standalone(args) => args.run(self.output).await,
            Command::Console(args) => args.run(self.output).await,
            Command::Top(args) => args.run(self.output).await,
            Command::Queue(command) => command.run(self.output).await,
            Command::Topic(command) => command.run(self.output).await,
            Command::Group(command) => command.run(self.output).await,
            Command::Import(args) => commands::import::run(args, self.output).await,
            Command::Message(command) => command.run(self.output).await,
            Command::Work(args) => args.run(self.output).await,
            Command::Outbox(command) => command.run(self.output).await,
            Command::Job(command) => command.run(self.output).await,
            Command::Schedule(command) => command.run(self.output).await,
            Command::Lease(command) => command.run(self.output).await,
            Command::Broker(command) => command.run(self.output).await,
            Command::Backup(command) => command.run(self.output).await,
            Command::Store(command) => command.run(self.output).await,
            Command::Config(command) => command.run(self.output),
            Command::Bench(command) => command.run(self.output).await,
            Command::Context(command) => command.run(self.output),
            Command::Completion { shell } => completion::print_script(shell),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arguments_are_well_formed() {
        command().debug_assert();
    }

    #[test]
    fn generated_docs_of_the_command_line() {
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/cli.md");
        let page = page::render(layout::arrange(command()));
        if std::env::var_os("WAYBILL_WRITE_DOCS").is_some() {
            std::fs::write(path, &page).expect("docs/cli.md");
        }
        let written = std::fs::read_to_string(path).unwrap_or_default();
        assert!(written == page, "docs/cli.md is out of date: run `make docs`");
    }
}
