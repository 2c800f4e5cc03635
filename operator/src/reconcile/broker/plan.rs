//! Plans a Broker's objects from what was observed. Pure.

use k8s_openapi::api::apps::v1::StatefulSet;

use super::{known_logs, newer_keys, storage_moves};
use crate::api::{Broker, StorageMode};
use crate::manifests::{self, BrokerObjects, Images, InvalidSpec, Object, ObservedBroker};
use crate::reconcile::pods::ObservedPod;

/// The objects that a Broker should have now.
pub(super) struct Plan<'a> {
    pub(super) broker: &'a Broker,
    pub(super) observed: ObservedBroker,
    pub(super) objects: BrokerObjects,
    images: &'a Images,
    /// Surplus brokers count until they have drained.
    replicas: i32,
}

impl<'a> Plan<'a> {
    /// Validates the spec, and plans for at least the `running` brokers.
    pub(super) fn new(
        broker: &'a Broker,
        images: &'a Images,
        observed: ObservedBroker,
        running: i32,
    ) -> Result<Self, InvalidSpec> {
        let replicas = broker.spec.replicas.max(running);
        let objects = manifests::broker(broker, images, &observed, replicas)?;
        Ok(Self { broker, observed, objects, images, replicas })
    }

    /// Returns the plan that follows from what the pods report.
    pub(super) fn revised(
        &self,
        set: Option<&StatefulSet>,
        pods: &[ObservedPod],
    ) -> Result<Self, InvalidSpec> {
        let (broker, before) = (self.broker, &self.observed);
        let observed = ObservedBroker {
            known_keys: newer_keys::supported(broker, pods, before.known_keys),
            storage: storage_moves::advance(broker, &before.storage, set, pods),
            known_logs: known_logs::revise(broker, &before.known_logs, pods, self.replicas),
            ..before.clone()
        };
        Self::new(broker, self.images, observed, self.replicas)
    }

    /// Returns the plan in which only the first `replicas` brokers must keep their logs.
    pub(super) fn with_logs_of(&self, replicas: i32) -> Result<Self, InvalidSpec> {
        let known_logs = known_logs::revise(self.broker, &self.observed.known_logs, &[], replicas);
        let observed = ObservedBroker { known_logs, ..self.observed.clone() };
        Self::new(self.broker, self.images, observed, self.replicas)
    }

    pub(super) fn mode(&self) -> StorageMode {
        self.observed.storage.mode
    }

    /// Names a pod that could take over a log, and does not have the planned configuration yet.
    pub(super) fn outdated_peer(&self, pods: &[ObservedPod]) -> Option<String> {
        let is_outdated =
            |pod: &&ObservedPod| pod.ready() && pod.hash() != Some(&self.objects.configuration);
        let peer = pods.iter().find(is_outdated).filter(|_| self.mode() != StorageMode::Volumes);
        peer.map(ObservedPod::name)
    }

    /// Returns the StatefulSet for the brokers that remain after a step of the drain.
    pub(super) fn set(&self, replicas: i32) -> Result<Object, InvalidSpec> {
        if replicas == self.replicas {
            return Ok(self.objects.set.clone());
        }
        Ok(manifests::broker(self.broker, self.images, &self.observed, replicas)?.set)
    }
}
