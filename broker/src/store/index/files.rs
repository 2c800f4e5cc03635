//! The files of the index, for copying it to and from an object store.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use super::{DAMAGED, DIR};

const TABLES: &str = "tables/";

/// A file of the index. It stays readable after a compaction removes it.
#[derive(Debug)]
pub(in crate::store) struct IndexFile {
    /// The path within the directory of the index.
    pub(in crate::store) path: String,
    pub(in crate::store) file: File,
}

impl IndexFile {
    /// Returns true for a table, which never changes once written.
    pub(in crate::store) fn is_table(&self) -> bool {
        self.path.starts_with(TABLES)
    }
}

/// Returns false for a temporary file, and for a path that could lead out of the index.
pub(in crate::store) fn is_valid_path(path: &str) -> bool {
    let name = path.strip_prefix(TABLES).unwrap_or(path);
    !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_alphanumeric())
}

/// Returns the full path of a file of the index under `dir`.
pub(in crate::store) fn locate(dir: &Path, path: &str) -> PathBuf {
    dir.join(DIR).join(path)
}

/// Returns the directories of the index under `dir`.
pub(in crate::store) fn directories(dir: &Path) -> [PathBuf; 2] {
    [locate(dir, TABLES), locate(dir, "")]
}

/// Opens all files in the order of their paths. No write or compaction may be in progress.
pub(in crate::store) fn open_all(dir: &Path) -> io::Result<Vec<IndexFile>> {
    let mut files = Vec::new();
    for folder in ["", TABLES] {
        for entry in fs::read_dir(locate(dir, folder))? {
            let entry = entry?;
            let path = format!("{folder}{}", entry.file_name().display());
            if !is_valid_path(&path) || !entry.file_type()?.is_file() {
                continue;
            }
            match File::open(entry.path()) {
                Ok(file) => files.push(IndexFile { path, file }),
                // The last reader of an obsolete table removes it.
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => return Err(error),
            }
        }
    }
    files.sort_by(|one, other| one.path.cmp(&other.path));
    Ok(files)
}

/// Removes the damage marker, after the files were replaced.
pub(in crate::store) fn clear_damage(dir: &Path) {
    // Best effort: if the marker stays, the index is rebuilt.
    let _ = fs::remove_file(dir.join(DAMAGED));
}
