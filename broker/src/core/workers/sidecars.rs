//! The sidecars that report workers, and their connections.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use tokio_util::sync::CancellationToken;
use waybill_protocol::internal::members::HEARTBEAT_PERIOD_MS;

use crate::error::BrokerError;

/// A sidecar with workers reports twice in this time.
const SILENT_MS: i64 = 2 * HEARTBEAT_PERIOD_MS;

/// The sidecar through which a caller waits for a job.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SidecarLink {
    pub(crate) connection: u64,
    pub(crate) started_ms: i64,
}

#[derive(Clone, Copy, Debug)]
struct LastReport {
    connection: u64,
    at_ms: i64,
}

#[derive(Clone, Debug)]
struct Connection {
    /// The end of its last silence.
    reachable_ms: i64,
    active_ms: i64,
    closed: CancellationToken,
}

impl Connection {
    fn record_activity(&mut self, now_ms: i64) {
        if now_ms - self.active_ms > SILENT_MS {
            self.reachable_ms = now_ms;
        }
        self.active_ms = now_ms;
    }
}

#[derive(Clone, Debug, Default)]
pub(super) struct Sidecars {
    last_reports: HashMap<Arc<str>, LastReport>,
    /// The open connections that have carried a report.
    connections: BTreeMap<u64, Connection>,
}

impl Sidecars {
    /// Records the connection of a report, and closes an older one that the sidecar has abandoned.
    ///
    /// # Errors
    /// The sidecar has reported over a newer connection after `recent_ms`, so this report is stale.
    /// Once those reports cease, it has gone back to an older one, as after a change of routes.
    pub(super) fn record_report(
        &mut self,
        now_ms: i64,
        recent_ms: i64,
        sidecar: &Arc<str>,
        connection: u64,
        closed: &CancellationToken,
    ) -> Result<(), BrokerError> {
        if let Some(last) = self.last_reports.get(sidecar) {
            if last.connection > connection && last.at_ms > recent_ms {
                let reason = "the sidecar reports over a newer connection; use that one";
                return Err(BrokerError::Busy(reason.into()));
            }
            if last.connection < connection
                && let Some(abandoned) = self.connections.remove(&last.connection)
            {
                // Its polls would lease jobs that no worker receives.
                abandoned.closed.cancel();
            }
        }
        self.last_reports.insert(Arc::clone(sidecar), LastReport { connection, at_ms: now_ms });
        let new = || Connection { reachable_ms: now_ms, active_ms: now_ms, closed: closed.clone() };
        self.connections.entry(connection).or_insert_with(new).record_activity(now_ms);
        Ok(())
    }

    /// Records another request. After a freeze, it may come before the next report.
    pub(super) fn record_request(&mut self, now_ms: i64, connection: u64) {
        if let Some(known) = self.connections.get_mut(&connection) {
            known.record_activity(now_ms);
        }
    }

    /// Returns the sidecars that a connection's end cuts off, or `None` if it carried no report.
    pub(super) fn remove(&mut self, connection: u64) -> Option<Vec<Arc<str>>> {
        self.connections.remove(&connection)?;
        let ended = self.last_reports.extract_if(|_, last| last.connection == connection);
        Some(ended.map(|(sidecar, _)| sidecar).collect())
    }

    pub(super) fn is_empty(&self) -> bool {
        self.connections.is_empty()
    }

    /// Returns the end of an outage that began at `since_ms`, if this sidecar was away in it too.
    pub(super) fn outage_end_ms(&self, link: SidecarLink, since_ms: i64) -> Option<i64> {
        let own = self.connections.get(&link.connection);
        let own_ms = own.map_or(link.started_ms, |own| own.reachable_ms);
        if own_ms <= since_ms {
            return None;
        }
        // Every new pod has a new sidecar, so the first one after the outage counts.
        let all = self.connections.values().map(|connection| connection.reachable_ms);
        Some(all.filter(|ms| *ms > since_ms).fold(own_ms, i64::min))
    }
}
