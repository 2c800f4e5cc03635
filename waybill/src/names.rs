//! Names of topics and consumer groups, checked before anything is sent.

use waybill_protocol::names::{
    DLQ_PREFIX, NameError, RETRY_PREFIX, validate_group, validate_topic,
};

/// Validates a topic name. System, retry and dead-letter topics are allowed.
///
/// # Errors
/// The message names the mistake.
pub(crate) fn topic(text: &str) -> Result<String, String> {
    let derived = text.strip_prefix(DLQ_PREFIX).or_else(|| text.strip_prefix(RETRY_PREFIX));
    checked(text, derived.map_or_else(|| validate_topic(text), validate_group), "topic")
}

/// Validates a consumer group name. System groups are allowed.
///
/// # Errors
/// The message names the mistake.
pub(crate) fn group(text: &str) -> Result<String, String> {
    checked(text, validate_group(text), "group")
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
