//! A running broker: opening and periodic work.

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use tokio::task::JoinHandle;
use tokio::time::Instant;
use tracing::warn;
use waybill_net::remoting::Transport;
use waybill_ops::clock::{Clock, SystemClock};
use waybill_ops::config::Validate;

use crate::Broker;
use crate::broker::unusable;
use crate::config::{BrokerConfig, EffectiveConfig};
use crate::core::DeliveryStep;
use crate::core::retention::RetentionReport;
use crate::core::settle::grace::OutageWatch;
use crate::core::settle::write_watch::{WATCH_INTERVAL, WriteWatch};
use crate::error::BrokerError;
use crate::gate::Gate;
use crate::rates::SAMPLE_MS;
use crate::scrape;
use waybill_store::{Health, Options};

/// Interval between checks of the store, lost clients and open transactions.
const HOUSEKEEPING: Duration = Duration::from_secs(1);

/// Interval between checks for retries that no consumer reads.
const STRANDED_INTERVAL: Duration = Duration::from_secs(5);

/// Interval between retention checks, which are nearly free.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Pause after a truncation, so that several segments share the cost of restating rows.
const COALESCE_INTERVAL: Duration = Duration::from_secs(10);

/// Pause after a pass that failed or could drop nothing that was due.
const RETRY_INTERVAL: Duration = Duration::from_secs(60);

/// Interval between passes over topics with a `reserve.time`.
const TOPIC_RETENTION_INTERVAL: Duration = Duration::from_secs(60);

impl Broker {
    /// Opens the store and restores the broker's state from it.
    ///
    /// # Errors
    /// The configuration is invalid, or the store is locked by another process, damaged or
    /// unreadable.
    pub fn open(config: BrokerConfig) -> Result<Arc<Self>, BrokerError> {
        Self::open_with_clock(config, Arc::new(SystemClock::new()))
    }

    /// Opens a broker with the given clock, so that tests can control time.
    ///
    /// # Errors
    /// See [`Broker::open`].
    pub fn open_with_clock(
        config: BrokerConfig,
        clock: Arc<dyn Clock>,
    ) -> Result<Arc<Self>, BrokerError> {
        Self::open_with(config, clock, |_| {})
    }

    /// Opens a broker with adjusted store options, such as a failing disk in a simulation.
    ///
    /// # Errors
    /// See [`Broker::open`].
    pub fn open_with(
        config: BrokerConfig,
        clock: Arc<dyn Clock>,
        adjust: impl FnOnce(&mut Options),
    ) -> Result<Arc<Self>, BrokerError> {
        config.validate().map_err(unusable)?;
        let gate = Gate::load(config).map_err(unusable)?;
        Self::open_in(gate.clone(), gate.config, clock, adjust)
    }

    /// Like [`Broker::open_with`], with its own way to the other brokers, as in a simulation.
    ///
    /// # Errors
    /// See [`Broker::open`].
    pub fn open_on_network(
        config: BrokerConfig,
        clock: Arc<dyn Clock>,
        network: Arc<dyn Transport>,
        adjust: impl FnOnce(&mut Options),
    ) -> Result<Arc<Self>, BrokerError> {
        let gate = Gate::load(config).map_err(unusable)?;
        let mut broker = Self::new(gate.clone(), gate.config, clock, adjust)?;
        broker.greetings = Arc::clone(&network);
        broker.cluster = network;
        let broker = Arc::new(broker);
        scrape::register(&broker);
        Ok(broker)
    }

    /// Opens a log of the process that has this `gate`. A volume shares the gate's `config`.
    pub(crate) fn open_in(
        gate: Gate,
        config: EffectiveConfig,
        clock: Arc<dyn Clock>,
        adjust: impl FnOnce(&mut Options),
    ) -> Result<Arc<Self>, BrokerError> {
        let broker = Arc::new(Self::new(gate, config, clock, adjust)?);
        scrape::register(&broker);
        Ok(broker)
    }

    /// Abort the returned tasks before closing.
    pub(crate) fn spawn_periodic_work(self: &Arc<Self>) -> [JoinHandle<()>; 3] {
        let housekeeping = tokio::spawn(Arc::clone(self).run_housekeeping());
        let sampling = tokio::spawn(Arc::clone(self).run_sampling());
        [housekeeping, sampling, tokio::spawn(Arc::clone(self).verify_log())]
    }

    /// Runs the periodic work until the broker stops.
    ///
    /// This covers outages, delayed messages, dead letters, retention and health checks.
    /// [`Broker::serve`] starts it; callers that use only [`Broker::handle`] must run it.
    pub fn run_housekeeping(self: Arc<Self>) -> BoxFuture<'static, ()> {
        self.core().state.exchanges.await_first();
        Box::pin(async move {
            tokio::join!(
                self.watch_outages(),
                self.deliver_delayed(),
                self.end_last_attempts(),
                self.expire_jobs(),
                self.run_schedules(),
                self.watch_joins(),
                self.run_homes(),
                self.watch_shipments(),
                self.share_logs(),
                self.run_retention(),
                self.watch_retry_topics(),
                self.index_older_messages(),
                self.index_jobs(),
                self.keep_users(),
                self.check_health()
            );
        })
    }

    async fn watch_outages(&self) {
        let (mut watch, mut writes) = (OutageWatch::default(), WriteWatch::default());
        loop {
            let delay = writes.sample(self.core().state.store());
            self.core().settle.watch_outage(&mut watch, delay);
            self.core().receive.save_limits();
            tokio::select! {
                () = self.stopping().cancelled() => return,
                () = tokio::time::sleep(WATCH_INTERVAL) => {}
            }
        }
    }

    async fn run_sampling(self: Arc<Self>) {
        loop {
            // The extra millisecond keeps rounding from assigning the sample to the last interval.
            let wait_ms = SAMPLE_MS - self.now().rem_euclid(SAMPLE_MS) + 1;
            tokio::time::sleep(Duration::from_millis(wait_ms.unsigned_abs())).await;
            self.sample_rates().await;
        }
    }

    /// Moves all due delayed messages to their queues and returns their number.
    ///
    /// # Errors
    /// The store cannot be read or written. The next call retries the same messages.
    pub async fn deliver_due(&self) -> Result<usize, BrokerError> {
        let mut messages = 0;
        loop {
            match self.core().append.deliver_due().await? {
                DeliveryStep::Moved(more) => messages += more,
                DeliveryStep::Wait(_) => return Ok(messages),
            }
        }
    }

    /// Delivers due messages batch by batch, yielding to other work in between.
    async fn deliver_delayed(&self) {
        while !self.is_stopping() {
            let core = self.core();
            let wait = match core.append.deliver_due().await {
                Ok(DeliveryStep::Moved(_)) => {
                    tokio::task::yield_now().await;
                    continue;
                }
                Ok(DeliveryStep::Wait(None)) => HOUSEKEEPING,
                Ok(DeliveryStep::Wait(Some(at))) => {
                    let now = u64::try_from(core.state.date()).unwrap_or(0);
                    Duration::from_millis(at.saturating_sub(now)).min(HOUSEKEEPING)
                }
                Err(error) => {
                    // The store logs an outage itself, and not every second.
                    let stats = core.state.store().object_stats();
                    let is_outage = stats.is_some_and(|stats| stats.stalled_for > HOUSEKEEPING);
                    if !self.is_stopping() && !is_outage {
                        warn!(%error, "cannot deliver delayed messages, retrying");
                    }
                    HOUSEKEEPING
                }
            };
            tokio::select! {
                () = self.stopping().cancelled() => return,
                () = core.append.wait_for_earlier_due(wait) => {}
            }
        }
    }

    /// Dead-letters messages as their last attempts end.
    async fn end_last_attempts(&self) {
        while !self.is_stopping() {
            let core = self.core();
            let wait = match core.settle.end_last_attempts().await {
                Ok(DeliveryStep::Moved(_)) => {
                    tokio::task::yield_now().await;
                    continue;
                }
                Ok(DeliveryStep::Wait(None)) => HOUSEKEEPING,
                Ok(DeliveryStep::Wait(Some(at))) => {
                    let now = u64::try_from(self.now()).unwrap_or(0);
                    Duration::from_millis(at.saturating_sub(now)).min(HOUSEKEEPING)
                }
                Err(error) => {
                    if !self.is_stopping() {
                        warn!(%error, "cannot move messages to the dead-letter topic, retrying");
                    }
                    HOUSEKEEPING
                }
            };
            tokio::select! {
                () = self.stopping().cancelled() => return,
                () = core.settle.wait_for_earlier_last_attempt(wait) => {}
            }
        }
    }

    /// Ends expired jobs. Sweeps that find nothing get rarer as they get slower.
    async fn expire_jobs(&self) {
        let mut pause = HOUSEKEEPING;
        while self.stopping().run_until_cancelled(tokio::time::sleep(pause)).await.is_some() {
            let started = Instant::now();
            pause = match self.core().settle.expire_jobs().await {
                Ok(0) => (started.elapsed() * 50).clamp(HOUSEKEEPING, Duration::from_secs(60)),
                Ok(ended) => {
                    // A few ends among many snoozed jobs must not keep a core busy.
                    let useful = Duration::from_millis(ended as u64);
                    (started.elapsed().saturating_sub(useful) * 4)
                        .clamp(HOUSEKEEPING, RETRY_INTERVAL)
                }
                Err(error) => {
                    warn!(%error, "cannot end expired jobs, retrying");
                    RETRY_INTERVAL
                }
            };
        }
    }

    /// Moves retries that no remoting consumer reads back to their topics; returns their number.
    ///
    /// # Errors
    /// The store rejects writes. The call can be retried.
    pub async fn move_stranded_retries(&self) -> Result<usize, BrokerError> {
        let reader = |group: &str, topic: &str| self.clients().is_read(group, topic);
        self.core().manage.move_stranded_retries(reader).await
    }

    async fn watch_retry_topics(&self) {
        let mut pause = STRANDED_INTERVAL;
        while self.stopping().run_until_cancelled(tokio::time::sleep(pause)).await.is_some() {
            pause = match self.move_stranded_retries().await {
                Ok(0) => STRANDED_INTERVAL,
                Ok(_) => Duration::ZERO,
                Err(error) => {
                    warn!(%error, "cannot move stranded retries to their topics, retrying");
                    STRANDED_INTERVAL
                }
            };
        }
    }

    /// Forgets silent and absent remoting clients and expired queue locks, and notifies the rest.
    pub fn expire_clients(&self) {
        let expiry = i64::try_from(self.config().channel_expired_timeout).unwrap_or(i64::MAX);
        self.clients().expire(self.now(), expiry);
        self.publish_client_changes();
    }

    async fn check_health(&self) {
        loop {
            tokio::select! {
                () = self.stopping().cancelled() => return,
                () = tokio::time::sleep(HOUSEKEEPING) => {}
            }
            self.expire_clients();
            self.core().state.count_retry_backlog();
            self.core().state.forget_idle_holders();
            self.core().state.save_lease_clock(false);
            self.reopen_if_failed();
            if let Err(error) = self.release_lost_clients().await {
                warn!(%error, "cannot release leases of lost clients, retrying");
            }
            self.core().settle.end_stalled_attempts();
            self.core().settle.end_timed_out_attempts();
            if let Err(error) = self.check_transactions().await {
                warn!(%error, "cannot check open transactions, retrying");
            }
        }
    }

    /// Applies retention every second until the broker stops.
    async fn run_retention(self: &Arc<Self>) {
        let (mut topics_at, mut log_at) = (Instant::now(), Instant::now());
        loop {
            self.retention().update_uptime(false);
            if Instant::now() >= topics_at {
                topics_at = Instant::now() + TOPIC_RETENTION_INTERVAL;
                if let Err(error) = self.apply_topic_retention().await {
                    warn!(%error, "cannot apply the reserve.time of topics, retrying");
                }
            }
            if self.retention().is_urgent() || Instant::now() >= log_at {
                let report = match self.truncate_log().await {
                    Ok(report) => Some(report),
                    Err(error) => {
                        if !self.is_stopping() {
                            warn!(%error, "cannot truncate the log, retrying");
                        }
                        None
                    }
                };
                let full = self.core().state.store().health() == Health::DiskFull;
                log_at = Instant::now() + pause(report, full);
            }
            tokio::select! {
                () = self.stopping().cancelled() => return,
                () = tokio::time::sleep(CHECK_INTERVAL) => {}
            }
        }
    }

    /// Runs one retention pass over the log; [`crate::core::retention`] has the rules.
    ///
    /// # Errors
    /// The store cannot be read or written. The call can be retried.
    pub async fn truncate_log(&self) -> Result<RetentionReport, BrokerError> {
        if self.is_stopping() {
            return Ok(RetentionReport::default());
        }
        let report = self.retention().truncate_log().await;
        self.retention().pace_checkpoints();
        self.core().append.review_topics().await?;
        report
    }

    /// Drops messages older than their topic's `reserve.time` and returns their number.
    ///
    /// # Errors
    /// The store cannot be read or written. The call can be retried.
    pub async fn apply_topic_retention(&self) -> Result<u64, BrokerError> {
        if self.is_stopping() {
            return Ok(0);
        }
        self.retention().apply_topic_retention().await
    }
}

/// Returns the pause before the next retention pass. `report` is `None` after a failure.
fn pause(report: Option<RetentionReport>, disk_full: bool) -> Duration {
    match report {
        Some(RetentionReport { dropped: 0, pinned: 0, postponed: 0, .. }) => CHECK_INTERVAL,
        Some(RetentionReport { remaining: 1.., .. }) => CHECK_INTERVAL,
        // Sends fail until space is freed, and a pin may end at any moment.
        _ if disk_full => COALESCE_INTERVAL,
        Some(RetentionReport { dropped: 0, pinned: 0, .. }) => RETRY_INTERVAL,
        Some(_) => COALESCE_INTERVAL,
        None => RETRY_INTERVAL,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_disk_is_checked_again_soon() {
        let of = |pinned, postponed, remaining| {
            Some(RetentionReport {
                pinned,
                postponed,
                remaining,
                dropped: remaining,
                ..RetentionReport::default()
            })
        };
        assert_eq!(pause(of(0, 3, 0), false), RETRY_INTERVAL);
        assert_eq!(pause(of(3, 0, 0), false), COALESCE_INTERVAL, "some sends are refused");
        assert_eq!(pause(of(0, 0, 3), true), CHECK_INTERVAL);
        assert_eq!(
            pause(Some(RetentionReport { postponed: 1, ..RetentionReport::default() }), true),
            COALESCE_INTERVAL
        );
        assert_eq!(pause(None, true), COALESCE_INTERVAL);
        assert_eq!(pause(None, false), RETRY_INTERVAL);
        assert_eq!(pause(Some(RetentionReport::default()), false), CHECK_INTERVAL);
    }
}
