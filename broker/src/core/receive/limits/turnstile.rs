//! The turns of one group's pops, over all brokers. Pure; times are in milliseconds.
//!
//! A pop learns which turns were open when its own began, and counts the brokers' leases after
//! that. It therefore sees every earlier pop, either as a claim or as leases. While a sidecar
//! watches the leases of a full group, turns are suspended. At any other limit, they come singly
//! and ever more slowly, however many sidecars wait.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use waybill_protocol::remoting::turns::{GroupLimits, TurnEnd, TurnGrant};
use waybill_schedule::{RateLimit, Throttle};

/// The time after which the sidecar of an open turn is taken for dead.
pub(super) const TURN_MS: i64 = 4_000;
const OPEN_MAX: usize = 64;
/// The longest pause between two turns at a limit that nobody watches.
pub(super) const PAUSE_MS_MAX: i64 = 128;
/// The time within which a receive that a limit has left nothing asks again.
const RETURN_MS: i64 = 750;
const TOPICS_MAX: usize = 256;
/// The latest deliveries whose receive is recognised if it is repeated.
const ATTEMPTS_MAX: usize = 256;

/// The receives of one topic that want a turn.
#[derive(Debug, Default)]
struct TopicWaiters {
    in_line: Arc<()>,
    until_ms: i64,
}

impl TopicWaiters {
    fn is_waiting(&self, now_ms: i64) -> bool {
        Arc::strong_count(&self.in_line) > 1 || self.until_ms > now_ms
    }
}

#[derive(Debug)]
struct OpenTurn {
    messages: u32,
    deadline_ms: i64,
    /// The rate to which the messages were charged.
    rate: Option<RateLimit>,
    attempt: Option<u64>,
}

#[derive(Debug)]
pub(super) struct Turnstile {
    open: BTreeMap<u64, OpenTurn>,
    /// The turn whose sidecar watches the full group, and the end of that watch.
    suspended: Option<(u64, i64)>,
    /// Shared by the receives in line that need a turn even in a full group.
    pub(super) urgent: Arc<()>,
    /// The receives that may have got messages, latest first.
    attempts: VecDeque<u64>,
    last_turn: u64,
    /// The turns that may be open together.
    width: usize,
    /// The leases that the latest turn has counted.
    leases: u32,
    pause_ms: i64,
    paused_until_ms: i64,
    pub(super) throttle: Throttle,
    epoch: u64,
    topics: BTreeMap<String, TopicWaiters>,
}

impl Turnstile {
    pub(super) fn new(now_ms: i64) -> Self {
        Self {
            open: BTreeMap::new(),
            suspended: None,
            urgent: Arc::default(),
            attempts: VecDeque::new(),
            // Turns from before a restart must not end new ones.
            last_turn: now_ms.unsigned_abs().saturating_mul(1_024),
            width: 1,
            leases: 0,
            pause_ms: 0,
            paused_until_ms: 0,
            throttle: Throttle::new(now_ms),
            epoch: now_ms.unsigned_abs(),
            topics: BTreeMap::new(),
        }
    }

    /// Opens a turn, or returns the time at which to try again unless one ends before.
    pub(super) fn enter(
        &mut self,
        now_ms: i64,
        wanted: u32,
        attempt: Option<u64>,
        limits: &GroupLimits,
    ) -> Result<TurnGrant, i64> {
        self.open.retain(|_, turn| turn.deadline_ms > now_ms);
        let claimed = self.open.values().map(|turn| turn.messages).sum();
        // A turn beside those that claim the last leases would be empty.
        let is_claimed =
            limits.max_leases.is_some_and(|max| self.leases.saturating_add(claimed) >= max);
        // Each pop must begin from the throttles that the one before has left.
        let width = if limits.is_paced() || is_claimed { 1 } else { self.width };
        if let Some(oldest) = self.open.values().next().filter(|_| self.open.len() >= width) {
            return Err(oldest.deadline_ms);
        }
        if let Some((_, until_ms)) = self.suspended
            && now_ms < until_ms
            && Arc::strong_count(&self.urgent) == 1
        {
            return Err(until_ms);
        }
        if now_ms < self.paused_until_ms {
            return Err(self.paused_until_ms);
        }
        let mut messages = wanted.min(limits.max_leases.unwrap_or(u32::MAX)).max(1);
        let rate = limits.max_rate.map(RateLimit::per_second);
        if let Some(rate) = rate {
            messages = messages.min(self.throttle.credit(now_ms, rate));
            self.throttle.charge(now_ms, rate, messages);
            if messages == 0 {
                return Err(self.throttle.next_ms());
            }
        }
        self.last_turn += 1;
        let deadline_ms = now_ms + TURN_MS;
        self.open.insert(self.last_turn, OpenTurn { messages, deadline_ms, rate, attempt });
        if let Some(attempt) = attempt {
            self.attempts.push_front(attempt);
            self.attempts.truncate(ATTEMPTS_MAX);
        }
        let waiting = self.topics.iter().filter(|(_, it)| it.is_waiting(now_ms));
        Ok(TurnGrant {
            turn: self.last_turn,
            messages,
            claimed,
            known: Vec::new(),
            epoch: self.epoch,
            waiting_topics: waiting.map(|(topic, _)| topic.clone()).collect(),
        })
    }

    /// Ends a turn. If the group `is_watched`, no other begins until this one is ended again.
    pub(super) fn leave(&mut self, now_ms: i64, end: &TurnEnd, is_watched: bool) {
        let Some(turn) = self.open.remove(&end.turn) else {
            self.suspended.take_if(|(turn, _)| *turn == end.turn);
            return;
        };
        self.leases = end.known.iter().map(|count| count.leases).fold(0, u32::saturating_add);
        self.suspended = is_watched.then_some((end.turn, now_ms + TURN_MS));
        if end.delivered == 0 {
            self.attempts.retain(|attempt| Some(*attempt) != turn.attempt);
        }
        if end.is_limited && end.delivered == 0 {
            self.join(now_ms, &end.topic);
        } else if let Some(waiters) = self.topics.get_mut(&end.topic) {
            waiters.until_ms = 0;
        }
        if let Some(rate) = turn.rate {
            self.throttle.refund(rate, turn.messages.saturating_sub(end.delivered));
        }
        self.width = if end.is_limited { 1 } else { (self.width + 1).min(OPEN_MAX) };
        self.pause_ms = match end.is_limited && end.delivered == 0 {
            true => (2 * self.pause_ms).clamp(1, PAUSE_MS_MAX),
            false => 0,
        };
        self.paused_until_ms = now_ms + self.pause_ms;
    }

    /// Returns whether an earlier turn of this receive may have leased messages.
    pub(super) fn is_repeated(&self, attempt: Option<u64>) -> bool {
        attempt.is_some_and(|attempt| self.attempts.contains(&attempt))
    }

    /// Notes a receive on a topic, which waits for as long as it keeps the result.
    pub(super) fn join(&mut self, now_ms: i64, topic: &str) -> Arc<()> {
        self.topics.retain(|_, it| it.is_waiting(now_ms));
        if self.topics.len() >= TOPICS_MAX || !(1..=255).contains(&topic.len()) {
            return Arc::default();
        }
        let waiters = self.topics.entry(topic.to_owned()).or_default();
        waiters.until_ms = now_ms + RETURN_MS;
        Arc::clone(&waiters.in_line)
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
        let first = turns.enter(0, 32, None, &limits).expect("a turn");
        assert_eq!((first.messages, turns.enter(0, 1, None, &limits)), (5, Err(TURN_MS)));
        turns.leave(1, &end(&first, 1, false), false);
        let _abandoned = turns.enter(1, 2, None, &limits).expect("a turn");
        let third = turns.enter(1, 1, None, &limits).expect("a second open turn");
        assert_eq!(third.claimed, 2);
        turns.leave(2, &end(&third, 0, true), false);
        assert_eq!(turns.enter(100, 1, None, &limits), Err(1 + TURN_MS));
        assert_eq!(turns.enter(1 + TURN_MS, 1, None, &limits).map(|grant| grant.claimed), Ok(0));
    }

    #[test]
    fn a_watch_suspends_all_but_urgent_turns_unless_its_end_has_overtaken_it() {
        let (mut turns, limits) = (Turnstile::new(0), GroupLimits::default());
        let first = end(&turns.enter(0, 1, Some(7), &limits).expect("a turn"), 1, true);
        turns.leave(0, &first, true);
        assert_eq!(turns.enter(0, 1, None, &limits), Err(TURN_MS));
        assert!(turns.is_repeated(Some(7)) && !turns.is_repeated(Some(8)));
        let urgent = Arc::clone(&turns.urgent);
        let second = end(&turns.enter(0, 1, Some(7), &limits).expect("an urgent turn"), 1, true);
        drop(urgent);
        turns.leave(0, &second, true);
        turns.leave(0, &first, false);
        assert_eq!(turns.enter(0, 1, None, &limits), Err(TURN_MS), "an earlier watch has ended");
        turns.leave(0, &second, false);
        let third = end(&turns.enter(0, 1, None, &limits).expect("a turn"), 1, true);
        turns.leave(0, &third, false);
        turns.leave(0, &third, true);
        assert!(turns.enter(0, 1, None, &limits).is_ok());
    }

    #[test]
    fn turns_at_a_limit_slow_down_and_unused_credit_returns() {
        let limits = GroupLimits { max_rate: Some(1), ..GroupLimits::default() };
        let (mut turns, mut now, mut pauses) = (Turnstile::new(0), 0, Vec::new());
        for _ in 0..9 {
            let grant = turns.enter(now, 32, None, &limits).expect("the message was refunded");
            turns.leave(now, &end(&grant, 0, true), false);
            pauses.push(turns.enter(now, 1, None, &limits).expect_err("a pause") - now);
            now += pauses[pauses.len() - 1];
        }
        assert_eq!(pauses, [1, 2, 4, 8, 16, 32, 64, 128, 128]);
        let grant = turns.enter(now, 32, None, &limits).expect("a turn");
        turns.leave(now, &end(&grant, 1, false), false);
        assert_eq!(turns.enter(now, 1, None, &limits), Err(now + 900));
    }
}
