//! Finds out what a store's directory contains, and locks it unless a tool has left work undone.

use std::fs;
use std::path::Path;

use waybill_protocol::internal::shell::quote_path;

use crate::disk::lock::DirLock;
use crate::disk::modes::{self, LOG_DIR};
use crate::error::{StoreError, io_error};
use crate::index;
use crate::log::{confirmed, segment};
use crate::options::Options;

/// The directory in which a restore assembles the store.
pub(crate) const RESTORING: &str = "restoring";
/// The file that has the position at which a restored log ended, in decimal.
pub(crate) const RESTORED: &str = "restored";
/// The directory in which a repair assembles the new store.
pub(crate) const REPAIRING: &str = "repairing";
/// The directory of the new store while a repair swaps it in.
pub(crate) const REPAIRED: &str = "repaired";

/// Validates the options, and creates and locks the directory.
pub(crate) fn lock(options: &Options) -> Result<DirLock, StoreError> {
    options.validate()?;
    segment::guarded_version(&options.log_dir()).reject_newer()?;
    reject_unfinished_restore(options)?;
    reject_unfinished_repair(&options.dir)?;
    modes::create_store_dir(&options.dir)
        .and_then(|()| modes::create_dir(&options.dir, LOG_DIR))
        .map_err(|error| io_error("creating", &options.log_dir(), error))?;
    DirLock::acquire(&options.dir)
}

/// Fails if a restore into the directory has begun and not finished.
pub(crate) fn reject_unfinished_restore(options: &Options) -> Result<(), StoreError> {
    if options.store_exists() || !options.dir.join(RESTORING).exists() {
        return Ok(());
    }
    let reason = format!(
        "the restore into {} has not finished; repeat waybill backup restore, or remove the \
         directory to start without messages",
        options.dir.display()
    );
    Err(StoreError::Unusable(reason.into()))
}

/// Fails if a repair of the store in `dir` was interrupted while it swapped the files.
pub(crate) fn reject_unfinished_repair(dir: &Path) -> Result<(), StoreError> {
    if !dir.join(REPAIRED).exists() {
        return Ok(());
    }
    let (dir, quoted) = (dir.display(), quote_path(dir));
    let reason = format!("the repair of {dir} has not finished; run waybill store repair {quoted}");
    Err(StoreError::Unusable(reason.into()))
}

/// Removes what an earlier repair left before it changed anything. `dir` must be locked.
pub(crate) fn remove_staging(dir: &Path) {
    // Best effort: a leftover only takes space, and the next repair reports it.
    let _ = fs::remove_dir_all(dir.join(REPAIRING));
}

/// Returns true if any part of a store is there. A folder `log` may be another program's.
pub(crate) fn has_store_files(options: &Options) -> bool {
    if options.dir.join(confirmed::FILE).exists() || index::exists(&options.dir) {
        return true;
    }
    match segment::list(&options.log_dir()) {
        // A cache or a salvaged log may have nothing but its lock.
        Ok(segments) => !segments.is_empty() || options.dir.join("lock").exists(),
        // The caller reports why the log cannot be read.
        Err(_) => options.store_exists(),
    }
}
