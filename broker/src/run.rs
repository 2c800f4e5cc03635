//! A running broker: opening, the listener, periodic work and shutdown.

use std::sync::Arc;
use std::time::Duration;

use tokio::net::TcpListener;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tracing::{error, info, warn};
use waybill_ops::clock::{Clock, SystemClock};

use crate::Broker;
use crate::config::BrokerConfig;
use crate::core::retention::{PinReason, RetentionReport};
use crate::core::{DeliveryStep, UnreadCount};
use crate::error::BrokerError;
use crate::scrape;
use crate::server;
use crate::store::{Health, Options};

/// How often the health of the store and silent clients are looked after.
const HOUSEKEEPING: Duration = Duration::from_secs(1);

/// How often it is looked whether the certificate has changed.
const CERTIFICATE_INTERVAL: Duration = Duration::from_secs(1);

/// How often it is looked whether anything may go. Costs next to nothing.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// How long segments gather after some went: all that still holds is said again once for all that go together.
const COALESCE_INTERVAL: Duration = Duration::from_secs(10);

/// When it is tried again after nothing could go that should.
const RETRY_INTERVAL: Duration = Duration::from_secs(60);

/// How often it is looked for old messages of topics with a time of their own.
const TOPIC_RETENTION_INTERVAL: Duration = Duration::from_secs(60);

impl Broker {
    /// Opens the store and everything in it.
    ///
    /// # Errors
    /// A bad configuration; a store that is in use by another process, damaged or unreadable.
    pub fn open(config: BrokerConfig) -> Result<Arc<Self>, BrokerError> {
        Self::open_with_clock(config, Arc::new(SystemClock::new()))
    }

    /// The same with a clock of the caller's, so that tests can move the time.
    ///
    /// # Errors
    /// As [`Broker::open`].
    pub fn open_with_clock(
        config: BrokerConfig,
        clock: Arc<dyn Clock>,
    ) -> Result<Arc<Self>, BrokerError> {
        Self::open_with(config, clock, |_| {})
    }

    /// The same with changes to how the store is opened, for tests and simulation: with a disk that fails, say.
    ///
    /// # Errors
    /// As [`Broker::open`].
    pub fn open_with(
        config: BrokerConfig,
        clock: Arc<dyn Clock>,
        adjust: impl FnOnce(&mut Options),
    ) -> Result<Arc<Self>, BrokerError> {
        let broker = Arc::new(Self::new(config, clock, adjust)?);
        scrape::register(&broker);
        Ok(broker)
    }

    /// Serves the remoting port until `stop`, then answers what is in hand and closes the store.
    pub async fn serve(self: &Arc<Self>, listener: TcpListener, stop: CancellationToken) {
        if let Ok(address) = listener.local_addr() {
            self.set_port(address.port());
            info!(name = self.config().broker_name, %address, announced = self.announced_address(), "broker listens");
        }
        let housekeeping = tokio::spawn(Arc::clone(self).run_housekeeping());
        if let Some(tls) = self.tls().cloned() {
            tokio::spawn(tls.watch(CERTIFICATE_INTERVAL, stop.clone()));
        }
        let accepting = CancellationToken::new();
        let grace = Duration::from_secs(self.config().shutdown_grace_seconds);
        let serving =
            tokio::spawn(server::serve(Arc::clone(self), listener, accepting.clone(), grace));
        stop.cancelled().await;
        // Long polls end first, so that the requests in hand are short ones.
        self.stopping().cancel();
        self.core().stop_polls();
        accepting.cancel();
        if let Err(error) = serving.await {
            error!(%error, "the listener failed");
        }
        housekeeping.abort();
        self.close();
    }

    /// Delivers delayed messages when they are due, drops old ones, and looks after the store and after silent clients once a second,
    /// until the broker stops. [`Broker::serve`] does it; whoever only calls [`Broker::handle`] runs it beside.
    pub async fn run_housekeeping(self: Arc<Self>) {
        tokio::join!(
            self.deliver_delayed(),
            self.end_last_attempts(),
            self.run_retention(),
            self.check_health()
        );
    }

    /// Moves the delayed messages that are due now to their queues. Answers how many that were.
    ///
    /// # Errors
    /// The store takes no writes, or cannot be read; the next call goes on with the same messages.
    pub async fn deliver_due(&self) -> Result<usize, BrokerError> {
        let mut messages = 0;
        loop {
            match self.core().deliver_due().await? {
                DeliveryStep::Moved(more) => messages += more,
                DeliveryStep::Wait(_) => return Ok(messages),
            }
        }
    }

    /// One batch after the other while messages are due, and other work between them.
    async fn deliver_delayed(&self) {
        while !self.is_stopping() {
            let core = self.core();
            let wait = match core.deliver_due().await {
                Ok(DeliveryStep::Moved(_)) => {
                    tokio::task::yield_now().await;
                    continue;
                }
                Ok(DeliveryStep::Wait(None)) => HOUSEKEEPING,
                Ok(DeliveryStep::Wait(Some(at))) => {
                    let now = u64::try_from(core.date()).unwrap_or(0);
                    Duration::from_millis(at.saturating_sub(now)).min(HOUSEKEEPING)
                }
                Err(error) => {
                    if !self.is_stopping() {
                        warn!(%error, "delayed messages could not be delivered; tried again in a second");
                    }
                    HOUSEKEEPING
                }
            };
            tokio::select! {
                () = self.stopping().cancelled() => return,
                () = core.wait_for_earlier_due(wait) => {}
            }
        }
    }

    /// Dead letters go to their topics when the last attempt is over.
    async fn end_last_attempts(&self) {
        while !self.is_stopping() {
            let core = self.core();
            let wait = match core.end_last_attempts().await {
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
                () = core.wait_for_earlier_last_attempt(wait) => {}
            }
        }
    }

    async fn check_health(&self) {
        let expiry = i64::try_from(self.config().channel_expired_timeout).unwrap_or(i64::MAX);
        loop {
            tokio::select! {
                () = self.stopping().cancelled() => return,
                () = tokio::time::sleep(HOUSEKEEPING) => {}
            }
            let now = self.now();
            self.clients().expire(now, expiry);
            self.core().save_lease_clock(false);
            self.reopen_if_failed();
            if let Err(error) = self.release_lost_clients().await {
                warn!(%error, "what gone clients hold could not be given back; tried again in a second");
            }
            if let Err(error) = self.check_transactions().await {
                warn!(%error, "producers could not be asked about open transactions; tried again in a second");
            }
        }
    }

    /// Looks once a second whether messages are to go, until the broker stops.
    async fn run_retention(self: &Arc<Self>) {
        let (mut topics_at, mut log_at) = (Instant::now(), Instant::now());
        loop {
            self.retention().update_uptime(false);
            if Instant::now() >= topics_at {
                topics_at = Instant::now() + TOPIC_RETENTION_INTERVAL;
                if let Err(error) = self.apply_topic_retention().await {
                    warn!(%error, "old messages of topics with a reserve.time could not be dropped; it will be tried again");
                }
            }
            if Instant::now() >= log_at {
                let report = match self.truncate_log().await {
                    Ok(report) => Some(report),
                    Err(error) => {
                        if !self.is_stopping() {
                            warn!(%error, "old messages could not be dropped; it will be tried again");
                        }
                        None
                    }
                };
                self.retention().update_forecast().await;
                let full = self.core().store().health() == Health::DiskFull;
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
        self.retention().truncate_log().await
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

    /// Returns the unread messages that retention will drop soon, and logs hourly warnings.
    ///
    /// # Errors
    /// The store cannot be read.
    pub async fn forecast_unread(&self) -> Result<Vec<UnreadCount>, BrokerError> {
        self.retention().forecast_unread().await
    }
}

/// How long to wait until the next look. `retained`: what this one came to, if it did not fail.
fn pause(report: Option<RetentionReport>, disk_full: bool) -> Duration {
    match report {
        Some(RetentionReport { dropped: 0, pinned: 0, postponed: 0, .. }) => CHECK_INTERVAL,
        // Nobody can send until something goes: what it is held for may end at any time.
        _ if disk_full => COALESCE_INTERVAL,
        Some(RetentionReport { dropped: 0, pinned_by, .. })
            if pinned_by != Some(PinReason::Lease) =>
        {
            RETRY_INTERVAL
        }
        Some(_) => COALESCE_INTERVAL,
        None => RETRY_INTERVAL,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_disk_is_looked_at_again_soon() {
        let parked = RetentionReport {
            pinned: 3,
            pinned_by: Some(PinReason::Timer),
            ..RetentionReport::default()
        };
        assert_eq!(pause(Some(parked), false), RETRY_INTERVAL);
        assert_eq!(
            pause(Some(parked), true),
            COALESCE_INTERVAL,
            "what is delayed may be due in a moment"
        );
        assert_eq!(
            pause(Some(RetentionReport { postponed: 1, ..RetentionReport::default() }), true),
            COALESCE_INTERVAL
        );
        assert_eq!(pause(None, true), COALESCE_INTERVAL);
        assert_eq!(pause(None, false), RETRY_INTERVAL);
        assert_eq!(pause(Some(RetentionReport::default()), false), CHECK_INTERVAL);
    }
}
