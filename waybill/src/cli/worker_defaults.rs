//! The options of `waybill work` that a job queue implies, or that its pod supplies (pure).

use std::ffi::OsString;

use clap::Command;

use super::queue_option::scan;

/// Each variable and its option.
const DEFAULTS: [(&str, &str); 2] =
    [("WAYBILL_QUEUE", "queue"), ("WAYBILL_CONCURRENCY", "concurrency")];
/// With `--topic` it is no default, because released workers let their jobs outlive them.
const STOP_ORPHANS: &str = "--stop-orphans";

/// Adds the options that the worker of a job queue lacks.
pub(super) fn add(
    root: &Command,
    mut words: Vec<OsString>,
    variable: impl Fn(&str) -> Option<String>,
) -> Vec<OsString> {
    let (command, given) = scan(root, &words);
    // `waybill help work` takes no options.
    if command.get_name() != "work" || words.get(1).is_some_and(|first| first == "help") {
        return words;
    }
    let is_given = |long: &str| given.iter().any(|it| it.long == long);
    if is_given("topic") || is_given("group") {
        return words;
    }
    let end = words.iter().position(|word| word == "--").unwrap_or(words.len());
    for (name, long) in DEFAULTS {
        if !is_given(long)
            && let Some(value) = variable(name)
        {
            words.insert(end, format!("--{long}={value}").into());
        }
    }
    let has_queue = is_given("queue") || variable("WAYBILL_QUEUE").is_some();
    if has_queue && !words.iter().take(end).any(|word| word == STOP_ORPHANS) {
        words.insert(end, STOP_ORPHANS.into());
    }
    words
}
