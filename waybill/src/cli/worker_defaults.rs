//! The options of `waybill work` that its pod supplies (pure).

use std::ffi::OsString;

use clap::Command;

use super::queue_option::scan;

/// Adds the options that a worker lacks and a variable gives.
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
    let has_source = ["queue", "topic", "group"].into_iter().any(is_given);
    let end = words.iter().position(|word| word == "--").unwrap_or(words.len());
    if !has_source && let Some(queue) = variable("WAYBILL_QUEUE") {
        words.insert(end, format!("--queue={queue}").into());
    }
    if !is_given("concurrency")
        && let Some(number) = variable("WAYBILL_CONCURRENCY")
    {
        words.insert(end, format!("--concurrency={number}").into());
    }
    words
}
