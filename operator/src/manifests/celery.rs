//! The topics and groups that Celery's remote control, events, errbacks and exchanges use.
//!
//! All Celery queues of one namespace on the brokers share them. The names are those of
//! `clients/python/src/waybill/celery/`.

use kube::ResourceExt;
use serde_json::{Value, json};
use waybill_protocol::internal::transient::RETENTION_HOURS;

use super::job_queue::{COMPONENT, parts};
use super::{Object, labels, metadata, object};
use crate::api::{ConsumerGroup, JobQueue, JobQueueSpec, Topic};
use crate::hash;

/// Builds the resources for a JobQueue with `spec.celery`. Deleting them deletes no data.
///
/// # Errors
/// A message for the user if the queue's namespace makes a name too long.
pub(crate) fn celery_parts(queue: &JobQueue) -> Result<Vec<Object>, String> {
    let name = queue.name_on_brokers();
    let prefix = name.split_once('%').map(|(namespace, _)| format!("{namespace}%"));
    let prefix = prefix.unwrap_or_default();
    let broker = &queue.spec.broker_ref;
    // JobQueues that need the same topics arrive at the same resources.
    let suffix = hash::of(&format!("{}/{}/{prefix}", broker.home(queue), broker.name));
    let labels = labels(COMPONENT, &queue.name_any());
    let metadata_of = |part: &str| metadata(&format!("celery-{part}-{suffix}"), &labels, queue);
    let with_broker = |mut spec: Value| {
        spec["brokerRef"] = json!(broker);
        spec["deletionPolicy"] = json!("Retain");
        json!({ "spec": spec })
    };

    let mut all = Vec::new();
    for part in ["broadcasts", "replies", "events"] {
        let spec = json!({
            "topicName": format!("{prefix}%TRANSIENT%celery-{part}"),
            "queues": 1,
            "retention": { "hours": RETENTION_HOURS },
        });
        all.push(object::<Topic>(&metadata_of(part), with_broker(spec)));
    }
    let ends = json!({ "groupName": format!("{prefix}celery-ends") });
    all.push(object::<ConsumerGroup>(&metadata_of("ends"), with_broker(ends)));

    let spec = json!({ "brokerRef": broker, "queueName": format!("{prefix}celery-shared") });
    let spec: JobQueueSpec = serde_json::from_value(spec).map_err(|error| error.to_string())?;
    // Beside the Broker it is no team's queue, so its name gets no second prefix.
    let mut shared = JobQueue::new("celery-shared", spec);
    shared.metadata.namespace = Some(broker.home(queue).to_owned());
    for mut part in parts(&shared)? {
        part.value["metadata"] = metadata_of("shared");
        all.push(part);
    }
    Ok(all)
}
