//! Decides which queue is sent next, and when the relay looks for new rows (pure).

use std::collections::{HashMap, HashSet, VecDeque};
use std::time::{Duration, Instant};

/// The pause between polls while jobs are being sent, and after `IDLE_AFTER` without any.
const BUSY_PAUSE: Duration = Duration::from_millis(10);
const IDLE_PAUSE: Duration = Duration::from_millis(75);
const IDLE_AFTER: Duration = Duration::from_secs(2);
const FIRST_REST: Duration = Duration::from_millis(25);
pub(super) const LONGEST_PAUSE: Duration = Duration::from_secs(1);
/// An old snapshot, as of `pg_dump`, keeps deleted rows, which each poll then reads. A pause of this
/// many times its duration keeps the database's work small.
const PAUSE_PER_POLL: u32 = 20;
/// The queues that are sent at once. A slow one then holds up no other.
pub(super) const LANES: usize = 4;
/// The lanes that blocked queues may take. Hundreds of missing queues are each tried once a second,
/// and would otherwise stand in front of every good row.
const LANES_FOR_BLOCKED: usize = LANES / 2;

/// The end of a queue's turn.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum TurnEnd {
    Emptied,
    /// Further rows can be sent at once.
    More,
    /// Another relay has the queue, or only some of the rows have passed.
    Slowed,
    /// No row has passed.
    Blocked,
}

#[derive(Default)]
struct Queue {
    /// Whether it waits for its turn, or has it.
    is_active: bool,
    /// Whether no row has passed in its last turn.
    is_blocked: bool,
    /// The end and the length of its last rest.
    rest: Option<(Instant, Duration)>,
}

#[derive(Default)]
pub(super) struct Turns {
    queues: HashMap<String, Queue>,
    line: VecDeque<String>,
    blocked_line: VecDeque<String>,
    /// The blocked queues that have their turn.
    blocked_turns: usize,
    sent_at: Option<Instant>,
    last_poll: Duration,
}

impl Turns {
    /// Takes the queues that a poll has found, and its duration. Returns the pause until the next.
    pub(super) fn polled(&mut self, names: Vec<String>, took: Duration, now: Instant) -> Duration {
        let found: HashSet<&String> = names.iter().collect();
        self.queues.retain(|name, queue| queue.is_active || found.contains(name));
        for name in names {
            let queue = self.queues.entry(name.clone()).or_default();
            if !queue.is_active && queue.rest.is_none_or(|(end, _)| end <= now) {
                queue.is_active = true;
                let line = if queue.is_blocked { &mut self.blocked_line } else { &mut self.line };
                line.push_back(name);
            }
        }
        // One slow poll says more about the machine's load than about the table.
        let cost = took.min(std::mem::replace(&mut self.last_poll, took));
        if self.sent_at.is_some_and(|at| now.duration_since(at) < IDLE_AFTER) {
            return cost.clamp(BUSY_PAUSE, LONGEST_PAUSE);
        }
        cost.saturating_mul(PAUSE_PER_POLL).clamp(IDLE_PAUSE, LONGEST_PAUSE)
    }

    pub(super) fn begin(&mut self) -> Option<String> {
        if self.blocked_turns < LANES_FOR_BLOCKED
            && let Some(name) = self.blocked_line.pop_front()
        {
            self.blocked_turns += 1;
            return Some(name);
        }
        self.line.pop_front()
    }

    pub(super) fn end(&mut self, name: String, end: TurnEnd, now: Instant) {
        let queue = self.queues.entry(name.clone()).or_default();
        if queue.is_blocked {
            self.blocked_turns -= 1;
        }
        let rest = match (end, queue.rest) {
            (TurnEnd::Emptied | TurnEnd::More, _) => None,
            (TurnEnd::Blocked, Some((_, last))) => Some((2 * last).min(LONGEST_PAUSE)),
            (TurnEnd::Blocked | TurnEnd::Slowed, _) => Some(FIRST_REST),
        };
        *queue = Queue {
            is_active: end == TurnEnd::More,
            is_blocked: end == TurnEnd::Blocked,
            rest: rest.map(|rest| (now + rest, rest)),
        };
        if end != TurnEnd::Blocked {
            self.sent_at = Some(now);
        }
        if end == TurnEnd::More {
            self.line.push_back(name);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn poll(turns: &mut Turns, names: &str, now: Instant) -> Duration {
        turns.polled(names.split_whitespace().map(str::to_owned).collect(), Duration::ZERO, now)
    }

    #[test]
    fn a_backlog_goes_to_the_end_of_the_line_and_has_one_turn_at_a_time() {
        let now = Instant::now();
        let mut turns = Turns::default();
        poll(&mut turns, "large", now);
        let large = turns.begin().unwrap();
        poll(&mut turns, "large small", now);
        turns.end(large, TurnEnd::More, now);
        assert_eq!(Vec::from_iter(std::iter::from_fn(|| turns.begin())), ["small", "large"]);
    }

    #[test]
    fn a_blocked_queue_is_tried_once_a_second() {
        let start = Instant::now();
        let mut turns = Turns::default();
        let mut tries = Vec::new();
        for ms in (0..10_000).step_by(5) {
            let now = start + Duration::from_millis(ms);
            assert_eq!(poll(&mut turns, "full", now), IDLE_PAUSE);
            if let Some(name) = turns.begin() {
                tries.push(ms);
                turns.end(name, TurnEnd::Blocked, now);
            }
        }
        assert_eq!(tries[..9], [0, 25, 75, 175, 375, 775, 1_575, 2_575, 3_575]);
    }

    #[test]
    fn blocked_queues_leave_lanes_to_the_others_and_each_gets_its_turn() {
        let now = Instant::now();
        let mut turns = Turns::default();
        poll(&mut turns, "a b c d e", now);
        while let Some(name) = turns.begin() {
            turns.end(name, TurnEnd::Blocked, now);
        }
        let later = now + LONGEST_PAUSE;
        poll(&mut turns, "a b c d e good", later);
        assert_eq!(Vec::from_iter(std::iter::from_fn(|| turns.begin())), ["a", "b", "good"]);
        turns.end("good".to_owned(), TurnEnd::Emptied, later);
        assert_eq!(turns.begin(), None);
        turns.end("a".to_owned(), TurnEnd::More, later);
        assert_eq!(Vec::from_iter(std::iter::from_fn(|| turns.begin())), ["c", "a"]);
    }

    #[test]
    fn polls_are_frequent_after_a_send_and_rare_when_they_are_costly() {
        let now = Instant::now();
        let mut turns = Turns::default();
        turns.end("mails".to_owned(), TurnEnd::Emptied, now);
        assert_eq!(poll(&mut turns, "", now), BUSY_PAUSE);
        let mut slow_poll =
            || turns.polled(Vec::new(), Duration::from_millis(30), now + IDLE_AFTER);
        assert_eq!([slow_poll(), slow_poll()], [IDLE_PAUSE, Duration::from_millis(600)]);
    }
}
