//! Finds the kind of name that an unfinished command line ends in (pure).

use clap::{Arg, Command};

/// The options with which a list reaches the same server as the line would.
const CONNECTION: [&str; 5] = ["broker", "cluster", "context", "tls", "tls-ca"];

#[derive(Debug, Clone, Copy)]
pub(super) enum NameKind {
    Queue,
    Topic,
    Group,
    Context,
}

/// A command line whose last word is the start of a name.
pub(super) struct Line<'a> {
    pub(super) wanted: NameKind,
    pub(super) start: &'a str,
    /// The part of a list before `start`, with its comma.
    pub(super) earlier_items: &'a str,
    /// Its options of [`CONNECTION`].
    pub(super) connection: Vec<String>,
    pub(super) endpoint: Option<&'a str>,
}

impl<'a> Line<'a> {
    /// Reads the words after the program's name. The last is that at the cursor, and may be empty.
    pub(super) fn read(root: &Command, words: &'a [String]) -> Option<Self> {
        let (last, finished) = words.split_last()?;
        let mut words = finished.iter().map(String::as_str);
        let (mut command, mut path) = (root, Vec::new());
        let (mut connection, mut endpoint, mut open_option) = (Vec::new(), None, None);
        while let Some(word) = words.next() {
            let Some(option) = word.strip_prefix("--") else {
                command = command.find_subcommand(word).unwrap_or(command);
                // A short option, such as `-y`, is no argument.
                if !word.starts_with('-') {
                    path.push(word);
                }
                continue;
            };
            let (name, mut value) = match option.split_once('=') {
                Some((name, value)) => (name, Some(value)),
                None => (option, None),
            };
            // `--` is no option, so the words of a worker's program are left alone.
            if find_option(root, command, name)?.get_action().takes_values() && value.is_none() {
                value = words.next();
                open_option = value.is_none().then_some(name);
            }
            // Bash passes words as they were typed.
            let value = value.map(|value| value.trim_matches(['"', '\'']));
            if name == "endpoint" {
                endpoint = value;
            } else if CONNECTION.contains(&name) {
                connection.push(format!("--{name}"));
                connection.extend(value.map(str::to_owned));
            }
        }
        let (wanted, typed) = if let Some(name) = open_option {
            (kind_of_option(name)?, last.as_str())
        } else if last.starts_with('-') {
            let (name, value) = last.strip_prefix("--")?.split_once('=')?;
            (kind_of_option(name)?, value)
        } else {
            command.get_positionals().next()?;
            (kind_of_argument(&path)?, last.as_str())
        };
        let (earlier_items, start) = typed.split_at(typed.rfind(',').map_or(0, |at| at + 1));
        Some(Self { wanted, start, earlier_items, connection, endpoint })
    }
}

fn find_option<'c>(root: &'c Command, command: &'c Command, name: &str) -> Option<&'c Arg> {
    command.get_arguments().chain(root.get_arguments()).find(|arg| {
        arg.get_long() == Some(name) || arg.get_all_aliases().is_some_and(|it| it.contains(&name))
    })
}

/// `names.fish` lists these options too.
fn kind_of_option(name: &str) -> Option<NameKind> {
    match name {
        "topic" | "topics" | "lite-parent" => Some(NameKind::Topic),
        "queue" => Some(NameKind::Queue),
        "group" => Some(NameKind::Group),
        "context" => Some(NameKind::Context),
        _ => None,
    }
}

/// `path` has the subcommands and arguments so far.
fn kind_of_argument(path: &[&str]) -> Option<NameKind> {
    match path {
        [_, "create"] => None,
        ["queue", _] => Some(NameKind::Queue),
        ["topic", _] => Some(NameKind::Topic),
        ["group", _] => Some(NameKind::Group),
        ["context", _] => Some(NameKind::Context),
        _ => None,
    }
}
