//! The ids and keys of leased messages, which only their payloads have.

use std::collections::HashMap;

use parking_lot::Mutex;
use waybill_protocol::message::{peek_properties, properties};
use waybill_protocol::remoting::inspect::LeaseRow;

use super::Inspector;

/// The payload bytes that one page reads. A repeated page goes on with the other rows.
const READ_BYTES_MAX: usize = 2 * 1024 * 1024;
const NAMES_MAX: usize = 8_192;
const NAME_CHARS_MAX: usize = 128;

/// Id and keys by log position, so that a live view reads each long job once.
#[derive(Debug, Default)]
pub(in crate::core) struct JobNames(Mutex<HashMap<u64, [String; 2]>>);

impl Inspector {
    /// Fills in id and keys, except of messages that would have to be fetched first.
    pub(super) fn name_jobs(&self, rows: &mut [LeaseRow]) {
        let mut bytes = 0;
        for row in rows {
            let Some(position) = row.position else { continue };
            let known = self.job_names.0.lock().get(&position).cloned();
            let read = || {
                let payload =
                    (bytes < READ_BYTES_MAX).then(|| self.state.store.read(position))?.ok()?;
                bytes += payload.len();
                let raw = peek_properties(&payload).ok()?;
                let names = [properties::UNIQ_KEY, properties::KEYS].map(|name| {
                    let value = properties::get(raw, name).unwrap_or_default();
                    value.chars().take(NAME_CHARS_MAX).collect::<String>()
                });
                let mut all = self.job_names.0.lock();
                if all.len() >= NAMES_MAX {
                    all.clear();
                }
                all.insert(position, names.clone());
                Some(names)
            };
            [row.message_id, row.keys] = known.or_else(read).unwrap_or_default();
        }
    }
}
