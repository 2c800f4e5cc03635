//! Follows logs in an object store from one broker process to the next.
//!
//! Each such process answers a long poll as soon as it takes or loses a log. So a move is known at
//! once, even if the former owner is frozen and its connections stay open.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use tokio::time::{Instant, sleep, timeout_at};
use waybill_net::remoting::{Transport, TransportError};
use waybill_protocol::remoting::codes::{own, response};
use waybill_protocol::remoting::{BrokerData, Command, HostStatus, LOG_MOVED_TO, UNLESS_TAG};

use super::locations::{Location, Locations};
use super::{Inner, LOOKUP, MASTER, Routes};

/// Exceeds the 20 s for which a broker waits.
const POLL_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_PAUSE: Duration = Duration::from_millis(10);
const RETRY: Duration = Duration::from_millis(200);
/// Requests wait this long for the next owner, which covers a planned move.
const MOVE_WAIT: Duration = Duration::from_secs(2);

impl Routes {
    /// Returns whether any source has had an object store. Until then, this module is idle.
    pub(crate) fn logs_can_move(&self) -> bool {
        self.inner.logs_can_move.load(Ordering::Relaxed)
    }

    /// Returns whether a broker's log is between two owners.
    pub(crate) fn is_vacant(&self, broker: &str) -> bool {
        self.logs_can_move() && self.location(broker).is_some_and(|it| it.vacant_since.is_some())
    }

    /// Returns whether a source has failed its long poll, so that a lookup need not wait for it.
    pub(crate) fn is_down(&self, source: &str) -> bool {
        self.inner.locations.read().is_down(source)
    }

    /// Sends a request to a broker's current owner, or to `address` if its log does not move.
    #[inline]
    pub(crate) fn call_broker<'a>(
        &'a self,
        transport: &'a dyn Transport,
        (broker, address): (&'a str, &'a str),
        request: Command,
        limit: Duration,
    ) -> BoxFuture<'a, Result<Command, TransportError>> {
        if self.logs_can_move()
            && let Some(location) = self.location(broker)
        {
            return self.call_owner(transport, broker, location, request, limit).boxed();
        }
        transport.call(address, request, limit)
    }

    /// Repeats a request at the next owner only if it certainly had no effect.
    async fn call_owner(
        &self,
        transport: &dyn Transport,
        broker: &str,
        mut location: Location,
        request: Command,
        limit: Duration,
    ) -> Result<Command, TransportError> {
        let deadline = Instant::now() + MOVE_WAIT.min(limit);
        let vacant =
            || TransportError::Unreachable(format!("{broker} is moving to another process"));
        loop {
            if location.vacant_since.is_none() {
                let call = transport.call(&location.address, request.clone(), limit);
                let answer = tokio::select! {
                    biased;
                    answer = call => answer?,
                    () = location.superseded.cancelled() => {
                        return Err(TransportError::Silent(location.address.clone()));
                    }
                };
                if answer.code != response::SERVICE_NOT_AVAILABLE
                    || answer.ext.get(LOG_MOVED_TO).is_none()
                {
                    return Ok(answer);
                }
            }
            let until = location.vacant_since.map_or(deadline, |at| deadline.min(at + MOVE_WAIT));
            let moved = timeout_at(until, location.superseded.cancelled()).await.is_ok();
            let was_vacant = location.vacant_since.is_some();
            location = self.location(broker).ok_or_else(vacant)?;
            // After a broken connection, the same owner may be back.
            if location.vacant_since.is_some() || !(moved || was_vacant) {
                return Err(vacant());
            }
        }
    }

    pub(super) fn location(&self, broker: &str) -> Option<Location> {
        self.inner.locations.read().logs.get(broker).cloned()
    }

    /// Returns the known logs for which no source has responded.
    pub(super) fn missing_logs(&self, responded: &BTreeMap<String, u64>) -> Vec<BrokerData> {
        let locations = self.inner.locations.read();
        let missing = locations.logs.iter().filter(|(name, _)| !responded.contains_key(*name));
        let data = |(name, location): (&String, &Location)| BrokerData {
            broker_name: name.clone(),
            broker_addrs: [(MASTER, location.address.clone())].into(),
            ..BrokerData::default()
        };
        missing.map(data).collect()
    }

    fn update_locations(&self, update: impl FnOnce(&mut Locations) -> bool) {
        if update(&mut self.inner.locations.write()) {
            self.learn(&self.missing_logs(&BTreeMap::new()));
            self.inner.topics.outdate_all();
        }
    }
}

/// Starts following a source, unless that has begun already.
pub(super) fn follow(routes: &Arc<Inner>, source: &str) {
    routes.logs_can_move.store(true, Ordering::Relaxed);
    if routes.locations.write().add(source) {
        tokio::spawn(poll(
            Arc::downgrade(routes),
            Arc::clone(&routes.transport),
            source.to_owned(),
        ));
    }
}

async fn poll(routes: Weak<Inner>, transport: Arc<dyn Transport>, source: String) {
    let mut tag: Option<String> = None;
    loop {
        let mut request = Command::request(own::LIST_LOGS);
        tag.iter().for_each(|tag| request.ext.set(UNLESS_TAG, tag));
        let limit = if tag.is_some() { POLL_TIMEOUT } else { LOOKUP };
        let answer = transport.call(&source, request, limit).await;
        let Some(routes) = routes.upgrade().map(|inner| Routes { inner }) else { return };
        let status = answer.as_ref().ok().and_then(|answer| answer.json::<HostStatus>().ok());
        if (answer.is_ok() && status.is_none()) || !routes.inner.all_sources().contains(&source) {
            return routes.update_locations(|all| all.remove(Instant::now(), &source));
        }
        let was_up = std::mem::replace(&mut tag, status.as_ref().map(HostStatus::tag)).is_some();
        let pause = if was_up || status.is_some() { POLL_PAUSE } else { RETRY };
        // One closed connection, or a full one, does not show that the source is down.
        let is_inconclusive = match answer {
            Err(TransportError::Connection(_)) => was_up,
            Err(TransportError::Overloaded) => true,
            _ => false,
        };
        if !is_inconclusive {
            routes.update_locations(|all| all.report(Instant::now(), &source, status));
        }
        drop(routes);
        sleep(pause).await;
    }
}
