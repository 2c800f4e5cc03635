//! Tells sidecars which jobs a worker's session has, and which were taken from it.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::sync::Arc;

use tokio::sync::Notify;
use waybill_protocol::internal::sessions::{KnownSession, SessionLease, SessionState, StoppedJob};
use waybill_protocol::message::properties::UNIQ_KEY;

use super::Settler;
use crate::core::ends::stop_reason;
use crate::core::ledger::{DeliveryRef, Lease, LeaseState, MessageReader as _};
use crate::core::state::candidates::LogCandidates;
use crate::core::state::filter::Filter;
use crate::core::state::group_topic::GroupTopic;
use crate::core::workers::{DeliveryKey, SessionJob, WorkerKind};
use crate::rows::lease_state::ReleaseCause;
use crate::rows::note::JobKey;

/// Sidecars renew ten seconds ahead, so a lease with less left than this is sent to them again.
const OVERDUE_MS: i64 = 8_000;
/// The part of a version that changes with urgent news.
const URGENT_BITS: u64 = 0xffff_ffff << 32;

/// The state of a session that a sidecar lacks.
pub(crate) struct SessionNews {
    /// A job must stop, the worker has come or gone, or suspects need isolating.
    pub(crate) is_urgent: bool,
    /// Without its leases.
    state: SessionState,
    running: Vec<RunningJob>,
}

struct RunningJob {
    of: Arc<GroupTopic>,
    job: JobKey,
    lease: Lease,
    leases_max: Option<usize>,
}

impl Settler {
    /// Records what a pop has delivered to a session.
    pub(crate) fn add_session_jobs(
        &self,
        client: &str,
        (group, topic): (&str, &str),
        deliveries: impl Iterator<Item = DeliveryRef>,
        leases_max: Option<usize>,
    ) {
        let Ok(Some(of)) = self.state.group_topic_by_name(group, topic) else { return };
        let Some(ledger) = of.open_ledger() else { return };
        let (client, like) = (
            client.into(),
            SessionJob { topic: topic.into(), leases_max, ..SessionJob::default() },
        );
        for DeliveryRef { queue, offset, pop_time_ms } in deliveries {
            let attempt_id_hash = ledger.get(queue, offset).map_or(0, |it| it.attempt_id_hash);
            let job = SessionJob { attempt_id_hash, ..like.clone() };
            self.add_session_job(&client, (of.job(queue, offset), pop_time_ms), job);
        }
    }

    fn add_session_job(&self, client: &Arc<str>, key: DeliveryKey, job: SessionJob) {
        let now_ms = self.state.now();
        if !self.state.workers.lock().add_session_job(now_ms, client, key, job) {
            self.state.metrics.client_not_watched();
        }
    }

    /// Finds the jobs of sessions at the broker's start, which has stranded them all.
    pub(super) fn restore_sessions(&self, holders: &[Arc<str>]) {
        for client in holders.iter().filter(|id| WorkerKind::of(id) == WorkerKind::Session) {
            let copies = self.state.workers.lock().copies_of(client);
            for copy in copies {
                let Some(topic) = self.state.catalog.topic_by_id(copy.job.queue.topic) else {
                    continue;
                };
                let job = SessionJob {
                    topic: topic.config.topic_name.as_str().into(),
                    attempt_id_hash: copy.lease.attempt_id_hash,
                    ..SessionJob::default()
                };
                self.add_session_job(client, (copy.job, copy.lease.pop_time_ms), job);
            }
        }
    }

    /// Records outcomes before they take effect, so that the ends which they cause stop nobody.
    pub(crate) fn end_session_jobs(
        &self,
        (group, topic): (&str, &str),
        deliveries: impl Iterator<Item = DeliveryRef>,
    ) {
        let has_jobs = self.state.workers.lock().has_session_jobs();
        if has_jobs && let Ok(Some(of)) = self.state.group_topic_by_name(group, topic) {
            let mut table = self.state.workers.lock();
            for DeliveryRef { queue, offset, pop_time_ms } in deliveries {
                if let Some(job) = table.session_job((of.job(queue, offset), pop_time_ms)) {
                    job.has_outcome = true;
                }
            }
        }
    }

    /// Records what a sidecar says of its sessions, and wakes `listener` at any news of them.
    pub(crate) fn follow_sessions(&self, sessions: &[KnownSession], listener: &Arc<Notify>) {
        let now_ms = self.state.now();
        let mut table = self.state.workers.lock();
        for known in sessions {
            let Some(session) = table.session(now_ms, &known.client) else { continue };
            session.add_listener(listener);
            if let Some(concurrency) = known.concurrency {
                session.set_concurrency(concurrency);
            }
        }
    }

    /// Returns the state of a session, unless the sidecar has it.
    pub(crate) fn session_news(&self, known: &KnownSession) -> Option<SessionNews> {
        let KnownSession { client, group, version, .. } = known;
        let state = &*self.state;
        let now_ms = state.now();
        let session = state.workers.lock().session(now_ms, client)?.clone();
        let group_id = state.catalog.group(group).map(|group| group.id);
        let mut running = Vec::new();
        let mut stops = Vec::new();
        let mut digest = DefaultHasher::new();
        for (key @ (job, pop_time_ms), SessionJob { leases_max, stop, .. }) in session.jobs {
            let of = state.find_group_topic(job.group, job.queue.topic);
            let row = of
                .as_ref()
                .and_then(|of| of.open_ledger()?.get(job.queue.queue, job.offset).copied());
            match (of, row.filter(|row| row.pop_time_ms == pop_time_ms)) {
                (Some(of), _) if Some(of.group) != group_id => {}
                (Some(of), Some(lease)) if lease.is_leased(now_ms) => {
                    if stop.is_some()
                        && let Some(returned) = state.workers.lock().session_job(key)
                    {
                        returned.stop = None;
                    }
                    (job.offset, pop_time_ms, lease.is_adoptable()).hash(&mut digest);
                    running.push(RunningJob { of, job, lease, leases_max });
                }
                // Its leases go back as soon as the store takes writes again.
                _ if state.workers.lock().is_away(client) => {}
                (of, lease) => stops.extend(self.stop_of(key, of.as_deref(), lease)),
            }
        }
        let ends_in_ms = state.client_ends_in_ms(group, client);
        (session.deliveries, session.concurrency, ends_in_ms).hash(&mut digest);
        let is_connected = state.workers.lock().is_connected(client);
        let has_suspects = group_id.is_some_and(|id| state.suspects.has(id));
        let mut urgent = DefaultHasher::new();
        (is_connected, has_suspects, &stops).hash(&mut urgent);

        let new_version = (urgent.finish() & URGENT_BITS) | (digest.finish() & !URGENT_BITS);
        let is_overdue = running.iter().any(|job| job.lease.deadline_ms() - now_ms < OVERDUE_MS);
        if new_version == *version && !is_overdue {
            return None;
        }
        let state = SessionState {
            client: client.clone(),
            version: new_version,
            concurrency: session.concurrency,
            is_connected,
            has_suspects,
            ends_in_ms,
            leases: Vec::new(),
            stops: stops.into_iter().map(Arc::unwrap_or_clone).collect(),
        };
        Some(SessionNews { is_urgent: (new_version ^ version) & URGENT_BITS != 0, state, running })
    }

    /// Adds the leases, which costs a read for each.
    pub(crate) fn session_state(&self, news: SessionNews) -> SessionState {
        let leases = news.running.into_iter().filter_map(|running| {
            let RunningJob { of, job, lease, leases_max } = running;
            Some(SessionLease {
                lease: self.adoptable(&of, job.queue.queue, job.offset, &lease)?,
                attempt: lease.attempt_id_hash,
                is_adoptable: lease.is_adoptable(),
                leases_max,
            })
        });
        SessionState { leases: leases.collect(), ..news.state }
    }

    /// Explains the end of a delivery, or forgets it if its worker cannot be running it.
    fn stop_of(
        &self,
        key: DeliveryKey,
        of: Option<&GroupTopic>,
        lease: Option<Lease>,
    ) -> Option<Arc<StoppedJob>> {
        let (state, (job, pop_time_ms)) = (&*self.state, key);
        let was_released = |cause| lease.is_some_and(|it| it.state == LeaseState::Released(cause));
        let known = state.workers.lock().session_job(key)?.clone();
        if known.has_outcome || was_released(ReleaseCause::Undelivered) {
            state.workers.lock().remove_session_job(key);
            return None;
        }
        if let Some((stop, _)) = known.stop {
            return Some(stop);
        }
        let (queue, offset) = (job.queue.queue, job.offset);
        let mut stop = StoppedJob {
            topic: known.topic.to_string(),
            delivery: (queue, offset, pop_time_ms),
            ..StoppedJob::default()
        };
        if let Some(of) = of {
            let records = state.read_end(&of.notes, (queue, offset), None).unwrap_or_default();
            let mut facts = records.delivery_facts(pop_time_ms);
            facts.is_timed_out |= known.is_timed_out || was_released(ReleaseCause::TimedOut);
            stop.reason = stop_reason(&facts);
            let mut source =
                LogCandidates::of_topic(state, of.topic, &of.group_name, &Filter::All, 0);
            stop.message_id = source.property(queue, offset, UNIQ_KEY).unwrap_or_default();
        }
        let (stop, now_ms) = (Arc::new(stop), state.now());
        state.workers.lock().session_job(key)?.stop = Some((Arc::clone(&stop), now_ms));
        Some(stop)
    }
}
