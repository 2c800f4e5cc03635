//! Collects written records into the drafts of chunks.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::log::record::Record;
use crate::objects::format::{EXTENT_BYTES, SegmentId};

/// The records of a future chunk.
#[derive(Debug, Default)]
pub(super) struct Draft {
    pub(super) segment: SegmentId,
    pub(super) position: u64,
    pub(super) records: Vec<u8>,
}

/// The amount of records that await their put.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Backlog {
    Empty,
    Small,
    Large,
}

/// The records that await their put. `max_pending_bytes` bounds them.
#[derive(Debug, Default)]
pub(crate) struct Outbox {
    /// The size at which a draft stops waiting for the interval.
    pub(super) early_bytes: AtomicUsize,
    /// All but the last are full.
    pub(super) drafts: Mutex<VecDeque<Draft>>,
    pub(super) closed: AtomicBool,
    pub(super) changed: Notify,
}

impl Outbox {
    pub(super) fn backlog(&self, drafts: &VecDeque<Draft>) -> Backlog {
        let early_bytes = self.early_bytes.load(Ordering::Relaxed);
        match drafts.front() {
            None => Backlog::Empty,
            Some(only) if drafts.len() == 1 && only.records.len() < early_bytes => Backlog::Small,
            Some(_) => Backlog::Large,
        }
    }

    /// Adds the next records of the log.
    pub(crate) fn extend<'a>(&self, records: impl Iterator<Item = (SegmentId, &'a Record)>) {
        let mut drafts = self.drafts.lock();
        let before = self.backlog(&drafts);
        for (segment, record) in records {
            let fits = |draft: &&mut Draft| {
                draft.segment == segment
                    && draft.records.len() as u64 + record.len() <= EXTENT_BYTES
            };
            match drafts.back_mut().filter(fits) {
                Some(draft) => draft.records.extend_from_slice(record.bytes()),
                None => drafts.push_back(Draft {
                    segment,
                    position: record.position(),
                    records: record.bytes().to_vec(),
                }),
            }
        }
        if self.backlog(&drafts) != before {
            self.changed.notify_one();
        }
    }

    /// Has the epoch sealed after the last record.
    pub(crate) fn close(&self) {
        self.closed.store(true, Ordering::Release);
        self.changed.notify_one();
    }
}
