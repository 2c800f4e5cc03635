//! The deliveries that workers with a session take to be their own.
//!
//! A pop adds one. If its lease ends without an outcome from the worker, it was taken from the
//! worker, by whatever means.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use tokio::sync::Notify;
use waybill_protocol::internal::sessions::StoppedJob;

use super::kind::DAY_MS;
use crate::rows::note::JobKey;

/// The time for which a session without jobs is kept, if no sidecar asks about it.
const IDLE_MS: i64 = 60_000;
/// Bounds the stopped jobs of a worker that never reports their end.
const STOPS_MAX: usize = 1_024;
const STOP_MS: i64 = 600_000;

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
    pub(super) seen_ms: i64,
    /// Whether its jobs or its concurrency have changed since the last sweep.
    pub(super) has_changed: bool,
    /// As of the last wake-up.
    was_connected: bool,
    /// The requests of sidecars that wait for news of it.
    listeners: Vec<Weak<Notify>>,
}

impl Session {
    pub(in crate::core) fn set_concurrency(&mut self, concurrency: u16) {
        self.has_changed |= self.concurrency.replace(concurrency) != Some(concurrency);
    }

    /// Wakes `listener` whenever there may be news, until it is dropped.
    pub(in crate::core) fn add_listener(&mut self, listener: &Arc<Notify>) {
        self.listeners.retain(|known| known.strong_count() > 0);
        self.listeners.push(Arc::downgrade(listener));
    }

    pub(super) fn wake(&self) {
        self.listeners.iter().filter_map(Weak::upgrade).for_each(|listener| listener.notify_one());
    }

    pub(super) fn set_connected(&mut self, is_connected: bool) {
        if std::mem::replace(&mut self.was_connected, is_connected) != is_connected {
            self.wake();
        }
    }

    /// Wakes the listeners unless the session is idle. A lease may end by the mere passing of time.
    pub(super) fn tick(&mut self) {
        if std::mem::take(&mut self.has_changed) || !self.jobs.is_empty() {
            self.wake();
        }
    }

    /// Adds a delivery. Returns an earlier one of the same job, if the worker has never seen it.
    pub(super) fn add(&mut self, key: DeliveryKey, job: SessionJob) -> Option<DeliveryKey> {
        // A worker repeats a receive only if it got no response.
        let is_repeated = |earlier: &SessionJob| {
            job.attempt_id_hash != 0 && earlier.attempt_id_hash == job.attempt_id_hash
        };
        let earlier = self.jobs.range((key.0, i64::MIN)..key).next_back();
        let missed = earlier.filter(|(_, earlier)| is_repeated(earlier)).map(|(key, _)| *key);
        self.jobs.insert(key, job);
        self.deliveries += 1;
        self.has_changed = true;
        missed
    }

    /// Forgets old stops, also in `owners`. Returns `false` if the session is over.
    pub(super) fn expire(
        &mut self,
        now_ms: i64,
        owners: &mut BTreeMap<DeliveryKey, Arc<str>>,
    ) -> bool {
        let is_kept = now_ms - self.seen_ms < if self.jobs.is_empty() { IDLE_MS } else { DAY_MS };
        let stops = self.jobs.values().filter_map(|job| job.stop.as_ref());
        let mut times: Vec<_> = stops.map(|(_, ms)| *ms).collect();
        times.sort_unstable();
        let surplus_ms = times.into_iter().nth_back(STOPS_MAX).unwrap_or(i64::MIN);
        // A stop ages only while the session can hear of it.
        let oldest_ms = (self.seen_ms - STOP_MS).max(surplus_ms);
        self.jobs.retain(|key, job| {
            let stays = is_kept && job.stop.as_ref().is_none_or(|(_, ms)| *ms >= oldest_ms);
            if !stays {
                owners.remove(key);
            }
            stays
        });
        is_kept
    }
}
