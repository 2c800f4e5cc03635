//! The deliveries that workers with a session take to be their own. Pure.
//!
//! A pop adds one. If its lease ends without an outcome from the worker, it was taken from the
//! worker, by whatever means. No other lock is taken under this table's.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use waybill_protocol::internal::sessions::StoppedJob;

use crate::limits;
use crate::rows::note::JobKey;

/// The times for which a session that no sidecar asks about is kept, without and with jobs.
const IDLE_MS: i64 = 60_000;
const BUSY_MS: i64 = 24 * 3_600_000;
/// Bounds the stopped jobs of a worker that never reports their end.
const STOPS_MAX: usize = 1_024;
const STOP_MS: i64 = 600_000;
const DELIVERIES_MAX: usize = 1_000_000;

/// A job and a pop time.
pub(in crate::core) type DeliveryKey = (JobKey, i64);

#[derive(Clone, Debug, Default)]
pub(in crate::core) struct SessionJob {
    pub(in crate::core) attempt_id_hash: u32,
    pub(in crate::core) leases_max: Option<usize>,
    /// Its topic may be deleted before its worker is told.
    pub(in crate::core) topic: Arc<str>,
    /// Its worker has reported an outcome, which may yet be rejected.
    pub(in crate::core) has_outcome: bool,
    /// After a last attempt, only the log would say so, and its write may take a while.
    pub(in crate::core) is_timed_out: bool,
    /// Kept, with its time, because a redelivery replaces the lease that shows the reason.
    pub(in crate::core) stop: Option<(Arc<StoppedJob>, i64)>,
}

#[derive(Clone, Debug, Default)]
pub(in crate::core) struct Session {
    pub(in crate::core) jobs: BTreeMap<DeliveryKey, SessionJob>,
    /// Counts its deliveries, so that one which begins and ends between two questions is news.
    pub(in crate::core) deliveries: u64,
    pub(in crate::core) concurrency: Option<u16>,
    seen_ms: i64,
}

#[derive(Debug, Default)]
pub(in crate::core) struct SessionTable {
    sessions: HashMap<Arc<str>, Session>,
    owners: BTreeMap<DeliveryKey, Arc<str>>,
}

impl SessionTable {
    pub(in crate::core) fn has_jobs(&self) -> bool {
        !self.owners.is_empty()
    }

    /// Finds or adds a session, unless the table is full.
    pub(in crate::core) fn session(&mut self, now_ms: i64, client: &str) -> Option<&mut Session> {
        if !self.sessions.contains_key(client) && self.sessions.len() < limits::WATCHED_CLIENTS_MAX
        {
            self.sessions.insert(client.into(), Session::default());
        }
        let session = self.sessions.get_mut(client)?;
        session.seen_ms = now_ms;
        Some(session)
    }

    /// Adds a delivery. Returns `false` if the table is full.
    pub(in crate::core) fn add(
        &mut self,
        now_ms: i64,
        client: &Arc<str>,
        key: DeliveryKey,
        job: SessionJob,
    ) -> bool {
        let fits = self.owners.len() < DELIVERIES_MAX;
        let Some(session) = self.session(now_ms, client).filter(|_| fits) else { return false };
        // A worker that repeats its receive has never seen the earlier delivery.
        let earlier = session.jobs.range((key.0, i64::MIN)..key).next_back();
        let is_repeat =
            |it: &SessionJob| job.attempt_id_hash != 0 && it.attempt_id_hash == job.attempt_id_hash;
        let missed = earlier.filter(|(_, it)| is_repeat(it)).map(|(key, _)| *key);
        session.jobs.insert(key, job);
        session.deliveries += 1;
        self.owners.insert(key, Arc::clone(client));
        if let Some(missed) = missed {
            self.remove(missed);
        }
        true
    }

    pub(in crate::core) fn remove(&mut self, key: DeliveryKey) {
        if let Some(session) = self.owners.remove(&key).and_then(|it| self.sessions.get_mut(&it)) {
            session.jobs.remove(&key);
        }
    }

    pub(in crate::core) fn job(&mut self, key: DeliveryKey) -> Option<&mut SessionJob> {
        self.sessions.get_mut(self.owners.get(&key)?)?.jobs.get_mut(&key)
    }

    /// Forgets old stops, and the sessions that have gone.
    pub(in crate::core) fn expire(&mut self, now_ms: i64) {
        self.sessions.retain(|_, Session { jobs, seen_ms, .. }| {
            let is_kept = now_ms - *seen_ms < if jobs.is_empty() { IDLE_MS } else { BUSY_MS };
            let mut times: Vec<_> =
                jobs.values().filter_map(|it| Some(it.stop.as_ref()?.1)).collect();
            times.sort_unstable();
            // A stop ages only while the session can hear of it.
            let oldest_ms =
                (*seen_ms - STOP_MS).max(times.into_iter().nth_back(STOPS_MAX).unwrap_or(i64::MIN));
            jobs.retain(|key, job| {
                let stays = is_kept && job.stop.as_ref().is_none_or(|(_, ms)| *ms >= oldest_ms);
                if !stays {
                    self.owners.remove(key);
                }
                stays
            });
            is_kept
        });
    }
}
