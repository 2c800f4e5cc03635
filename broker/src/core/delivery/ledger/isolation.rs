//! Company: how many messages a client may hold together with a suspect, which is a message whose holder died.
//!
//! Of all messages that a dead client held, one may have killed it. None of them is charged an attempt for that, but all of them are
//! suspects, and the more holders died, the fewer messages may be held together with one. So the killer is soon held alone, and the others
//! are done meanwhile. What was held alone when its holder died is lethal, and all its deaths are attempts.

use super::Ledger;
use super::queue::Queue;
use super::types::{HolderLoad, Lease, MAX_COUNT, PopArgs};

/// How long a suspect waits for a holder that has few enough messages. Then one holder gets nothing new until it has.
const WAIT_MS: i64 = 60_000;

impl Lease {
    /// Whether a holder of the message died.
    #[must_use]
    pub fn is_suspect(&self) -> bool {
        self.deaths > 0
    }

    /// Whether a client has the message, and did not give it back.
    pub(super) fn is_leased(&self, now_ms: i64) -> bool {
        self.is_live(now_ms) && !self.is_released() && !self.is_deferred()
    }

    /// The most messages that a client may hold together with this one, of which `failed` deliveries count; this one included.
    pub(super) fn load_limit(&self, failed: u32, max_attempts: u32) -> usize {
        if !self.is_suspect() {
            return usize::MAX;
        }
        let by_deaths = match self.deaths {
            1 => 8,
            2 => 2,
            _ => 1,
        };
        // It must be found out while there are attempts left. Of what is lethal they are used up by its deaths already.
        let failed = if self.lethal { failed } else { failed.saturating_add(self.deaths) };
        let by_attempts = match max_attempts.saturating_sub(failed) {
            0 | 1 => 1,
            2 => 4,
            3 => 16,
            _ => usize::MAX,
        };
        by_deaths.min(by_attempts)
    }

    /// This delivery ends because its holder died, which held so many messages in all.
    pub(super) fn record_death(&mut self, leased: u32) {
        if leased <= 1 && !self.lethal {
            self.lethal = true;
            self.attempts = self.attempts.saturating_add(self.deaths).min(MAX_COUNT);
        }
        self.deaths = (self.deaths + 1).min(MAX_COUNT);
        self.uncounted = !self.lethal;
    }
}

impl HolderLoad {
    /// Nothing, and as many as it likes.
    pub const ANY: Self = Self { leased: 0, max: usize::MAX };

    /// All that both say.
    #[must_use]
    pub fn and(self, other: Self) -> Self {
        Self { leased: self.leased.saturating_add(other.leased), max: self.max.min(other.max) }
    }
}

/// A holder that gets nothing new, so that it can take a suspect.
#[derive(Clone, Copy, Debug)]
pub(super) struct ReservedHolder {
    holder: u32,
    leased: usize,
    seen_ms: i64,
}

impl Ledger {
    /// Whether a holder of an open message died.
    #[must_use]
    pub fn has_suspects(&self) -> bool {
        self.queues.values().any(Queue::has_suspects)
    }

    /// The lease of each message that is held.
    pub fn leased(&self, now_ms: i64) -> impl Iterator<Item = &Lease> {
        self.iter().filter(move |(_, _, lease)| lease.is_leased(now_ms)).map(|(_, _, lease)| lease)
    }

    /// What a client holds here. Costs a look at every open row.
    #[must_use]
    pub fn load_of(&self, now_ms: i64, holder: u32, max_attempts: u32) -> HolderLoad {
        // Unknown clients are not one client.
        let leased = self.iter().filter(|(_, _, lease)| {
            holder != 0 && lease.holder == holder && lease.is_leased(now_ms)
        });
        leased.fold(HolderLoad::ANY, |load, (_, _, lease)| {
            load.and(HolderLoad {
                leased: 1,
                max: lease.load_limit(lease.attempts.saturating_sub(1), max_attempts),
            })
        })
    }

    /// Whether the holder gets nothing new, because a suspect has waited for too long and it is the one with the fewest messages.
    pub(super) fn is_reserved(&mut self, now: i64, args: &PopArgs, load: HolderLoad) -> bool {
        let queues = args.queues.clone().filter_map(|id| self.queues.get(&id));
        let oldest = queues
            .filter_map(|queue| Some((queue.next_suspect(None)?, queue)))
            .min_by_key(|(row, _)| *row);
        let Some(((deadline, offset), queue)) = oldest else { return false };
        let fits = queue.get(offset).is_none_or(|lease| {
            load.leased < load.max.min(lease.load_limit(lease.counted(), args.max_attempts))
        });
        if fits || args.holder == 0 || deadline > now - WAIT_MS {
            return false;
        }
        let better = |other: &ReservedHolder| {
            other.holder != args.holder
                && other.leased <= load.leased
                && other.seen_ms > now - WAIT_MS
        };
        if self.reserved_holder.as_ref().is_some_and(better) {
            return false;
        }
        self.reserved_holder =
            Some(ReservedHolder { holder: args.holder, leased: load.leased, seen_ms: now });
        true
    }
}
