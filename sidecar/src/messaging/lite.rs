//! The checks that only lite topics need.

use waybill_protocol::lite::validate_name;

use super::problem::Problem;

/// Checks that a consumer fits its group, whose parent topic is `parent` if it is a lite group.
///
/// A lite consumer in an ordinary group would take the messages of the other members.
pub(crate) fn check_member(
    is_lite: bool,
    (group, topic): (&str, &str),
    parent: Option<&str>,
) -> Result<(), Problem> {
    match (is_lite, parent) {
        (false, None) => Ok(()),
        (true, Some(_)) => check_parent((group, topic), parent),
        (true, None) => Err(Problem::NoLiteGroup(group.to_owned())),
        (false, Some(_)) => Err(Problem::OnlyLiteConsumers(group.to_owned())),
    }
}

/// Checks that `topic` is the group's parent topic.
pub(crate) fn check_parent(
    (group, topic): (&str, &str),
    parent: Option<&str>,
) -> Result<(), Problem> {
    if parent == Some(topic) {
        return Ok(());
    }
    Err(Problem::OtherParent { group: group.to_owned(), topic: topic.to_owned() })
}

pub(crate) fn check_name(name: &str) -> Result<(), Problem> {
    validate_name(name).map_err(Problem::LiteTopic)
}
