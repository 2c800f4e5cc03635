//! Namespaces, which keep topics and groups of the same name apart.
//!
//! Clients send `resource_namespace` beside the name, while brokers use the single name
//! `namespace%name`. Requests are rewritten on arrival and responses on the way out, so other code
//! ignores namespaces. Names derived from a group keep their prefix first: `%DLQ%namespace%group`.
//! Names without a namespace are unchanged, and so are those of imported topics and groups.

use waybill_protocol::{
    grpc::v2::{Message, Resource, Settings, settings::PubSub},
    internal::imported::NameQuery,
    names::{in_namespace, validate_topic, without_namespace},
};

use crate::backend::{BackendError, MessageService};

/// Rewrites a resource to its broker-side name, keeping the namespace for the response.
pub(crate) fn resolve(resource: &mut Resource) {
    // A blank name stays blank, so that validation rejects it.
    if !resource.resource_namespace.is_empty() && !resource.name.trim().is_empty() {
        resource.name = in_namespace(&resource.resource_namespace, &resource.name);
    }
}

/// Takes the namespace off those resolved names that mean imported topics, or groups.
pub(super) async fn reach_imported(
    resources: Vec<&mut Resource>,
    is_group: bool,
    messages: &MessageService,
) -> Result<(), BackendError> {
    for resource in resources {
        let Resource { resource_namespace: namespace, name } = shown(resource);
        // Nothing is imported under an invalid name, and its size has no bound yet.
        if namespace.is_empty() || validate_topic(&name).is_err() {
            continue;
        }
        if messages.is_imported(NameQuery { namespace, name: name.clone(), is_group }).await? {
            resource.name = name;
        }
    }
    Ok(())
}

/// Returns a resolved resource under its client-side name.
pub(crate) fn shown(resolved: &Resource) -> Resource {
    let Resource { resource_namespace, name } = resolved;
    Resource {
        resource_namespace: resource_namespace.clone(),
        name: without_namespace(resource_namespace, name),
    }
}

/// Rewrites a message to client-side names. `topic` is the topic as the client requested it.
pub(crate) fn show_message(message: &mut Message, topic: &Resource) {
    if let Some(dead) =
        message.system_properties.as_mut().and_then(|system| system.dead_letter_queue.as_mut())
    {
        dead.topic = without_namespace(&topic.resource_namespace, &dead.topic);
    }
    message.topic = Some(topic.clone());
}

/// Rewrites resolved settings to client-side names.
pub(crate) fn show_settings(settings: &mut Settings) {
    for resource in names_of(settings) {
        *resource = shown(resource);
    }
}

/// Returns the topics and the consumer group in `settings`.
fn names_of(settings: &mut Settings) -> Vec<&mut Resource> {
    match &mut settings.pub_sub {
        Some(PubSub::Publishing(publishing)) => publishing.topics.iter_mut().collect(),
        Some(PubSub::Subscription(subscription)) => {
            let topics =
                subscription.subscriptions.iter_mut().filter_map(|entry| entry.topic.as_mut());
            subscription.group.iter_mut().chain(topics).collect()
        }
        None => Vec::new(),
    }
}
