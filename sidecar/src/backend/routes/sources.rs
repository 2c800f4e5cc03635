//! The name servers and brokers that supply routes.
//!
//! Routes are incomplete while a source is down. Such a source is probed until it responds, and
//! then all routes are refreshed on their next use.

use std::{
    collections::HashMap,
    sync::{Arc, Weak, atomic::Ordering},
    time::Duration,
};

use parking_lot::Mutex;
use tokio::sync::watch;
use waybill_protocol::remoting::{Command, codes::request};

use super::{Inner, LOOKUP, moving_logs};
use crate::{backend::metrics::Outcome, config::addresses};

/// The interval between probes of an unresponsive source.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);

/// A source that takes this long to fail is left to its probes.
const HANG: Duration = Duration::from_secs(1);

/// The sources being probed. The full list is in the reloadable configuration.
#[derive(Default)]
pub(super) struct Sources {
    /// Whether each has kept a lookup waiting.
    watched: Mutex<HashMap<String, bool>>,
}

impl Sources {
    /// Starts probing an unresponsive source, with one task that ends when the routes are dropped.
    pub(super) fn silent(&self, routes: &Arc<Inner>, source: &str, waited: Duration) {
        if self.watched.lock().insert(source.to_owned(), waited >= HANG).is_none() {
            tokio::spawn(watch(Arc::downgrade(routes), source.to_owned()));
        }
    }
}

impl Inner {
    /// Returns whether a source would only delay a lookup that another one answers.
    pub(super) fn hangs(&self, source: &str) -> bool {
        let watched = self.sources.watched.lock();
        watched.get(source) == Some(&true)
            && self.all_sources().iter().any(|other| !watched.contains_key(other))
    }

    /// Returns the currently configured sources.
    pub(super) fn all_sources(&self) -> Vec<String> {
        addresses(&self.config.get().namesrv_addr)
    }
}

/// Marks all routes as outdated whenever the list of sources changes.
pub(super) async fn follow(routes: Weak<Inner>, mut generations: watch::Receiver<u64>) {
    let Some(mut asked) = routes.upgrade().map(|routes| routes.all_sources()) else { return };
    while generations.changed().await.is_ok() {
        let Some(routes) = routes.upgrade() else { return };
        let now = routes.all_sources();
        if now != asked {
            tracing::info!(sources = now.join(";"), "route sources changed");
            if routes.logs_can_move.load(Ordering::Relaxed) {
                now.iter().for_each(|source| moving_logs::follow(&routes, source));
            }
            asked = now;
            routes.topics.outdate_all();
        }
    }
}

/// Probes a source until it sends any response or is removed from the configuration.
async fn watch(routes: Weak<Inner>, source: String) {
    loop {
        tokio::time::sleep(PROBE_INTERVAL).await;
        let Some(routes) = routes.upgrade() else { return };
        if !routes.all_sources().contains(&source) {
            routes.sources.watched.lock().remove(&source);
            return;
        }
        let request = Command::request(request::GET_BROKER_CLUSTER_INFO);
        let answer = routes.transport.call(&source, request, LOOKUP).await;
        let outcome = answer.as_ref().map_or(Outcome::NoAnswer, |answer| Outcome::of(answer.code));
        routes.metrics.count(request::GET_BROKER_CLUSTER_INFO, outcome);
        if answer.is_ok() {
            routes.sources.watched.lock().remove(&source);
            routes.topics.outdate_all();
            tracing::info!(source, "route source is reachable again");
            return;
        }
    }
}
