//! The clients that an outage has cut off, each with the leases that it had. Pure.
//!
//! A broker cannot tell the loss of a sidecar from the death of its clients, so their jobs become
//! available as usual. But a client that returns gets back those that nobody has begun. Its return
//! also suggests that the clients which vanished with it are alive, so their jobs are reserved for
//! the time that they may need to reconnect.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::core::settle::absence::{RESUME_MS, Reprieve, StrandedLease};
use crate::limits;

/// gRPC's longest pause between two tries to connect, with its jitter.
const RECONNECT_PAUSE_MAX_MS: i64 = 144_000;
/// Clients that were cut off within this time of each other share one outage.
const SAME_OUTAGE_MS: i64 = 60_000;
/// The time after which a client is taken to be gone for good.
const OUTAGE_MAX_MS: i64 = 24 * 3_600_000;
/// After an outage of this length, a client may have stopped retrying its acks.
const LONG_OUTAGE_MS: i64 = 300_000;
const PRUNE_INTERVAL_MS: i64 = 60_000;

/// A request that shows a client to be alive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Contact {
    /// It asks for jobs, which a new process with the same id would do too.
    Receive,
    /// It refers to one of its leases, or its sidecar vouches for it.
    Work,
}

/// The basis on which a client's leases are reserved. Each applies once.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Reservation {
    None,
    /// The time for which this broker has missed the client.
    Silence,
    /// The time until a new sidecar started, which includes an outage of the broker.
    NewSidecar,
}

#[derive(Debug)]
struct CutOffClient {
    /// The start of the outage.
    since_ms: i64,
    /// The time of the broker's start, if the client is from before it.
    restored_ms: Option<i64>,
    leases: Vec<StrandedLease>,
    reservation: Reservation,
    /// It has returned, but its request did not say when its sidecar started.
    is_back: bool,
}

/// The consequences of a contact.
#[derive(Debug, Default)]
pub(crate) struct Recovery {
    pub(crate) reprieves: Vec<Reprieve>,
    /// The holders that are back.
    pub(crate) returned: Vec<Arc<str>>,
    /// The clients that were without a sidecar for long.
    pub(crate) long_absent: Vec<Arc<str>>,
    /// The holders that are expected, each with the end of the wait.
    pub(crate) awaited: Vec<(Arc<str>, i64)>,
}

impl Recovery {
    fn reserve(&mut self, id: &Arc<str>, client: &CutOffClient, end_ms: i64, until_ms: i64) {
        let reprieve = |&lease| Reprieve { lease, end_ms, awaited_until_ms: Some(until_ms) };
        self.reprieves.extend(client.leases.iter().map(reprieve));
        if !client.leases.is_empty() {
            self.awaited.push((Arc::clone(id), until_ms));
        }
    }
}

/// Returns the time in which a client reconnects after an outage of this length.
fn reconnect_ms(outage_ms: i64) -> i64 {
    // gRPC's pauses grow by 1.6 with a jitter of a fifth, so each is below 3/4 of those before.
    let pause_ms = (outage_ms / 4 * 3).min(RECONNECT_PAUSE_MAX_MS);
    // A brief outage must not hold back a dead worker's jobs.
    (pause_ms + RESUME_MS).min(outage_ms.saturating_mul(2))
}

/// The clients that are cut off, by id.
#[derive(Debug, Default)]
pub(crate) struct CutOffClients {
    clients: BTreeMap<Arc<str>, CutOffClient>,
    pruned_ms: i64,
}

impl CutOffClients {
    pub(crate) fn is_empty(&self) -> bool {
        self.clients.is_empty()
    }

    /// Adds a client, unless it is cut off already. Returns `false` if the table is full.
    pub(crate) fn add(
        &mut self,
        id: Arc<str>,
        leases: Vec<StrandedLease>,
        since_ms: i64,
        restored_ms: Option<i64>,
    ) -> bool {
        // Idle clients leave half of the table to those that have something to lose.
        if self.clients.len() >= limits::WATCHED_CLIENTS_MAX / (1 + usize::from(leases.is_empty()))
        {
            return leases.is_empty();
        }
        if self.clients.get(&id).is_none_or(|known| known.is_back) {
            let reservation = Reservation::None;
            let new = CutOffClient { since_ms, restored_ms, leases, reservation, is_back: false };
            self.clients.insert(id, new);
        }
        true
    }

    /// Removes a client whose departure a sidecar has seen.
    pub(crate) fn remove(&mut self, id: &str) {
        self.clients.remove(id);
    }

    /// Records a sign of life. `started_ms` is the start of the client's sidecar, if known.
    pub(crate) fn record_contact(
        &mut self,
        now_ms: i64,
        (id, contact): (&str, Contact),
        started_ms: Option<i64>,
        recovery: &mut Recovery,
    ) {
        let Some((id, mut client)) = self.clients.remove_entry(id) else { return };
        let new_sidecar_ms = started_ms.filter(|ms| *ms > client.since_ms);
        // The time from which the client could have called, as far as the broker knows.
        let reachable_ms = new_sidecar_ms.max(client.restored_ms).unwrap_or(now_ms);
        if !client.leases.is_empty() {
            let end_ms = if contact == Contact::Work { now_ms } else { reachable_ms };
            let restore = |lease| Reprieve { lease, end_ms, awaited_until_ms: None };
            recovery.reprieves.extend(client.leases.drain(..).map(restore));
            recovery.returned.push(Arc::clone(&id));
        }
        if new_sidecar_ms.is_some_and(|ms| ms - client.since_ms >= LONG_OUTAGE_MS) {
            recovery.long_absent.push(Arc::clone(&id));
        }
        let basis = new_sidecar_ms.map_or(Reservation::Silence, |_| Reservation::NewSidecar);
        if client.reservation < basis {
            let missed_ms = now_ms - client.restored_ms.unwrap_or(client.since_ms);
            let until_ms = |since_ms: i64| match new_sidecar_ms {
                Some(ms) => (ms + reconnect_ms(ms - since_ms))
                    .max(now_ms + reconnect_ms(missed_ms).min(RESUME_MS)),
                None => now_ms + reconnect_ms(missed_ms),
            };
            for (id, other) in &mut self.clients {
                let is_same_outage = (other.since_ms - client.since_ms).abs() <= SAME_OUTAGE_MS
                    || other.restored_ms.and(client.restored_ms).is_some();
                if is_same_outage && other.reservation < basis {
                    other.reservation = basis;
                    recovery.reserve(id, other, reachable_ms, until_ms(other.since_ms));
                }
            }
            client.reservation = basis;
        }
        if started_ms.is_none() {
            self.clients.insert(id, CutOffClient { is_back: true, ..client });
        }
    }

    /// Awaits the `slow` clients of a sidecar that starts together with the broker, and no others.
    pub(crate) fn await_reconnects(
        &mut self,
        now_ms: i64,
        slow: &dyn Fn(&str) -> bool,
    ) -> Recovery {
        let mut recovery = Recovery::default();
        for (id, client) in &mut self.clients {
            client.reservation = Reservation::NewSidecar;
            if slow(id) {
                recovery.reserve(
                    id,
                    client,
                    now_ms,
                    now_ms + reconnect_ms(now_ms - client.since_ms),
                );
            }
        }
        recovery
    }

    /// Drops the leases that have gone to others, and the clients that no longer matter.
    pub(crate) fn prune(&mut self, now_ms: i64, is_restorable: impl Fn(&StrandedLease) -> bool) {
        if now_ms - self.pruned_ms < PRUNE_INTERVAL_MS {
            return;
        }
        self.pruned_ms = now_ms;
        self.clients.retain(|_, client| {
            client.leases.retain(&is_restorable);
            now_ms - client.restored_ms.unwrap_or(client.since_ms) < OUTAGE_MAX_MS
        });
        if self.clients.values().all(|client| client.leases.is_empty()) {
            self.clients.clear();
        }
    }
}
