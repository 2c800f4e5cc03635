//! Whether this broker has compared its settings with the others since it was last away.
//!
//! A spread or moving job queue may have been paused meanwhile, and so delivers nothing until then.

use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::timeout;
use waybill_protocol::internal::job_queue::{Placement, is_queue_group};

use super::State;
use crate::rows::group::GroupInfo;

/// Sidecars allow a broker two seconds beyond a poll.
const WAIT: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(crate) struct Exchanges {
    is_first_awaited: AtomicBool,
    /// The standstill after which the latest exchange has begun.
    covered_stop_ms: AtomicI64,
    /// Asks for an exchange before its time.
    pub(crate) due: Notify,
    ended: Notify,
}

impl Default for Exchanges {
    fn default() -> Self {
        Self {
            is_first_awaited: AtomicBool::new(false),
            covered_stop_ms: AtomicI64::new(i64::MIN),
            due: Notify::new(),
            ended: Notify::new(),
        }
    }
}

/// The start or standstill that an exchange makes up for.
#[derive(Clone, Copy)]
pub(crate) struct Absence {
    stop_ms: i64,
}

impl Exchanges {
    /// Counts the start as an absence. Only a broker that makes exchanges may call this.
    pub(crate) fn await_first(&self) {
        self.is_first_awaited.store(true, Ordering::SeqCst);
    }

    /// Records an exchange with all brokers that respond.
    pub(crate) fn cover(&self, absence: Absence) {
        self.covered_stop_ms.store(absence.stop_ms, Ordering::SeqCst);
        self.is_first_awaited.store(false, Ordering::SeqCst);
        self.ended.notify_waiters();
    }
}

impl State {
    /// Returns whether a group belongs to a job queue that is spread, or moves from or to here.
    #[inline]
    pub(crate) fn shares_settings_of(&self, group: &GroupInfo) -> bool {
        let config = self.config.load();
        let is_shared = |placement: &Placement| {
            placement.only_broker().is_none() && placement.includes(&config.broker_name)
        };
        !(config.cluster_brokers.is_empty() && config.takeover_peers.is_empty())
            && is_queue_group(&group.config.attributes)
            && self.catalog.homes.with(&group.config.group_name, is_shared).unwrap_or(true)
    }

    /// Returns the latest absence, unless an exchange has followed it.
    pub(crate) fn uncovered_absence(&self) -> Option<Absence> {
        let stop_ms = self.lease_clock.last_stop_ms();
        let is_uncovered = self.exchanges.is_first_awaited.load(Ordering::SeqCst)
            || self.exchanges.covered_stop_ms.load(Ordering::SeqCst) != stop_ms;
        is_uncovered.then_some(Absence { stop_ms })
    }

    /// Returns whether a group's settings may have changed while this broker was away.
    #[inline]
    pub(in crate::core) fn may_have_missed_settings(&self, group: &str) -> bool {
        self.uncovered_absence().is_some()
            && self.catalog.group(group).is_some_and(|group| self.shares_settings_of(&group))
    }

    /// Returns whether the broker has just started, and has yet to hear of the others' job queues.
    pub(super) fn awaits_first_exchange(&self) -> bool {
        if !self.exchanges.is_first_awaited.load(Ordering::SeqCst) {
            return false;
        }
        let config = self.config.load();
        !(config.cluster_brokers.is_empty() && config.takeover_peers.is_empty())
    }

    /// Waits until the latest absence is covered. Returns `false` if that takes too long.
    pub(in crate::core) async fn await_exchange(&self) -> bool {
        let covered = async {
            loop {
                let ended = self.exchanges.ended.notified();
                if self.uncovered_absence().is_none() {
                    return;
                }
                self.exchanges.due.notify_one();
                ended.await;
            }
        };
        timeout(WAIT, covered).await.is_ok()
    }
}
