//! Finds the topics and groups in a request and prefixes them with their namespace.

use waybill_protocol::{
    grpc::v2::{self, Resource, settings::PubSub},
    names::validate_namespace,
};

use crate::grpc::namespace;
use crate::messaging::{Messaging, Problem, ResourceKind};

/// Rewrites the names in a request to those that brokers use. `namespace` is that of the call.
pub(super) async fn resolve(
    request: &mut impl ResourceNames,
    namespace: &str,
    context: &Messaging,
) -> Result<(), Problem> {
    if request.add_namespaces(namespace)? {
        // Boxed, so that the future of a usual call stays small.
        let topics: Vec<_> = request.topics().collect();
        Box::pin(namespace::reach_imported(topics, false, &context.messages)).await?;
        let groups: Vec<_> = request.groups().collect();
        Box::pin(namespace::reach_imported(groups, true, &context.messages)).await?;
    }
    Ok(())
}

/// A request that names topics or groups.
pub(super) trait ResourceNames {
    /// The topics.
    fn topics(&mut self) -> impl Iterator<Item = &mut Resource>;
    /// The groups.
    fn groups(&mut self) -> impl Iterator<Item = &mut Resource> {
        std::iter::empty()
    }

    /// Prefixes each name with its namespace, defaulting to the call's `namespace`. Returns whether
    /// any name has one.
    ///
    /// The default matters because the published Node client sets a namespace only on topics it
    /// sends to.
    fn add_namespaces(&mut self, namespace: &str) -> Result<bool, Problem> {
        let mut has_namespace = false;
        for topic in self.topics() {
            fill_in(topic, namespace);
            validate_namespace(&topic.resource_namespace).map_err(|error| {
                Problem::of_namespace(&topic.resource_namespace, ResourceKind::Topic, error)
            })?;
            namespace::resolve(topic);
            has_namespace |= !topic.resource_namespace.is_empty();
        }
        for group in self.groups() {
            fill_in(group, namespace);
            validate_namespace(&group.resource_namespace).map_err(|error| {
                Problem::of_namespace(&group.resource_namespace, ResourceKind::Group, error)
            })?;
            namespace::resolve(group);
            has_namespace |= !group.resource_namespace.is_empty();
        }
        Ok(has_namespace)
    }
}

fn fill_in(resource: &mut Resource, namespace: &str) {
    if resource.resource_namespace.is_empty() {
        namespace.clone_into(&mut resource.resource_namespace);
    }
}

macro_rules! named {
    ($($request:ident: $topic:ident $(, $group:ident)?;)*) => { $(
        impl ResourceNames for v2::$request {
            fn topics(&mut self) -> impl Iterator<Item = &mut Resource> {
                self.$topic.iter_mut()
            }

            $(fn groups(&mut self) -> impl Iterator<Item = &mut Resource> {
                self.$group.iter_mut()
            })?
        }
    )* };
}

named! {
    QueryRouteRequest: topic;
    QueryAssignmentRequest: topic, group;
    AckMessageRequest: topic, group;
    ForwardMessageToDeadLetterQueueRequest: topic, group;
    EndTransactionRequest: topic;
    ChangeInvisibleDurationRequest: topic, group;
    RecallMessageRequest: topic;
    SyncLiteSubscriptionRequest: topic, group;
}

impl ResourceNames for v2::SendMessageRequest {
    fn topics(&mut self) -> impl Iterator<Item = &mut Resource> {
        self.messages.iter_mut().filter_map(|message| message.topic.as_mut())
    }
}

impl ResourceNames for v2::ReceiveMessageRequest {
    fn topics(&mut self) -> impl Iterator<Item = &mut Resource> {
        self.message_queue.iter_mut().filter_map(|queue| queue.topic.as_mut())
    }

    fn groups(&mut self) -> impl Iterator<Item = &mut Resource> {
        self.group.iter_mut()
    }
}

impl ResourceNames for v2::HeartbeatRequest {
    fn topics(&mut self) -> impl Iterator<Item = &mut Resource> {
        std::iter::empty()
    }

    fn groups(&mut self) -> impl Iterator<Item = &mut Resource> {
        self.group.iter_mut()
    }
}

impl ResourceNames for v2::NotifyClientTerminationRequest {
    fn topics(&mut self) -> impl Iterator<Item = &mut Resource> {
        std::iter::empty()
    }

    fn groups(&mut self) -> impl Iterator<Item = &mut Resource> {
        self.group.iter_mut()
    }
}

impl ResourceNames for v2::Settings {
    fn topics(&mut self) -> impl Iterator<Item = &mut Resource> {
        let topics: Vec<_> = match &mut self.pub_sub {
            Some(PubSub::Publishing(publishing)) => publishing.topics.iter_mut().collect(),
            Some(PubSub::Subscription(subscription)) => {
                let entries = subscription.subscriptions.iter_mut();
                entries.filter_map(|entry| entry.topic.as_mut()).collect()
            }
            None => Vec::new(),
        };
        topics.into_iter()
    }

    fn groups(&mut self) -> impl Iterator<Item = &mut Resource> {
        match &mut self.pub_sub {
            Some(PubSub::Subscription(subscription)) => subscription.group.as_mut().into_iter(),
            _ => None.into_iter(),
        }
    }
}
