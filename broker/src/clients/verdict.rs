//! Derives the fate of one client from what its sidecars have reported. Pure.

use std::sync::Arc;

use crate::limits;

/// A sidecar reports one thing at a time, so the news of a return needs a round trip to follow.
const RETURN_MS: i64 = 500;

/// The state of a client at one sidecar.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Presence {
    /// The sidecar vouches for the client.
    Alive,
    /// The sidecar vouched for the client, and then closed or broke its own connection.
    Severed,
    /// The client has stopped calling, but may just be busy or suspended.
    Silent,
    /// The client's connection was closed or broken.
    Lost,
    /// The client shut down cleanly.
    Left,
}

impl Presence {
    fn vouches(self) -> bool {
        matches!(self, Self::Alive | Self::Severed)
    }
}

/// One sidecar's latest report on a client.
#[derive(Debug)]
pub(super) struct Testimony {
    pub(super) sidecar: Arc<str>,
    pub(super) presence: Presence,
    /// The time at which `presence` last changed.
    changed_ms: i64,
    /// The time at which the sidecar last vouched.
    heard_ms: i64,
    /// Whether the sidecar has yet to be offered the client's leases.
    pub(super) is_new: bool,
}

/// The broker's conclusion about a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Verdict {
    /// The time from which its leases are released.
    pub(super) expires_ms: i64,
    /// Whether a connection that leads to it was closed or broken, and nothing was heard since.
    pub(super) cut_off: bool,
}

/// The evidence about one client.
#[derive(Debug)]
pub(super) struct Evidence {
    /// Time of the last vouch or poll.
    pub(super) last_ms: i64,
    /// Whether the client may have leases from a sidecar that is unknown or has forgotten it.
    pub(super) moved: bool,
    /// One per sidecar, in the order of their last change.
    pub(super) testimonies: Vec<Testimony>,
    /// Whether a vouch or poll came after the last change.
    seen_since: bool,
}

impl Evidence {
    pub(super) fn new(last_ms: i64, moved: bool) -> Self {
        Self { last_ms, moved, testimonies: Vec::new(), seen_since: true }
    }

    /// Records a sign of life.
    pub(super) fn seen(&mut self, now_ms: i64) {
        self.last_ms = self.last_ms.max(now_ms);
        self.seen_since = true;
    }

    /// Records a sidecar's report. An unchanged state is no new event.
    pub(super) fn record(&mut self, now_ms: i64, sidecar: &Arc<str>, presence: Presence) {
        let earlier = self.testimonies.iter().position(|it| it.sidecar == *sidecar);
        let unchanged = |index: &usize| {
            self.testimonies.get(*index).is_some_and(|known| known.presence == presence)
        };
        let index = earlier.filter(unchanged).unwrap_or_else(|| {
            let old = earlier.map(|index| self.testimonies.remove(index));
            self.moved |= !self.testimonies.is_empty();
            if self.testimonies.len() >= limits::VOUCHERS_PER_CLIENT_MAX {
                let stalest = self.testimonies.iter().enumerate().min_by_key(|it| it.1.heard_ms);
                let index = stalest.map_or(0, |(index, _)| index);
                self.testimonies.remove(index);
            }
            self.seen_since = false;
            self.testimonies.push(Testimony {
                sidecar: Arc::clone(sidecar),
                presence,
                changed_ms: now_ms,
                heard_ms: old.as_ref().map_or(i64::MIN, |old| old.heard_ms),
                is_new: old.is_none_or(|old| old.is_new || !old.presence.vouches()),
            });
            self.testimonies.len() - 1
        });
        if presence == Presence::Alive
            && let Some(own) = self.testimonies.get_mut(index)
        {
            own.heard_ms = now_ms;
            self.seen(now_ms);
        }
    }

    /// Returns whether the last report is that of a clean shutdown.
    pub(super) fn has_left(&self) -> bool {
        self.testimonies.last().is_some_and(|last| last.presence == Presence::Left)
    }

    /// Returns whether the last report is a vouch, so that no sidecar has seen the client depart.
    pub(super) fn is_vouched(&self) -> bool {
        self.testimonies.last().is_some_and(|last| last.presence.vouches())
    }

    /// Returns the number of sidecars that have vouched after `oldest_ms` and not withdrawn.
    pub(super) fn vouchers(&self, oldest_ms: i64) -> usize {
        self.testimonies.iter().filter(|it| it.vouches_since(oldest_ms)).count()
    }

    /// Excludes a pause of the broker from the client's silence.
    pub(super) fn discount_pause(&mut self, now_ms: i64, pause_ms: i64) {
        let times =
            self.testimonies.iter_mut().flat_map(|it| [&mut it.heard_ms, &mut it.changed_ms]);
        for time_ms in times.chain([&mut self.last_ms]) {
            *time_ms = time_ms.saturating_add(pause_ms).min(now_ms);
        }
    }

    /// Judges the client by the last change, unless a sign of life contradicts it.
    ///
    /// A sidecar that loses a client releases the leases that it tracks. Those of a client that has
    /// moved must not outlast them, so they do not wait for `gone_after_ms`.
    pub(super) fn verdict(&self, gone_after_ms: i64) -> Verdict {
        let timeout_ms = self.last_ms.saturating_add(gone_after_ms);
        let decisive = self.testimonies.split_last().filter(|(last, others)| {
            let oldest_ms = last.changed_ms.saturating_sub(gone_after_ms);
            !self.seen_since && !others.iter().any(|other| other.vouches_since(oldest_ms))
        });
        let Some((last, _)) = decisive else {
            return Verdict { expires_ms: timeout_ms, cut_off: false };
        };
        let expires_ms = match self.moved && !last.presence.vouches() {
            true => timeout_ms.min(last.changed_ms.saturating_add(RETURN_MS)),
            false => timeout_ms,
        };
        Verdict { expires_ms, cut_off: last.presence != Presence::Silent }
    }
}

impl Testimony {
    fn vouches_since(&self, oldest_ms: i64) -> bool {
        self.presence.vouches() && self.heard_ms > oldest_ms
    }
}
