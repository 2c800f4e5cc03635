//! The ledger's view of the stored messages.

use std::ops::Range;

use waybill_schedule::Age;

use super::lease::Lease;
use crate::rows::lane::Lane;

/// The action to take on a candidate message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// Deliver the message.
    Deliver,
    /// The message is filtered out, cancelled or expired, and so done without a delivery.
    Filtered,
    /// The filter rejects the message, but another member of the group wants it. It stays open.
    Left,
    /// Retention has dropped the message, which is therefore done.
    Gone,
    /// End the pop before this message: the response is full, or the store cannot supply it yet.
    Stop,
}

/// The moment at which a message entered its queue. The older is less.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Arrival {
    /// The wall time.
    pub stored_ms: i64,
    /// The position in the log.
    pub position: u64,
}

impl Arrival {
    /// A message from the future was stored before the clock was set back, and so is the oldest.
    pub(super) fn as_of(self, date_ms: i64) -> Self {
        if self.stored_ms > date_ms { Self { stored_ms: 0, ..self } } else { self }
    }

    pub(super) fn age(self) -> Age {
        Age { is_retry: false, since_ms: self.stored_ms, position: self.position }
    }
}

/// Reads the messages of one topic.
pub trait MessageReader {
    /// Returns the queue's first readable offset and one past its last.
    fn bounds(&self, queue: u32) -> (u64, u64);
    /// Returns the starting offset for a group that has never read this queue.
    fn start(&mut self, queue: u32) -> u64;
    /// Examines a candidate. A pop may call this twice for a message that it defers at first.
    fn examine(&mut self, queue: u32, offset: u64) -> Verdict;
    /// Examines a candidate that has an open row.
    fn examine_row(&mut self, queue: u32, offset: u64, _lease: &Lease) -> Verdict {
        self.examine(queue, offset)
    }
    /// Observes an unacknowledged delivery as its message is redelivered or dead-lettered.
    fn failed(&mut self, _now_ms: i64, _queue: u32, _offset: u64, _lease: &Lease) {}
    /// Observes the row of a message that is done because of its verdict.
    fn dropped(&mut self, _queue: u32, _offset: u64, _lease: &Lease) {}
    /// Returns the hash of the message group, if any. Called only for ordered consumption.
    fn message_group(&mut self, _queue: u32, _offset: u64) -> Option<u32> {
        None
    }
    /// Observes that a message group takes a spare number, which 0.2.0 would not recognise.
    fn renumbered(&mut self) {}
    /// Forgets a message that was examined but will not be delivered.
    fn discard(&mut self, _queue: u32, _offset: u64) {}
    /// Returns the hash of a property's value, or `None` if the message cannot be read now.
    ///
    /// A message that lacks the property, or is gone, has the hash of the empty value.
    fn key(&mut self, _queue: u32, _offset: u64, _property: &str) -> Option<u64> {
        None
    }
    /// Like [`MessageReader::key`], but returns the value itself.
    fn property(&mut self, _queue: u32, _offset: u64, _name: &str) -> Option<String> {
        None
    }
    /// Returns the bytes of a message without reading it, or `None` if it is cancelled or gone.
    fn size(&mut self, _queue: u32, _offset: u64) -> Option<usize> {
        Some(0)
    }
    /// Returns a message's arrival without reading it. One that is gone may count as the oldest.
    fn arrival(&mut self, _queue: u32, offset: u64) -> Arrival {
        Arrival { stored_ms: 0, position: offset }
    }
    /// Returns the wall time.
    fn date_ms(&self) -> i64 {
        0
    }
    /// Has the queue's new messages indexed by a property as they arrive.
    fn index(&mut self, _queue: u32, _property: &str) {}
    /// Searches the first `max` messages among `offsets` whose property has this hash.
    fn next_of_key(
        &mut self,
        _queue: u32,
        _property: &str,
        _key: u64,
        offsets: Range<u64>,
        _max: usize,
    ) -> NextOfKey {
        NextOfKey::NotBefore(offsets.start)
    }
    /// Divides a prefix of `offsets` by key without reading messages, and returns its end too.
    ///
    /// Returns `None` if there are more than `max` keys, or the index cannot tell.
    fn count_keys(
        &mut self,
        _queue: u32,
        _property: &str,
        _offsets: Range<u64>,
        _max: usize,
    ) -> Option<(Vec<(u64, Lane)>, u64)> {
        None
    }
    /// Returns whether a message must be fetched first. From then on, `message_group` is
    /// meaningless and `examine` returns [`Verdict::Stop`].
    fn is_waiting(&self) -> bool {
        false
    }
}

/// The result of a search by key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NextOfKey {
    /// The offsets of the first message and of some that follow it, with none left out.
    At(u64, Vec<u64>),
    /// The search has come this far without a match, and may go on from there.
    NotBefore(u64),
}
