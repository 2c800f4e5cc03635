//! The jobs that wait for their children: their joins, and the hints that a child has ended.
//!
//! - `join`: one join; pure
//! - `matching`: the child of each call of a later run; pure
//! - `table`: all parents of this broker, and the work that is due for them
//! - `copies`: which results of children the other brokers may still need; pure
//! - `lifetime`: loads the table, and follows a parent's end
//!
//! Nothing is counted down. A hint only says which child to look at, and may be lost.

mod copies;
mod join;
mod lifetime;
mod matching;
mod table;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use parking_lot::{Mutex, MutexGuard};
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;

use self::copies::Copies;
pub(crate) use self::copies::{COPY_MS, PeerAnswers};
pub(crate) use self::join::kind_of;
pub(in crate::core) use self::join::{Join, other_prefix_of, prefix_of};
pub(in crate::core) use self::matching::Matching;
pub(crate) use self::table::JoinKey;
pub(in crate::core) use self::table::{CancelPass, JoinTable};

/// The hints that may wait for the other brokers. Beyond it, those read all their joins instead.
const OUTBOX_MAX: usize = 65_536;
/// The most hints of one request.
const HINTS_MAX: usize = 2_048;

/// The job queue and the id of a child that has ended.
pub(crate) type Hint = (String, String);

/// The hints of one request to the other brokers.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Hints {
    /// Differs with each start of the sender.
    pub(crate) epoch: i64,
    /// Rises by one with each request, so that a gap shows that hints were lost.
    pub(crate) number: u64,
    pub(crate) ends: Vec<Hint>,
}

#[derive(Debug, Default)]
struct Outbox {
    epoch: i64,
    number: u64,
    ends: Vec<Hint>,
}

/// The joins of one broker.
#[derive(Debug, Default)]
pub(crate) struct Joins {
    table: Mutex<JoinTable>,
    /// Whether the table was ever used, so that other brokers take no lock.
    is_used: AtomicBool,
    outbox: Mutex<Outbox>,
    /// The epoch and number of the last hints from each other broker.
    heard: Mutex<BTreeMap<String, (i64, u64)>>,
    copies: Mutex<Copies>,
    /// The number of parents that were cancelled.
    cancelled: AtomicU64,
    pub(crate) signals: JoinSignals,
}

/// Each wakes the one task that does such work.
#[derive(Debug, Default)]
pub(crate) struct JoinSignals {
    pub(crate) outbox: Notify,
    pub(crate) hinted: Notify,
    pub(crate) unread: Notify,
    pub(crate) checks: Notify,
    pub(crate) cancels: Notify,
    /// Wakes all callers that wait for a cancel to reach the children.
    pub(crate) cancel_passed: Notify,
}

impl Joins {
    #[inline]
    pub(crate) fn is_used(&self) -> bool {
        self.is_used.load(Ordering::Relaxed)
    }

    pub(in crate::core) fn lock(&self) -> MutexGuard<'_, JoinTable> {
        self.table.lock()
    }

    /// Locks the table in order to add a parent.
    pub(in crate::core) fn lock_for_use(&self) -> MutexGuard<'_, JoinTable> {
        self.is_used.store(true, Ordering::Relaxed);
        self.table.lock()
    }

    /// Tells the parents on all brokers of children whose ends are on their way into the log.
    #[cold]
    pub(in crate::core) fn announce(&self, ends: Vec<Hint>) {
        self.take_hints(&ends);
        let mut outbox = self.outbox.lock();
        if outbox.ends.len() + ends.len() > OUTBOX_MAX {
            outbox.number += 1;
        } else {
            outbox.ends.extend(ends);
        }
        self.signals.outbox.notify_one();
    }

    fn take_hints(&self, ends: &[Hint]) {
        if !self.is_used() {
            return;
        }
        let mut table = self.lock();
        for (queue, id) in ends {
            if table.hint(queue, id) {
                self.signals.hinted.notify_one();
            }
        }
    }

    /// Returns the next request for the other brokers.
    pub(crate) fn next_hints(&self) -> Hints {
        let mut outbox = self.outbox.lock();
        outbox.number += 1;
        let count = outbox.ends.len().min(HINTS_MAX);
        let ends = outbox.ends.drain(..count).collect();
        if !outbox.ends.is_empty() {
            self.signals.outbox.notify_one();
        }
        Hints { epoch: outbox.epoch, number: outbox.number, ends }
    }

    /// Takes the hints of another broker. After a gap, all joins are read.
    pub(crate) fn hear(&self, from: String, hints: &Hints) {
        let last = self.heard.lock().insert(from, (hints.epoch, hints.number));
        self.take_hints(&hints.ends);
        if last != Some((hints.epoch, hints.number.wrapping_sub(1))) && self.is_used() {
            self.lock().doubt_all();
            self.signals.unread.notify_one();
        }
    }

    /// Returns whether some join here may lack an end that no hint will bring.
    pub(crate) fn is_in_doubt(&self) -> bool {
        let table = self.lock();
        table.is_reading || !table.unread.is_empty()
    }

    /// Records the answers to the hints that were taken from the outbox at a date.
    pub(crate) fn record_answers(&self, answers: PeerAnswers, date_ms: i64) {
        self.copies.lock().record(answers, date_ms);
    }

    /// Returns the date from which results must wait for a broker that is or was away.
    pub(in crate::core) fn uncopied_since_ms(&self) -> Option<i64> {
        self.copies.lock().uncopied_since_ms()
    }

    /// Returns a number that rises with the cancel of each parent.
    pub(crate) fn cancelled(&self) -> u64 {
        self.cancelled.load(Ordering::Relaxed)
    }

    /// Returns whether no try was made yet to cancel the children of some cancelled parent.
    pub(crate) fn has_new_cancels(&self) -> bool {
        self.lock().cancels.values().any(|next_ms| *next_ms == 0)
    }
}
