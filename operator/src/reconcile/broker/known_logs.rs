//! Remembers the log of each broker, so that one on an emptied volume notices that. Pure.
//!
//! The memory is a file of the brokers' ConfigMap, which a broker reads when it starts. It is not
//! part of their configuration, so it delays no rollout, and an older broker ignores it.

use k8s_openapi::api::core::v1::ConfigMap;
use waybill_protocol::internal::logs::{KNOWN_LOGS_FILE, LogMemory};

use crate::api::{Broker, Reason};
use crate::names::number_of;
use crate::reconcile::pods::ObservedPod;
use crate::reconcile::status::Outcome;

pub(super) fn read(config: Option<&ConfigMap>) -> LogMemory {
    let text = config.and_then(|config| config.data.as_ref()?.get(KNOWN_LOGS_FILE));
    text.and_then(|text| serde_json::from_str(text).ok()).unwrap_or_default()
}

/// Adds what the pods report. Brokers beyond the first `replicas` have drained or were abandoned.
pub(super) fn revise(
    broker: &Broker,
    before: &LogMemory,
    pods: &[ObservedPod],
    replicas: i32,
) -> LogMemory {
    let mut memory = before.clone();
    // The pod of a drained broker may still answer when a scale-up has begun.
    for pod in pods.iter().filter(|pod| !pod.is_terminating()) {
        if let Some(own) = pod.effective().and_then(|effective| effective.log.as_ref()) {
            memory.learn(&pod.name(), own);
        }
    }
    // A pod may be replaced before it was seen here, but after its peers have met it.
    memory.set_ephemeral(broker.spec.storage.ephemeral);
    // Stopped brokers keep their logs, and ephemeral ones are meant to lose them.
    if !broker.is_stopped() {
        memory.retire(|name| broker.spec.storage.ephemeral || number_of(name) >= replicas);
    }
    memory
}

/// Reports the brokers that have lost their logs, or the ends of those.
pub(super) fn losses(memory: &LogMemory, pods: &[ObservedPod]) -> Option<Outcome> {
    let mut phrases = Vec::new();
    let mut advice = "";
    for pod in pods {
        let Some(own) = pod.effective().and_then(|effective| effective.log.as_ref()) else {
            continue;
        };
        let mut ids = own.lost_ids();
        if ids.is_empty()
            && let Some(known) = memory.get(&pod.name())
            && !known.is_continued_by(&own.record)
        {
            // Its kubelet had an outdated copy of the file.
            ids.push(known.id.clone());
            advice = ", and then delete the pod";
        }
        if !ids.is_empty() {
            phrases.push(format!("{} has lost its log {}", pod.name(), ids.join(", ")));
        }
        if let Some(id) = &own.gap {
            let name = pod.name();
            phrases.push(format!("{name} has lost the end {id} of its log, with a queue's move"));
        }
    }
    if phrases.is_empty() {
        return None;
    }
    let message = format!(
        "{}: bring the volume back, restore a backup, or list the id in \
         spec.configuration.acceptedLogLosses{advice}",
        phrases.join("; ")
    );
    Some(Outcome { reason: Reason::LogLost, message })
}
