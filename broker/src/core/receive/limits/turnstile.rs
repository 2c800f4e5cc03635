//! The turns of one group's pops, over all brokers. Pure; times are in milliseconds.
//!
//! A pop learns which turns were open when its own began, and counts the brokers' leases after
//! that. It therefore sees every earlier pop, either as a claim or as leases. While the group is at
//! a limit, turns come singly and ever more slowly, however many sidecars wait.

use std::collections::BTreeMap;

use waybill_protocol::remoting::{BrokerLeases, GroupLimits, TurnEnd, TurnGrant};

use super::bucket::Bucket;

/// The time after which the sidecar of an open turn is taken for dead.
const TURN_MS: i64 = 4_000;
const OPEN_MAX: usize = 64;
/// The longest pause between two turns at a limit. A lease that ends is noticed this late.
const PAUSE_MS_MAX: i64 = 128;
/// The time for which the leases of a silent broker count.
const KNOWN_MS: i64 = 60_000;
const KNOWN_BROKERS_MAX: usize = 256;

#[derive(Debug)]
pub(super) struct Turnstile {
    /// Messages and deadline, by turn.
    open: BTreeMap<u64, (u32, i64)>,
    last_turn: u64,
    /// The turns that may be open together.
    width: usize,
    pause_ms: i64,
    paused_until_ms: i64,
    pub(super) bucket: Bucket,
    /// Leases and the time of their count, by broker.
    known: BTreeMap<String, (u32, i64)>,
}

impl Turnstile {
    pub(super) fn new(now_ms: i64) -> Self {
        Self {
            open: BTreeMap::new(),
            // Turns from before a restart must not end new ones.
            last_turn: now_ms.unsigned_abs().saturating_mul(1_024),
            width: 1,
            pause_ms: 0,
            paused_until_ms: 0,
            bucket: Bucket::new(now_ms),
            known: BTreeMap::new(),
        }
    }

    /// Opens a turn, or returns the time at which to try again unless one ends before.
    pub(super) fn enter(
        &mut self,
        now_ms: i64,
        wanted: u32,
        limits: &GroupLimits,
    ) -> Result<TurnGrant, i64> {
        self.open.retain(|_, (_, deadline_ms)| *deadline_ms > now_ms);
        if let Some((_, deadline_ms)) =
            self.open.values().next().filter(|_| self.open.len() >= self.width)
        {
            return Err(*deadline_ms);
        }
        if now_ms < self.paused_until_ms {
            return Err(self.paused_until_ms);
        }
        let mut messages = wanted.min(limits.max_leases.unwrap_or(u32::MAX)).max(1);
        if let Some(rate) = limits.max_rate {
            messages = messages.min(self.bucket.available(now_ms, rate));
            if messages == 0 {
                return Err(self.bucket.next_ms(rate));
            }
            self.bucket.take(messages);
        }
        let claimed = self.open.values().map(|(messages, _)| messages).sum();
        self.last_turn += 1;
        self.open.insert(self.last_turn, (messages, now_ms + TURN_MS));
        self.known.retain(|_, (_, at_ms)| now_ms - *at_ms < KNOWN_MS);
        let known = self.known.iter().map(|(broker, (leases, at_ms))| BrokerLeases {
            broker: broker.clone(),
            leases: *leases,
            age_ms: now_ms - at_ms,
            ..BrokerLeases::default()
        });
        Ok(TurnGrant {
            turn: self.last_turn,
            messages,
            claimed,
            known: known.collect(),
            ..TurnGrant::default()
        })
    }

    pub(super) fn leave(&mut self, now_ms: i64, end: &TurnEnd) {
        self.learn(now_ms, &end.known);
        let Some((messages, _)) = self.open.remove(&end.turn) else { return };
        self.bucket.refund(messages.saturating_sub(end.delivered));
        self.width = if end.is_limited { 1 } else { (self.width + 1).min(OPEN_MAX) };
        self.pause_ms = match end.is_limited && end.delivered == 0 {
            true => (2 * self.pause_ms).clamp(1, PAUSE_MS_MAX),
            false => 0,
        };
        self.paused_until_ms = now_ms + self.pause_ms;
    }

    /// Keeps the newer count of each broker.
    pub(super) fn learn(&mut self, now_ms: i64, known: &[BrokerLeases]) {
        for BrokerLeases { broker, leases, age_ms, .. } in known {
            let at_ms = now_ms - (*age_ms).clamp(0, KNOWN_MS);
            let has_room = self.known.len() < KNOWN_BROKERS_MAX && broker.len() <= 255;
            if self.known.get(broker).map_or(has_room, |(_, old_ms)| *old_ms <= at_ms) {
                self.known.insert(broker.clone(), (*leases, at_ms));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn end(grant: &TurnGrant, delivered: u32, is_limited: bool) -> TurnEnd {
        TurnEnd { turn: grant.turn, delivered, is_limited, ..TurnEnd::default() }
    }

    #[test]
    fn open_turns_are_claims_until_they_end_or_expire() {
        let limits = GroupLimits { max_leases: Some(5), ..GroupLimits::default() };
        let mut turns = Turnstile::new(0);
        let first = turns.enter(0, 32, &limits).expect("a turn");
        assert_eq!((first.messages, turns.enter(0, 1, &limits)), (5, Err(TURN_MS)));
        turns.leave(1, &end(&first, 1, false));
        let _abandoned = turns.enter(1, 2, &limits).expect("a turn");
        let third = turns.enter(1, 1, &limits).expect("a second open turn");
        assert_eq!(third.claimed, 2);
        turns.leave(2, &end(&third, 0, true));
        assert_eq!(turns.enter(100, 1, &limits), Err(1 + TURN_MS));
        assert_eq!(turns.enter(1 + TURN_MS, 1, &limits).map(|grant| grant.claimed), Ok(0));
    }

    #[test]
    fn turns_at_a_limit_slow_down_and_unused_credit_returns() {
        let limits = GroupLimits { max_rate: Some(1), ..GroupLimits::default() };
        let (mut turns, mut now, mut pauses) = (Turnstile::new(0), 0, Vec::new());
        for _ in 0..9 {
            let grant = turns.enter(now, 32, &limits).expect("the message was refunded");
            turns.leave(now, &end(&grant, 0, true));
            pauses.push(turns.enter(now, 1, &limits).expect_err("a pause") - now);
            now += pauses[pauses.len() - 1];
        }
        assert_eq!(pauses, [1, 2, 4, 8, 16, 32, 64, 128, 128]);
        let grant = turns.enter(now, 32, &limits).expect("a turn");
        turns.leave(now, &end(&grant, 1, false));
        assert_eq!(turns.enter(now, 1, &limits), Err(now + 900));
    }

    #[test]
    fn the_leases_of_a_silent_broker_count_for_a_minute() {
        let count = |leases, age_ms| BrokerLeases {
            broker: "b".into(),
            leases,
            age_ms,
            ..BrokerLeases::default()
        };
        let mut turns = Turnstile::new(0);
        turns.learn(1_000, &[count(3, 0), count(9, 500)]);
        let mut known = |now| turns.enter(now, 1, &GroupLimits::default()).map(|it| it.known);
        assert_eq!(known(2_000), Ok(vec![count(3, 1_000)]));
        assert_eq!(known(1_000 + KNOWN_MS), Ok(Vec::new()));
    }
}
