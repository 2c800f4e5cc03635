//! When a connection leads nowhere. Pure: somebody looks once a second and says what has happened since.
//!
//! Whatever stands between here and a broker can lose the far side without a word: a relay, a NAT box, a node that is gone, a
//! process that stands still. Nothing but an answer shows that a broker is there, and anything that comes is one.

use std::time::Duration;

/// How often the connection is looked at.
pub(super) const LOOK: Duration = Duration::from_secs(1);
/// An answer is owed and nothing has come for so many looks: a question that costs nothing is asked.
const ASK: u32 = 2;
/// Nothing has come for so many looks: nobody is there. Soon enough for a lease that is to be extended ten seconds before its end.
const GIVE_UP: u32 = 7;

/// What is to be done about a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Step {
    Nothing,
    /// Ask for a sign of life.
    Ask,
    /// Close it.
    GiveUp,
}

/// For how long nothing has come over a connection that owes an answer.
///
/// Looks are counted, not seconds: a process that stood still itself does not hold that against the other side.
#[derive(Debug)]
pub(super) struct Silence {
    heard: u64,
    sent: i32,
    looks: u32,
}

impl Silence {
    /// A connection over which nothing came or went; the number of the first request will be `sent`.
    pub(super) fn new(sent: i32) -> Self {
        Self { heard: 0, sent, looks: 0 }
    }

    /// `heard` grows whenever something comes, `sent` with each request; `waits`: somebody waits for an answer. Requests whose
    /// callers wait no longer are owed an answer, too.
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

    /// The steps at these looks, each with (heard, sent, waits).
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
