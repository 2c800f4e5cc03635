//! The lock that keeps a second process out of the store's directory.

use std::fs::{File, OpenOptions};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, fchown};
use std::path::Path;

use rustix::fs::FlockOperation;

use super::modes;
use crate::error::StoreError;

/// Exclusive use of a directory, released on drop or when the process dies.
#[derive(Debug)]
pub(crate) struct DirLock(File);

impl DirLock {
    pub(crate) fn acquire(dir: &Path) -> Result<Self, StoreError> {
        let path = dir.join("lock");
        let failed = |error| StoreError::io(format!("locking {}", path.display()), error);
        let mut options = OpenOptions::new();
        options.write(true).mode(modes::of_files(dir));
        // A file that root leaves behind would keep the owner's broker out. Only a new one is
        // given away, because an existing name could be a link to any file.
        if let Some(owner) = modes::other_owner(dir)
            && let Ok(file) = options.clone().create_new(true).open(&path)
        {
            // Best effort: the broker's error names a file that it cannot open.
            let _ = fchown(&file, Some(owner.uid()), Some(owner.gid()));
        }
        let file = options
            .create(true)
            .truncate(false)
            .open(&path)
            // A check also reads a store that it cannot write to.
            .or_else(|error| File::open(&path).map_err(|_| error))
            .map_err(failed)?;
        match rustix::fs::flock(&file, FlockOperation::NonBlockingLockExclusive) {
            Ok(()) => Ok(Self(file)),
            Err(rustix::io::Errno::WOULDBLOCK) => Err(StoreError::Locked(dir.to_owned())),
            Err(error) => Err(failed(error.into())),
        }
    }
}

impl Drop for DirLock {
    fn drop(&mut self) {
        // Closing is not enough: a child process may briefly share the descriptor while it starts.
        let _ = rustix::fs::flock(&self.0, FlockOperation::Unlock);
    }
}
