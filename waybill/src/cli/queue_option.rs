//! `--queue NAME`, which stands for `--topic NAME --group NAME` in every command (pure).
//!
//! The option is replaced before clap parses, so no command knows of it, and all that a command
//! requires of its topic and group applies unchanged.

use std::ffi::OsString;
use std::ops::Range;

use clap::error::ErrorKind;
use clap::{Arg, Command};

use crate::names;

const QUEUE: &str = "queue";
const REPLACED: [&str; 2] = ["topic", "group"];
const HELP: &str = "A job queue, instead of --topic and --group";
/// The value of a `--queue` that also takes the number of a message queue.
const NAME_OR_NUMBER: &str = "NAME_OR_ID";

/// Adds the option to the help of every command that takes a topic or a group.
pub(super) fn declare(command: Command) -> Command {
    let command = command.mut_subcommands(declare);
    if REPLACED.into_iter().all(|long| option(&command, long).is_none()) {
        return command;
    }
    if option(&command, QUEUE).is_none() {
        return command.arg(Arg::new(QUEUE).long(QUEUE).value_name("NAME").help(HELP));
    }
    command.mut_args(|arg| {
        if arg.get_long() != Some(QUEUE) {
            return arg;
        }
        let own = arg.get_help().map(ToString::to_string).unwrap_or_default().to_lowercase();
        arg.value_name(NAME_OR_NUMBER).help(format!("{HELP}. A number is a message queue: {own}"))
    })
}

/// Adds a usage line with the option to every command that requires a topic or a group.
pub(super) fn add_usage(command: Command, parents: &str) -> Command {
    let path = format!("{parents}{} ", command.get_name());
    let command = command.mut_subcommands(|below| add_usage(below, &path));
    let required = Vec::from_iter(
        REPLACED
            .into_iter()
            .filter(|long| option(&command, long).is_some_and(Arg::is_required_set)),
    );
    if required.is_empty() {
        return command;
    }
    let usage = command.clone().bin_name(path.trim_end()).render_usage().to_string();
    let usage = usage.trim_start_matches("Usage: ");
    let mut short = usage.to_owned();
    for (long, new) in required.into_iter().zip([" --queue <NAME>", ""]) {
        short = short.replace(&format!(" --{long} <{}>", long.to_uppercase()), new);
    }
    command.override_usage(format!("{short}\n       {usage}"))
}

/// Replaces the option in the arguments, and returns the full name. `root` is from [`declare`].
pub(super) fn expand(
    root: &Command,
    words: Vec<OsString>,
) -> Result<(Vec<OsString>, Option<String>), clap::Error> {
    let (command, given) = scan(root, &words);
    let values = option(command, QUEUE).and_then(Arg::get_value_names).unwrap_or_default();
    let takes_number = values.iter().any(|name| name.as_str() == NAME_OR_NUMBER);
    let mut queues = given
        .iter()
        .filter(|it| it.long == QUEUE && !(takes_number && it.value.parse::<i128>().is_ok()));
    let replaced: Vec<_> =
        REPLACED.into_iter().filter(|it| option(command, it).is_some()).collect();
    let Some(Given { value: name, span, .. }) = queues.next().filter(|_| !replaced.is_empty())
    else {
        return Ok((words, None));
    };
    let error = |kind, text: String| clap::Error::raw(kind, text + "\n");
    let full_name = names::topic(name).map_err(|why| {
        let text = format!("invalid value '{}' for '--queue': {why}", name.escape_debug());
        error(ErrorKind::InvalidValue, text)
    })?;
    if queues.next().is_some() {
        let text = "--queue names one job queue; run the command once for each".to_owned();
        return Err(error(ErrorKind::ArgumentConflict, text));
    }
    if let Some(Given { long, .. }) = given.iter().find(|it| REPLACED.contains(&it.long.as_str())) {
        let text = format!(
            "--queue {name} cannot be combined with --{long}, because it stands for both topic and \
             group; leave out one of the two options"
        );
        return Err(error(ErrorKind::ArgumentConflict, text));
    }
    let with = |longs: &[&str]| {
        let mut words = words.clone();
        words.splice(span.clone(), longs.iter().map(|long| format!("--{long}={name}").into()));
        words
    };
    // A command may accept the optional one only at times, as a send does with `--wait`.
    let mut required = replaced.clone();
    required.retain(|long| option(command, long).is_some_and(Arg::is_required_set));
    let takes_one = (required.len(), replaced.len()) == (1, 2)
        && root.clone().try_get_matches_from(with(&replaced)).is_err();
    Ok((with(if takes_one { &required } else { &replaced }), Some(full_name)))
}

/// An option with its value.
pub(super) struct Given {
    pub(super) long: String,
    value: String,
    /// Its one or two words.
    span: Range<usize>,
}

/// Returns the command that the words name, and its options that have a value.
pub(super) fn scan<'c>(root: &'c Command, words: &[OsString]) -> (&'c Command, Vec<Given>) {
    let words = words.iter().map(|word| word.to_string_lossy()).enumerate().skip(1);
    // The words after `--` belong to a worker's program.
    let mut words = words.take_while(|(_, word)| word != "--").peekable();
    let (mut command, mut given) = (root, Vec::new());
    while let Some((at, word)) = words.next() {
        let Some(long) = word.strip_prefix("--") else {
            command = command.find_subcommand(&*word).unwrap_or(command);
            continue;
        };
        if let Some((long, value)) = long.split_once('=') {
            given.push(Given { long: long.to_owned(), value: value.to_owned(), span: at..at + 1 });
        } else if let Some(arg) = option(command, long).or_else(|| option(root, long))
            && arg.get_action().takes_values()
            && let Some((_, value)) = words.next_if(|(_, it)| it == "-" || !it.starts_with('-'))
        {
            given.push(Given {
                long: long.to_owned(),
                value: value.into_owned(),
                span: at..at + 2,
            });
        }
    }
    (command, given)
}

pub(super) fn option<'c>(command: &'c Command, long: &str) -> Option<&'c Arg> {
    command.get_arguments().find(|arg| arg.get_long() == Some(long))
}
