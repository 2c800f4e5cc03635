//! The files of the index, for copying it to and from an object store.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use lsm_tree::AbstractTree;
use lsm_tree::checksum::ChecksummedWriter;

use super::{DAMAGED, DIR, Index};
use crate::store::error::StoreError;

const TABLES: &str = "tables/";

/// A file of the index. It stays readable after a compaction removes it.
#[derive(Debug)]
pub(in crate::store) struct IndexFile {
    /// The path within the directory of the index.
    pub(in crate::store) path: String,
    pub(in crate::store) file: File,
    /// The checksum with which a table was written, if known.
    checksum: Option<u128>,
}

impl IndexFile {
    /// Returns true for a table, which never changes once written.
    pub(in crate::store) fn is_table(&self) -> bool {
        self.path.starts_with(TABLES)
    }

    /// Checks the contents of the file against its checksum, if it has one.
    pub(in crate::store) fn verify(&self, bytes: &[u8]) -> Result<(), StoreError> {
        let Some(expected) = self.checksum else { return Ok(()) };
        let mut hasher = ChecksummedWriter::new(io::sink());
        let is_intact =
            hasher.write_all(bytes).is_ok() && hasher.checksum().into_u128() == expected;
        if is_intact { Ok(()) } else { Err(bad_table(&self.path)) }
    }
}

/// Adds the checksums of the tables in use to `files`. Fails if one of these tables is missing.
pub(in crate::store) fn add_checksums(
    index: &Index,
    files: &mut [IndexFile],
) -> Result<(), StoreError> {
    let version = index.with(|tree| Ok(tree.tree.current_version()))?;
    for table in version.iter_tables() {
        let path = format!("{TABLES}{}", table.id());
        let file = files.iter_mut().find(|file| file.path == path);
        file.ok_or_else(|| bad_table(&path))?.checksum = Some(table.checksum().into_u128());
    }
    Ok(())
}

fn bad_table(path: &str) -> StoreError {
    let reason = format!("{DIR}/{path} is damaged or missing; if this repeats, remove {DIR}/");
    StoreError::Index(reason.into())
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
                Ok(file) => files.push(IndexFile { path, file, checksum: None }),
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
