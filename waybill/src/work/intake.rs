//! Divides a worker's free capacity among the receives of its topics. Pure.
//!
//! Topics with messages take turns. The long poll of an empty topic reserves nothing against the
//! others, so several can together bring more messages than fit. The sidecar's slots prevent that,
//! unless the group has more of them than the worker's concurrency.

use std::time::Duration;

use tokio::time::Instant;

/// A topic whose receive takes longer than this is considered empty.
const EMPTY_AFTER: Duration = Duration::from_millis(100);

/// The limits on the receives of one topic.
#[derive(Debug, Clone, Copy)]
pub(super) struct ReceiveLimits {
    /// The most messages in one.
    pub(super) messages: usize,
    /// The most at once, while the topic has a backlog.
    pub(super) receives: usize,
}

/// One receive.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Receive {
    /// The index of its topic.
    pub(super) topic: usize,
    pub(super) max: usize,
    pub(super) attempt_id: u64,
}

#[derive(Debug, Default, Clone)]
struct Topic {
    /// The open receives, and the messages that they ask for.
    receives: usize,
    requested: usize,
    /// Until then, other topics leave the capacity for these messages alone.
    reserved_until: Option<Instant>,
    /// The last receive has brought nothing, or all that it asked for.
    is_empty: bool,
    has_backlog: bool,
    /// No receive starts before this time.
    paused_until: Option<Instant>,
    /// Repeating one of these returns the messages that were lost with its response.
    failed: Vec<Receive>,
}

pub(super) struct Intake {
    topics: Vec<Topic>,
    next_topic: usize,
    attempt_id: u64,
}

impl Intake {
    /// `seed` keeps the attempt ids apart from those of other workers.
    pub(super) fn new(topics: usize, seed: u64) -> Self {
        Self { topics: vec![Topic::default(); topics], next_topic: 0, attempt_id: seed }
    }

    /// Returns the next receive to start, if the worker could start `free` more jobs.
    pub(super) fn begin(
        &mut self,
        now: Instant,
        free: usize,
        limits: ReceiveLimits,
    ) -> Option<Receive> {
        let reserved_by = |topic: &Topic| {
            if topic.reserved_until > Some(now) { topic.requested } else { 0 }
        };
        let reserved: usize = self.topics.iter().map(reserved_by).sum();
        let count = self.topics.len();
        for step in 0..count {
            let index = (self.next_topic + step) % count;
            let topic = self.topics.get_mut(index)?;
            let available = free.saturating_sub(reserved - reserved_by(topic) + topic.requested);
            let receives_max = if topic.has_backlog { limits.receives } else { 1 };
            if available == 0 || topic.receives >= receives_max || topic.paused_until > Some(now) {
                continue;
            }
            self.attempt_id = self.attempt_id.wrapping_add(1);
            let max = available.min(limits.messages);
            let fresh = Receive { topic: index, max, attempt_id: self.attempt_id };
            let receive = topic.failed.pop().unwrap_or(fresh);
            topic.receives += 1;
            topic.requested += receive.max;
            topic.reserved_until = (count > 1 && !topic.is_empty).then(|| now + EMPTY_AFTER);
            self.next_topic = index + 1;
            return Some(receive);
        }
        None
    }

    /// Records that a receive has brought this many messages.
    pub(super) fn end(&mut self, receive: Receive, messages: usize) {
        let Some(topic) = self.topics.get_mut(receive.topic) else { return };
        topic.receives -= 1;
        topic.requested -= receive.max;
        topic.is_empty = messages == 0;
        topic.has_backlog = messages >= receive.max;
    }

    /// Records that a receive has failed, and is to be repeated at `retry_at`.
    pub(super) fn fail(&mut self, receive: Receive, retry_at: Instant) {
        self.end(receive, 0);
        let Some(topic) = self.topics.get_mut(receive.topic) else { return };
        topic.failed.push(receive);
        topic.paused_until = Some(retry_at);
    }

    /// Returns the next time at which a receive may become possible without another event.
    pub(super) fn next_change(&self, now: Instant) -> Option<Instant> {
        let times = self.topics.iter().flat_map(|topic| [topic.reserved_until, topic.paused_until]);
        times.flatten().filter(|time| *time > now).min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMITS: ReceiveLimits = ReceiveLimits { messages: 32, receives: 8 };

    #[test]
    fn receives_overlap_only_for_a_backlog_and_never_exceed_the_capacity() {
        let (mut intake, now) = (Intake::new(1, 0), Instant::now());
        let first = intake.begin(now, 100, LIMITS).expect("a receive");
        assert_eq!(intake.begin(now, 100, LIMITS), None);
        intake.end(first, 32);
        let next = std::iter::from_fn(|| intake.begin(now, 68, LIMITS));
        assert_eq!(next.map(|receive| receive.max).collect::<Vec<_>>(), [32, 32, 4]);
    }

    #[test]
    fn topics_take_turns_and_an_empty_one_delays_the_others_only_once() {
        let (mut intake, now) = (Intake::new(2, 0), Instant::now());
        for topic in [0, 1, 0, 1] {
            let receive = intake.begin(now, 1, LIMITS).expect("a receive");
            assert_eq!((receive.topic, intake.begin(now, 1, LIMITS)), (topic, None));
            intake.end(receive, 1);
        }
        let empty = intake.begin(now, 1, LIMITS).expect("a receive");
        let later = intake.next_change(now).expect("the end of its reservation");
        let other = intake.begin(later, 1, LIMITS).expect("a receive");
        intake.end(other, 1);
        intake.end(empty, 0);
        assert_eq!(std::iter::from_fn(|| intake.begin(later, 1, LIMITS)).count(), 2);
    }

    #[test]
    fn a_failed_receive_is_repeated_with_its_id_and_pauses_only_its_topic() {
        let (mut intake, now) = (Intake::new(2, 0), Instant::now());
        let later = now + Duration::from_secs(1);
        let failed = intake.begin(now, 4, LIMITS).expect("a receive");
        intake.fail(failed, later);
        assert_eq!(intake.begin(now, 64, LIMITS).map(|receive| receive.topic), Some(1));
        assert_eq!(intake.begin(now, 64, LIMITS), None);
        assert_eq!(intake.begin(later, 64, LIMITS), Some(failed));
    }
}
