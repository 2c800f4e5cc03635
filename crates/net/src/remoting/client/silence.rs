//! Detects dead connections. Pure: the caller reports the connection's counters once a second.
//!
//! A connection can die without notice when a relay, a NAT gateway or a node fails, or when the
//! server freezes. Only incoming data proves that the server is alive, and any data will do.

use std::time::Duration;

/// Interval between checks.
pub(super) const TICK: Duration = Duration::from_secs(1);
/// Silent ticks, with a new request outstanding, after which a probe is sent.
const PROBE_AFTER: u32 = 2;
/// Silent ticks without a new request after which a probe is sent, so that the next request finds
/// no dead connection. A long poll is silent by design, and thousands of idle pods have one.
const PROBE_IDLE_AFTER: u32 = 4;
/// The ticks that a probe gets for its response, and so the pause of a server that is always borne.
///
/// A dead connection is closed within ten seconds, and within eight of a new request. That leaves
/// time to renew a lease, which begins ten seconds before its deadline.
const PATIENCE: u32 = 5;

/// The action that a tick calls for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum SilenceAction {
    Nothing,
    /// Send a probe.
    Probe,
    /// Close the connection.
    Close,
}

/// Measures how long a server has been silent.
///
/// It counts ticks instead of seconds, so a pause of this process is not blamed on the server.
#[derive(Debug, Default)]
pub(super) struct Silence {
    reads: u64,
    sent: i32,
    waiting: usize,
    /// Whether a request has been sent that no data has followed.
    has_new_request: bool,
    ticks: u32,
    /// The part of `ticks` in which the server owed a response.
    owed_ticks: u32,
    /// The value of `ticks` that ends the connection, once a probe has been sent.
    close_at: Option<u32>,
}

impl Silence {
    /// Starts with an unused connection whose first request will have the number `sent`.
    pub(super) fn new(sent: i32) -> Self {
        Self { sent, ..Self::default() }
    }

    /// Records a tick. `reads` grows with incoming data and `sent` with each request; `waiting` is
    /// the number of callers that wait. Abandoned requests are owed a response too.
    pub(super) fn tick(&mut self, reads: u64, sent: i32, waiting: usize) -> SilenceAction {
        if reads != self.reads {
            // A request may have followed the data. One that only replaces a long poll is not new.
            let has_new_request = waiting > self.waiting;
            *self = Self { reads, sent, waiting, has_new_request, ..Self::default() };
            return SilenceAction::Nothing;
        }
        self.waiting = waiting;
        self.has_new_request |= sent != self.sent;
        self.ticks += 1;
        if self.has_new_request || waiting > 0 {
            self.owed_ticks += 1;
        }
        if let Some(close_at) = self.close_at {
            return if self.ticks >= close_at {
                SilenceAction::Close
            } else {
                SilenceAction::Nothing
            };
        }
        let is_late = self.has_new_request && self.owed_ticks >= PROBE_AFTER;
        if is_late || self.ticks >= PROBE_IDLE_AFTER {
            self.close_at = Some(self.ticks + PATIENCE);
            return SilenceAction::Probe;
        }
        SilenceAction::Nothing
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the action for each tick of (reads, sent, waiting).
    fn steps(ticks: impl IntoIterator<Item = (u64, i32, usize)>) -> Vec<SilenceAction> {
        let mut silence = Silence::new(0);
        ticks.into_iter().map(|(reads, sent, waiting)| silence.tick(reads, sent, waiting)).collect()
    }

    /// Returns the actions of a connection that is probed and closed at these ticks, from 1.
    fn probed_and_closed(probe: usize, close: usize) -> Vec<SilenceAction> {
        let mut expected = vec![SilenceAction::Nothing; close];
        expected[probe - 1] = SilenceAction::Probe;
        expected[close - 1] = SilenceAction::Close;
        expected
    }

    #[test]
    fn a_silent_server_is_probed_and_then_dropped() {
        let expected = probed_and_closed(2, 7);
        assert_eq!(steps([(0, 1, 1); 7]), expected, "a poll waits");
        assert_eq!(steps([(0, 1, 0); 7]), expected, "its caller has given up long since");
        assert_eq!(steps((1..8).map(|sent| (0, sent, 0))), expected, "others come and give up");
        assert_eq!(steps([(1, 1, 1); 8])[1..], expected, "the request has just followed some data");
    }

    #[test]
    fn any_data_proves_liveness() {
        assert!(!steps((0..100).map(|tick| (tick / 6, 1, 1))).contains(&SilenceAction::Close));
    }

    #[test]
    fn an_idle_connection_is_probed_and_kept_only_if_the_server_responds() {
        assert_eq!(steps([(0, 0, 0); 9]), probed_and_closed(4, 9));
        let answered = steps((1..100).map(|tick| (tick / 5, 0, 0)));
        assert!(!answered.contains(&SilenceAction::Close));
    }

    #[test]
    fn other_traffic_serves_as_the_probe_of_a_long_poll() {
        let actions = steps((0..100).map(|tick| (tick / 4, 1, 1)));
        assert!(actions[4..].iter().all(|action| *action == SilenceAction::Nothing));
    }

    #[test]
    fn a_long_poll_fails_within_ten_seconds_of_the_last_data() {
        let after_data = |later: [(u64, i32, usize); 9]| {
            steps([(0, 1, 1), (1, 1, 1)].into_iter().chain(later)).split_off(2)
        };
        assert_eq!(after_data([(1, 1, 1); 9]), probed_and_closed(4, 9));
        assert_eq!(after_data([(1, 2, 2); 9])[..7], probed_and_closed(2, 7), "beside a renewal");
        let mut late_request = [(1, 2, 2); 9];
        late_request[..2].fill((1, 1, 1));
        assert_eq!(after_data(late_request)[..8], probed_and_closed(3, 8), "five ticks, as always");
    }
}
