//! What the sidecars have said of one worker, and the time from which its leases are released.
//!
//! Each sidecar periodically reports all its workers in one request. If none reports a worker
//! within `clientGoneAfter`, the worker *expires*.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use super::kind::{OVERDUE_MS, RESUME_MS, SWEEP_MS};
use crate::core::ledger::Lease;
use crate::limits;

/// A sidecar reports one thing at a time, so the news of a return needs a round trip to follow.
const RETURN_MS: i64 = 500;
/// A sidecar renews ten seconds ahead. So from this silence on, a lease may end before it is
/// certain that the sidecar has missed a heartbeat.
const DOUBTFUL_MS: i64 = 7_000;

/// The state of a worker at one sidecar.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Presence {
    /// The sidecar sends heartbeats for the worker.
    Alive,
    /// It did so, and then closed or broke its own connection.
    Severed,
    /// The worker has stopped calling, but may just be busy or suspended.
    Silent,
    /// The worker's connection was closed or broken.
    Lost,
    /// The worker shut down cleanly.
    Left,
}

/// One sidecar's latest report on a worker.
#[derive(Clone, Debug)]
struct Testimony {
    sidecar: Arc<str>,
    presence: Presence,
    /// The time at which `presence` last changed.
    changed_ms: i64,
    /// The time of the sidecar's last heartbeat for the worker.
    heard_ms: i64,
    /// Whether the sidecar has yet to be offered the worker's leases.
    is_new: bool,
}

impl Testimony {
    fn vouches(&self) -> bool {
        matches!(self.presence, Presence::Alive | Presence::Severed)
    }

    fn vouches_since(&self, oldest_ms: i64) -> bool {
        self.vouches() && self.heard_ms > oldest_ms
    }
}

/// The way in which a worker expires.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::core) enum Expiry {
    /// No sidecar speaks for the worker.
    Unheard,
    /// Its sidecar's connection was closed or broken, which the worker may have survived.
    Severed,
    /// Its sidecar has given up waiting for its calls. It may just be busy or suspended.
    Silent,
    /// Its sidecar has seen it die or shut down.
    Ended,
}

impl Expiry {
    /// Returns whether the far side has closed or broken a connection that leads to the worker.
    pub(in crate::core) fn is_disconnection(self) -> bool {
        matches!(self, Self::Severed | Self::Ended)
    }

    /// Returns whether one of the worker's leases ends before its deadline.
    ///
    /// A duration that the client chose may be a retry delay, or its handle may have been passed
    /// on. Renewal is turned off so that a job outlasts its sidecar, however long that is away.
    pub(in crate::core) fn releases(self, lease: &Lease) -> bool {
        let is_reported = matches!(self, Self::Silent | Self::Ended);
        !lease.client_chose_duration && (is_reported || !lease.is_unrenewed)
    }
}

/// The broker's conclusion about a worker, if it hears nothing more.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Verdict {
    pub(super) expires_ms: i64,
    pub(super) expiry: Expiry,
}

impl Verdict {
    pub(super) fn is_connected(self) -> bool {
        !self.expiry.is_disconnection()
    }
}

/// The facts about a watched worker that views show.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Profile {
    /// The time of its last heartbeat or receive.
    pub(crate) last_ms: i64,
    pub(crate) address: Option<SocketAddr>,
    /// The address of its sidecar, unless that is part of this process.
    pub(crate) sidecar: Option<IpAddr>,
    /// The job timeout of its sidecar.
    pub(crate) work_limit_ms: Option<i64>,
    /// Over all brokers, as a sidecar has last listed it.
    pub(crate) has_several_jobs: bool,
    /// The time at which it came back from a long absence of its sidecar.
    pub(crate) long_outage_end_ms: Option<i64>,
}

#[derive(Clone, Debug)]
pub(super) struct Heartbeats {
    pub(super) profile: Profile,
    /// The time at which watching began.
    pub(super) first_ms: i64,
    /// Whether the worker may have leases from a sidecar that is unknown or has forgotten it.
    pub(super) has_moved: bool,
    /// Leases up to this pop time may have come through a sidecar that no longer renews them.
    pub(super) shared_until_ms: Option<i64>,
    /// Until this time the worker may still be reconnecting, unless a sidecar has reported on it.
    pub(super) awaited_until_ms: i64,
    /// Whether the worker has a sidecar that the last report does not show. It has leases from
    /// before a start, has come back with a receive, or lives on at a second sidecar.
    pub(super) has_other_sidecar: bool,
    /// One for each sidecar, in the order of their last change.
    testimonies: Vec<Testimony>,
    /// Whether a heartbeat or a receive came after the last change.
    is_seen_since: bool,
}

impl Heartbeats {
    pub(super) fn new(now_ms: i64, has_moved: bool) -> Self {
        Self {
            profile: Profile { last_ms: now_ms, ..Profile::default() },
            first_ms: now_ms,
            has_moved,
            shared_until_ms: None,
            awaited_until_ms: i64::MIN,
            has_other_sidecar: has_moved,
            testimonies: Vec::new(),
            is_seen_since: true,
        }
    }

    /// Records a sign of life.
    pub(super) fn see(&mut self, now_ms: i64) {
        self.profile.last_ms = self.profile.last_ms.max(now_ms);
        self.is_seen_since = true;
    }

    /// Records a sidecar's report. An unchanged state is no new event.
    pub(super) fn record(&mut self, now_ms: i64, sidecar: &Arc<str>, presence: Presence) {
        if self.presence_at(sidecar) != Some(presence) {
            self.change(now_ms, sidecar, presence);
        }
        if presence == Presence::Alive
            && let Some(own) = self.testimonies.iter_mut().find(|own| own.sidecar == *sidecar)
        {
            own.heard_ms = now_ms;
            self.see(now_ms);
        }
    }

    fn change(&mut self, now_ms: i64, sidecar: &Arc<str>, presence: Presence) {
        let old = self.testimonies.extract_if(.., |old| old.sidecar == *sidecar).next();
        self.has_moved |= !self.testimonies.is_empty();
        if self.testimonies.len() >= limits::VOUCHERS_PER_CLIENT_MAX {
            let times = self.testimonies.iter().map(|other| other.heard_ms).enumerate();
            let stalest = times.min_by_key(|(_, heard_ms)| *heard_ms).map_or(0, |(index, _)| index);
            self.testimonies.remove(stalest);
        }
        self.is_seen_since = false;
        self.has_other_sidecar = false;
        self.testimonies.push(Testimony {
            sidecar: Arc::clone(sidecar),
            presence,
            changed_ms: now_ms,
            heard_ms: old.as_ref().map_or(i64::MIN, |old| old.heard_ms),
            is_new: old.is_none_or(|old| old.is_new || !old.vouches()),
        });
    }

    pub(super) fn presence_at(&self, sidecar: &str) -> Option<Presence> {
        self.testimonies.iter().find(|own| *own.sidecar == *sidecar).map(|own| own.presence)
    }

    /// Treats the worker as if it had just arrived at its sidecars.
    pub(super) fn offer_again(&mut self) {
        self.has_moved = true;
        self.testimonies.iter_mut().for_each(|testimony| testimony.is_new = true);
    }

    /// Returns whether a sidecar has yet to be offered the worker's leases, which it now is.
    pub(super) fn take_is_new(&mut self, sidecar: &str) -> Option<bool> {
        let own = self.testimonies.iter_mut().find(|own| *own.sidecar == *sidecar)?;
        Some(std::mem::take(&mut own.is_new))
    }

    /// Returns whether the last report is that of a clean shutdown.
    pub(super) fn has_left(&self) -> bool {
        self.testimonies.last().is_some_and(|last| last.presence == Presence::Left)
    }

    /// Returns whether the worker has a sidecar, as far as the broker knows.
    ///
    /// Any other worker has been lost by its sidecar, or may be a direct client.
    pub(super) fn has_sidecar(&self) -> bool {
        self.has_other_sidecar || self.is_vouched_for()
    }

    /// Returns whether the last report is a sidecar's heartbeat.
    pub(super) fn is_vouched_for(&self) -> bool {
        self.testimonies.last().is_some_and(Testimony::vouches)
    }

    /// Returns the number of sidecars that have sent a heartbeat after `oldest_ms`, and no loss.
    pub(super) fn sidecars_since(&self, oldest_ms: i64) -> usize {
        self.testimonies.iter().filter(|testimony| testimony.vouches_since(oldest_ms)).count()
    }

    /// Excludes a pause of the broker from the worker's silence.
    pub(super) fn discount_pause(&mut self, now_ms: i64, pause_ms: i64) {
        let times =
            self.testimonies.iter_mut().flat_map(|one| [&mut one.heard_ms, &mut one.changed_ms]);
        for time_ms in times.chain([&mut self.profile.last_ms]) {
            *time_ms = time_ms.saturating_add(pause_ms).min(now_ms);
        }
    }

    /// Judges the worker by the last change, unless a sign of life contradicts it.
    pub(super) fn verdict(&self, gone_after_ms: i64) -> Verdict {
        let mut expires_ms = self.profile.last_ms.saturating_add(gone_after_ms);
        let mut expiry = Expiry::Unheard;
        if let Some(last) = self.decisive_change(gone_after_ms) {
            // A sidecar that loses a worker releases the leases that it tracks. The other leases of
            // a worker that has moved must not outlast them.
            if self.has_moved && !last.vouches() {
                expires_ms = expires_ms.min(last.changed_ms.saturating_add(RETURN_MS));
            }
            expiry = match last.presence {
                Presence::Alive | Presence::Severed => Expiry::Severed,
                Presence::Silent => Expiry::Silent,
                Presence::Lost | Presence::Left => Expiry::Ended,
            };
        }
        Verdict { expires_ms: expires_ms.max(self.awaited_until_ms), expiry }
    }

    fn decisive_change(&self, gone_after_ms: i64) -> Option<&Testimony> {
        let (last, others) = self.testimonies.split_last()?;
        let oldest_ms = last.changed_ms.saturating_sub(gone_after_ms);
        if self.is_seen_since || others.iter().any(|other| other.vouches_since(oldest_ms)) {
            return None;
        }
        Some(last)
    }

    /// Returns the time to which the worker's leases must last, if its sidecar may be away.
    ///
    /// They outlast the wait for the worker, so that those of a dead one are released as such.
    pub(super) fn unattended_until_ms(&self, now_ms: i64, verdict: Verdict) -> Option<i64> {
        let silent_ms = now_ms - self.profile.last_ms;
        let is_away = !verdict.is_connected() || now_ms < self.awaited_until_ms;
        if !self.has_sidecar() {
            None
        } else if is_away || silent_ms > OVERDUE_MS {
            Some(verdict.expires_ms.saturating_add(RESUME_MS))
        } else if silent_ms > DOUBTFUL_MS {
            Some(self.profile.last_ms + OVERDUE_MS + 2 * SWEEP_MS)
        } else {
            None
        }
    }
}
