//! Company: how many messages a client may hold together with a suspect, which is a message whose holder died.
//!
//! Of all messages that a dead client held, one may have killed it. None of them is charged an attempt for that, but all of them are
//! suspects, and the more holders died, the fewer messages may be held together with one. So the killer is soon held alone, and the others
//! are done meanwhile. What was held alone when its holder died is lethal, and all its deaths are attempts.

use super::Ledger;
use super::queue::Queue;
use super::types::{Company, Lease, MAX_COUNT, PopArgs};

/// How long a suspect waits for a holder that has few enough messages. Then one holder gets nothing new until it has.
const WAIT_MS: i64 = 60_000;

impl Lease {
    /// Whether a holder of the message died.
    #[must_use]
    pub fn is_suspect(&self) -> bool {
        self.deaths > 0
    }

    /// Whether a client has the message, and did not give it back.
    pub(super) fn is_held(&self, now_ms: i64) -> bool {
        self.is_live(now_ms) && !self.is_given_back() && !self.is_deferred()
    }

    /// The most messages that a client may hold together with this one, of which `failed` deliveries count; this one included.
    pub(super) fn company(&self, failed: u32, max_attempts: u32) -> usize {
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
    pub(super) fn die(&mut self, held: u32) {
        if held <= 1 && !self.lethal {
            self.lethal = true;
            self.attempts = self.attempts.saturating_add(self.deaths).min(MAX_COUNT);
        }
        self.deaths = (self.deaths + 1).min(MAX_COUNT);
        self.uncounted = !self.lethal;
    }
}

impl Company {
    /// Nothing, and as many as it likes.
    pub const ANY: Self = Self { held: 0, max: usize::MAX };

    /// All that both say.
    #[must_use]
    pub fn and(self, other: Self) -> Self {
        Self { held: self.held.saturating_add(other.held), max: self.max.min(other.max) }
    }
}

/// A holder that gets nothing new, so that it can take a suspect.
#[derive(Clone, Copy, Debug)]
pub(super) struct KeptFree {
    holder: u32,
    held: usize,
    seen_ms: i64,
}

impl Ledger {
    /// Whether a holder of an open message died.
    #[must_use]
    pub fn has_suspects(&self) -> bool {
        self.queues.values().any(Queue::has_suspects)
    }

    /// The lease of each message that is held.
    pub fn held(&self, now_ms: i64) -> impl Iterator<Item = &Lease> {
        self.iter().filter(move |(_, _, lease)| lease.is_held(now_ms)).map(|(_, _, lease)| lease)
    }

    /// What a client holds here. Costs a look at every open row.
    #[must_use]
    pub fn company_of(&self, now_ms: i64, holder: u32, max_attempts: u32) -> Company {
        // Unknown clients are not one client.
        let held = self
            .iter()
            .filter(|(_, _, lease)| holder != 0 && lease.holder == holder && lease.is_held(now_ms));
        held.fold(Company::ANY, |company, (_, _, lease)| {
            company.and(Company {
                held: 1,
                max: lease.company(lease.attempts.saturating_sub(1), max_attempts),
            })
        })
    }

    /// Whether the holder gets nothing new, because a suspect has waited for too long and it is the one with the fewest messages.
    pub(super) fn is_kept_free(&mut self, now: i64, args: &PopArgs, company: Company) -> bool {
        let queues = args.queues.clone().filter_map(|id| self.queues.get(&id));
        let oldest = queues
            .filter_map(|queue| Some((queue.next_suspect(None)?, queue)))
            .min_by_key(|(row, _)| *row);
        let Some(((deadline, offset), queue)) = oldest else { return false };
        let fits = queue.get(offset).is_none_or(|lease| {
            company.held < company.max.min(lease.company(lease.counted(), args.max_attempts))
        });
        if fits || args.holder == 0 || deadline > now - WAIT_MS {
            return false;
        }
        let better = |other: &KeptFree| {
            other.holder != args.holder
                && other.held <= company.held
                && other.seen_ms > now - WAIT_MS
        };
        if self.kept_free.as_ref().is_some_and(better) {
            return false;
        }
        self.kept_free = Some(KeptFree { holder: args.holder, held: company.held, seen_ms: now });
        true
    }
}
