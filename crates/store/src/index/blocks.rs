//! The compact encoding of queue entries.
//!
//! ```text
//! Per entry:
//!   varint  offset − (last offset + 1)
//!   varint  position − (last position + last len)
//!   varint  len × 2, plus 1 if a tag hash follows
//!   varint  time − last time (zigzag)
//!   u32     tag hash, omitted if 0
//! ```
//! For the first entry, the last offset is the block's first offset minus 1, and the other last
//! values are 0.

use crate::rows::{Entry, u32_at};

/// The maximum number of entries in a block.
pub(crate) const BLOCK_ENTRIES: usize = 256;

/// Encodes entries, which must be in offset order.
pub(crate) fn encode(entries: &[Entry]) -> Vec<u8> {
    let mut out = Vec::with_capacity(entries.len() * 12);
    let mut last = DeltaBase::new(entries.first().map_or(0, |entry| entry.offset));
    for entry in entries {
        put(&mut out, entry.offset.wrapping_sub(last.offset));
        put(&mut out, entry.position.wrapping_sub(last.position));
        put(&mut out, (u64::from(entry.len) << 1) | u64::from(entry.tag_hash != 0));
        put(&mut out, zigzag(entry.store_time_ms.wrapping_sub(last.time)));
        if entry.tag_hash != 0 {
            out.extend_from_slice(&entry.tag_hash.to_le_bytes());
        }
        last.follow(entry);
    }
    out
}

/// Decodes a block, given the first offset from its key. Returns `None` if it is damaged.
pub(crate) fn decode(first: u64, mut block: &[u8]) -> Option<Vec<Entry>> {
    // An entry has at least four bytes.
    let mut entries = Vec::with_capacity(BLOCK_ENTRIES.min(block.len() / 4));
    let mut last = DeltaBase::new(first);
    while !block.is_empty() {
        let offset = last.offset.wrapping_add(take(&mut block)?);
        let position = last.position.wrapping_add(take(&mut block)?);
        let len = take(&mut block)?;
        let store_time_ms = last.time.wrapping_add(unzigzag(take(&mut block)?));
        let mut tag_hash = 0;
        if len & 1 == 1 {
            tag_hash = u32_at(block, 0)?;
            block = block.get(4..)?;
        }
        let entry =
            Entry { offset, position, len: u32::try_from(len >> 1).ok()?, tag_hash, store_time_ms };
        last.follow(&entry);
        entries.push(entry);
    }
    Some(entries)
}

/// The values that the next entry is encoded relative to.
struct DeltaBase {
    offset: u64,
    position: u64,
    time: i64,
}

impl DeltaBase {
    fn new(first: u64) -> Self {
        Self { offset: first, position: 0, time: 0 }
    }

    fn follow(&mut self, entry: &Entry) {
        self.offset = entry.offset.wrapping_add(1);
        self.position = entry.position.wrapping_add(u64::from(entry.len));
        self.time = entry.store_time_ms;
    }
}

pub(crate) fn put(out: &mut Vec<u8>, mut value: u64) {
    while value >= 0x80 {
        out.push(value as u8 | 0x80);
        value >>= 7;
    }
    out.push(value as u8);
}

#[inline]
pub(crate) fn take(block: &mut &[u8]) -> Option<u64> {
    // A word at once: a branch on each byte is mispredicted when lengths vary, as those of hashes do.
    let word = block.first_chunk().map_or(u64::MAX, |bytes| u64::from_le_bytes(*bytes));
    let last_bytes = !word & 0x8080_8080_8080_8080;
    if last_bytes == 0 {
        return take_bytewise(block);
    }
    *block = block.get(last_bytes.trailing_zeros() as usize / 8 + 1..)?;
    let word = word & (last_bytes ^ (last_bytes - 1));
    let word = (word & 0x007f_007f_007f_007f) | (word & 0x7f00_7f00_7f00_7f00) >> 1;
    let word = (word & 0x0000_3fff_0000_3fff) | (word & 0x3fff_0000_3fff_0000) >> 2;
    Some((word & 0x0000_0000_0fff_ffff) | (word & 0x0fff_ffff_0000_0000) >> 4)
}

fn take_bytewise(block: &mut &[u8]) -> Option<u64> {
    let mut value = 0;
    for shift in (0..64).step_by(7) {
        let (&byte, rest) = block.split_first()?;
        *block = rest;
        value |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some(value);
        }
    }
    None
}

fn zigzag(value: i64) -> u64 {
    ((value << 1) ^ (value >> 63)).cast_unsigned()
}

fn unzigzag(value: u64) -> i64 {
    (value >> 1).cast_signed() ^ -(value & 1).cast_signed()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn numbers_of_every_length_round_trip(
            number in any::<u64>(),
            shift in 0..64u32,
            rest in prop::collection::vec(any::<u8>(), 0..10),
        ) {
            let mut bytes = Vec::new();
            put(&mut bytes, number >> shift);
            prop_assert_eq!(take(&mut &bytes[..bytes.len() - 1]), None);
            bytes.extend(&rest);
            let mut unread = bytes.as_slice();
            prop_assert_eq!(take(&mut unread), Some(number >> shift));
            prop_assert_eq!(unread, rest.as_slice());
        }

        #[test]
        fn blocks_round_trip(
            first in 0..u64::MAX / 2,
            entries in prop::collection::vec((0..3u64, any::<u64>(), any::<u32>(), any::<u32>(), any::<i64>(), any::<bool>()), 1..BLOCK_ENTRIES),
        ) {
            let mut offset = first;
            let entries: Vec<_> = entries
                .into_iter()
                .enumerate()
                .map(|(at, (skip, position, len, tag_hash, store_time_ms, tag))| {
                    offset += if at == 0 { 0 } else { 1 + skip };
                    Entry { offset, position, len, tag_hash: if tag { tag_hash } else { 0 }, store_time_ms }
                })
                .collect();
            prop_assert_eq!(decode(first, &encode(&entries)), Some(entries));
        }

        #[test]
        fn arbitrary_bytes_do_not_panic(first: u64, block in prop::collection::vec(any::<u8>(), 0..200)) {
            let _ = decode(first, &block);
        }
    }

    #[test]
    fn an_entry_of_a_steady_queue_takes_few_bytes() {
        let entries: Vec<_> = (0..256)
            .map(|at| Entry {
                offset: at,
                position: at * 1104,
                len: 1024,
                tag_hash: 0,
                store_time_ms: 1_700_000_000_000 + at as i64,
            })
            .collect();
        assert!(encode(&entries).len() < 256 * 6 + 16);
    }
}
