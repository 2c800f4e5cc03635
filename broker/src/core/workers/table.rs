//! The entries of the table, and the questions about them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::contact::{Contact, ContactEvent};
use super::heartbeats::{Heartbeats, Profile, Verdict};
use super::kind::WorkerKind;
use super::sessions::{DeliveryKey, Session};
use super::sidecars::Sidecars;
use super::stranded::StrandedLeases;
use crate::limits;
use crate::rows::note::JobKey;

#[derive(Clone, Debug)]
pub(super) struct Worker {
    pub(super) kind: WorkerKind,
    pub(super) contact: Contact,
    /// Present while the worker is *watched*: from its first sign of life until it expires.
    pub(super) heartbeats: Option<Heartbeats>,
    /// The jobs that it had when it went away.
    pub(super) stranded: BTreeSet<JobKey>,
    pub(super) session: Option<Box<Session>>,
}

impl Worker {
    pub(super) fn is_vacant(&self) -> bool {
        self.contact == Contact::Present && self.heartbeats.is_none() && self.session.is_none()
    }
}

/// All workers, by client id.
#[derive(Clone, Debug, Default)]
pub(crate) struct Workers {
    /// The silence after which a worker expires. With 0, no worker is watched.
    pub(super) gone_after_ms: i64,
    pub(super) entries: BTreeMap<Arc<str>, Worker>,
    /// The number of entries whose contact is `Away`.
    pub(super) away: usize,
    pub(super) sidecars: Sidecars,
    pub(in crate::core) stranded: StrandedLeases,
    /// The session of each delivery.
    pub(super) owners: BTreeMap<DeliveryKey, Arc<str>>,
    pub(super) swept_ms: Option<i64>,
}

impl Workers {
    pub(crate) fn new(gone_after_ms: u64) -> Self {
        Self { gone_after_ms: i64::try_from(gone_after_ms).unwrap_or(i64::MAX), ..Self::default() }
    }

    pub(in crate::core) fn gone_after_ms(&self) -> i64 {
        self.gone_after_ms
    }

    /// Finds or adds an entry, unless the table is full.
    pub(super) fn entry(&mut self, id: &str) -> Option<&mut Worker> {
        if !self.entries.contains_key(id) && self.entries.len() < limits::WATCHED_CLIENTS_MAX {
            let worker = Worker {
                kind: WorkerKind::of(id),
                contact: Contact::Present,
                heartbeats: None,
                stranded: BTreeSet::new(),
                session: None,
            };
            self.entries.insert(id.into(), worker);
        }
        self.entries.get_mut(id)
    }

    /// Records a sign of life, and begins to watch the worker if it can be watched.
    pub(super) fn watch(
        &mut self,
        now_ms: i64,
        id: &str,
        has_moved: bool,
    ) -> Option<&mut Heartbeats> {
        if self.gone_after_ms == 0 {
            return None;
        }
        let worker = self.entry(id)?;
        let heartbeats =
            worker.heartbeats.get_or_insert_with(|| Heartbeats::new(now_ms, has_moved));
        heartbeats.see(now_ms);
        Some(heartbeats)
    }

    pub(super) fn heartbeats(&self, id: &str) -> Option<&Heartbeats> {
        self.entries.get(id)?.heartbeats.as_ref()
    }

    pub(super) fn heartbeats_mut(&mut self, id: &str) -> Option<&mut Heartbeats> {
        self.entries.get_mut(id)?.heartbeats.as_mut()
    }

    pub(super) fn verdict(&self, id: &str) -> Option<Verdict> {
        Some(self.heartbeats(id)?.verdict(self.gone_after_ms))
    }

    pub(super) fn contact(&self, id: &str) -> Contact {
        self.entries.get(id).map_or(Contact::Present, |worker| worker.contact)
    }

    /// The one way into and out of an absence. Returns `None` if the table is full.
    pub(super) fn step(&mut self, id: &str, event: ContactEvent) -> Option<&mut Worker> {
        let before = self.entry(id)?.contact;
        let after = before.after(event);
        self.away += usize::from(after.absence().is_some());
        self.away -= usize::from(before.absence().is_some());
        let worker = self.entries.get_mut(id)?;
        worker.contact = after;
        if after.absence().is_none() {
            self.stranded.remove_all(std::mem::take(&mut worker.stranded));
        }
        Some(worker)
    }

    pub(in crate::core) fn is_anybody_away(&self) -> bool {
        self.away > 0
    }

    pub(in crate::core) fn is_away(&self, id: &str) -> bool {
        self.contact(id).absence().is_some()
    }

    /// Returns whether a worker's own sidecar has lost it, and the worker is not back.
    pub(in crate::core) fn is_lost(&self, id: &str) -> bool {
        self.contact(id).absence().is_some_and(|absence| absence.is_lost)
    }

    /// Returns whether a worker is watched, and no connection that leads to it has ended.
    pub(crate) fn is_connected(&self, id: &str) -> bool {
        self.verdict(id).is_some_and(Verdict::is_connected)
    }

    /// Returns whether a worker has shut down cleanly, which is no fault of its jobs.
    pub(in crate::core) fn has_left(&self, id: &str) -> bool {
        self.heartbeats(id).is_some_and(Heartbeats::has_left)
    }

    /// Returns `None` unless the worker is watched.
    pub(crate) fn profile(&self, id: &str) -> Option<Profile> {
        Some(self.heartbeats(id)?.profile)
    }

    pub(crate) fn count_watched(&self) -> usize {
        self.entries.values().filter(|worker| worker.heartbeats.is_some()).count()
    }
}
