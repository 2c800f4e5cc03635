//! SyncLiteSubscription: changes the set of lite topics that a consumer reads.

use waybill_protocol::grpc::v2::{
    LiteSubscriptionAction, SyncLiteSubscriptionRequest, SyncLiteSubscriptionResponse,
    offset_option::OffsetType,
};
use waybill_protocol::lite::parent_of;
use waybill_protocol::remoting::{LiteAction, LiteStart, LiteSubscription};

use crate::grpc::{errors, metadata::GrpcCaller, validate};
use crate::messaging::{Messaging, Problem, lite};

pub(in crate::grpc) async fn answer(
    context: &Messaging,
    caller: &GrpcCaller,
    request: SyncLiteSubscriptionRequest,
) -> Result<SyncLiteSubscriptionResponse, Problem> {
    let topic = validate::topic(request.topic.as_ref())?;
    let group = validate::group(request.group.as_ref())?;
    let action = match LiteSubscriptionAction::try_from(request.action) {
        Ok(LiteSubscriptionAction::PartialAdd) => LiteAction::PartialAdd,
        Ok(LiteSubscriptionAction::PartialRemove) => LiteAction::PartialRemove,
        Ok(LiteSubscriptionAction::CompleteAdd) => LiteAction::CompleteAdd,
        Ok(LiteSubscriptionAction::CompleteRemove) => LiteAction::CompleteRemove,
        Err(_) => return Err(Problem::NotImplemented("this action on lite subscriptions")),
    };
    let mut names = request.lite_topic_set;
    if action == LiteAction::PartialAdd {
        if caller.python {
            names = join_letters(names);
        }
        names.iter().try_for_each(|name| lite::check_name(name))?;
    }
    let config = context.messages.group_config(group, Some(topic)).await?;
    lite::check_parent((group, topic), parent_of(&config.attributes))?;
    let start = request.offset_option.and_then(|option| option.offset_type);
    let change = LiteSubscription {
        action,
        client_id: caller.client_id.clone(),
        group: group.to_owned(),
        topic: topic.to_owned(),
        lite_topic_set: names,
        offset_option: start.map(|start| match start {
            OffsetType::Policy(policy) => LiteStart::Policy(policy.into()),
            OffsetType::Offset(offset) => LiteStart::Offset(offset),
            OffsetType::TailN(count) => LiteStart::TailN(count),
            OffsetType::Timestamp(time_ms) => LiteStart::Timestamp(time_ms),
        }),
    };
    context.messages.change_lite_subscription(change).await?;
    Ok(SyncLiteSubscriptionResponse { status: Some(errors::ok()) })
}

/// Python 5.1.2 adds one name at a time, and sends each of its letters as a name.
fn join_letters(names: Vec<String>) -> Vec<String> {
    let is_spelled = names.len() > 1 && names.iter().all(|name| name.chars().count() == 1);
    if is_spelled { vec![names.concat()] } else { names }
}

#[cfg(test)]
mod tests {
    use super::join_letters;

    #[test]
    fn only_single_letters_are_joined() {
        let joined = |names: &str| join_letters(names.split(' ').map(str::to_owned).collect());
        assert_eq!(joined("j o b - 1 1"), ["job-11"]);
        assert_eq!(joined("a"), ["a"]);
        assert_eq!(joined("a job"), ["a", "job"]);
        assert!(join_letters(Vec::new()).is_empty());
    }
}
