//! The format of a log record: a header followed by the operations of one batch.
//!
//! ```text
//! Record: header · operations · zeros up to a multiple of 8. All numbers are little-endian.
//! Header: magic u32 · body_len u32 · operations u32 · digest u32 · position u64
//!         · durable u64 · gap u32 · crc u32
//!   digest    CRC-32C over the checksums of the operations
//!   position  where the record starts in the whole log
//!   durable   everything before this position was on the disk when the record was written
//!   gap       bytes skipped since the previous record: 0, or the unused rest of a segment
//!   crc       CRC-32C over the preceding 36 bytes, initialised with the segment's seed
//! Put:      checksum u32 · 1u8 · keyspace u8 · key_len u16 · value_len u32 · key · value
//! Delete:   checksum u32 · 2u8 · keyspace u8 · key_len u16 · key
//! Append:   checksum u32 · 3u8 · 0 0 0 · len u32 · tag_hash u32 · topic u32 · queue u32
//!           · offset u64 · store_time_ms i64 · payload
//! Drop:     checksum u32 · 4u8 · 0 0 0 · topic u32
//! Park:     checksum u32 · 5u8 · keyspace u8 · 0 0 · len u32 · tag_hash u32 · topic u32
//!           · queue u32 · time u64 · store_time_ms i64 · payload
//! Link:     checksum u32 · 6u8 · 0 0 0 · len u32 · tag_hash u32 · topic u32 · queue u32
//!           · offset u64 · store_time_ms i64 · position u64
//! Trim:     checksum u32 · 7u8 · 0 0 0 · topic u32 · queue u32 · min u64 · next u64
//! Start:    checksum u32 · 8u8 · 0 0 0 · position u64
//! Copy:     checksum u32 · 9u8 · keyspace u8 · damaged u8 · 0 · len u32 · 0u32 · topic u32
//!           · queue u32 · offset or time u64 · origin u64 · payload
//!   checksum  CRC-32C over the rest of the operation. With a payload it is sealed: XORed with
//!             the CRC-32C of its position, initialised with the segment's seed. It is thus valid
//!             only at that position, and a producer cannot forge an operation inside a payload.
//! ```

use crate::rows::{Entry, Keyspace, QueueKey, u16_at, u32_at, u64_at};

/// The size of a record header.
pub(crate) const HEADER: usize = 40;
/// Records start at multiples of this.
pub(crate) const ALIGN: usize = 8;
/// The size of an Append, Park or Copy operation without its payload.
pub(crate) const APPEND_HEAD: usize = 40;
/// The size of a Link operation.
pub(crate) const LINK_LEN: usize = 48;

pub(crate) const PUT: u8 = 1;
pub(crate) const DELETE: u8 = 2;
pub(crate) const APPEND: u8 = 3;
pub(crate) const DROP_TOPIC: u8 = 4;
pub(crate) const PARK: u8 = 5;
pub(crate) const LINK: u8 = 6;
pub(crate) const TRIM: u8 = 7;
pub(crate) const START: u8 = 8;
pub(crate) const COPY: u8 = 9;

pub(crate) const MAGIC: u32 = u32::from_le_bytes(*b"WBr1");

/// A record header. The module documentation describes the fields.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Header {
    pub(crate) body_len: u32,
    pub(crate) operations: u32,
    pub(crate) digest: u32,
    pub(crate) position: u64,
    pub(crate) durable: u64,
    pub(crate) gap: u32,
}

impl Header {
    /// Encodes the header for a segment with this seed.
    pub(crate) fn encode(&self, seed: u32) -> [u8; HEADER] {
        let mut out = [0; HEADER];
        out[0..4].copy_from_slice(&MAGIC.to_le_bytes());
        out[4..8].copy_from_slice(&self.body_len.to_le_bytes());
        out[8..12].copy_from_slice(&self.operations.to_le_bytes());
        out[12..16].copy_from_slice(&self.digest.to_le_bytes());
        out[16..24].copy_from_slice(&self.position.to_le_bytes());
        out[24..32].copy_from_slice(&self.durable.to_le_bytes());
        out[32..36].copy_from_slice(&self.gap.to_le_bytes());
        let crc = crc32c::crc32c_append(seed, &out[..36]);
        out[36..].copy_from_slice(&crc.to_le_bytes());
        out
    }

    /// Decodes a header. Returns `None` if the bytes are not a valid header.
    pub(crate) fn decode(bytes: &[u8], seed: u32) -> Option<Self> {
        let bytes = bytes.get(..HEADER)?;
        let header = Self {
            body_len: u32_at(bytes, 4)?,
            operations: u32_at(bytes, 8)?,
            digest: u32_at(bytes, 12)?,
            position: u64_at(bytes, 16)?,
            durable: u64_at(bytes, 24)?,
            gap: u32_at(bytes, 32)?,
        };
        let valid = u32_at(bytes, 0)? == MAGIC
            && u32_at(bytes, 36)? == crc32c::crc32c_append(seed, bytes.get(..36)?);
        valid.then_some(header)
    }

    /// Returns the size of the whole record, including padding.
    pub(crate) fn record_len(&self) -> u64 {
        padded(HEADER + self.body_len as usize) as u64
    }

    /// Returns the end of the previous record.
    pub(crate) fn previous_end(&self) -> Option<u64> {
        self.position.checked_sub(u64::from(self.gap))
    }
}

/// Rounds a length up to the record alignment.
pub(crate) fn padded(len: usize) -> usize {
    len.next_multiple_of(ALIGN)
}

/// Returns the value XORed into a payload's checksum to bind it to its position.
pub(crate) fn seal(seed: u32, position: u64) -> u32 {
    crc32c::crc32c_append(seed, &position.to_le_bytes())
}

/// Message metadata that allows filtering by tag or time without reading the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct EntryMeta {
    /// Hash of the tag; 0 for a message without one.
    pub tag_hash: u32,
    /// The time at which the broker stored the message, in Unix milliseconds.
    pub store_time_ms: i64,
}

/// One operation of a batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Operation<'a> {
    Put {
        keyspace: Keyspace,
        key: &'a [u8],
        value: &'a [u8],
    },
    Delete {
        keyspace: Keyspace,
        key: &'a [u8],
    },
    Append {
        queue: QueueKey,
        offset: u64,
        meta: EntryMeta,
        payload: &'a [u8],
    },
    DropTopic {
        topic: u32,
    },
    Park {
        keyspace: Keyspace,
        time_ms: u64,
        queue: QueueKey,
        meta: EntryMeta,
        payload: &'a [u8],
    },
    Link {
        queue: QueueKey,
        entry: Entry,
    },
    /// The payload of the message at `origin`, whose segment is about to be dropped.
    Copy {
        origin: u64,
        /// The keyspace of its row, if it was parked at that time.
        parked: Option<Keyspace>,
        queue: QueueKey,
        /// The time of that row, or else its offset.
        number: u64,
        /// If true, the payload was unreadable, and is empty.
        is_damaged: bool,
        payload: &'a [u8],
    },
    /// Declares a queue with no entries below `min` and a next offset of at least `next`.
    Trim {
        queue: QueueKey,
        min: u64,
        next: u64,
    },
    /// The log is complete from this position: all earlier state that still applies was restated.
    Start {
        position: u64,
    },
}

/// An operation with the data needed to verify it.
#[derive(Debug, Clone, Copy)]
pub(crate) struct StoredOperation<'a> {
    /// The operation's offset in the body.
    pub(crate) at: usize,
    /// The checksum as stored.
    pub(crate) stored: u32,
    /// The bytes that the checksum covers.
    pub(crate) covered: &'a [u8],
    pub(crate) operation: Operation<'a>,
}

impl StoredOperation<'_> {
    /// Returns the encoded size.
    pub(crate) fn len(&self) -> u64 {
        (size_of_val(&self.stored) + self.covered.len()) as u64
    }

    /// Returns the unsealed checksum, or `None` unless the operation is intact at `position`.
    pub(crate) fn checksum(&self, seed: u32, position: u64) -> Option<u32> {
        let checksum = crc32c::crc32c(self.covered);
        let expected = match self.operation {
            Operation::Append { .. } | Operation::Park { .. } | Operation::Copy { .. } => {
                checksum ^ seal(seed, position)
            }
            _ => checksum,
        };
        (self.stored == expected).then_some(checksum)
    }
}

/// Iterates over the operations of a body. Stops early at invalid bytes; see [`Operations::rest`].
#[derive(Debug, Clone, Copy)]
pub(crate) struct Operations<'a> {
    body: &'a [u8],
    at: usize,
}

impl<'a> Operations<'a> {
    pub(crate) fn new(body: &'a [u8]) -> Self {
        Self { body, at: 0 }
    }

    /// Returns the number of undecoded bytes, which is 0 at the end of a valid body.
    pub(crate) fn rest(&self) -> usize {
        self.body.len() - self.at
    }
}

impl<'a> Iterator for Operations<'a> {
    type Item = StoredOperation<'a>;

    fn next(&mut self) -> Option<StoredOperation<'a>> {
        let bytes = self.body.get(self.at..)?;
        let (operation, len) = decode(bytes)?;
        let located = StoredOperation {
            at: self.at,
            stored: u32_at(bytes, 0)?,
            covered: bytes.get(4..len)?,
            operation,
        };
        self.at += len;
        Some(located)
    }
}

/// Decodes the operation at the start of `bytes`. Returns it with its length.
fn decode(bytes: &[u8]) -> Option<(Operation<'_>, usize)> {
    let part = |from: usize, len: usize| bytes.get(from..from.checked_add(len)?);
    match *bytes.get(4)? {
        PUT => {
            let keyspace = Keyspace::from_number(*bytes.get(5)?)?;
            let (key_len, value_len) = (usize::from(u16_at(bytes, 6)?), u32_at(bytes, 8)? as usize);
            let (key, value) = (part(12, key_len)?, part(12 + key_len, value_len)?);
            Some((Operation::Put { keyspace, key, value }, 12 + key_len + value_len))
        }
        DELETE => {
            let keyspace = Keyspace::from_number(*bytes.get(5)?)?;
            let key_len = usize::from(u16_at(bytes, 6)?);
            Some((Operation::Delete { keyspace, key: part(8, key_len)? }, 8 + key_len))
        }
        kind @ (APPEND | PARK) => {
            let len = payload_len(bytes)? as usize;
            let queue = QueueKey { topic: u32_at(bytes, 16)?, queue: u32_at(bytes, 20)? };
            let meta = EntryMeta {
                tag_hash: u32_at(bytes, 12)?,
                store_time_ms: u64_at(bytes, 32)?.cast_signed(),
            };
            let (number, payload) = (u64_at(bytes, 24)?, part(APPEND_HEAD, len)?);
            let operation = match kind {
                APPEND => Operation::Append { queue, offset: number, meta, payload },
                _ => {
                    let keyspace = Keyspace::from_number(*bytes.get(5)?)?;
                    Operation::Park { keyspace, time_ms: number, queue, meta, payload }
                }
            };
            Some((operation, APPEND_HEAD + len))
        }
        COPY => decode_copy(bytes),
        LINK => {
            let entry = Entry {
                offset: u64_at(bytes, 24)?,
                position: u64_at(bytes, 40)?,
                len: u32_at(bytes, 8)?,
                tag_hash: u32_at(bytes, 12)?,
                store_time_ms: u64_at(bytes, 32)?.cast_signed(),
            };
            let queue = QueueKey { topic: u32_at(bytes, 16)?, queue: u32_at(bytes, 20)? };
            Some((Operation::Link { queue, entry }, LINK_LEN))
        }
        DROP_TOPIC => Some((Operation::DropTopic { topic: u32_at(bytes, 8)? }, 12)),
        TRIM => {
            let queue = QueueKey { topic: u32_at(bytes, 8)?, queue: u32_at(bytes, 12)? };
            Some((Operation::Trim { queue, min: u64_at(bytes, 16)?, next: u64_at(bytes, 24)? }, 32))
        }
        START => Some((Operation::Start { position: u64_at(bytes, 8)? }, 16)),
        _ => None,
    }
}

#[cold]
fn decode_copy(bytes: &[u8]) -> Option<(Operation<'_>, usize)> {
    let end = APPEND_HEAD.checked_add(payload_len(bytes)? as usize)?;
    let operation = Operation::Copy {
        origin: u64_at(bytes, 32)?,
        parked: Keyspace::from_number(*bytes.get(5)?).filter(|it| *it != Keyspace::Meta),
        queue: QueueKey { topic: u32_at(bytes, 16)?, queue: u32_at(bytes, 20)? },
        number: u64_at(bytes, 24)?,
        is_damaged: *bytes.get(6)? != 0,
        payload: bytes.get(APPEND_HEAD..end)?,
    };
    Some((operation, end))
}

/// Returns the payload length if `bytes` appear to start with an operation that has a payload.
pub(crate) fn payload_len(bytes: &[u8]) -> Option<u32> {
    matches!(bytes.get(4..8)?, [APPEND, 0, 0, 0] | [PARK, _, 0, 0] | [COPY, _, 0 | 1, 0])
        .then_some(u32_at(bytes, 8)?)
}

/// Verifies each operation's checksum, and the count and digest in the header.
pub(crate) fn verify(header: &Header, body: &[u8], seed: u32) -> bool {
    let mut operations = Operations::new(body);
    let (mut count, mut digest) = (0u32, 0u32);
    for located in operations.by_ref() {
        let position = header.position + (HEADER + located.at) as u64;
        let Some(checksum) = located.checksum(seed, position) else { return false };
        digest = crc32c::crc32c_append(digest, &checksum.to_le_bytes());
        count += 1;
    }
    operations.rest() == 0 && count == header.operations && digest == header.digest
}

/// An encoded batch. Its header is blank until [`Record::seal_at`] assigns a position.
#[derive(Debug)]
pub(crate) struct Record {
    bytes: Vec<u8>,
    position: u64,
    body_len: u32,
    operations: u32,
    digest: u32,
    appends: Vec<u64>,
}

/// The parts of a header that depend on where and when the record is written.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RecordLocation {
    pub(crate) position: u64,
    /// The end of the durable part of the log.
    pub(crate) durable: u64,
    /// The number of bytes skipped since the previous record.
    pub(crate) gap: u32,
    /// The seed of the segment.
    pub(crate) seed: u32,
}

impl Record {
    /// Wraps a padded batch. `appends` lists the offsets of its Append and Park operations.
    pub(crate) fn new(
        bytes: Vec<u8>,
        body_len: u32,
        operations: u32,
        digest: u32,
        appends: Vec<u64>,
    ) -> Self {
        Self { bytes, position: 0, body_len, operations, digest, appends }
    }

    pub(crate) fn len(&self) -> u64 {
        self.bytes.len() as u64
    }

    pub(crate) fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// Returns the log position of a sealed record.
    pub(crate) fn position(&self) -> u64 {
        self.position
    }

    /// Returns the encoded operations.
    pub(crate) fn body(&self) -> &[u8] {
        self.bytes.get(HEADER..HEADER + self.body_len as usize).unwrap_or_default()
    }

    /// Writes the header and binds the payload checksums to their positions. Call it only once.
    pub(crate) fn seal_at(&mut self, location: RecordLocation) {
        self.position = location.position;
        for start in &mut self.appends {
            let position = location.position + *start;
            if let Some(stored) =
                self.bytes.get_mut(*start as usize..).and_then(<[u8]>::first_chunk_mut)
            {
                *stored =
                    (u32::from_le_bytes(*stored) ^ seal(location.seed, position)).to_le_bytes();
            }
            *start = position;
        }
        let header = Header {
            body_len: self.body_len,
            operations: self.operations,
            digest: self.digest,
            position: location.position,
            durable: location.durable,
            gap: location.gap,
        };
        if let Some(prefix) = self.bytes.first_chunk_mut() {
            *prefix = header.encode(location.seed);
        }
    }

    /// Returns the log positions of a sealed record's payloads.
    pub(crate) fn into_positions(self) -> Vec<u64> {
        self.appends
    }
}
