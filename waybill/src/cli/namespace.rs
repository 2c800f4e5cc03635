//! Puts the job queue that a command names into the namespace of WAYBILL_NAMESPACE.
//!
//! The name is replaced in the arguments, so every command sees and prints the full name.

use std::ffi::OsString;

use clap::ArgMatches;
use waybill_protocol::names::{NAMESPACE_SEPARATOR, validate_namespace};

use super::Arguments;
use crate::endpoint::Endpoint;
use crate::failure::{Cause, Failure};
use crate::{output, profile};

/// Does nothing for a full name. The profile must have been selected.
pub(crate) async fn apply(arguments: &mut Arguments) -> Result<(), Failure> {
    let Some(namespace) = profile::namespace() else { return Ok(()) };
    let Some(name) = arguments.queue.clone().or_else(|| own_queue(&arguments.matches)) else {
        return Ok(());
    };
    if name.contains(NAMESPACE_SEPARATOR) || arguments.matches.subcommand_name() == Some("bench") {
        return Ok(());
    }
    let full_name = format!("{namespace}{NAMESPACE_SEPARATOR}{name}");
    if keeps_released_meaning(&arguments.matches, &name, &full_name).await {
        let text = format!(
            "warning: this acts on {name} outside the namespace {namespace}; write {full_name} \
             for the job queue inside it"
        );
        output::progress(arguments.matches.get_one("output").copied().unwrap_or_default(), &text);
        return Ok(());
    }
    validate_namespace(namespace)
        .map_err(|error| Failure::usage(format!("WAYBILL_NAMESPACE is invalid: {error}")))?;
    let words = if arguments.queue.is_some() {
        arguments.queue = Some(full_name.clone());
        Some(with_topic_and_group(&arguments.words, &name, &full_name))
    } else {
        with_own_queue(&arguments.words, &name, &full_name)
    };
    let too_long = || Failure::usage(format!("{full_name} is too long for a job queue"));
    arguments.words = words.ok_or_else(too_long)?;
    arguments.matches =
        super::command().try_get_matches_from(&arguments.words).map_err(|_invalid| too_long())?;
    Ok(())
}

/// Released commands ignored the variable, so a script may mean a queue outside the namespace,
/// even one that it has yet to create.
async fn keeps_released_meaning(matches: &ArgMatches, name: &str, full_name: &str) -> bool {
    // No released command has managed a queue this way.
    if Endpoint::chosen().is_some() {
        return false;
    }
    let verb = matches.subcommand_matches("queue").and_then(ArgMatches::subcommand_name);
    if matches!(verb, Some("create" | "delete")) {
        return true;
    }
    let endpoint = Endpoint(profile::sidecar());
    match endpoint.find_topic(name).await {
        Ok(_found) => true,
        Err(failure) if failure.is(&Cause::Forbidden) => false,
        // An outage hides only the queues that no responding broker has.
        Err(_absent) => endpoint.find_topic(full_name).await.is_err(),
    }
}

/// Returns the job queue of a command that has its own argument for one.
fn own_queue(matches: &ArgMatches) -> Option<String> {
    let (noun, below) = matches.subcommand()?;
    let (verb, options) = below.subcommand()?;
    let id = match (noun, verb) {
        ("queue", _) => "name",
        ("schedule", _) | ("job", "join") => "queue",
        _ => return None,
    };
    options.try_get_one::<String>(id).ok()?.cloned()
}

/// Replaces the two options that `--queue` has become.
fn with_topic_and_group(words: &[OsString], name: &str, full_name: &str) -> Vec<OsString> {
    let mut words = words.to_vec();
    for word in words.iter_mut().take_while(|word| *word != "--") {
        for option in ["--topic", "--group"] {
            if *word == *format!("{option}={name}") {
                *word = format!("{option}={full_name}").into();
            }
        }
    }
    words
}

/// Other words can equal the name, such as that of a schedule. So the parser finds the right one.
fn with_own_queue(words: &[OsString], name: &str, full_name: &str) -> Option<Vec<OsString>> {
    for (index, word) in words.iter().enumerate() {
        let Some(start @ ("" | "--queue=")) =
            word.to_str().and_then(|word| word.strip_suffix(name))
        else {
            continue;
        };
        let mut changed = words.to_vec();
        changed.splice(index..=index, [format!("{start}{full_name}").into()]);
        let matches = super::command().try_get_matches_from(&changed).ok();
        if matches.and_then(|matches| own_queue(&matches)).as_deref() == Some(full_name) {
            return Some(changed);
        }
    }
    None
}
