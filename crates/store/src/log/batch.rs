//! Batches are encoded as the caller builds them, so that the committer only adds a header.

use super::record::{self, EntryMeta, HEADER, Record};
use crate::rows::parked::ParkedMessage;
use crate::rows::version::FormatVersion;
use crate::rows::{Entry, Keyspace, QueueKey};

/// A set of changes that is committed atomically.
#[derive(Debug, Default)]
pub struct Batch {
    /// Space for the header, followed by the operations.
    record: Vec<u8>,
    operations: u32,
    digest: u32,
    /// The offsets of the operations with a payload in the record.
    appends: Vec<u64>,
    /// The size of a key, value or payload that is larger than the format allows.
    too_large: Option<u64>,
}

impl Batch {
    /// Creates an empty batch.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Creates an empty batch with room for `count` payloads of `bytes` in total.
    #[must_use]
    pub fn for_payloads(count: usize, bytes: usize) -> Self {
        let record =
            Vec::with_capacity(record::padded(HEADER + count * record::APPEND_HEAD + bytes));
        Self { record, appends: Vec::with_capacity(count), ..Self::default() }
    }

    /// Sets `key` to `value`. A key is limited to 65,535 bytes.
    pub fn put(&mut self, keyspace: Keyspace, key: &[u8], value: &[u8]) {
        let (Some(key_len), Some(value_len)) = (self.limited(key), self.limited::<u32>(value))
        else {
            return;
        };
        let start = self.begin(record::PUT, 12 + key.len() + value.len());
        self.record.push(keyspace as u8);
        self.record.extend_from_slice(&u16::to_le_bytes(key_len));
        self.record.extend_from_slice(&value_len.to_le_bytes());
        self.record.extend_from_slice(key);
        self.record.extend_from_slice(value);
        self.end(start);
    }

    /// Deletes `key` if it exists.
    pub fn delete(&mut self, keyspace: Keyspace, key: &[u8]) {
        let Some(key_len) = self.limited(key) else { return };
        let start = self.begin(record::DELETE, 8 + key.len());
        self.record.push(keyspace as u8);
        self.record.extend_from_slice(&u16::to_le_bytes(key_len));
        self.record.extend_from_slice(key);
        self.end(start);
    }

    /// Deletes the row of a parked message without adding the message to a queue.
    ///
    /// The row is restated first, so that a replay of the log can tell which topic it belonged to.
    pub fn unpark(&mut self, keyspace: Keyspace, row: &ParkedMessage) {
        let key = ParkedMessage::key(row.time_ms, row.position);
        self.put(keyspace, &key, &row.value());
        self.delete(keyspace, &key);
    }

    /// Adds a message to a queue. Offsets must ascend; the first becomes the queue's lower bound.
    pub fn append(&mut self, queue: QueueKey, offset: u64, meta: EntryMeta, payload: &[u8]) {
        self.payload(record::APPEND, [0, 0], queue, offset, meta, payload);
    }

    /// Stores a message in the log but in no queue, with a [`ParkedMessage`] row in `keyspace`.
    ///
    /// `keyspace` is Timer or Half, and `queue` is the message's destination. As with an append,
    /// the position is reported in [`crate::Committed::positions`].
    pub fn park(
        &mut self,
        keyspace: Keyspace,
        time_ms: u64,
        queue: QueueKey,
        meta: EntryMeta,
        payload: &[u8],
    ) {
        self.payload(record::PARK, [keyspace as u8, 0], queue, time_ms, meta, payload);
    }

    /// Adds a parked message to a queue without copying its payload. Offsets must ascend.
    ///
    /// The next operation must delete the message's row.
    pub fn link(&mut self, queue: QueueKey, entry: Entry) {
        let start = self.begin(record::LINK, record::LINK_LEN);
        self.record.extend_from_slice(&[0; 3]);
        self.record.extend_from_slice(&entry.len.to_le_bytes());
        self.record.extend_from_slice(&entry.tag_hash.to_le_bytes());
        self.record.extend_from_slice(&queue.topic.to_le_bytes());
        self.record.extend_from_slice(&queue.queue.to_le_bytes());
        self.record.extend_from_slice(&entry.offset.to_le_bytes());
        self.record.extend_from_slice(&entry.store_time_ms.to_le_bytes());
        self.record.extend_from_slice(&entry.position.to_le_bytes());
        self.end(start);
    }

    /// Repeats the payload of the message at `origin`, or notes that it is damaged.
    pub(crate) fn copy(
        &mut self,
        origin: u64,
        parked: Option<Keyspace>,
        queue: QueueKey,
        number: u64,
        payload: Option<&[u8]>,
    ) {
        let head = [parked.map_or(0, |keyspace| keyspace as u8), u8::from(payload.is_none())];
        // The origin takes the place of the store time, which the message's row has.
        let meta = EntryMeta { tag_hash: 0, store_time_ms: origin.cast_signed() };
        self.payload(record::COPY, head, queue, number, meta, payload.unwrap_or_default());
    }

    fn payload(
        &mut self,
        kind: u8,
        [keyspace, flags]: [u8; 2],
        queue: QueueKey,
        number: u64,
        meta: EntryMeta,
        payload: &[u8],
    ) {
        let Some(len) = self.limited::<u32>(payload) else { return };
        let start = self.begin(kind, record::APPEND_HEAD + payload.len());
        self.appends.push(start as u64);
        self.record.extend_from_slice(&[keyspace, flags, 0]);
        self.record.extend_from_slice(&len.to_le_bytes());
        self.record.extend_from_slice(&meta.tag_hash.to_le_bytes());
        self.record.extend_from_slice(&queue.topic.to_le_bytes());
        self.record.extend_from_slice(&queue.queue.to_le_bytes());
        self.record.extend_from_slice(&number.to_le_bytes());
        self.record.extend_from_slice(&meta.store_time_ms.to_le_bytes());
        self.record.extend_from_slice(payload);
        self.end(start);
    }

    /// Removes all queues of a topic.
    pub(crate) fn drop_topic(&mut self, topic: u32) {
        let start = self.begin(record::DROP_TOPIC, 12);
        self.record.extend_from_slice(&[0; 3]);
        self.record.extend_from_slice(&topic.to_le_bytes());
        self.end(start);
    }

    /// Restates a queue's bounds, possibly raising the lower one.
    pub(crate) fn trim(&mut self, queue: QueueKey, min: u64, next: u64) {
        let start = self.begin(record::TRIM, 32);
        self.record.extend_from_slice(&[0; 3]);
        self.record.extend_from_slice(&queue.topic.to_le_bytes());
        self.record.extend_from_slice(&queue.queue.to_le_bytes());
        self.record.extend_from_slice(&min.to_le_bytes());
        self.record.extend_from_slice(&next.to_le_bytes());
        self.end(start);
    }

    /// Declares that the log is complete from `position` on.
    pub(crate) fn start(&mut self, position: u64) {
        let start = self.begin(record::START, 16);
        self.record.extend_from_slice(&[0; 3]);
        self.record.extend_from_slice(&position.to_le_bytes());
        self.end(start);
    }

    /// Returns the encoded size so far.
    pub(crate) fn len(&self) -> usize {
        self.record.len()
    }

    /// Returns true if the batch changes nothing.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.operations == 0 && self.too_large.is_none()
    }

    /// Finishes the record. Fails with the offending size if it exceeds `max` or a format limit.
    pub(crate) fn finish(mut self, max: u64) -> Result<Record, u64> {
        if let Some(bytes) = self.too_large {
            return Err(bytes);
        }
        let len = self.record.len().max(HEADER);
        let bytes = record::padded(len);
        let body_len =
            u32::try_from(len - HEADER).ok().filter(|_| bytes as u64 <= max).ok_or(bytes as u64)?;
        self.record.resize(bytes, 0);
        Ok(Record::new(self.record, body_len, self.operations, self.digest, self.appends))
    }

    /// Returns the length of a key, value or payload if it fits the format's length field.
    fn limited<T: TryFrom<usize>>(&mut self, bytes: &[u8]) -> Option<T> {
        let len = T::try_from(bytes.len()).ok();
        if len.is_none() {
            self.too_large = Some(bytes.len() as u64);
        }
        len
    }

    /// Starts an operation of about `bytes` bytes. Returns its offset in the record.
    fn begin(&mut self, kind: u8, bytes: usize) -> usize {
        if self.record.is_empty() {
            self.record.reserve(record::padded(HEADER + bytes));
            self.record.resize(HEADER, 0);
        }
        let start = self.record.len();
        self.record.extend_from_slice(&[0, 0, 0, 0, kind]);
        start
    }

    /// Finishes the operation at `start` by writing its checksum.
    fn end(&mut self, start: usize) {
        let Some((checksum, covered)) =
            self.record.get_mut(start..).and_then(|bytes| bytes.split_first_chunk_mut())
        else {
            return;
        };
        *checksum = crc32c::crc32c(covered).to_le_bytes();
        self.digest = crc32c::crc32c_append(self.digest, &*checksum);
        self.operations += 1;
    }

    /// Raises the store to [`FormatVersion::NEWEST`], for data that older releases would misread.
    pub fn require_format(&mut self) {
        self.put(Keyspace::Progress, FormatVersion::ROW_KEY, &FormatVersion::NEWEST.row());
    }
}
