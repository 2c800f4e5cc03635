//! Builds a new store from the segments of a backup.
//!
//! The store is assembled in `restoring/`, and exists once `log/` has moved out of there. Until
//! then no broker opens the directory, because it would start without messages.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use crate::api::Store;
use crate::disk::lock::DirLock;
use crate::disk::modes::{self, LOG_DIR};
use crate::disk::parents::sync_parents;
use crate::engine::directory::{RESTORED, RESTORING};
use crate::error::{StoreError, io_error};
use crate::index::Index;
use crate::log::confirmed;
use crate::log::segment::{self, sync_dir};
use crate::options::Options;

const INDEX: &str = "index";

/// A restore in progress. If it is dropped, the next one starts again.
#[derive(Debug)]
pub struct Import {
    dir: PathBuf,
    staged: Options,
    _lock: DirLock,
}

impl Import {
    /// Locks `dir`, which must be missing, empty or left by an unfinished restore.
    ///
    /// # Errors
    /// [`StoreError::Unusable`] if it has other files, [`StoreError::Locked`], [`StoreError::Io`].
    pub fn begin(dir: &Path) -> Result<Self, StoreError> {
        let failed = |error| io_error("preparing", dir, error);
        modes::create_store_dir(dir).map_err(failed)?;
        // First, so that no lock file is left in a foreign directory.
        check_empty(dir)?;
        let lock = DirLock::acquire(dir)?;
        check_empty(dir)?;
        sync_parents(dir).map_err(failed)?;
        let staged = Options::new(dir.join(RESTORING));
        let prepare = || {
            // The staging directory itself stays, so that a crash leaves the mark in place.
            if staged.store_exists() {
                fs::remove_dir_all(staged.log_dir())?;
            }
            modes::create_dir(dir, RESTORING)?;
            modes::create_dir(&staged.dir, LOG_DIR)?;
            staged.disk.remove(&staged.dir.join(confirmed::FILE))?;
            Index::remove(&staged.dir)?;
            Index::remove(dir)
        };
        prepare().map_err(failed)?;
        Ok(Self { dir: dir.to_owned(), staged, _lock: lock })
    }

    /// Creates the file of the next segment. The caller writes its bytes from the start.
    ///
    /// # Errors
    /// [`StoreError::Io`].
    pub fn create_segment(&mut self, base: u64, size: u64) -> Result<File, StoreError> {
        self.staged.segment_bytes = size;
        let path = segment::path(&self.staged.log_dir(), base);
        let mut options = File::options();
        options.read(true).write(true).create_new(true).mode(modes::of_files(&self.staged.dir));
        options.open(&path).map_err(|error| io_error("creating", &path, error))
    }

    /// Verifies every record, builds the index and makes the directory a store. Blocks.
    ///
    /// # Errors
    /// [`StoreError::Unusable`] unless the log ends at `end`, and the errors of [`Store::open`].
    pub fn finish(self, end: u64) -> Result<(), StoreError> {
        let (staging, log) = (self.staged.dir.clone(), self.staged.log_dir());
        sync_segments(&self.staged).map_err(|error| io_error("syncing", &log, error))?;
        let store = Store::open(self.staged)?;
        let found = store.stats().log_end;
        store.close()?;
        if found != end {
            let reason = format!("the log ends at position {found} instead of {end}");
            return Err(StoreError::Unusable(reason.into()));
        }
        write_end(&staging, end).map_err(|error| io_error("writing in", &staging, error))?;
        if let Some(owner) = modes::other_owner(&self.dir) {
            // Best effort: in a container, root may lack this right and also run the broker.
            let _ = modes::give_to(&staging, &owner);
        }
        let publish = || {
            fs::rename(staging.join(INDEX), self.dir.join(INDEX))?;
            fs::rename(staging.join(RESTORED), self.dir.join(RESTORED))?;
            sync_dir(&self.dir)?;
            fs::rename(&log, Options::new(&self.dir).log_dir())?;
            sync_dir(&self.dir)?;
            fs::remove_dir_all(&staging)
        };
        publish().map_err(|error| io_error("finishing", &self.dir, error))
    }
}

fn write_end(dir: &Path, end: u64) -> io::Result<()> {
    let mut options = File::options();
    options.write(true).create(true).truncate(true).mode(modes::of_files(dir));
    let mut file = options.open(dir.join(RESTORED))?;
    file.write_all(end.to_string().as_bytes())?;
    file.sync_all()
}

fn check_empty(dir: &Path) -> Result<(), StoreError> {
    let failed = |error| io_error("reading", dir, error);
    let is_unfinished = dir.join(RESTORING).exists();
    for entry in fs::read_dir(dir).map_err(failed)? {
        let name = entry.map_err(failed)?.file_name();
        match name.to_str() {
            Some("lock" | "lost+found" | RESTORING) => {}
            Some(INDEX | RESTORED) if is_unfinished => {}
            _ => {
                let reason = format!(
                    "{} is not empty; a restore overwrites nothing, so choose another directory",
                    dir.display()
                );
                return Err(StoreError::Unusable(reason.into()));
            }
        }
    }
    Ok(())
}

/// Gives the segments their size, and reserves the blocks of the last one.
fn sync_segments(staged: &Options) -> io::Result<()> {
    let mut files = segment::list(&staged.log_dir())?.into_iter().peekable();
    while let Some(found) = files.next() {
        let file = File::options().write(true).open(&found.path)?;
        match (found.segment, files.peek()) {
            (Some(segment), Some(_)) => file.set_len(segment.size)?,
            (Some(segment), None) => staged.disk.allocate(&file, segment.size)?,
            (None, _) => {}
        }
        file.sync_all()?;
    }
    sync_dir(&staged.log_dir())
}
