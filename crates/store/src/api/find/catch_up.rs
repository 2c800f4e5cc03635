//! Indexes, in bounded steps, the messages that were not indexed as they arrived.

use std::ops::Range;

use bytes::Bytes;

use super::Origin;
use crate::api::Store;
use crate::api::read_ahead::ReadAhead;
use crate::error::StoreError;
use crate::keys::manifest::ParkedCursor;
use crate::keys::posting::{self, Posting};
use crate::keys::table::{KeyTable, of_link};
use crate::rows::parked::ParkedMessage;
use crate::rows::{Entry, Keyspace, QueueKey, after};

/// The most messages of a step.
const STEP_MESSAGES: usize = 1_024;
/// A step ends once it has read this much.
const STEP_BYTES: usize = 4 * 1024 * 1024;
/// No step is made while the overlay exceeds this multiple of its checkpoint threshold. Sends are
/// rejected only later.
const OVERLAY_LIMIT: u64 = 4;

/// The work of one step.
#[derive(Debug, Default)]
struct Step {
    postings: Vec<Posting>,
    messages: usize,
    bytes: usize,
}

impl Step {
    fn is_over(&self) -> bool {
        self.messages >= STEP_MESSAGES || self.bytes >= STEP_BYTES
    }

    /// Counts a read. A message that is damaged or was dropped has no payload to index.
    fn count(&mut self, read: Result<Bytes, StoreError>) -> Result<Option<Bytes>, StoreError> {
        let payload = match read {
            Err(StoreError::NotFound(_) | StoreError::Corrupt { .. }) => None,
            read => Some(read?),
        };
        self.messages += 1;
        self.bytes += payload.as_ref().map_or(0, Bytes::len);
        Ok(payload)
    }
}

impl Store {
    /// Returns whether [`Store::find`] knows all messages of a topic, or else of all topics.
    ///
    /// That is false only while the messages of an older version are being indexed.
    #[must_use]
    pub fn is_indexed(&self, topic: Option<u32>) -> bool {
        let keys = &self.shared().state.read().keys;
        let first = QueueKey { topic: topic.unwrap_or(0), queue: 0 };
        let next = keys.backlog.range(first..).next().map(|(queue, _)| queue.topic);
        keys.parked_backlog.is_none() && next.is_none_or(|next| topic.is_some_and(|it| it != next))
    }

    /// Returns the number of queued messages that [`Store::index_backlog`] has yet to index.
    #[must_use]
    pub fn unindexed_messages(&self) -> u64 {
        self.shared().state.read().keys.backlog.values().map(|gaps| gaps.count()).sum()
    }

    /// Indexes some of the messages of an older version. Call it until [`Store::is_indexed`].
    ///
    /// # Errors
    /// [`StoreError::Index`], [`StoreError::Busy`], and those of [`Store::read`].
    pub fn index_backlog(&self) -> Result<(), StoreError> {
        let state = self.shared().state.read();
        let parked = state.keys.parked_backlog.clone();
        let gaps: Vec<_> = (state.keys.backlog.iter().take(STEP_MESSAGES))
            .filter_map(|(queue, gaps)| Some((*queue, gaps.first(0)?)))
            .collect();
        drop(state);
        if let Some(cursor) = parked {
            return self.index_parked(cursor);
        }
        // Following the log fetches each part of it from an object store once, not once per queue.
        let mut oldest = None;
        for (queue, gap) in gaps {
            let position = self.entries(queue, gap.start, 1)?.pop().map_or(0, |it| it.position);
            if oldest.as_ref().is_none_or(|(lowest, _, _)| position < *lowest) {
                oldest = Some((position, queue, gap));
            }
            if !self.has_objects() {
                break;
            }
        }
        let Some((_, queue, gap)) = oldest else { return Ok(()) };
        let mut step = Step::default();
        let done = self.read_gap(queue, gap, &mut step, |entry, raw, postings| {
            if let Some(Origin::Parked { .. }) = self.origin(entry.position)? {
                postings.extend(of_link(queue, entry.offset, entry.position));
            }
            posting::of_message(queue.topic, entry.position, raw, |it| postings.push(it));
            Ok(())
        })?;
        self.finish(&mut step, |keys| keys.close_backlog(queue, &done));
        Ok(())
    }

    fn index_parked(&self, (number, mut from): ParkedCursor) -> Result<(), StoreError> {
        self.check_room()?;
        let keyspace = Keyspace::from_number(number).unwrap_or(Keyspace::Timer);
        let (rows, mut step) = (self.range(keyspace, &from, &[], STEP_MESSAGES)?, Step::default());
        for (key, value) in &rows {
            if let Some(row) = ParkedMessage::read(key, value) {
                let payload = match step.count(self.read_at(row.position, row.len)) {
                    Err(_) if step.messages > 0 => break,
                    payload => payload?.unwrap_or_default(),
                };
                let raw = posting::properties_of(&payload);
                posting::of_message(row.queue.topic, row.position, raw, |it| {
                    step.postings.push(it)
                });
            }
            from = after(key);
            if step.is_over() {
                break;
            }
        }
        let next = match (rows.is_empty(), keyspace) {
            (false, _) => Some((number, from)),
            (true, Keyspace::Timer) => Some((Keyspace::Half as u8, Vec::new())),
            (true, _) => None,
        };
        self.finish(&mut step, |keys| keys.parked_backlog = next);
        Ok(())
    }

    /// Indexes the first of `offsets` that a property of a queue lacks.
    pub(super) fn catch_up(
        &self,
        queue: QueueKey,
        name: &str,
        offsets: &Range<u64>,
    ) -> Result<(), StoreError> {
        let mut step = Step::default();
        while !step.is_over() {
            let state = self.shared().state.read();
            let from = offsets.start.max(state.queues.bounds(queue).0);
            let property = state.keys.property(queue, name);
            let missing = property.and_then(|it| Some((it.scope, it.gaps.first(from)?)));
            drop(state);
            let Some((scope, gap)) = missing.filter(|(_, gap)| gap.start < offsets.end) else {
                break;
            };
            let has_progress = step.messages > 0;
            let read = self.read_gap(queue, gap, &mut step, |entry, raw, postings| {
                postings.push(posting::of_property(scope, name, raw, entry.offset));
                Ok(())
            });
            let done = match read {
                Err(_) if has_progress => break,
                read => read?,
            };
            self.finish(&mut step, |keys| keys.close_gap(queue, scope, &done));
        }
        Ok(())
    }

    /// Passes the first messages of a gap and their properties to `each`. Returns their offsets.
    ///
    /// An error is returned only for the first message, so that no work is lost.
    fn read_gap(
        &self,
        queue: QueueKey,
        gap: Range<u64>,
        step: &mut Step,
        mut each: impl FnMut(&Entry, &str, &mut Vec<Posting>) -> Result<(), StoreError>,
    ) -> Result<Range<u64>, StoreError> {
        self.check_room()?;
        let max = (gap.end - gap.start).min(STEP_MESSAGES as u64) as usize;
        let mut entries = self.entries(queue, gap.start, max)?;
        entries.retain(|entry| entry.offset < gap.end);
        let (mut reader, mut done) = (ReadAhead::default(), gap.start..gap.start);
        for (at, entry) in entries.iter().enumerate() {
            let read = reader.read(self, entry, entries.get(at + 1..).unwrap_or_default());
            let indexed = step.count(read).and_then(|payload| match payload {
                Some(payload) => each(entry, posting::properties_of(&payload), &mut step.postings),
                None => Ok(()),
            });
            match indexed {
                Err(_) if at > 0 => break,
                indexed => indexed?,
            }
            done.end = entry.offset + 1;
            if step.is_over() {
                break;
            }
        }
        Ok(if entries.is_empty() { gap } else { done })
    }

    fn check_room(&self) -> Result<(), StoreError> {
        let shared = self.shared();
        match shared.overlay_bytes() > OVERLAY_LIMIT * shared.options.index_overlay_bytes {
            true => Err(StoreError::Busy),
            false => Ok(()),
        }
    }

    /// Adds the postings of a step, and lets `close` record what they cover.
    fn finish(&self, step: &mut Step, close: impl FnOnce(&mut KeyTable)) {
        let shared = self.shared();
        let mut state = shared.state.write();
        state.keys.add_missing(std::mem::take(&mut step.postings));
        close(&mut state.keys);
        shared.set_applied(&state);
        drop(state);
        if shared.checkpoint_is_due() {
            shared.alarm.ring_due();
        }
    }
}
