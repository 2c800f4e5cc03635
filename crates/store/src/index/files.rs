//! The files of the index, for verifying it and for copying it to and from an object store.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use bytes::Buf;
use lsm_tree::AbstractTree;
use lsm_tree::checksum::ChecksummedWriter;

use super::{DAMAGED, DIR, Index, IndexError};
use crate::disk::modes;
use crate::error::StoreError;
use crate::rows::{u32_at, u64_at};

const TABLES: &str = "tables/";
/// How the names of the runs of the index by key begin.
pub(crate) const RUNS: &str = "keys";
/// The file that names the manifest in use: `version u64 · checksum u128 · checksum type u8`.
pub(super) const CURRENT: &str = "current";
const CURRENT_BYTES: usize = 25;

/// A file of the index. It stays readable after a compaction removes it.
#[derive(Debug)]
pub(crate) struct IndexFile {
    /// The path within the directory of the index.
    pub(crate) path: String,
    pub(crate) file: File,
    /// The checksum with which a table or manifest was written, if known.
    checksum: Option<u128>,
    /// The CRC-32C with which a run of keys was written, if known.
    crc: Option<u32>,
}

impl IndexFile {
    /// Returns true for a table or a run of keys, which never changes once written.
    pub(crate) fn is_table(&self) -> bool {
        self.path.starts_with(TABLES) || self.path.starts_with(RUNS)
    }

    /// Checks the contents of the file against its checksum, if it has one.
    pub(crate) fn verify(&self, bytes: &[u8]) -> Result<(), StoreError> {
        let is_intact = self.checksum.is_none_or(|expected| checksum(bytes) == Some(expected))
            && self.crc.is_none_or(|expected| crc32c::crc32c(bytes) == expected);
        if is_intact { Ok(()) } else { Err(bad_file(&self.path)) }
    }
}

fn checksum(bytes: &[u8]) -> Option<u128> {
    let mut hasher = ChecksummedWriter::new(io::sink());
    hasher.write_all(bytes).ok().map(|()| hasher.checksum().into_u128())
}

/// Verifies the list of tables in the directory of an index, which the library would just believe.
pub(super) fn verify_manifest(index_dir: &Path) -> Result<(), IndexError> {
    let damaged = |path: &str| IndexError::Damaged(format!("{DIR}/{path} is damaged or missing"));
    let read = |path: &str| match fs::read(index_dir.join(path)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        bytes => bytes.map(Some).map_err(IndexError::Io),
    };
    let Some(current) = read(CURRENT)? else {
        // The library would start a new index among the old tables.
        let tables = fs::read_dir(index_dir.join(TABLES));
        let has_tables = tables.is_ok_and(|mut tables| tables.next().is_some());
        return if has_tables { Err(damaged(CURRENT)) } else { Ok(()) };
    };
    let version = u64_at(&current, 0).filter(|_| current.len() == CURRENT_BYTES);
    let path = format!("v{}", version.ok_or_else(|| damaged(CURRENT))?);
    let expected = current.get(8..).and_then(<[u8]>::first_chunk).copied().map(u128::from_le_bytes);
    match read(&path)? {
        Some(manifest) if checksum(&manifest) == expected => Ok(()),
        _ => Err(damaged(&format!("{path} or {DIR}/{CURRENT}"))),
    }
}

/// Checks the number of sections in each table of the index in `index_dir`.
///
/// The library allocates memory for them before it verifies the number, and a failed allocation
/// ends the process.
pub(super) fn verify_section_counts(index_dir: &Path) -> Result<(), IndexError> {
    const SECTIONS_MAX: u32 = 255;
    // A table ends with the position and length of its contents: `TOC!` · sections u32 · …
    let sections = |path: &Path| {
        let (file, mut bytes) = (File::open(path).ok()?, [0; 8]);
        file.read_exact_at(&mut bytes, file.metadata().ok()?.len().checked_sub(16)?).ok()?;
        let contents = u64::from_le_bytes(bytes);
        file.read_exact_at(&mut bytes, contents).ok()?;
        u32_at(bytes.strip_prefix(b"TOC!")?, 0)
    };
    // The library reports every other problem itself.
    let mut tables = fs::read_dir(index_dir.join(TABLES)).into_iter().flatten().flatten();
    match tables.find(|table| sections(&table.path()) > Some(SECTIONS_MAX)) {
        Some(table) => {
            let name = table.file_name();
            Err(IndexError::Damaged(format!("{DIR}/{TABLES}{} is damaged", name.display())))
        }
        None => Ok(()),
    }
}

/// Makes the files of the index under `dir` as private as its directory. The library sets no mode.
pub(super) fn restrict(dir: &Path) {
    // Best effort: the directory already keeps others out.
    let _ = directories(dir).iter().rev().try_for_each(|dir| modes::restrict_entries(dir));
}

/// Adds the checksums of the manifest, the tables in use and `runs`. Fails if a file is missing.
pub(crate) fn add_checksums(
    index: &Index,
    runs: Vec<(String, u32)>,
    files: &mut [IndexFile],
) -> Result<(), StoreError> {
    let version = index.with(|tree| Ok(tree.tree.current_version()))?;
    let current = files.iter().find(|file| file.path == CURRENT);
    let checksum = current.and_then(|current| manifest_checksum(&current.file, version.id()));
    let manifest = (format!("v{}", version.id()), checksum.ok_or_else(|| bad_file(CURRENT))?);
    let tables = version.iter_tables();
    let tables = tables.map(|it| (format!("{TABLES}{}", it.id()), it.checksum().into_u128()));
    for (path, checksum) in tables.chain([manifest]) {
        let file = files.iter_mut().find(|file| file.path == path);
        file.ok_or_else(|| bad_file(&path))?.checksum = Some(checksum);
    }
    for (path, crc) in runs {
        let file = files.iter_mut().find(|file| file.path == path);
        file.ok_or_else(|| bad_file(&path))?.crc = Some(crc);
    }
    Ok(())
}

/// Returns the checksum in [`CURRENT`] if that names `version`.
fn manifest_checksum(current: &File, version: u64) -> Option<u128> {
    let mut bytes = [0; CURRENT_BYTES];
    current.read_exact_at(&mut bytes, 0).ok()?;
    let mut fields = &bytes[..];
    (fields.get_u64_le() == version).then(|| fields.get_u128_le())
}

fn bad_file(path: &str) -> StoreError {
    let reason = format!("{DIR}/{path} is damaged or missing; if this repeats, remove {DIR}/");
    StoreError::Index(reason.into())
}

/// Returns false for a temporary file, and for a path that could lead out of the index.
pub(crate) fn is_valid_path(path: &str) -> bool {
    let name = path.strip_prefix(TABLES).unwrap_or(path);
    !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_alphanumeric())
}

/// Returns the full path of a file of the index under `dir`.
pub(crate) fn locate(dir: &Path, path: &str) -> PathBuf {
    dir.join(DIR).join(path)
}

/// Returns the directories of the index under `dir`.
pub(crate) fn directories(dir: &Path) -> [PathBuf; 2] {
    [locate(dir, TABLES), locate(dir, "")]
}

/// Opens all files in the order of their paths. No write or compaction may be in progress.
pub(crate) fn open_all(dir: &Path) -> io::Result<Vec<IndexFile>> {
    let mut files = Vec::new();
    for folder in ["", TABLES] {
        for entry in fs::read_dir(locate(dir, folder))? {
            let entry = entry?;
            let path = format!("{folder}{}", entry.file_name().display());
            if !is_valid_path(&path) || !entry.file_type()?.is_file() {
                continue;
            }
            match File::open(entry.path()) {
                Ok(file) => files.push(IndexFile { path, file, checksum: None, crc: None }),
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
pub(crate) fn clear_damage(dir: &Path) {
    // Best effort: if the marker stays, the index is rebuilt.
    let _ = fs::remove_file(dir.join(DAMAGED));
}
