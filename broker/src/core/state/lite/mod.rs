//! Lite topics: named, ordered streams within a parent topic.
//!
//! - `heads`: the ends of lite topics, and their messages
//! - `readers`: a group's subscriptions, and the names that may have work for each member (pure)
//! - `group`: a group's positions, and the state of one name
//! - `group_state`: its members and open batches, in memory
//!
//! # Rules
//! - All lite topics of a parent share its queue 0, where the store indexes them by name. An idle
//!   lite topic is one row on disk and costs no memory.
//! - A group has at most one batch of each lite topic out. Its leases are rows of the group's
//!   ledger, so acks, renewals, lost clients and dead letters need nothing from here.
//! - A name in a ready queue is only a hint. The rows decide whether it has work.

pub(in crate::core) mod group;
pub(crate) mod group_state;
pub(in crate::core) mod heads;
pub(in crate::core) mod readers;

use waybill_protocol::internal::shell::quote;
use waybill_protocol::lite::parent_of;
use waybill_protocol::topic::MessageType;

use crate::error::BrokerError;
use crate::rows::group::GroupInfo;
use crate::rows::topic::TopicInfo;

/// Returns whether a topic has lite topics.
pub(in crate::core) fn is_parent(topic: &TopicInfo) -> bool {
    MessageType::of(&topic.config.attributes) == MessageType::Lite
}

/// Returns whether a group reads this topic by its lite topics.
pub(in crate::core) fn is_bound(group: &GroupInfo, topic: &str) -> bool {
    parent_of(&group.config.attributes) == Some(topic)
}

/// Rejects a request that treats a lite group's parent as an ordinary topic.
pub(in crate::core) fn check_plain(group: &GroupInfo, topic: &str) -> Result<(), BrokerError> {
    if !is_bound(group, topic) {
        return Ok(());
    }
    Err(BrokerError::InvalidParameter(format!(
        "group {} has one position in each lite topic of {topic}, and none in its queues; use a \
         lite consumer, and an offset option to move a position",
        group.config.group_name
    )))
}

/// Checks that the topic is a parent, and that the group reads its lite topics.
pub(in crate::core) fn check_bound(
    group: &GroupInfo,
    topic: &TopicInfo,
) -> Result<(), BrokerError> {
    let (group_name, name) = (&group.config.group_name, &topic.config.topic_name);
    check_parent(topic)?;
    if is_bound(group, name) {
        return Ok(());
    }
    Err(BrokerError::InvalidParameter(format!(
        "group {group_name} does not read the lite topics of {name}; create one that does \
         (waybill group create GROUP --lite-parent {})",
        quote(name)
    )))
}

pub(in crate::core) fn check_parent(topic: &TopicInfo) -> Result<(), BrokerError> {
    if is_parent(topic) {
        return Ok(());
    }
    Err(BrokerError::InvalidParameter(format!(
        "topic {} has no lite topics; its message type must be LITE",
        topic.config.topic_name
    )))
}

fn malformed() -> BrokerError {
    BrokerError::Internal("a row of a lite topic is malformed or of a newer version".into())
}
