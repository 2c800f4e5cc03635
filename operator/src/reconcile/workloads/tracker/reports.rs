//! Tells the brokers and KEDA of a workload's pods.

use waybill_protocol::internal::pools::{Pool, WorkloadReport};
use waybill_protocol::remoting::DrainList;

use super::super::brokers::KnownBrokers;
use super::super::drains::{Announcement, draining};
use super::super::pods::ObservedWorkload;
use super::super::{RETRY_MS, Round, WorkloadKey};
use super::{Tracker, has_name_conflict};
use crate::api::GroupWarning;
use crate::reconcile::BrokerResource;

impl Tracker {
    /// Clears the reports of groups that no longer name the workload. If that fails, they lapse.
    pub(super) async fn withdraw_reports(&mut self, round: &Round<'_>) {
        for group in std::mem::take(&mut self.announced) {
            if self.groups.iter().any(|own| own.metadata.name == group.metadata.name) {
                self.announced.push(group);
            } else if let Some(brokers) = KnownBrokers::default().get(&group, round.kind).await {
                let context = &round.kind.context;
                Announcement::default().send(group.name_on_brokers(), &brokers, context).await;
            }
        }
    }

    /// Reports the pods again and again, as brokers do not store them.
    pub(super) async fn announce(&mut self, round: &Round<'_>) {
        let context = &round.kind.context;
        let now_ms = round.now_ms();
        let Some(ObservedWorkload { workers: pods, exits, .. }) = &self.observed else {
            self.announcement = Announcement::default();
            return;
        };
        let workers = draining(pods, &self.residents, &self.policy, now_ms);
        let is_scaled = self.decides_replicas();
        // The response tells of short jobs, which keep the last pod.
        let is_urgent = !workers.is_empty() || (is_scaled && !pods.is_empty());
        let aliases = self.residents.aliases.clone();
        let target = self.scaling.target.clone();
        let report = WorkloadReport {
            drains: DrainList { group: String::new(), workers },
            exits: exits.clone(),
            pool: Some(Pool {
                is_pending: !self.scaling.knows_scalers,
                is_scaled,
                aliases,
                target,
            }),
        };
        let last = &self.announcement;
        let is_known = report == last.report && !last.is_incomplete && !self.has_gap;
        if is_known && !is_urgent && now_ms - last.sent_ms < RETRY_MS {
            return;
        }
        let mut announcement = Announcement { report, sent_ms: now_ms, ..Announcement::default() };
        for group in self.groups.iter().filter(|group| !has_name_conflict(group)) {
            let Some(survey) = round.survey(group) else { continue };
            match survey.brokers(round.kind).await {
                Some(brokers) => announcement.send(group.name_on_brokers(), brokers, context).await,
                None => announcement.is_incomplete = true,
            }
        }
        (self.announcement, self.announced) = (announcement, self.groups.clone());
    }

    pub(super) async fn keep_keda_active(&mut self, key: &WorkloadKey, round: &Round<'_>) {
        let context = &round.kind.context;
        let now_ms = round.now_ms();
        self.activation.record(self.is_broker_away || self.foreign.is_broker_away, now_ms);
        if self.is_paused() {
            return;
        }
        if let (Some(observed), Some(scalers)) = (&self.observed, round.scalers.get(&key.namespace))
        {
            let has_workers = observed.scale.replicas > 0 && !self.groups.is_empty();
            self.activation.apply(key, scalers, has_workers, &context.client, now_ms).await;
        }
    }

    /// Adds the variables that a trigger asks for to the pod template, or returns the obstacle.
    pub(super) async fn give_keys_to_keda(
        &mut self,
        key: &WorkloadKey,
        round: &Round<'_>,
    ) -> Option<GroupWarning> {
        if self.is_paused() {
            return None;
        }
        let scalers = &round.scalers.get(&key.namespace)?.all;
        let request = scalers.iter().find(|scaler| scaler.deployment == key.name)?.keys.as_ref()?;
        let template = &self.observed.as_ref()?.template.pod;
        let result = request.fulfil(key, &self.groups, template, &round.kind.context.client).await;
        if result == Ok(true) {
            self.due_ms = 0;
        }
        let message = format!("KEDA cannot get the keys of the workers: {}", result.err()?);
        Some(GroupWarning::new("ScalerWithoutKeys", message))
    }
}
