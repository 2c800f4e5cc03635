//! Reports live clients to brokers, so that brokers can release the leases of lost ones.
//!
//! The responses show which departed clients are alive at another sidecar.
//!
//! Departures do not wait for other reports, so two reports about a client can cross, and brokers
//! believe the last to arrive. The true one is then repeated after the stale one.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until};
use tokio_util::sync::CancellationToken;
use waybill_protocol::remoting::{AdoptableLease, ConfirmedDeliveries};

use crate::limits;

/// A report on clients. It lists only consumers, since only they have leases.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LivenessReport {
    /// Clients that are present.
    pub alive: Vec<String>,
    /// Clients whose connections closed or broke without a termination notice.
    pub gone: Vec<String>,
    /// Clients that have merely stopped calling.
    pub silent: Vec<String>,
    /// Clients that sent a termination notice.
    pub left: Vec<String>,
    /// The known addresses of the clients in `alive`.
    pub addresses: BTreeMap<String, SocketAddr>,
}

impl LivenessReport {
    fn of_departures(departed: impl IntoIterator<Item = (String, bool)>) -> Self {
        let mut report = Self::default();
        for (client_id, silent) in departed {
            let list = if silent { &mut report.silent } else { &mut report.gone };
            list.push(client_id);
        }
        report
    }
}

/// The combined responses of the brokers that track liveness.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LivenessAnswer {
    /// Clients from `gone` and `silent` for which another sidecar vouches.
    pub elsewhere: HashSet<String>,
    /// Brokers that did not respond and may know more.
    pub silent: Vec<Arc<str>>,
    /// The shortest time after which any broker considers a client lost.
    pub gone_after_ms: Option<i64>,
    /// Leases of `alive` clients from other sidecars. Their age omits possible time in a buffer.
    pub leases: Vec<AdoptableLease>,
}

/// The sessions' interface to brokers.
#[async_trait]
pub trait Vouch: Send + Sync {
    /// Sends a report to every broker and returns when all have responded or timed out.
    async fn vouch(&self, report: LivenessReport) -> LivenessAnswer;

    /// Confirms deliveries to their brokers. After a failure, the first renewal confirms them.
    async fn confirm(&self, _deliveries: Vec<(Arc<str>, ConfirmedDeliveries)>) {}
}

/// Changes that have not been reported yet.
#[derive(Default)]
struct LivenessChanges {
    arrived: HashSet<String>,
    left: HashSet<String>,
    /// Departures that may have overtaken the report in flight, each flagged if merely silent.
    departed: HashMap<String, bool>,
}

/// Reports changes at once and all present clients periodically.
pub(super) struct LivenessReporter {
    pub(super) vouch: Arc<dyn Vouch>,
    changes: Mutex<LivenessChanges>,
    wakeup: Notify,
}

impl LivenessReporter {
    pub(super) fn new(vouch: Arc<dyn Vouch>) -> Self {
        Self { vouch, changes: Mutex::default(), wakeup: Notify::new() }
    }

    /// Records a new or returning consumer.
    pub(super) fn arrived(&self, client_id: &str) {
        let mut changes = self.changes.lock();
        changes.left.remove(client_id);
        changes.departed.remove(client_id);
        // An arrival that does not fit is covered by the next full report.
        if changes.arrived.len() < limits::CLIENTS && changes.arrived.insert(client_id.to_owned()) {
            self.wakeup.notify_one();
        }
    }

    /// Records a consumer's termination.
    pub(super) fn left(&self, client_id: &str) {
        let mut changes = self.changes.lock();
        changes.arrived.remove(client_id);
        if changes.left.len() < limits::CLIENTS && changes.left.insert(client_id.to_owned()) {
            self.wakeup.notify_one();
        }
    }

    /// Asks the brokers about departed clients, each flagged if it merely went quiet.
    pub(super) async fn query_brokers(&self, departed: Vec<(String, bool)>) -> LivenessAnswer {
        if departed.is_empty() {
            return LivenessAnswer::default();
        }
        self.changes.lock().departed.extend(departed.iter().cloned());
        self.vouch.vouch(LivenessReport::of_departures(departed)).await
    }

    /// Returns the clients in `alive` that have departed since the changes were last taken.
    fn departed_among(&self, alive: &[String]) -> HashMap<String, bool> {
        let mut changes = self.changes.lock();
        alive.iter().filter_map(|id| changes.departed.remove_entry(id)).collect()
    }

    /// Reports until `stop`. `present` lists the current consumers, and `adopt` gets their leases.
    pub(super) async fn run(
        &self,
        present: impl Fn() -> Vec<String>,
        address: impl Fn(&str) -> Option<SocketAddr>,
        adopt: impl Fn(Vec<AdoptableLease>),
        stop: CancellationToken,
    ) {
        let mut period = limits::VOUCH_PERIOD_MAX;
        let mut full_at = Instant::now() + period;
        let mut to_repeat = HashMap::new();
        loop {
            tokio::select! {
                () = stop.cancelled() => return,
                () = self.wakeup.notified() => {}
                () = sleep_until(full_at) => {}
            }
            // Measure from the start, so that a slow round does not delay the next.
            let began = Instant::now();
            let full = began >= full_at;
            let changes = std::mem::take(&mut *self.changes.lock());
            let repeated = to_repeat.drain().filter(|(id, _)| !changes.arrived.contains(id));
            let departures = LivenessReport::of_departures(repeated);
            let alive = if full { present() } else { changes.arrived.into_iter().collect() };
            let report = LivenessReport {
                addresses: alive.iter().filter_map(|id| Some((id.clone(), address(id)?))).collect(),
                alive: alive.clone(),
                left: changes.left.into_iter().collect(),
                ..departures
            };
            let mut is_incomplete = false;
            if report != LivenessReport::default() {
                let answer = tokio::select! {
                    () = stop.cancelled() => return,
                    answer = self.vouch.vouch(report) => answer,
                };
                to_repeat = self.departed_among(&alive);
                if !to_repeat.is_empty() {
                    self.wakeup.notify_one();
                }
                adopt(answer.leases);
                is_incomplete = !answer.silent.is_empty();
                if let Some(ms) = answer.gone_after_ms {
                    // This tolerates the loss of two reports in three.
                    let third = Duration::from_millis(u64::try_from(ms).unwrap_or_default() / 3);
                    period = third.clamp(limits::VOUCH_PERIOD_MIN, limits::VOUCH_PERIOD_MAX);
                }
            }
            let next = began + if is_incomplete { period.min(limits::VOUCH_RETRY) } else { period };
            full_at = if full { next } else { full_at.min(next) };
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::sync::mpsc;

    struct RecordingVoucher {
        report: mpsc::UnboundedSender<LivenessReport>,
        gone_after_ms: Option<i64>,
    }

    #[async_trait]
    impl Vouch for RecordingVoucher {
        async fn vouch(&self, report: LivenessReport) -> LivenessAnswer {
            let _ = self.report.send(report);
            LivenessAnswer { gone_after_ms: self.gone_after_ms, ..LivenessAnswer::default() }
        }
    }

    fn running(
        gone_after_ms: Option<i64>,
    ) -> (Arc<LivenessReporter>, mpsc::UnboundedReceiver<LivenessReport>) {
        let (report, told) = mpsc::unbounded_channel();
        let liveness =
            Arc::new(LivenessReporter::new(Arc::new(RecordingVoucher { report, gone_after_ms })));
        let runs = Arc::clone(&liveness);
        tokio::spawn(async move {
            runs.run(|| vec!["here".to_owned()], |_| None, |_| {}, CancellationToken::new()).await
        });
        (liveness, told)
    }

    fn alive(ids: &[&str]) -> LivenessReport {
        LivenessReport {
            alive: ids.iter().map(|id| (*id).to_owned()).collect(),
            ..LivenessReport::default()
        }
    }

    #[tokio::test(start_paused = true)]
    async fn new_clients_are_reported_at_once_and_all_periodically() {
        let (liveness, mut told) = running(Some(9_000));
        let start = Instant::now();
        liveness.arrived("new");
        assert_eq!(told.recv().await, Some(alive(&["new"])));
        assert!(start.elapsed() < Duration::from_millis(10), "at once");
        assert_eq!(told.recv().await, Some(alive(&["here"])));
        assert_eq!(told.recv().await, Some(alive(&["here"])));
        assert_eq!(start.elapsed().as_secs(), 6, "every third of what the broker said");
    }

    #[tokio::test(start_paused = true)]
    async fn a_termination_replaces_an_arrival() {
        let (liveness, mut told) = running(None);
        liveness.arrived("short");
        liveness.left("short");
        assert_eq!(
            told.recv().await,
            Some(LivenessReport { left: vec!["short".to_owned()], ..LivenessReport::default() })
        );
    }

    #[tokio::test(start_paused = true)]
    async fn without_an_answer_the_longest_period_holds() {
        let (_vouching, mut told) = running(None);
        let start = Instant::now();
        for _ in 0..3 {
            assert_eq!(told.recv().await, Some(alive(&["here"])));
        }
        assert_eq!(start.elapsed(), 3 * limits::VOUCH_PERIOD_MAX);
    }
}
