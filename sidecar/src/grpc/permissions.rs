//! The permissions that each request requires. Names include their namespace.

use waybill_protocol::grpc::v2::{self, Resource, settings::PubSub};

use crate::access::{Action, Need, Resource as AccessResource};
use crate::messaging::permissions::in_group;

/// A request that acts on topics or groups.
pub(super) trait RequiredPermissions {
    /// Returns the permissions the caller needs. Blank names need none, as validation rejects them.
    fn required_permissions(&self) -> Vec<Need<'_>>;
}

const PUB: &[Action] = &[Action::Pub];
const SUB: &[Action] = &[Action::Sub];
const EITHER: &[Action] = &[Action::Pub, Action::Sub];

fn name(resource: Option<&Resource>) -> Option<&str> {
    resource.map(|resource| resource.name.as_str()).filter(|name| !name.trim().is_empty())
}

fn topic<'a>(topic: Option<&'a Resource>, any_of: &'static [Action]) -> Option<Need<'a>> {
    name(topic).map(|name| Need { resource: AccessResource::Topic(name), any_of })
}

fn group(group: Option<&Resource>) -> Option<Need<'_>> {
    name(group).map(in_group)
}

macro_rules! needs {
    ($($request:ident: $($about:ident($field:ident $(, $actions:ident)?)),*;)*) => { $(
        impl RequiredPermissions for v2::$request {
            fn required_permissions(&self) -> Vec<Need<'_>> {
                [$($about(self.$field.as_ref() $(, $actions)?)),*].into_iter().flatten().collect()
            }
        }
    )* };
}

needs! {
    QueryRouteRequest: topic(topic, EITHER);
    QueryAssignmentRequest: topic(topic, SUB), group(group);
    AckMessageRequest: topic(topic, SUB), group(group);
    ForwardMessageToDeadLetterQueueRequest: topic(topic, SUB), group(group);
    ChangeInvisibleDurationRequest: topic(topic, SUB), group(group);
    SyncLiteSubscriptionRequest: topic(topic, SUB), group(group);
    EndTransactionRequest: topic(topic, PUB);
    RecallMessageRequest: topic(topic, PUB);
    HeartbeatRequest: group(group);
    NotifyClientTerminationRequest: group(group);
}

impl RequiredPermissions for v2::SendMessageRequest {
    fn required_permissions(&self) -> Vec<Need<'_>> {
        let mut needs: Vec<Need<'_>> = Vec::new();
        // Valid calls have a single topic, so skipping consecutive duplicates is enough.
        for need in self.messages.iter().filter_map(|message| topic(message.topic.as_ref(), PUB)) {
            if needs.last() != Some(&need) {
                needs.push(need);
            }
        }
        needs
    }
}

impl RequiredPermissions for v2::ReceiveMessageRequest {
    fn required_permissions(&self) -> Vec<Need<'_>> {
        let queue = self.message_queue.as_ref();
        let topic = topic(queue.and_then(|queue| queue.topic.as_ref()), SUB);
        [topic, group(self.group.as_ref())].into_iter().flatten().collect()
    }
}

impl RequiredPermissions for v2::Settings {
    fn required_permissions(&self) -> Vec<Need<'_>> {
        match &self.pub_sub {
            Some(PubSub::Publishing(publishing)) => {
                publishing.topics.iter().filter_map(|one| topic(Some(one), PUB)).collect()
            }
            Some(PubSub::Subscription(subscription)) => {
                let topics = subscription
                    .subscriptions
                    .iter()
                    .filter_map(|entry| topic(entry.topic.as_ref(), SUB));
                topics.chain(group(subscription.group.as_ref())).collect()
            }
            None => Vec::new(),
        }
    }
}
