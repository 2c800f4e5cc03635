//! Topic attributes. Changes are comma-separated: `+key=value` sets and `-key` removes.

use std::collections::{BTreeMap, BTreeSet};

use waybill_protocol::deduplication::{self, Deduplication};
use waybill_protocol::group_settings::Setting;
use waybill_protocol::internal::imported::IMPORTED;
use waybill_protocol::internal::{job_queue, unfinished};
use waybill_protocol::lite::{EXPIRATION, EXPIRATION_MINUTES_MAX, expiration_minutes};
use waybill_protocol::remoting::TopicConfig;
use waybill_protocol::topic::{
    self, DEFAULT_PRIORITY, KEEP_UNFINISHED, MESSAGE_TYPE, MessageType, RESERVE_HOURS_MAX,
    RESERVE_TIME, UNSPECIFIED,
};

use crate::error::BrokerError;

/// Returns a topic's message type, which defaults to NORMAL.
pub fn message_type(config: &TopicConfig) -> &str {
    topic::declared_type(&config.attributes)
}

/// Returns a topic's own retention time in hours, if it has one.
pub fn reserved_hours(config: &TopicConfig) -> Option<i64> {
    topic::retention_hours(&config.attributes)
}

/// Applies the changes in `text` to the `old` attributes, which are `None` for a new topic.
///
/// # Errors
/// The text is malformed, names a key twice, or removes a key from a new topic.
pub fn apply_attributes(
    old: Option<&BTreeMap<String, String>>,
    text: &str,
) -> Result<BTreeMap<String, String>, BrokerError> {
    let mut attributes = old.cloned().unwrap_or_default();
    let mut seen = BTreeSet::new();
    for change in text.split(',').map(str::trim).filter(|change| !change.is_empty()) {
        let refuse =
            |why: &str| BrokerError::InvalidParameter(format!("attribute {change:?} {why}"));
        let (key, value) = match change.split_at_checked(1) {
            Some(("+", setting)) => {
                let (key, value) = setting
                    .split_once('=')
                    .ok_or_else(|| refuse("has no value, expected +key=value"))?;
                (key.trim(), Some(value.trim()))
            }
            Some(("-", key)) if old.is_some() => (key.trim(), None),
            Some(("-", _)) => {
                return Err(refuse("cannot be removed from a topic that does not exist yet"));
            }
            _ => return Err(refuse("is neither +key=value nor -key")),
        };
        if !seen.insert(key) {
            return Err(refuse("is named twice"));
        }
        match value {
            Some(value) => attributes.insert(key.to_owned(), value.to_owned()),
            None => attributes.remove(key),
        };
    }
    Ok(attributes)
}

/// Checks that every attribute is known and has a valid value.
pub(in crate::core) fn check(attributes: &BTreeMap<String, String>) -> Result<(), BrokerError> {
    Deduplication::check(attributes).map_err(BrokerError::InvalidParameter)?;
    let types = MessageType::SUPPORTED.iter().map(|kind| kind.as_str());
    let types: Vec<_> = [UNSPECIFIED].into_iter().chain(types).collect();
    let has_hours = topic::retention_hours(attributes).is_some_and(|it| it <= RESERVE_HOURS_MAX);
    if expiration_minutes(attributes).is_some() && MessageType::of(attributes) != MessageType::Lite
    {
        return Err(BrokerError::InvalidParameter(format!(
            "{EXPIRATION} has no effect unless the topic has the type LITE"
        )));
    }
    if deduplication::is_unique(attributes) && MessageType::of(attributes) == MessageType::Lite {
        return Err(BrokerError::InvalidParameter(format!(
            "{} is not available for the type LITE, whose lite topics may never have a reader",
            deduplication::UNFINISHED
        )));
    }
    if attributes.contains_key(DEFAULT_PRIORITY)
        && MessageType::of(attributes) != MessageType::Priority
    {
        return Err(BrokerError::InvalidParameter(format!(
            "{DEFAULT_PRIORITY} has no effect unless the topic has the type PRIORITY"
        )));
    }
    for (key, value) in attributes {
        if let Some(bound) = unfinished::find(key) {
            check_bound(bound, value, attributes).map_err(BrokerError::InvalidParameter)?;
            continue;
        }
        let allowed: &[&str] = match key.as_str() {
            RESERVE_TIME if has_hours => continue,
            EXPIRATION
                if value
                    .parse()
                    .is_ok_and(|it: i64| (-1..=EXPIRATION_MINUTES_MAX).contains(&it)) =>
            {
                continue;
            }
            EXPIRATION => &["-1", "1 to 43200 (minutes)"],
            MESSAGE_TYPE => &types,
            job_queue::MARK | IMPORTED => &["true"],
            KEEP_UNFINISHED | deduplication::UNFINISHED => &["true", "false"],
            DEFAULT_PRIORITY if topic::default_priority(attributes).is_some() => continue,
            DEFAULT_PRIORITY => &["a number from 0"],
            // Apache's consumers see no difference: their clients unpack the batches.
            "queue.type" => &["SimpleCQ", "BatchCQ"],
            deduplication::WINDOW | deduplication::BY => continue,
            "cleanup.policy" => &["DELETE"],
            RESERVE_TIME => &["-1", "1 to 876000 (hours)"],
            other => {
                return Err(BrokerError::InvalidParameter(format!(
                    "attribute {other:?} is not known"
                )));
            }
        };
        if !allowed.contains(&value.as_str()) {
            return Err(BrokerError::InvalidParameter(format!(
                "{key} is {value:?}, expected {}",
                allowed.join(", ")
            )));
        }
    }
    Ok(())
}

fn check_bound(bound: &Setting, value: &str, all: &BTreeMap<String, String>) -> Result<(), String> {
    let Setting { key, option, .. } = bound;
    if job_queue::is_queue_topic(all) {
        Err(format!("this topic is a job queue; set {key} with waybill queue update --{option}"))
    } else if MessageType::of(all) == MessageType::Lite {
        Err(format!(
            "{key} is not available for the type LITE, whose lite topics may never have a reader"
        ))
    } else {
        bound.check(value).map_err(|error| error.to_string())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn map(pairs: &[(&str, &str)]) -> BTreeMap<String, String> {
        pairs.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect()
    }

    #[test]
    fn attributes_are_set_and_removed() {
        let created = apply_attributes(None, "+message.type=FIFO, +queue.type = SimpleCQ,,")
            .expect("understood");
        assert_eq!(created, map(&[("message.type", "FIFO"), ("queue.type", "SimpleCQ")]));
        let changed =
            apply_attributes(Some(&created), "-queue.type,+message.type=DELAY, -reserve.time")
                .expect("understood");
        assert_eq!(changed, map(&[("message.type", "DELAY")]));
        assert_eq!(apply_attributes(Some(&changed), " ").expect("nothing to do"), changed);
    }

    #[test]
    fn nonsense_is_refused_by_name() {
        for text in ["message.type=FIFO", "+message.type", "é", "+", "-message.type"] {
            let error = apply_attributes(None, text).expect_err("refused");
            assert!(error.to_string().contains(&format!("{text:?}")), "{error}");
        }
        let twice = apply_attributes(Some(&map(&[])), "+a=1,-a").expect_err("refused");
        assert!(twice.to_string().contains("\"-a\" is named twice"), "{twice}");
    }

    #[test]
    fn only_known_attributes_with_possible_values() {
        for kind in ["UNSPECIFIED", "NORMAL", "FIFO", "DELAY", "TRANSACTION", "MIXED"] {
            check(&map(&[(MESSAGE_TYPE, kind)])).expect("a message type");
        }
        check(&map(&[
            ("queue.type", "SimpleCQ"),
            ("cleanup.policy", "DELETE"),
            ("reserve.time", "-1"),
        ]))
        .expect("the defaults");
        check(&map(&[("reserve.time", "72")])).expect("hours");
        for (key, value) in [
            (MESSAGE_TYPE, "SOMETIMES"),
            (MESSAGE_TYPE, "fifo"),
            (MESSAGE_TYPE, ""),
            ("queue.type", "RocksDBCQ"),
            ("cleanup.policy", "COMPACTION"),
            ("reserve.time", "0"),
            ("reserve.time", "876001"),
            ("reserve.time", "3d"),
            ("colour", "red"),
            ("", "x"),
        ] {
            let error = check(&map(&[(key, value)])).expect_err("refused");
            assert!(error.to_string().contains(key), "{error}");
        }
    }

    #[test]
    fn a_topic_without_a_message_type_is_normal() {
        let mut config = TopicConfig::default();
        assert_eq!(message_type(&config), "NORMAL");
        config.attributes = map(&[(MESSAGE_TYPE, "FIFO")]);
        assert_eq!(message_type(&config), "FIFO");
    }
}
