//! The leases of clients that an outage has cut off, as they were then, in keyspace `Meta`.
//!
//! ```text
//! Key:   "stranded/" · group u32 · topic u32 · queue u32 · offset u64, big-endian
//! Value: version 1 · since i64 · time left i64 · length u8 · client id · the value of the lease
//! ```
//!
//! The top bit of the version says that the client's own sidecar has lost it.
//!
//! Versions that do not know these rows ignore them. A row counts only while its delivery is the
//! job's latest, so one that such a version has left behind does no harm.

use std::sync::Arc;

use super::lease::{LeaseRecord, MAX_MS, read_lease, write_lease};
use super::note::JobKey;

pub(crate) const STRANDED: &[u8] = b"stranded/";
const VERSION: u8 = 1;
const LOST: u8 = 0x80;

/// A lease as it was when its holder was cut off.
#[derive(Clone, Debug)]
pub(crate) struct StrandedLease {
    pub(crate) job: JobKey,
    pub(crate) client: Arc<str>,
    /// The start of the outage.
    pub(crate) since_ms: i64,
    pub(crate) left_ms: i64,
    pub(crate) is_lost: bool,
    pub(crate) lease: LeaseRecord,
}

impl StrandedLease {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut value = vec![if self.is_lost { VERSION | LOST } else { VERSION }];
        value.extend([self.since_ms, self.left_ms].map(i64::to_be_bytes).as_flattened());
        // The table of holders has no longer ids.
        value.push(u8::try_from(self.client.len()).unwrap_or(u8::MAX));
        value.extend(self.client.as_bytes());
        write_lease(&self.lease, &mut value);
        value
    }

    pub(crate) fn decode(key: &[u8], value: &[u8]) -> Option<Self> {
        let (head, rest) = value.split_first().filter(|it| it.0 & !LOST == VERSION)?;
        let (since, rest) = rest.split_first_chunk()?;
        let (left, rest) = rest.split_first_chunk()?;
        let (length, rest) = rest.split_first()?;
        let (client, lease) = rest.split_at_checked(usize::from(*length))?;
        Some(Self {
            job: JobKey::decode(STRANDED, key)?,
            client: str::from_utf8(client).ok()?.into(),
            since_ms: i64::from_be_bytes(*since).clamp(0, MAX_MS),
            left_ms: i64::from_be_bytes(*left).clamp(0, MAX_MS),
            is_lost: head & LOST != 0,
            lease: read_lease(key.strip_prefix(STRANDED)?, lease).ok()?.lease,
        })
    }
}
