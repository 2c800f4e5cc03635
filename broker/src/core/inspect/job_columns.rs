//! The tenants, functions or causes of a range of messages, from the index and without a read.

use std::collections::HashMap;
use std::ops::Range;

use waybill_store::{KeyHash, QueueKey, Store, StoreError};

/// Marks a message that the index lacks.
const UNKNOWN: u32 = u32::MAX;

fn slots(first: u64, offsets: &Range<u64>) -> Range<usize> {
    (offsets.start - first) as usize..(offsets.end - first) as usize
}

/// The value of one property for each offset of a range.
pub(super) struct Column {
    first: u64,
    /// An index into `values` for each offset.
    numbers: Vec<u32>,
    values: Vec<KeyHash>,
}

impl Column {
    pub(super) fn load(
        store: &Store,
        queue: QueueKey,
        property: &str,
        offsets: &Range<u64>,
    ) -> Result<Self, StoreError> {
        let first = offsets.start;
        let mut numbers = vec![UNKNOWN; slots(first, offsets).len()];
        let mut values = Vec::new();
        let mut known = HashMap::new();
        let mut last = None;
        store.visit_property(queue, (property, None), offsets.clone(), |value, offset| {
            let number = match last {
                Some((same, number)) if same == value => number,
                _ => *known.entry(value).or_insert_with(|| {
                    values.push(value);
                    (values.len() - 1) as u32
                }),
            };
            last = Some((value, number));
            if let Some(slot) = numbers.get_mut((offset - first) as usize) {
                *slot = number;
            }
        })?;
        Ok(Self { first, numbers, values })
    }

    /// Returns the index of a message's value among [`Self::values`], if the index knows it.
    pub(super) fn number(&self, offset: u64) -> Option<usize> {
        let number = *self.numbers.get(offset.checked_sub(self.first)? as usize)?;
        if number == UNKNOWN { None } else { Some(number as usize) }
    }

    pub(super) fn value(&self, offset: u64) -> Option<KeyHash> {
        self.values.get(self.number(offset)?).copied()
    }

    pub(super) fn values(&self) -> &[KeyHash] {
        &self.values
    }
}

/// The offsets of a range at which a property has one value.
pub(super) struct Matches {
    first: u64,
    verdicts: Vec<Option<bool>>,
}

impl Matches {
    pub(super) fn load(
        store: &Store,
        queue: QueueKey,
        (property, value): (&str, KeyHash),
        offsets: &Range<u64>,
    ) -> Result<Self, StoreError> {
        let first = offsets.start;
        let mut verdicts = vec![Some(false); slots(first, offsets).len()];
        // The gaps come first, since one may be closed in between.
        for gap in store.unindexed(queue, property, offsets.clone()) {
            verdicts.get_mut(slots(first, &gap)).unwrap_or_default().fill(None);
        }
        store.visit_property(queue, (property, Some(value)), offsets.clone(), |_, offset| {
            if let Some(verdict) = verdicts.get_mut((offset - first) as usize) {
                *verdict = Some(true);
            }
        })?;
        Ok(Self { first, verdicts })
    }

    /// Returns whether a message has the value, if the index knows it.
    pub(super) fn has(&self, offset: u64) -> Option<bool> {
        *self.verdicts.get(offset.checked_sub(self.first)? as usize)?
    }
}
