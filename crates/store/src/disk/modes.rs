//! The permissions of a store's files.
//!
//! A new store is private. Its group keeps access in a directory with the set-group-ID bit, which
//! is how Kubernetes marks a volume for `fsGroup`. Later files follow the mode of `log/`, so
//! `chmod` changes a store for good. The umask always applies.

use std::fs::{self, DirBuilder, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt, lchown};
use std::path::Path;

/// The name of the directory of the segments.
pub(crate) const LOG_DIR: &str = "log";
const SET_GROUP_ID: u32 = 0o2000;
const EXECUTE: u32 = 0o111;

/// Returns the mode for a new directory in `dir`.
fn of_directories(dir: &Path) -> u32 {
    match (fs::metadata(dir.join(LOG_DIR)), fs::metadata(dir)) {
        (Ok(log), _) => log.mode() & 0o777,
        (_, Ok(dir)) if dir.mode() & SET_GROUP_ID != 0 => 0o770,
        _ => 0o700,
    }
}

/// Returns the mode for a new file of the store in `dir`.
pub(crate) fn of_files(dir: &Path) -> u32 {
    of_directories(dir) & !EXECUTE
}

/// Returns the mode for a new segment in `log_dir`.
pub(crate) fn of_segments(log_dir: &Path) -> u32 {
    of_files(log_dir.parent().unwrap_or(log_dir))
}

/// Creates the directory of a store if it is missing. Its parents get the usual mode.
pub(crate) fn create_store_dir(dir: &Path) -> io::Result<()> {
    let parent = dir.parent().filter(|it| !it.as_os_str().is_empty()).unwrap_or(Path::new("."));
    fs::create_dir_all(parent)?;
    let is_shared = fs::metadata(parent)?.mode() & SET_GROUP_ID != 0;
    DirBuilder::new().recursive(true).mode(if is_shared { 0o770 } else { 0o700 }).create(dir)
}

/// Creates a directory in the store in `dir` if it is missing.
pub(crate) fn create_dir(dir: &Path, name: &str) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(of_directories(dir)).create(dir.join(name))
}

/// Takes from the entries of `dir` the permissions that `dir` itself does not give.
pub(crate) fn restrict_entries(dir: &Path) -> io::Result<()> {
    let denied = !fs::metadata(dir)?.mode() & 0o077;
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        // An obsolete table may vanish at any moment.
        if let Some(found) = entry.metadata().ok().filter(|it| it.mode() & denied != 0) {
            let _ =
                fs::set_permissions(entry.path(), Permissions::from_mode(found.mode() & !denied));
        }
    }
    Ok(())
}

/// Gives a tree to the owner of a store, whose broker must be able to write to it.
pub(crate) fn give_to(path: &Path, owner: &fs::Metadata) -> io::Result<()> {
    lchown(path, Some(owner.uid()), Some(owner.gid()))?;
    if fs::symlink_metadata(path)?.is_dir() {
        for entry in fs::read_dir(path)? {
            give_to(&entry?.path(), owner)?;
        }
    }
    Ok(())
}

/// Returns the metadata of `dir` if this process is root and the directory is another user's.
pub(crate) fn other_owner(dir: &Path) -> Option<fs::Metadata> {
    fs::metadata(dir).ok().filter(|it| it.uid() != 0 && rustix::process::geteuid().is_root())
}
