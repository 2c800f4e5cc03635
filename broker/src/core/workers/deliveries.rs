//! The events that concern the jobs of sessions.

use std::sync::Arc;

use super::sessions::{DeliveryKey, Session, SessionJob};
use super::table::Workers;

const DELIVERIES_MAX: usize = 1_000_000;

impl Workers {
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
        }
        self.owners.remove(&key);
    }

    pub(in crate::core) fn session_job(&mut self, key: DeliveryKey) -> Option<&mut SessionJob> {
        self.session_of(key)?.jobs.get_mut(&key)
    }

    fn session_of(&mut self, key: DeliveryKey) -> Option<&mut Session> {
        self.entries.get_mut(self.owners.get(&key)?)?.session.as_deref_mut()
    }
}
