//! Describes the segments of a log to a backup.

use std::fmt::Write;

use serde::{Deserialize, Serialize};

/// The size of every part of a segment but the last. Stored backups depend on it.
pub const PART_BYTES: u64 = 4 * 1024 * 1024;

/// The log at one moment.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogOutline {
    /// The position after the last committed record.
    pub end: u64,
    /// The segments from the start of the log to `end`, in order.
    pub segments: Vec<SegmentOutline>,
}

/// One file of the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct SegmentOutline {
    /// The log position of its first byte.
    pub base: u64,
    /// Its size on disk, in bytes.
    pub size: u64,
    /// A random number that tells it from the segments of other stores.
    pub seed: u32,
}

/// The written bytes of a segment.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SegmentContents {
    /// The length of its header and records. Zeros follow.
    pub bytes: u64,
    /// The [`part_checksum`] of every [`PART_BYTES`].
    pub parts: Vec<String>,
}

/// Returns the SHA-256 of `bytes`, in lower-case hexadecimal digits.
#[must_use]
pub fn part_checksum(bytes: &[u8]) -> String {
    let digest = ring::digest::digest(&ring::digest::SHA256, bytes);
    digest.as_ref().iter().fold(String::new(), |mut text, byte| {
        let _infallible = write!(text, "{byte:02x}");
        text
    })
}
