//! Detects dead connections. Pure: the caller reports the connection's counters once a second.
//!
//! A connection can die without notice when a relay, a NAT gateway or a node fails, or when the
//! server freezes. Only incoming data proves that the server is alive, and any data will do.

use std::time::Duration;

/// Interval between checks.
pub(super) const LOOK: Duration = Duration::from_secs(1);
/// Silent ticks, with a response outstanding, after which a probe is sent.
const ASK: u32 = 2;
/// Silent ticks after which the connection is closed. This leaves time to renew a lease, which
/// begins ten seconds before its deadline.
const GIVE_UP: u32 = 7;

/// The action that a tick calls for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Step {
    Nothing,
    /// Send a probe.
    Ask,
    /// Close the connection.
    GiveUp,
}

/// Measures how long a server has been silent while it owes a response.
///
/// It counts ticks instead of seconds, so a pause of this process is not blamed on the server.
#[derive(Debug)]
pub(super) struct Silence {
    heard: u64,
    sent: i32,
    looks: u32,
}

impl Silence {
    /// Starts with an unused connection whose first request will have the number `sent`.
    pub(super) fn new(sent: i32) -> Self {
        Self { heard: 0, sent, looks: 0 }
    }

    /// Records a tick. `reads` grows with incoming data and `sent` with each request; `waits` is
    /// true while a caller waits. Abandoned requests are owed a response too.
    pub(super) fn look(&mut self, heard: u64, sent: i32, waits: bool) -> Step {
        if heard != self.heard || (sent == self.sent && !waits) {
            *self = Self { heard, sent, looks: 0 };
            return Step::Nothing;
        }
        self.looks += 1;
        match self.looks {
            ASK => Step::Ask,
            GIVE_UP.. => Step::GiveUp,
            _ => Step::Nothing,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the action for each tick of (reads, sent, waits).
    fn steps(looks: impl IntoIterator<Item = (u64, i32, bool)>) -> Vec<Step> {
        let mut silence = Silence::new(0);
        looks.into_iter().map(|(heard, sent, waits)| silence.look(heard, sent, waits)).collect()
    }

    #[test]
    fn a_connection_that_owes_an_answer_is_asked_and_then_given_up() {
        let mut expected = vec![Step::Nothing; 7];
        (expected[1], expected[6]) = (Step::Ask, Step::GiveUp);
        assert_eq!(steps([(0, 1, true); 7]), expected, "a poll waits");
        assert_eq!(steps([(0, 1, false); 7]), expected, "its caller has given up long since");
        assert_eq!(steps((1..8).map(|sent| (0, sent, false))), expected, "others come and give up");
    }

    #[test]
    fn whatever_comes_is_a_sign_of_life() {
        assert!(
            steps((0..100).map(|look| (look / 6, 1, true)))
                .iter()
                .all(|step| *step != Step::GiveUp)
        );
    }

    #[test]
    fn who_owes_nothing_may_be_silent() {
        assert_eq!(steps([(7, 3, false); 100]), [Step::Nothing; 100]);
    }
}
