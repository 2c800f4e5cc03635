//! Shows the owner of the rows what a damaged log still has, and where rows may be missing.

use super::inspect::Inspection;
use super::layout::View;
use crate::error::StoreError;
use crate::log::record::{HEADER, Operation, Operations};
use crate::rows::index::user_key;
use crate::rows::{Keyspace, QueueKey};

/// A step of [`Inspection::replay`].
#[derive(Debug, Clone, Copy)]
pub enum Replayed<'a> {
    /// A row is written, or deleted if it has no value.
    Row(Keyspace, &'a [u8], Option<&'a [u8]>),
    /// A queue has a message at this offset. A message that has moved may appear again.
    Message(QueueKey, u64, &'a [u8]),
    /// Rows may be lost here. This comes both before and after the rest of a damaged record.
    Gap,
    /// The replay begins in the middle: rows of which it shows no change may be lost as well.
    Truncated,
}

impl Inspection {
    /// Replays the rows of `keyspaces` and all messages, from an intact index on.
    ///
    /// Does nothing unless the log may have lost rows that no index has. Blocks.
    ///
    /// # Errors
    /// [`StoreError::Io`], [`StoreError::Index`].
    pub fn replay(
        &self,
        keyspaces: &[Keyspace],
        each: &mut dyn FnMut(Replayed<'_>),
    ) -> Result<(), StoreError> {
        let holes = self.tally.unknown.iter().filter(|hole| hole.may_have_rows);
        let mut gaps = holes.flat_map(|hole| [hole.range.start, hole.range.end]).peekable();
        if gaps.peek().is_none() {
            return Ok(());
        }
        let from = self.index.as_ref().map_or(0, |old| old.position);
        if let Some(old) = &self.index {
            for keyspace in keyspaces {
                let prefix = user_key(*keyspace, &[]);
                old.index.visit(&prefix, &prefix, |key, value| {
                    each(Replayed::Row(*keyspace, key.get(prefix.len()..)?, Some(value)));
                    Some(true)
                })?;
            }
        } else if self.survey.precedes_log(0) {
            each(Replayed::Truncated);
        }
        for (number, surveyed) in self.survey.segments.iter().enumerate() {
            let segment = &surveyed.layout.segment;
            if segment.end() <= from {
                continue;
            }
            let bytes = self.survey.mended(number)?;
            let (view, mut position) = (View { segment, bytes: &bytes }, segment.first());
            while let Some(header) = view.header(position) {
                for stored in Operations::new(view.body(&header)) {
                    let at = position + (HEADER + stored.at) as u64;
                    while gaps.next_if(|gap| *gap <= at).is_some() {
                        each(Replayed::Gap);
                    }
                    if let Some(step) = step_of(stored.operation, keyspaces).filter(|_| at >= from)
                    {
                        each(step);
                    }
                }
                position += header.record_len();
            }
        }
        gaps.for_each(|_| each(Replayed::Gap));
        Ok(())
    }

    /// Returns the offset of the first message that a queue has after the repair.
    #[must_use]
    pub fn first_offset(&self, queue: QueueKey) -> u64 {
        let of_blocks = self.tally.queues.get(&queue).map_or(0, |queue| queue.min);
        let derived = self.tally.derived_bounds.get(&queue).copied();
        derived.or(self.tally.displaced.bound(queue)).unwrap_or(of_blocks)
    }
}

fn step_of<'a>(operation: Operation<'a>, keyspaces: &[Keyspace]) -> Option<Replayed<'a>> {
    match operation {
        Operation::Put { keyspace, key, value } if keyspaces.contains(&keyspace) => {
            Some(Replayed::Row(keyspace, key, Some(value)))
        }
        Operation::Delete { keyspace, key } if keyspaces.contains(&keyspace) => {
            Some(Replayed::Row(keyspace, key, None))
        }
        Operation::Append { queue, offset, payload, .. }
        | Operation::Copy { queue, number: offset, payload, parked: None, .. } => {
            Some(Replayed::Message(queue, offset, payload))
        }
        _ => None,
    }
}
