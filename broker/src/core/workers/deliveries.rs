//! The events that concern the jobs of sessions.

use std::sync::Arc;

use waybill_protocol::internal::sessions::Siblings;

use super::sessions::{DeliveryKey, Session, SessionJob};
use super::table::Workers;
use crate::rows::note::JobKey;

const DELIVERIES_MAX: usize = 1_000_000;

/// A delivery to one session of a worker with several queues. Its lease may have ended.
pub(in crate::core) struct WorkerJob {
    pub(in crate::core) client: Arc<str>,
    pub(in crate::core) job: JobKey,
    pub(in crate::core) pop_time_ms: i64,
}

impl Workers {
    /// Returns the deliveries to all sessions of a worker.
    pub(in crate::core) fn jobs_of_worker(&self, siblings: Siblings<'_>) -> Vec<WorkerJob> {
        let mut jobs = Vec::new();
        for (client, worker) in siblings.among(&self.entries) {
            let Some(session) = worker.session.as_deref() else { continue };
            for &(job, pop_time_ms) in session.jobs.keys() {
                jobs.push(WorkerJob { client: Arc::clone(client), job, pop_time_ms });
            }
        }
        jobs
    }

    pub(in crate::core) fn has_session_jobs(&self) -> bool {
        !self.owners.is_empty()
    }

    /// Finds or adds a worker's session, unless the table is full.
    pub(in crate::core) fn session(&mut self, now_ms: i64, id: &str) -> Option<&mut Session> {
        let session = self.entry(id)?.session.get_or_insert_default();
        session.seen_ms = now_ms;
        Some(session)
    }

    /// Returns `false` if the table is full.
    pub(in crate::core) fn add_session_job(
        &mut self,
        now_ms: i64,
        id: &Arc<str>,
        key: DeliveryKey,
        job: SessionJob,
    ) -> bool {
        if self.owners.len() >= DELIVERIES_MAX {
            return false;
        }
        let Some(session) = self.session(now_ms, id) else { return false };
        let missed = session.add(key, job);
        self.owners.insert(key, Arc::clone(id));
        if let Some(missed) = missed {
            self.remove_session_job(missed);
        }
        true
    }

    pub(in crate::core) fn remove_session_job(&mut self, key: DeliveryKey) {
        if let Some(session) = self.session_of(key) {
            session.jobs.remove(&key);
            session.has_changed = true;
        }
        self.owners.remove(&key);
    }

    pub(in crate::core) fn session_job(&mut self, key: DeliveryKey) -> Option<&mut SessionJob> {
        self.session_of(key)?.jobs.get_mut(&key)
    }

    /// Tells the sidecars of a session that one of its jobs was taken from it.
    pub(in crate::core) fn announce_stop(&mut self, key: DeliveryKey) {
        if let Some(session) = self.session_of(key) {
            session.wake();
        }
    }

    /// Tells the sidecars of a session whether it is connected, after a report about it.
    pub(super) fn announce_connection(&mut self, id: &str) {
        let is_connected = self.is_connected(id);
        if let Some(session) = self.entries.get_mut(id).and_then(|one| one.session.as_mut()) {
            session.set_connected(is_connected);
            // A receive may have made it look connected, and a request may have seen that.
            if !is_connected {
                session.wake();
            }
        }
    }

    /// Lets all waiting requests look again, because a fact about a whole group has changed.
    pub(in crate::core) fn announce_to_all(&self) {
        self.entries.values().filter_map(|one| one.session.as_deref()).for_each(Session::wake);
    }

    fn session_of(&mut self, key: DeliveryKey) -> Option<&mut Session> {
        self.entries.get_mut(self.owners.get(&key)?)?.session.as_deref_mut()
    }
}
