//! Reads the limits that the container or the machine sets for this process.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use super::{MEMORY, UNLIMITED};
use crate::platform;

/// The variable that replaces the container's memory limit.
const MEMORY_LIMIT: &str = "WAYBILL_MEMORY_LIMIT";
const MEMORY_LIMIT_MIN: usize = 32 << 20;

static CLIENT_FILES: AtomicUsize = AtomicUsize::new(UNLIMITED);

/// Raises the limit on open files, and sets [`MEMORY`] to the `budget` of the memory limit.
///
/// A server calls this once, at its start.
///
/// # Errors
/// `WAYBILL_MEMORY_LIMIT` is invalid.
pub fn limit_process(budget: fn(usize) -> usize) -> Result<(), String> {
    let memory = match std::env::var(MEMORY_LIMIT).ok().filter(|text| !text.is_empty()) {
        Some(text) => Some(size(&text).filter(|it| *it >= MEMORY_LIMIT_MIN).ok_or_else(|| {
            format!("{MEMORY_LIMIT} is {text:?}; give at least 32Mi, in bytes or with Mi or Gi")
        })?),
        None => platform::memory_limit(),
    };
    if let Some(bytes) = memory {
        MEMORY.capacity.store(budget(bytes).min(UNLIMITED), Relaxed);
    }
    if let Some(files) = raise_file_limit().and_then(|files| usize::try_from(files).ok()) {
        CLIENT_FILES.store(files - (32 + files / 64).min(files / 2), Relaxed);
    }
    Ok(())
}

/// Returns the number of open files from which clients are rejected. The remaining files are for
/// probes, brokers and the store.
pub fn client_files() -> usize {
    CLIENT_FILES.load(Relaxed)
}

/// Returns the effective limit, or `None` if it is infinite.
fn raise_file_limit() -> Option<u64> {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let wanted = maximum.unwrap_or_else(platform::files_max).max(current?);
    match setrlimit(Resource::Nofile, Rlimit { current: Some(wanted), maximum }) {
        Ok(()) => Some(wanted),
        Err(error) => {
            tracing::warn!(%error, "cannot raise the limit on open files; set it with ulimit -n");
            current
        }
    }
}

pub(super) fn size(text: &str) -> Option<usize> {
    let mut units = [("Gi", 1 << 30), ("Mi", 1 << 20), ("", 1)].into_iter();
    units.find_map(|(unit, bytes)| {
        text.strip_suffix(unit)?.parse::<usize>().ok()?.checked_mul(bytes)
    })
}
