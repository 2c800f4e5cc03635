//! Derives the cancellations that a damaged log has lost from their results. Pure.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use waybill_protocol::message::{StoredMessage, peek_properties, properties};

use super::group::GroupInfo;
use super::note::{JobNote, NOTES};
use super::undue;

/// The property of a result that has the key of its cancellation's row, in hexadecimal.
pub(crate) const CANCELLATION: &str = "WAYBILL_CANCELLATION";

pub(crate) fn key_text(key: &[u8]) -> String {
    key.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// The keys of cancellations in keyspace `Meta`.
#[derive(Debug, Default)]
pub(super) struct Cancellations {
    /// Those that are intact, or no longer needed.
    known: BTreeSet<Vec<u8>>,
    /// Those that results name, with their times.
    named: BTreeMap<Vec<u8>, i64>,
}

impl Cancellations {
    pub(super) fn note_row(&mut self, key: &[u8], value: Option<&[u8]>) {
        let note = value.filter(|_| key.starts_with(NOTES)).and_then(JobNote::decode);
        if key.starts_with(undue::FIRST) || note.is_some_and(|note| note.cancelled_ms.is_some()) {
            self.known.insert(key.to_vec());
        }
    }

    pub(super) fn note_message(&mut self, payload: &[u8]) -> Option<()> {
        let text = properties::get(peek_properties(payload).ok()?, CANCELLATION)?;
        let result = StoredMessage::decode(&mut Bytes::copy_from_slice(payload)).ok()?;
        // A client's message, or the result of another broker, names no row of this log.
        if (result.born_host, result.born_timestamp) != (result.store_host, result.store_timestamp)
        {
            return None;
        }
        let byte = |at| u8::from_str_radix(text.get(at..at + 2)?, 16).ok();
        let key = (0..text.len()).step_by(2).map(byte).collect::<Option<_>>()?;
        self.named.insert(key, result.born_timestamp);
        Some(())
    }

    /// Returns the keys and values of the lost rows.
    pub(super) fn lost(&self, groups: &[&GroupInfo]) -> Vec<(Vec<u8>, Vec<u8>)> {
        let row = |(key, time_ms): (&Vec<u8>, &i64)| {
            let value = if key.starts_with(NOTES) {
                JobNote { cancelled_ms: Some(*time_ms), ..JobNote::default() }.encode()
            } else {
                let id = undue::group(key)?;
                groups.iter().find(|group| group.id == id)?.config.group_name.clone().into_bytes()
            };
            Some((key.clone(), value))
        };
        self.named.iter().filter(|(key, _)| !self.known.contains(*key)).filter_map(row).collect()
    }
}
