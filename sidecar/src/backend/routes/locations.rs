//! The addresses of logs that move between broker processes. No I/O: the caller reports the status
//! of each route source.

use std::collections::{BTreeMap, BTreeSet};

use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use waybill_protocol::remoting::HostStatus;

/// The last known owner of a log.
#[derive(Clone)]
pub(super) struct Location {
    pub(super) address: String,
    epoch: u64,
    /// The time since which no source serves the log.
    pub(super) vacant_since: Option<Instant>,
    /// Cancelled when the log has another owner.
    pub(super) superseded: CancellationToken,
}

#[derive(Default)]
struct Source {
    /// The latest status, which is kept while the source is down.
    status: Option<HostStatus>,
    is_down: bool,
}

#[derive(Default)]
pub(super) struct Locations {
    sources: BTreeMap<String, Source>,
    pub(super) logs: BTreeMap<String, Location>,
}

impl Locations {
    /// Adds a source and returns whether it is new.
    pub(super) fn add(&mut self, source: &str) -> bool {
        !self.sources.contains_key(source)
            && self.sources.insert(source.to_owned(), Source::default()).is_none()
    }

    /// Records a source's status, or that it is down. Returns whether a log arrived or moved.
    pub(super) fn report(
        &mut self,
        now: Instant,
        source: &str,
        status: Option<HostStatus>,
    ) -> bool {
        if let Some(known) = self.sources.get_mut(source) {
            known.is_down = status.is_none();
            known.status = status.or(known.status.take());
        }
        self.settle(now)
    }

    /// Forgets a source that is not configured or has no object store any more, and its own log.
    pub(super) fn remove(&mut self, now: Instant, source: &str) -> bool {
        let own = self.own_log(source).map(str::to_owned);
        self.sources.remove(source);
        self.logs.retain(|name, _| Some(name) != own.as_ref());
        self.settle(now) || own.is_some()
    }

    /// Returns whether a source is known to be a broker process that does not respond.
    pub(super) fn is_down(&self, source: &str) -> bool {
        self.sources.get(source).is_some_and(|known| known.is_down)
            && self.own_log(source).is_some()
    }

    /// Returns the broker name of a source.
    pub(super) fn own_log(&self, source: &str) -> Option<&str> {
        let status = self.sources.get(source).and_then(|known| known.status.as_ref());
        let as_peer =
            || self.statuses().flat_map(|host| &host.peers).find(|it| it.address == source);
        status.map(|host| host.name.as_str()).or_else(|| Some(as_peer()?.name.as_str()))
    }

    /// Returns the names of all logs that the sources know of, served or not.
    pub(super) fn names(&self) -> BTreeSet<String> {
        let peers = self.statuses().flat_map(|host| &host.peers).map(|peer| &peer.name);
        self.statuses().map(|host| &host.name).chain(peers).cloned().collect()
    }

    fn statuses(&self) -> impl Iterator<Item = &HostStatus> {
        self.sources.values().filter_map(|source| source.status.as_ref())
    }

    fn settle(&mut self, now: Instant) -> bool {
        let names = self.names();
        self.logs.retain(|name, _| names.contains(name));
        let mut changed = false;
        for name in names {
            let up = self.sources.values().filter(|source| !source.is_down);
            let owner = HostStatus::owner(up.filter_map(|source| source.status.as_ref()), &name);
            match (owner, self.logs.get_mut(&name)) {
                (None, None) => {}
                (None, Some(known)) => known.vacant_since = known.vacant_since.or(Some(now)),
                (Some((_, log)), Some(known))
                    if (log.epoch, &log.address) == (known.epoch, &known.address) =>
                {
                    changed |= known.vacant_since.take().is_some();
                }
                (Some((_, log)), known) => {
                    if let Some(known) = known {
                        known.superseded.cancel();
                    }
                    let (address, epoch) = (log.address.clone(), log.epoch);
                    let superseded = CancellationToken::new();
                    self.logs
                        .insert(name, Location { address, epoch, vacant_since: None, superseded });
                    changed = true;
                }
            }
        }
        // A frozen owner never retracts its report, which must not count when its successor leaves.
        for status in self.sources.values_mut().filter_map(|source| source.status.as_mut()) {
            status
                .logs
                .retain(|log| self.logs.get(&log.name).is_none_or(|it| it.epoch <= log.epoch));
        }
        changed
    }
}
