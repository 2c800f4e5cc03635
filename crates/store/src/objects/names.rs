//! The names of objects, as described in `format.rs`.

use crate::bucket::prefixes::{CHECKPOINTS, CHUNKS, CLAIMS, INDEX, PARTS, RESERVE};
use crate::error::StoreError;
use crate::rows::version::FormatVersion;

pub(crate) fn claim(epoch: u64) -> String {
    format!("{CLAIMS}{epoch:020}")
}

pub(crate) fn chunks_of(epoch: u64) -> String {
    format!("{CHUNKS}{epoch:020}/")
}

/// Returns the name of a chunk, or of the seal that takes its number.
pub(crate) fn chunk(epoch: u64, number: u64) -> String {
    format!("{}{number:020}", chunks_of(epoch))
}

pub(crate) fn part(epoch: u64, position: u64, crc: u32) -> String {
    format!("{PARTS}{epoch:020}/{position:020}-{crc:08x}")
}

pub(crate) fn index_file(epoch: u64, path: &str, crc: u32) -> String {
    format!("{INDEX}{epoch:020}/{}-{crc:08x}", path.replace('/', "-"))
}

pub(crate) fn checkpoint(epoch: u64, number: u64) -> String {
    format!("{CHECKPOINTS}{epoch:020}/{number:020}")
}

pub(super) fn reserve(number: u64) -> String {
    format!("{RESERVE}{number}")
}

/// Returns a name that sorts shortly before `name`.
pub(super) fn just_before(name: &str) -> String {
    name.strip_suffix(|_| true).unwrap_or_default().to_owned()
}

impl StoreError {
    pub(crate) fn missing_object(name: &str) -> Self {
        Self::bad_object(name, "is missing")
    }

    pub(crate) fn damaged_object(name: &str) -> Self {
        Self::bad_object(name, "is damaged")
    }

    pub(crate) fn bad_object(name: &str, problem: &str) -> Self {
        let reason = format!(
            "{problem}, {}; restore it, start the broker that last served the log on its cache, \
             or run waybill store check and waybill store repair with --config",
            consequence(name)
        );
        Self::BadObject { name: name.into(), reason: reason.into() }
    }
}

/// Says what the loss of an object affects.
pub(crate) fn consequence(name: &str) -> &'static str {
    match name.split_inclusive('/').next() {
        Some(CLAIMS) => "so the log cannot be taken, though no message is lost",
        Some(CHUNKS) => "so the log cannot be opened without losing its latest changes",
        Some(CHECKPOINTS) => "so the log cannot be opened",
        Some(INDEX) => "so the index must be rebuilt from the whole log",
        _ => "so the messages in it cannot be read",
    }
}

/// Returns the epoch in a name, or `None` for an object that is not part of a log.
pub(crate) fn epoch_of(name: &str) -> Option<u64> {
    number_at(name, 1).filter(|epoch| *epoch < FormatVersion::NEWEST.guard_epoch())
}

/// Returns the number of a chunk, seal or checkpoint within its epoch.
pub(crate) fn number_of(name: &str) -> Option<u64> {
    number_at(name, 2)
}

/// Numbers stay below 2^63, so that counting on from one cannot overflow.
fn number_at(name: &str, at: usize) -> Option<u64> {
    let digits = name.split('/').nth(at).filter(|digits| digits.len() == 20)?;
    digits.parse::<i64>().ok()?.try_into().ok()
}
