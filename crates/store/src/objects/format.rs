//! The format of every object.
//!
//! ```text
//! epoch/<e>                  a claim                          kept for ever
//! epoch/<2^63 + 1 - v>       the guard of format version v    kept for ever
//! log/<e>/<n>                chunk n = 1, 2, … of epoch e     until a checkpoint covers it
//!                            or a seal                        kept for ever
//! part/<e>/<position>-<crc>  whole records of one segment     until the log starts after it
//! index/<e>/<file>-<crc>     one file of the index            until a checkpoint lacks it
//! checkpoint/<e>/<n>         a checkpoint                     until the next one
//! damaged/<name>-<crc>       what a repair has replaced       kept for ever
//! reserve/<n>                zeros, never read                until the bucket is full
//! ```
//! Numbers in names have 20 digits. The *origin* is the checkpoint of the volume that moved in,
//! which is empty for a new log. It has a random number, in epoch 0 or in the epoch that moved the
//! log out. Neither has chunks.
//!
//! Parts and index files are plain bytes; the checkpoint has their lengths and checksums. All other
//! objects are `magic u32 · version u32 · body · crc u32`, with these bodies:
//!
//! ```text
//! Claim:      epoch u64 · log id u64 · writer u128 · time i64 · moved out u8
//!             · origin epoch u64 · origin number u64 · cluster text · owner text · address text
//! Chunk:      epoch u64 · number u64 · writer u128 · time i64 · confirmed u64
//!             · segment · position u64 · records
//!             (a heartbeat has no records, and zeros for segment and position;
//!             the time is 0 until the epoch has records)
//! Seal:       writer u128 · the sealer's epoch u64
//! Checkpoint: epoch u64 · number u64 · log id u64 · time i64 · position u64 · next chunk u64
//!             · previous seal u64 · list of segments
//!             · list of parts (epoch u64 · position u64 · length u32 · crc u32)
//!             · list of index files (epoch u64 · length u64 · crc u32 · path text)
//! segment:    base u64 · size u64 · seed u32
//! text, list: count u32 · bytes or items
//! ```
//! Numbers are little-endian, and times are Unix milliseconds. Checksums are CRC-32 (IEEE): a
//! CRC-32C would be blind to differences in data that is followed by its own CRC-32C.

use bytes::{Buf, BufMut, Bytes};
use ring::rand::{SystemRandom, generate};

use super::names;
use crate::error::StoreError;
use crate::index;
use crate::log::segment::Segment;
use crate::rows::version::FormatVersion;

/// The size of a seal. Every chunk is larger, so a listing tells them apart.
pub(crate) const SEAL_BYTES: u64 = 36;
/// The size of a chunk without records.
pub(crate) const HEARTBEAT_BYTES: u64 = 88;
/// The most bytes of records in a chunk or part, unless it is a single record.
pub(crate) const EXTENT_BYTES: u64 = 4 * 1024 * 1024;
const VERSION: u32 = 1;

/// An object with a magic number, a version and a checksum.
pub(crate) trait Format: Sized {
    const MAGIC: &'static [u8; 4];

    fn write(&self, out: &mut Vec<u8>);

    fn read(body: &mut Bytes) -> Option<Self>;

    /// Returns true if the object belongs at this name.
    fn has_name(&self, name: &str) -> bool;

    fn encode(&self) -> Bytes {
        let mut out = Self::MAGIC.to_vec();
        out.put_u32_le(VERSION);
        self.write(&mut out);
        out.put_u32_le(crc32fast::hash(&out));
        out.into()
    }

    fn decode(name: &str, bytes: &Bytes) -> Result<Self, StoreError> {
        let object = Self::decode_unnamed(name, bytes)?;
        if object.has_name(name) { Ok(object) } else { Err(StoreError::damaged_object(name)) }
    }

    /// Decodes a copy that is kept under another name.
    fn decode_unnamed(name: &str, bytes: &Bytes) -> Result<Self, StoreError> {
        let damaged = || StoreError::damaged_object(name);
        let (covered, crc) = bytes.split_last_chunk().ok_or_else(damaged)?;
        if crc32fast::hash(covered) != u32::from_le_bytes(*crc) {
            return Err(damaged());
        }
        let mut body = bytes.slice_ref(covered.strip_prefix(Self::MAGIC).ok_or_else(damaged)?);
        if body.try_get_u32_le().map_err(|_| damaged())? != VERSION {
            let reason = format!("the object {name} has a newer format; upgrade this broker");
            return Err(StoreError::Unusable(reason.into()));
        }
        let object = Self::read(&mut body);
        object.filter(|_| body.is_empty()).ok_or_else(damaged)
    }
}

/// Returns the guard: an empty claim of a newer version.
pub(crate) fn guard(version: FormatVersion) -> Bytes {
    let mut out = Claim::MAGIC.to_vec();
    out.put_u32_le(version.number().into());
    out.put_u32_le(crc32fast::hash(&out));
    out.into()
}

/// Returns a random id for a writer or a log.
pub(crate) fn random_id() -> Result<u128, StoreError> {
    let random = generate::<[u8; 16]>(&SystemRandom::new())
        .map_err(|_| StoreError::Failed("the system provides no random numbers".into()))?;
    Ok(u128::from_le_bytes(random.expose()))
}

/// Names the checkpoint with which the log last moved in.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Origin {
    pub(crate) epoch: u64,
    pub(crate) number: u64,
}

/// The start of an epoch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Claim {
    pub(crate) epoch: u64,
    pub(crate) log_id: u64,
    pub(crate) writer: u128,
    pub(crate) time_ms: i64,
    /// True if the log continues on a volume. Only moving in again can follow.
    pub(crate) moved_out: bool,
    pub(crate) origin: Origin,
    pub(crate) cluster: String,
    pub(crate) owner: String,
    pub(crate) address: String,
}

impl Format for Claim {
    const MAGIC: &'static [u8; 4] = b"WBoe";

    fn write(&self, out: &mut Vec<u8>) {
        out.put_u64_le(self.epoch);
        out.put_u64_le(self.log_id);
        out.put_u128_le(self.writer);
        out.put_i64_le(self.time_ms);
        out.put_u8(self.moved_out.into());
        out.put_u64_le(self.origin.epoch);
        out.put_u64_le(self.origin.number);
        for text in [&self.cluster, &self.owner, &self.address] {
            write_text(out, text);
        }
    }

    fn read(body: &mut Bytes) -> Option<Self> {
        Some(Self {
            epoch: body.try_get_u64_le().ok()?,
            log_id: body.try_get_u64_le().ok()?,
            writer: body.try_get_u128_le().ok()?,
            time_ms: body.try_get_i64_le().ok()?,
            moved_out: body.try_get_u8().ok()? != 0,
            origin: Origin {
                epoch: body.try_get_u64_le().ok()?,
                number: body.try_get_u64_le().ok()?,
            },
            cluster: read_text(body)?,
            owner: read_text(body)?,
            address: read_text(body)?,
        })
    }

    fn has_name(&self, name: &str) -> bool {
        name == names::claim(self.epoch)
    }
}

/// The header of a segment, from which its file can be recreated.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct SegmentId {
    pub(crate) base: u64,
    pub(crate) size: u64,
    pub(crate) seed: u32,
}

impl SegmentId {
    pub(crate) fn of(segment: &Segment) -> Self {
        Self { base: segment.base, size: segment.size, seed: segment.seed }
    }

    pub(crate) fn end(&self) -> u64 {
        self.base.saturating_add(self.size)
    }

    pub(crate) fn contains(&self, position: u64, len: u64) -> bool {
        position >= self.base && position.saturating_add(len) <= self.end()
    }

    pub(super) fn write(&self, out: &mut Vec<u8>) {
        out.put_u64_le(self.base);
        out.put_u64_le(self.size);
        out.put_u32_le(self.seed);
    }

    pub(crate) fn read(body: &mut Bytes) -> Option<Self> {
        Some(Self {
            base: body.try_get_u64_le().ok()?,
            size: body.try_get_u64_le().ok()?,
            seed: body.try_get_u32_le().ok()?,
        })
    }
}

/// Consecutive records of one segment, or none in a heartbeat.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Chunk {
    pub(crate) epoch: u64,
    pub(crate) number: u64,
    pub(crate) writer: u128,
    pub(crate) time_ms: i64,
    /// All chunks up to this number existed when this one was written.
    pub(crate) confirmed: u64,
    pub(crate) segment: SegmentId,
    pub(crate) position: u64,
    pub(crate) records: Bytes,
}

impl Chunk {
    /// Returns the range of the log in this chunk, or `None` for a heartbeat.
    pub(crate) fn extent(&self) -> Option<Extent> {
        (!self.records.is_empty()).then(|| Extent {
            chunk: Some(self.number),
            ..Extent::part(self.epoch, self.position, &self.records)
        })
    }
}

impl Format for Chunk {
    const MAGIC: &'static [u8; 4] = b"WBoc";

    fn write(&self, out: &mut Vec<u8>) {
        out.put_u64_le(self.epoch);
        out.put_u64_le(self.number);
        out.put_u128_le(self.writer);
        out.put_i64_le(self.time_ms);
        out.put_u64_le(self.confirmed);
        self.segment.write(out);
        out.put_u64_le(self.position);
        // Without space for the checksum, the records would be copied again.
        out.reserve_exact(self.records.len() + size_of::<u32>());
        out.extend_from_slice(&self.records);
    }

    fn read(body: &mut Bytes) -> Option<Self> {
        let chunk = Self {
            epoch: body.try_get_u64_le().ok()?,
            number: body.try_get_u64_le().ok()?,
            writer: body.try_get_u128_le().ok()?,
            time_ms: body.try_get_i64_le().ok()?,
            confirmed: body.try_get_u64_le().ok()?,
            segment: SegmentId::read(body)?,
            position: body.try_get_u64_le().ok()?,
            records: std::mem::take(body),
        };
        chunk.segment.contains(chunk.position, chunk.records.len() as u64).then_some(chunk)
    }

    fn has_name(&self, name: &str) -> bool {
        name == names::chunk(self.epoch, self.number)
    }
}

/// Takes the number of a chunk, so that the epoch's owner cannot continue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Seal {
    pub(crate) writer: u128,
    pub(crate) by_epoch: u64,
}

impl Format for Seal {
    const MAGIC: &'static [u8; 4] = b"WBos";

    fn write(&self, out: &mut Vec<u8>) {
        out.put_u128_le(self.writer);
        out.put_u64_le(self.by_epoch);
    }

    fn read(body: &mut Bytes) -> Option<Self> {
        Some(Self { writer: body.try_get_u128_le().ok()?, by_epoch: body.try_get_u64_le().ok()? })
    }

    /// A copy of any seal can replace a lost one.
    fn has_name(&self, _: &str) -> bool {
        true
    }
}

/// A range of the log that one object contains: whole records of one segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Extent {
    pub(crate) epoch: u64,
    /// The number of the chunk, or `None` for a part.
    pub(crate) chunk: Option<u64>,
    pub(crate) position: u64,
    pub(crate) len: u32,
    pub(crate) crc: u32,
}

impl Extent {
    pub(crate) fn part(epoch: u64, position: u64, records: &[u8]) -> Self {
        // The cast is safe because a segment is at most 1 GiB.
        let len = records.len() as u32;
        Self { epoch, chunk: None, position, len, crc: crc32fast::hash(records) }
    }

    /// Returns the part that has this name and size.
    pub(crate) fn of_part(name: &str, size: u64) -> Option<Self> {
        let (start, crc) = name.rsplit_once('-')?;
        let (epoch, position) = (names::epoch_of(start)?, names::number_of(start)?);
        let (len, crc) = (size.try_into().ok()?, u32::from_str_radix(crc, 16).ok()?);
        Some(Self { epoch, chunk: None, position, len, crc })
    }

    pub(crate) fn end(&self) -> u64 {
        self.position.saturating_add(self.len.into())
    }

    pub(crate) fn name(&self) -> String {
        match self.chunk {
            Some(number) => names::chunk(self.epoch, number),
            None => names::part(self.epoch, self.position, self.crc),
        }
    }

    pub(crate) fn matches(&self, records: &[u8]) -> bool {
        records.len() == self.len as usize && crc32fast::hash(records) == self.crc
    }
}

/// One file of the index.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct IndexObject {
    pub(crate) epoch: u64,
    pub(crate) len: u64,
    pub(crate) crc: u32,
    /// The path within the directory of the index.
    pub(crate) path: String,
}

impl IndexObject {
    pub(crate) fn name(&self) -> String {
        names::index_file(self.epoch, &self.path, self.crc)
    }

    pub(crate) fn matches(&self, bytes: &[u8]) -> bool {
        bytes.len() as u64 == self.len && crc32fast::hash(bytes) == self.crc
    }
}

/// The log and its index up to a position.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Checkpoint {
    pub(crate) epoch: u64,
    pub(crate) number: u64,
    pub(crate) log_id: u64,
    pub(crate) time_ms: i64,
    pub(crate) position: u64,
    /// The first chunk of the epoch that is still needed.
    pub(crate) next_chunk: u64,
    /// The number of the seal that ended the previous epoch, or 0 if that had no owner.
    pub(crate) previous_seal: u64,
    /// The segments from the start of the log to `position`.
    pub(crate) segments: Vec<SegmentId>,
    pub(crate) parts: Vec<Extent>,
    pub(crate) index: Vec<IndexObject>,
}

impl Checkpoint {
    pub(crate) fn name(&self) -> String {
        names::checkpoint(self.epoch, self.number)
    }

    /// Returns the name of the seal that ended the previous epoch, if that had an owner.
    pub(crate) fn previous_seal_name(&self) -> Option<String> {
        let previous = self.epoch.checked_sub(1).filter(|_| self.previous_seal > 0)?;
        Some(names::chunk(previous, self.previous_seal))
    }

    /// Returns the segment that contains `position`.
    pub(crate) fn segment_of(&self, position: u64) -> Option<SegmentId> {
        let after = self.segments.partition_point(|segment| segment.base <= position);
        self.segments.get(after.checked_sub(1)?).copied()
    }

    /// Returns the start of the log.
    pub(crate) fn start(&self) -> u64 {
        self.segments.first().map_or(0, |segment| segment.base)
    }
}

impl Format for Checkpoint {
    const MAGIC: &'static [u8; 4] = b"WBok";

    fn write(&self, out: &mut Vec<u8>) {
        out.put_u64_le(self.epoch);
        out.put_u64_le(self.number);
        out.put_u64_le(self.log_id);
        out.put_i64_le(self.time_ms);
        out.put_u64_le(self.position);
        out.put_u64_le(self.next_chunk);
        out.put_u64_le(self.previous_seal);
        write_list(out, &self.segments, SegmentId::write);
        write_list(out, &self.parts, |part, out| {
            out.put_u64_le(part.epoch);
            out.put_u64_le(part.position);
            out.put_u32_le(part.len);
            out.put_u32_le(part.crc);
        });
        write_list(out, &self.index, |file, out| {
            out.put_u64_le(file.epoch);
            out.put_u64_le(file.len);
            out.put_u32_le(file.crc);
            write_text(out, &file.path);
        });
    }

    fn read(body: &mut Bytes) -> Option<Self> {
        let checkpoint = Self {
            epoch: body.try_get_u64_le().ok()?,
            number: body.try_get_u64_le().ok()?,
            log_id: body.try_get_u64_le().ok()?,
            time_ms: body.try_get_i64_le().ok()?,
            position: body.try_get_u64_le().ok()?,
            next_chunk: body
                .try_get_u64_le()
                .ok()
                .filter(|number| (1..1 << 63).contains(number))?,
            previous_seal: body.try_get_u64_le().ok()?,
            segments: read_list(body, SegmentId::read)?,
            parts: read_list(body, |body| {
                Some(Extent {
                    epoch: body.try_get_u64_le().ok()?,
                    chunk: None,
                    position: body.try_get_u64_le().ok()?,
                    len: body.try_get_u32_le().ok()?,
                    crc: body.try_get_u32_le().ok()?,
                })
            })?,
            index: read_list(body, |body| {
                Some(IndexObject {
                    epoch: body.try_get_u64_le().ok()?,
                    len: body.try_get_u64_le().ok()?,
                    crc: body.try_get_u32_le().ok()?,
                    path: read_text(body).filter(|path| index::files::is_valid_path(path))?,
                })
            })?,
        };
        checkpoint.segments.last()?.contains(checkpoint.position, 0).then_some(checkpoint)
    }

    fn has_name(&self, name: &str) -> bool {
        name == self.name()
    }
}

fn write_list<T>(out: &mut Vec<u8>, items: &[T], write: impl Fn(&T, &mut Vec<u8>)) {
    out.put_u32_le(items.len() as u32);
    for item in items {
        write(item, out);
    }
}

fn read_list<T>(body: &mut Bytes, read: impl Fn(&mut Bytes) -> Option<T>) -> Option<Vec<T>> {
    (0..body.try_get_u32_le().ok()?).map(|_| read(body)).collect()
}

fn write_text(out: &mut Vec<u8>, text: &str) {
    write_list(out, text.as_bytes(), |byte, out| out.push(*byte));
}

fn read_text(body: &mut Bytes) -> Option<String> {
    String::from_utf8(read_list(body, |body| body.try_get_u8().ok())?).ok()
}

#[cfg(test)]
mod tests;
