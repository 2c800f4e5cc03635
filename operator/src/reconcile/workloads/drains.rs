//! Names to the brokers the workers that must get no new job, and the time that they have left.

use std::collections::BTreeMap;

use waybill_admin::groups;
use waybill_protocol::internal::pools::WorkloadReport;
use waybill_protocol::remoting::WorkerDrain;

use super::brokers::Brokers;
use super::plan::{Policy, Worker};
use super::residents::Residents;
use crate::admin::AdminError;
use crate::reconcile::Context;

/// Returns the workers that must get no new job, by name; pure.
pub(super) fn draining(
    workers: &[Worker],
    residents: &Residents,
    policy: &Policy,
    now_ms: i64,
) -> BTreeMap<String, WorkerDrain> {
    let mut draining = BTreeMap::new();
    for worker in workers.iter().filter(|worker| policy.drains(worker)) {
        let ends_ms = worker.deadline_ms(&policy.nodes);
        let drain = WorkerDrain {
            aliases: Vec::new(),
            is_terminating: worker.is_terminating(),
            ends_in_ms: ends_ms.map(|it| u64::try_from(it.saturating_sub(now_ms)).unwrap_or(0)),
        };
        draining.insert(worker.name.clone(), drain);
    }
    for (client, pod) in &residents.aliases {
        if let Some(drain) = draining.get_mut(pod) {
            drain.aliases.push(client.clone());
        }
    }
    draining
}

/// A report, and the result of sending it to all brokers of a workload's groups.
#[derive(Default)]
pub(super) struct Announcement {
    pub(super) report: WorkloadReport,
    pub(super) sent_ms: i64,
    /// Whether a broker did not answer.
    pub(super) is_incomplete: bool,
    /// The reason why a broker ignores the draining workers.
    pub(super) refusal: Option<String>,
    /// The address of a broker that ignores the rest.
    pub(super) old_broker: Option<String>,
    /// A number that changes when a job begins.
    pub(super) progress: u64,
}

impl Announcement {
    pub(super) async fn send(&mut self, group: &str, brokers: &Brokers, context: &Context) {
        let mut report = self.report.clone();
        group.clone_into(&mut report.drains.group);
        let request = groups::report_workload(&report).if_supported();
        for (address, answer) in brokers.ask_all(&request, context).await {
            match answer {
                Ok(Some(Some(progress))) => self.progress = self.progress.wrapping_add(progress),
                Ok(Some(None)) => self.old_broker = Some(address.to_owned()),
                Ok(None) => self.refusal = Some(format!("{address} is too old: upgrade it")),
                Err(AdminError::Refused(why)) => self.refusal = Some(format!("{address}: {why}")),
                Err(AdminError::Unreachable(_)) => self.is_incomplete = true,
            }
        }
    }

    /// Returns whether every broker has accepted the list.
    pub(super) fn is_accepted(&self) -> bool {
        !self.is_incomplete && self.refusal.is_none()
    }

    /// Returns the reason why a listed worker may still get jobs.
    pub(super) fn problem(&self) -> Option<String> {
        let refusal = self.refusal.as_ref().filter(|_| !self.report.drains.workers.is_empty())?;
        Some(format!("spec.workload cannot drain workers: {refusal}"))
    }
}
