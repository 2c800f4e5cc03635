//! Decides which entries can be imported, and with which settings. Pure.

use std::collections::BTreeMap;

use waybill_protocol::internal::imported::IMPORTED;
use waybill_protocol::names::{
    DLQ_PREFIX, is_system_group, is_system_topic, validate_group, validate_topic,
};
use waybill_protocol::remoting::{SubscriptionGroupConfig, TopicConfig};
use waybill_protocol::topic::{MESSAGE_TYPE, MessageType, UNSPECIFIED, perm};

use super::access::{self, User};
use super::source::{Positions, SourceData};
use super::{EntryKind, ImportOutcome, ImportResult, topic};

/// Maximum queues per topic.
const QUEUES_MAX: i32 = 1024;
/// Maximum retries per message, which older brokers accept too.
const RETRIES_MAX: i32 = 10_000;
/// Attributes that describe how every Waybill topic behaves.
const DEFAULT_ATTRIBUTES: [(&str, &str); 2] =
    [("queue.type", "SimpleCQ"), ("cleanup.policy", "DELETE")];

/// The entries to import, each with remarks on how it differs from the source.
pub(super) struct Plan {
    pub(super) topics: Vec<(TopicConfig, Vec<String>)>,
    pub(super) groups: Vec<(SubscriptionGroupConfig, Vec<String>)>,
    pub(super) users: Vec<(User, Vec<String>)>,
    pub(super) positions: Positions,
    pub(super) left_out: Vec<ImportOutcome>,
    /// The topics among those that applications may have used.
    pub(super) skipped_topics: Vec<String>,
    /// The groups among those that applications may have used.
    pub(super) skipped_groups: Vec<String>,
}

impl Plan {
    /// `untyped` is the message type for topics that have none.
    pub(super) fn new(found: SourceData, untyped: MessageType) -> Self {
        let mut plan = Self {
            topics: Vec::new(),
            groups: Vec::new(),
            users: Vec::new(),
            positions: found.positions,
            left_out: Vec::new(),
            skipped_topics: Vec::new(),
            skipped_groups: Vec::new(),
        };
        for (name, config) in found.topics {
            match convert_topic(&name, config, untyped) {
                Ok(topic) => plan.topics.push(topic),
                Err(reason) => {
                    plan.leave_out(EntryKind::Topic, &name, reason);
                    let is_system = topic::is_system(&name) || is_system_topic(&name);
                    if !is_system && !name.starts_with(DLQ_PREFIX) {
                        plan.skipped_topics.push(name);
                    }
                }
            }
        }
        for (name, config) in found.groups {
            match convert_group(&name, config) {
                Ok(group) => plan.groups.push(group),
                Err(reason) => {
                    plan.leave_out(EntryKind::Group, &name, reason);
                    if !super::super::group::is_system(&name) && !is_system_group(&name) {
                        plan.skipped_groups.push(name);
                    }
                }
            }
        }
        for acl in found.access {
            let (users, left_out) = access::users(acl);
            plan.users.extend(users);
            left_out
                .into_iter()
                .for_each(|(name, reason)| plan.leave_out(EntryKind::User, &name, reason));
        }
        plan
    }

    fn leave_out(&mut self, kind: EntryKind, name: &str, reason: String) {
        self.left_out.push(ImportOutcome::new(kind, name, ImportResult::LeftOut, vec![reason]));
    }
}

fn convert_topic(
    name: &str,
    mut config: TopicConfig,
    untyped: MessageType,
) -> Result<(TopicConfig, Vec<String>), String> {
    // The lowest permission bit marks the topics named after the broker and its cluster.
    if config.perm & perm::INHERIT != 0 && !topic::is_system(name) {
        return Err(
            "an odd perm marks the topic of a broker or cluster; if it is yours, set perm to 6"
                .to_owned(),
        );
    }
    if name.starts_with(DLQ_PREFIX) {
        return Err("--from creates it if its group has dead letters".to_owned());
    }
    if topic::is_system(name) {
        return Err("brokers create it themselves".to_owned());
    }
    validate_topic(name).map_err(|error| error.to_string())?;
    let mut remarks = Vec::new();
    let message_type = match config.attributes.get(MESSAGE_TYPE).map(String::as_str) {
        None | Some(UNSPECIFIED) => untyped,
        Some(name) => MessageType::supported(name)
            .ok_or_else(|| format!("topics of type {name} are not supported"))?,
    };
    if config.order && ![MessageType::Fifo, MessageType::Mixed].contains(&message_type) {
        remarks.push(format!(
            "it has order=true, but type {message_type} rejects FIFO messages; change its type"
        ));
    }
    let (read, write) = (config.read_queue_nums, config.write_queue_nums);
    if read.max(write) > QUEUES_MAX {
        return Err(format!("it has {} queues, {QUEUES_MAX} are allowed", read.max(write)));
    }
    // Zero read or write queues are expressed as a missing permission.
    let perm = config.perm
        & (if read > 0 { perm::READ } else { 0 } | if write > 0 { perm::WRITE } else { 0 });
    let queues = |number: i32, other: i32| if number > 0 { number } else { other.max(1) };
    let mut attributes = BTreeMap::from([message_type.attribute()]);
    attributes.extend(config.attributes.remove_entry(IMPORTED));
    let dropped = config.attributes.iter().filter(|(key, value)| {
        *key != MESSAGE_TYPE && !DEFAULT_ATTRIBUTES.contains(&(key.as_str(), value.as_str()))
    });
    remarks.extend(dropped.map(|(key, value)| format!("without its attribute {key}={value}")));
    let topic = TopicConfig {
        topic_name: name.to_owned(),
        read_queue_nums: queues(read, write),
        write_queue_nums: queues(write, read),
        perm,
        attributes,
        ..TopicConfig::default()
    };
    Ok((topic, remarks))
}

fn convert_group(
    name: &str,
    mut config: SubscriptionGroupConfig,
) -> Result<(SubscriptionGroupConfig, Vec<String>), String> {
    if super::super::group::is_system(name) {
        return Err("brokers create it themselves".to_owned());
    }
    validate_group(name).map_err(|error| error.to_string())?;
    let mut remarks = Vec::new();
    if !(0..=RETRIES_MAX).contains(&config.retry_max_times) {
        let without_end = config.retry_max_times < 0;
        remarks.push(format!(
            "{RETRIES_MAX} retries instead of {}",
            if without_end { "no limit" } else { "more" }
        ));
        config.retry_max_times = RETRIES_MAX;
    }
    name.clone_into(&mut config.group_name);
    Ok((config, remarks))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn topic(perm: i32, read: i32, write: i32) -> TopicConfig {
        TopicConfig {
            perm,
            read_queue_nums: read,
            write_queue_nums: write,
            ..TopicConfig::default()
        }
    }

    #[test]
    fn topics_are_brought_as_far_as_they_can_be() {
        for (given, wanted) in [
            ((6, 8, 4), (6, 8, 4)),
            ((4, 2, 0), (4, 2, 2)),
            ((6, 2, 0), (4, 2, 2)),
            ((2, 4, 4), (2, 4, 4)),
            ((6, 0, 3), (2, 3, 3)),
        ] {
            let (here, remarks) =
                convert_topic("t", topic(given.0, given.1, given.2), MessageType::Normal)
                    .expect("it can be brought");
            assert_eq!(
                (here.perm, here.read_queue_nums, here.write_queue_nums),
                wanted,
                "{given:?}"
            );
            assert!(remarks.is_empty());
        }
        let with = |key: &str, value: &str| {
            let attributes = BTreeMap::from([(key.to_owned(), value.to_owned())]);
            convert_topic("t", TopicConfig { attributes, ..topic(6, 1, 1) }, MessageType::Mixed)
        };
        assert!(
            with(MESSAGE_TYPE, "FIFO")
                .is_ok_and(|(topic, _)| topic.attributes[MESSAGE_TYPE] == "FIFO")
        );
        assert!(with("x", "y").is_ok_and(|(topic, said)| topic.attributes[MESSAGE_TYPE]
            == "MIXED"
            && said.len() == 1));
        assert!(with(MESSAGE_TYPE, "OTHER").is_err_and(|reason| reason.contains("OTHER")));
    }

    #[test]
    fn system_entries_are_skipped() {
        for name in
            ["%RETRY%g", "%DLQ%g", "TBW102", "SCHEDULE_TOPIC_XXXX", "rmq_sys_x", "c_REPLY_TOPIC"]
        {
            assert!(convert_topic(name, topic(6, 1, 1), MessageType::Normal).is_err(), "{name}");
        }
        assert!(
            convert_topic("DefaultCluster", topic(7, 16, 16), MessageType::Normal).is_err(),
            "named like the cluster"
        );
        assert!(convert_group("TOOLS_CONSUMER", SubscriptionGroupConfig::default()).is_err());
        assert!(convert_topic("t", topic(6, 1, 1025), MessageType::Normal).is_err());
    }

    #[test]
    fn a_group_without_a_limit_gets_the_highest() {
        let config =
            SubscriptionGroupConfig { retry_max_times: -1, ..SubscriptionGroupConfig::default() };
        let (group, remarks) = convert_group("g", config).expect("it can be brought");
        assert_eq!(
            (group.group_name.as_str(), group.retry_max_times, remarks.len()),
            ("g", 10_000, 1)
        );
    }
}
