//! The ConsumerGroup and the Topic of a JobQueue.
//!
//! Both are read off the definition that `waybill queue create` uses, so no default is stated here.

use kube::ResourceExt;
use serde_json::{Value, json};
use waybill_protocol::internal::job_queue::{Definition, FIELDS, Kind, Settings, check_name};
use waybill_protocol::remoting::{SubscriptionGroupConfig, TopicConfig};
use waybill_protocol::{deduplication, group_settings, topic};

use super::queue_pods::{WORKERS_LABEL, workers_label};
use super::{Object, labels, metadata, object};
use crate::api::{ConsumerGroup, Duration, JobQueue, JobQueueSpec, Topic, Workload};

/// The value of the component label.
pub(crate) const COMPONENT: &str = "job-queue";

/// Builds the ConsumerGroup, then the Topic.
///
/// # Errors
/// A message for the user if the spec is invalid.
pub(crate) fn parts(queue: &JobQueue) -> Result<[Object; 2], String> {
    let (resource, spec) = (queue.name_any(), &queue.spec);
    let name = &queue.name_on_brokers();
    check_name(name)?;
    let definition = Definition::new(name, &settings(spec)?)?;
    let own = [group_spec(&definition.group, queue), topic_spec(&definition.topic)];
    let [group, topic] = own.map(|mut part| {
        part["brokerRef"] = json!(spec.broker_ref);
        part["jobQueue"] = json!(true);
        part["deletionPolicy"] = json!(spec.deletion_policy);
        remove_nulls(&mut part);
        json!({ "spec": part })
    });
    let metadata = metadata(&resource, &labels(COMPONENT, &resource), queue);
    let mut of_group = metadata.clone();
    if let Some(workload) = workload(queue) {
        let namespace = workload.namespace.or(queue.namespace()).unwrap_or_default();
        of_group["labels"][WORKERS_LABEL] = json!(workers_label(&namespace, &workload.name));
    }
    Ok([object::<ConsumerGroup>(&of_group, group), object::<Topic>(&metadata, topic)])
}

fn workload(queue: &JobQueue) -> Option<Workload> {
    let mut workload = queue.spec.workers.clone()?;
    if workload.name.is_empty() {
        workload.name = queue.name_any();
    }
    Some(workload)
}

/// A field of the spec has the name of its setting, without the unit of a duration.
fn settings(spec: &JobQueueSpec) -> Result<Settings, String> {
    let (spec, mut settings) = (json!(spec), Settings::default());
    for field in FIELDS {
        let Some(stated) = spec.get(field.name.trim_end_matches("Ms")) else { continue };
        let value = match (field.kind, stated) {
            (Kind::Millis, Value::String(text)) => {
                json!(Duration::try_from(text.clone())?.millis())
            }
            _ => stated.clone(),
        };
        settings.set(field, &value)?;
    }
    Ok(settings)
}

fn group_spec(group: &SubscriptionGroupConfig, queue: &JobQueue) -> Value {
    let backoff =
        group.group_retry_policy.exponential_retry_policy.as_ref().map(
            |it| json!({ "initialMs": it.initial, "maxMs": it.max, "multiplier": it.multiplier }),
        );
    let mut spec = Value::Object(group_settings::to_spec(&group.attributes));
    spec["groupName"] = json!(group.group_name);
    spec["orderly"] = json!(group.consume_message_orderly);
    spec["retry"]["maxTimes"] = json!(group.retry_max_times);
    spec["retry"]["exponential"] = json!(backoff);
    spec["leases"]["jobTimeoutMs"] = spec["leases"]["renewMaxMs"].take();
    spec["limits"]["maxUnfinished"] = json!(queue.spec.max_unfinished);
    spec["limits"]["maxUnfinishedBytes"] = json!(queue.spec.max_unfinished_bytes);
    spec["paused"] = json!(queue.spec.paused);
    spec["workload"] = json!(workload(queue));
    spec
}

fn topic_spec(config: &TopicConfig) -> Value {
    let attributes = &config.attributes;
    json!({
        "topicName": config.topic_name,
        "messageType": topic::declared_type(attributes),
        "queues": config.read_queue_nums,
        "defaultPriority": topic::default_priority(attributes),
        "retention": { "keepUnfinished": topic::keeps_unfinished(attributes) },
        "deduplication": {
            "unique": deduplication::is_unique(attributes),
            "by": attributes.get(deduplication::BY),
        },
    })
}

/// The operator would own a field that it applies as null. An emptied object goes too, since the
/// API server takes it for null once its last field is removed.
fn remove_nulls(value: &mut Value) {
    if let Some(fields) = value.as_object_mut() {
        fields.values_mut().for_each(remove_nulls);
        fields.retain(|_, field| !field.is_null() && *field != json!({}));
    }
}
