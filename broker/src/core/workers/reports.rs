//! The events that come from sidecars: receives, reports, and the ends of their connections.

use std::net::IpAddr;
use std::sync::Arc;

use tokio_util::sync::CancellationToken;
use waybill_protocol::internal::members::MemberReport;
use waybill_protocol::remoting::VouchRequest;

use super::heartbeats::Presence;
use super::kind::WorkerKind;
use super::table::Workers;
use crate::error::BrokerError;

/// What the request and the connection of a report say.
#[derive(Clone, Debug, Default)]
pub(crate) struct ReportSource {
    pub(crate) connection: u64,
    pub(crate) closed: CancellationToken,
    /// `None` for a sidecar in this process.
    pub(crate) address: Option<IpAddr>,
    /// The time at which the sidecar started, unless it is too old a version to say.
    pub(crate) started_ms: Option<i64>,
    pub(crate) work_limit_ms: Option<i64>,
    /// Of the workers that are gone, the sidecar has only noticed silence.
    pub(crate) is_silence: bool,
}

/// The consequences of a report.
#[derive(Debug, Default)]
pub(in crate::core) struct ReportEffects {
    /// The workers that are gone from this sidecar, but live at another.
    pub(in crate::core) elsewhere: Vec<String>,
    /// The workers that have shut down at their last sidecar.
    pub(in crate::core) left: Vec<String>,
    /// The number of workers for which the table has no space.
    pub(in crate::core) unwatched: usize,
}

/// The end of a connection that has carried reports.
#[derive(Debug)]
pub(in crate::core) struct SidecarLoss {
    pub(in crate::core) sidecars: Vec<Arc<str>>,
    /// No worker has a sidecar now.
    pub(in crate::core) was_last: bool,
}

/// A worker whose sidecar may not know all its leases.
#[derive(Debug)]
pub(in crate::core) struct Arrival<'a> {
    pub(in crate::core) id: &'a str,
    /// The latest pop time of a lease from another sidecar.
    pub(in crate::core) shared_until_ms: i64,
    /// Whether the worker has just arrived at this sidecar.
    pub(in crate::core) is_new: bool,
    /// The latest time at which the worker can have finished a job.
    pub(in crate::core) busy_since_ms: i64,
    /// Whether a lease up to `shared_until_ms` was found.
    pub(in crate::core) has_leases: bool,
}

impl Workers {
    /// Records a receive. Returns `None` if the table is full.
    pub(in crate::core) fn record_receive(&mut self, now_ms: i64, id: &str) -> Option<WorkerKind> {
        if let Some(worker) = self.entries.get_mut(id)
            && let Some(heartbeats) = &mut worker.heartbeats
        {
            heartbeats.see(now_ms);
            return Some(worker.kind);
        }
        if self.gone_after_ms > 0 {
            self.watch(now_ms, id, false)?;
        }
        Some(WorkerKind::of(id))
    }

    /// Records a sidecar's heartbeats and losses.
    ///
    /// # Errors
    /// No worker is watched, or the sidecar has replaced this connection.
    pub(in crate::core) fn record_report(
        &mut self,
        now_ms: i64,
        source: &ReportSource,
        report: &VouchRequest,
    ) -> Result<ReportEffects, BrokerError> {
        if self.gone_after_ms == 0 {
            let reason = "clientGoneAfter is 0: the broker does not watch clients";
            return Err(BrokerError::NotSupported(reason.into()));
        }
        let sidecar: Arc<str> = report.clients.sidecar_id.as_str().into();
        let recent_ms = now_ms.saturating_sub(self.gone_after_ms / 2);
        self.sidecars.record_report(
            now_ms,
            recent_ms,
            &sidecar,
            source.connection,
            &source.closed,
        )?;

        let mut effects = ReportEffects::default();
        for id in report.clients.alive.iter().filter(|id| !id.is_empty()) {
            let Some(heartbeats) = self.watch(now_ms, id, false) else {
                effects.unwatched += 1;
                continue;
            };
            heartbeats.record(now_ms, &sidecar, Presence::Alive);
            let profile = &mut heartbeats.profile;
            profile.work_limit_ms = source.work_limit_ms.or(profile.work_limit_ms);
            if let Some(address) = report.addresses.get(id) {
                profile.address = Some(*address);
                profile.sidecar = source.address;
            }
        }
        for id in &report.clients.left {
            if !self.record_departure(now_ms, &sidecar, id, Presence::Left) {
                effects.left.push(id.clone());
            }
        }
        let presence = if source.is_silence { Presence::Silent } else { Presence::Lost };
        for id in &report.clients.gone {
            if self.record_departure(now_ms, &sidecar, id, presence) {
                effects.elsewhere.push(id.clone());
            }
        }
        let body = &report.clients;
        for id in body.alive.iter().chain(&body.left).chain(&body.gone) {
            self.announce_connection(id);
        }
        Ok(effects)
    }

    /// Records that a sidecar no longer has a worker. Returns whether another one has it.
    fn record_departure(
        &mut self,
        now_ms: i64,
        sidecar: &Arc<str>,
        id: &str,
        presence: Presence,
    ) -> bool {
        let oldest_ms = now_ms.saturating_sub(self.gone_after_ms);
        if presence == Presence::Lost && self.heartbeats(id).is_none() {
            // The worker may have expired before, and kept some leases.
            self.watch(oldest_ms, id, true);
        }
        let Some(worker) = self.entries.get_mut(id) else { return false };
        let Some(heartbeats) = &mut worker.heartbeats else { return false };
        heartbeats.record(now_ms, sidecar, presence);
        heartbeats.awaited_until_ms = i64::MIN;
        let is_elsewhere = heartbeats.sidecars_since(oldest_ms) > 0;
        if is_elsewhere {
            heartbeats.has_other_sidecar = true;
            heartbeats.shared_until_ms = Some(now_ms);
        } else if presence == Presence::Left && !heartbeats.has_moved {
            // The leases that its sidecar has not released run on, because the worker may have
            // passed on their handles.
            worker.heartbeats = None;
        }
        is_elsewhere
    }

    /// Records what a sidecar's list of members says of a worker.
    pub(in crate::core) fn record_member(&mut self, member: &MemberReport) {
        if let Some(heartbeats) = self.heartbeats_mut(&member.client) {
            heartbeats.profile.has_several_jobs = member.has_several_jobs;
        }
    }

    /// Records that a caller waits for a job through this connection.
    pub(crate) fn record_wait(&mut self, now_ms: i64, connection: u64) {
        self.sidecars.record_request(now_ms, connection);
    }

    /// Records the end of a connection. `is_cut` means that the peer closed or broke it.
    pub(in crate::core) fn record_close(
        &mut self,
        now_ms: i64,
        connection: u64,
        is_cut: bool,
    ) -> Option<SidecarLoss> {
        let sidecars = self.sidecars.remove(connection)?;
        if is_cut {
            for heartbeats in self.entries.values_mut().filter_map(|one| one.heartbeats.as_mut()) {
                for sidecar in &sidecars {
                    if heartbeats.presence_at(sidecar) == Some(Presence::Alive) {
                        heartbeats.record(now_ms, sidecar, Presence::Severed);
                    }
                }
            }
        }
        Some(SidecarLoss { sidecars, was_last: self.sidecars.is_empty() })
    }

    /// Returns a worker that `sidecar` has just reported, if it may have leases to adopt.
    pub(in crate::core) fn arrival<'a>(
        &mut self,
        now_ms: i64,
        sidecar: &str,
        id: &'a str,
    ) -> Option<Arrival<'a>> {
        let oldest_ms = now_ms.saturating_sub(self.gone_after_ms);
        // The sidecars of a session are told all its leases anyway.
        let worker = self.entries.get_mut(id).filter(|one| one.kind != WorkerKind::Session)?;
        let heartbeats = worker.heartbeats.as_mut().filter(|known| known.has_moved)?;
        let is_new = heartbeats.take_is_new(sidecar)?;
        if is_new || heartbeats.sidecars_since(oldest_ms) > 1 {
            heartbeats.shared_until_ms = Some(now_ms);
        }
        Some(Arrival {
            id,
            shared_until_ms: heartbeats.shared_until_ms?,
            is_new,
            busy_since_ms: heartbeats.first_ms,
            has_leases: false,
        })
    }

    /// Spares further searches for a worker that has no lease from another sidecar left.
    pub(in crate::core) fn end_arrival(&mut self, arrival: &Arrival<'_>) {
        if let Some(heartbeats) = self.heartbeats_mut(arrival.id) {
            heartbeats.shared_until_ms.take_if(|until_ms| *until_ms == arrival.shared_until_ms);
        }
    }

    /// Lets sidecars adopt again the leases that they gave up renewing during the broker's outage.
    pub(in crate::core) fn offer_leases_again(&mut self) {
        for heartbeats in self.entries.values_mut().filter_map(|one| one.heartbeats.as_mut()) {
            heartbeats.offer_again();
        }
    }
}
