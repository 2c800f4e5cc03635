//! Says which results of children a broker with their parents may not have copied. Pure.
//!
//! A child does not know its parent's broker, so the absence of any broker counts.

/// The time in which a broker copies a result after it has taken the hint.
pub(crate) const COPY_MS: i64 = 60_000;

/// How the other brokers have answered a request with hints.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PeerAnswers {
    /// Some broker has not taken the hints.
    Missing,
    /// All have, but some broker is still reading children whose hints it may have missed.
    InDoubt,
    /// All have, and none has missed any.
    Current,
}

#[derive(Debug, Default)]
pub(super) struct Copies {
    /// The results before this date are copied. After a start, that is known of none.
    copied_ms: i64,
    /// Whether some broker has been away, and has not caught up since.
    is_peer_behind: bool,
}

impl Copies {
    pub(super) fn record(&mut self, answers: PeerAnswers, date_ms: i64) {
        match answers {
            PeerAnswers::Missing => self.is_peer_behind = true,
            PeerAnswers::InDoubt => {}
            PeerAnswers::Current => {
                self.is_peer_behind = false;
                self.copied_ms = date_ms - COPY_MS;
            }
        }
    }

    pub(super) fn uncopied_since_ms(&self) -> Option<i64> {
        if self.is_peer_behind { Some(self.copied_ms) } else { None }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn results_wait_from_before_an_outage_until_the_broker_has_read_its_joins() {
        let mut copies = Copies::default();
        copies.record(PeerAnswers::Current, 100_000);
        assert_eq!(copies.uncopied_since_ms(), None);
        for answers in [PeerAnswers::Missing, PeerAnswers::InDoubt] {
            copies.record(answers, 900_000);
            assert_eq!(copies.uncopied_since_ms(), Some(100_000 - COPY_MS));
        }
        copies.record(PeerAnswers::Current, 990_000);
        assert_eq!(copies.uncopied_since_ms(), None);
    }
}
