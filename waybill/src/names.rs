//! The parsers of every name of a job queue, topic or consumer group on a command line.
//!
//! They check a name and put it into the namespace, so a command only ever sees full names.

use std::sync::OnceLock;

use waybill_protocol::internal::job_queue;
use waybill_protocol::job::results;
use waybill_protocol::names::{
    DLQ_PREFIX, NAMESPACE_SEPARATOR, NameError, RETRY_PREFIX, validate_group, validate_namespace,
    validate_topic,
};

static NAMESPACE: OnceLock<String> = OnceLock::new();

/// Returns the namespace that the variables give. As in the libraries, a pod has that of its queue.
pub(crate) fn namespace_from(variable: impl Fn(&str) -> Option<String>) -> Option<String> {
    variable("WAYBILL_NAMESPACE").or_else(|| {
        let queue = variable("WAYBILL_QUEUE")?;
        let (namespace, _name) = queue.split_once(NAMESPACE_SEPARATOR)?;
        if namespace.is_empty() { None } else { Some(namespace.to_owned()) }
    })
}

/// Sets the namespace of this process. It must precede the parsing of the arguments.
pub(crate) fn set_namespace(namespace: String) {
    NAMESPACE.get_or_init(|| namespace);
}

/// Returns the start of the names in the namespace, which is empty without one.
pub(crate) fn namespace_prefix() -> String {
    NAMESPACE.get().map(|name| format!("{name}{NAMESPACE_SEPARATOR}")).unwrap_or_default()
}

/// Returns the full name of a job queue.
///
/// # Errors
/// The message names the mistake.
pub(crate) fn queue(text: &str) -> Result<String, String> {
    let name = full_name(text)?;
    job_queue::check_name(&name).map(|()| name)
}

/// Returns the full name of a topic. System, retry and dead-letter topics are allowed.
///
/// # Errors
/// The message names the mistake.
pub(crate) fn topic(text: &str) -> Result<String, String> {
    if validate_topic(text) == Err(NameError::System) {
        return Ok(text.to_owned());
    }
    let name = full_name(text)?;
    let derived = name.strip_prefix(DLQ_PREFIX).or_else(|| name.strip_prefix(RETRY_PREFIX));
    checked(&name, derived.map_or_else(|| validate_topic(&name), validate_group), "topic")
}

/// Returns the full name of a consumer group. System groups are allowed.
///
/// # Errors
/// The message names the mistake.
pub(crate) fn group(text: &str) -> Result<String, String> {
    if validate_group(text) == Err(NameError::System) {
        return Ok(text.to_owned());
    }
    let name = full_name(text)?;
    checked(&name, validate_group(&name), "group")
}

/// Puts a name into the namespace, unless it has one. The prefix of a group's topic stays in front.
///
/// # Errors
/// The namespace is invalid.
pub(crate) fn full_name(text: &str) -> Result<String, String> {
    let Some(namespace) = NAMESPACE.get() else { return Ok(text.to_owned()) };
    let prefixes = [DLQ_PREFIX, RETRY_PREFIX, results::PREFIX];
    let prefix = prefixes.into_iter().find(|prefix| text.starts_with(prefix)).unwrap_or_default();
    let bare = text.strip_prefix(prefix).unwrap_or(text);
    // A blank name must stay an error.
    if bare.is_empty() || bare.contains(NAMESPACE_SEPARATOR) {
        return Ok(text.to_owned());
    }
    validate_namespace(namespace)
        .map_err(|error| format!("WAYBILL_NAMESPACE is invalid: {error}"))?;
    Ok(format!("{prefix}{namespace}{NAMESPACE_SEPARATOR}{bare}"))
}

fn checked(text: &str, result: Result<(), NameError>, what: &str) -> Result<String, String> {
    match result {
        Ok(()) | Err(NameError::System) => Ok(text.to_owned()),
        Err(error) => {
            Err(format!("{error}; a {what} name may contain letters, digits, -, _, % and |"))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_what_is_wrong_with_a_name() {
        let long = "x".repeat(300);
        for name in [
            "orders",
            "a-b_c%d|e",
            "%DLQ%billing",
            "%RETRY%billing",
            "SCHEDULE_TOPIC_XXXX",
            "rmq_sys_x",
        ] {
            assert_eq!(topic(name).as_deref(), Ok(name));
        }
        assert_eq!(topic(&format!("%RETRY%{}", "x".repeat(120))).map(|name| name.len()), Ok(127));
        for name in ["billing", "CID_RMQ_SYS_x"] {
            assert_eq!(group(name).as_deref(), Ok(name));
        }
        for (name, why) in
            [("", "blank"), ("a b", "' '"), ("ä", "'ä'"), ("a/b", "'/'"), (&long, "300 characters")]
        {
            for check in [topic, group] {
                assert!(
                    check(name)
                        .is_err_and(|result| result.contains(why) && result.contains("letters")),
                    "{name}"
                );
            }
        }
    }
}
