//! Finds the format version without opening, locking or changing a store.
//!
//! The result is at least 2: some leases of 0.2.0 stop 0.1.0 although they raise no version.

use std::path::Path;
use std::sync::Arc;

use crate::engine::{directory, recovery};
use crate::error::{StoreError, io_error};
use crate::index::Index;
use crate::index::load::load_applied;
use crate::log::confirmed::Confirmed;
use crate::log::record::{HEADER, Header, Operation, Operations};
use crate::log::scan::{NOTHING_WRITTEN, ScanStep, Scanner};
use crate::log::segment::{self, SEGMENT_HEADER, Segment};
use crate::objects::open::marker;
use crate::options::Options;
use crate::rows::Keyspace;
use crate::rows::index::user_key;
use crate::rows::version::FormatVersion;

impl FormatVersion {
    /// Reads that of the store in `dir`, on which a broker may be running. Blocks.
    ///
    /// # Errors
    /// [`StoreError::Unusable`] if `dir` is no volume's store, [`StoreError::Corrupt`],
    /// [`StoreError::Io`].
    pub fn of_volume(dir: &Path) -> Result<Self, StoreError> {
        let options = Options::new(dir);
        if !options.store_exists()
            || !directory::has_store_files(&options)
            || marker::reject_cache(&options).is_err()
        {
            let reason = format!(
                "{} has no store; name the storePathRootDir, or for a log in an object store, \
                 --config with the broker's configuration file",
                dir.display()
            );
            return Err(StoreError::Unusable(reason.into()));
        }
        let guarded = segment::guarded_version(&options.log_dir());
        if guarded > Self::NEWEST {
            return Ok(guarded);
        }
        // The guard follows its row only with the next checkpoint.
        let (indexed, position) = of_index(dir).unwrap_or((Self::V2, 0));
        // Read before the log, which a running broker extends.
        let confirmed = Confirmed::read(dir, &*options.disk)
            .map_err(|error| io_error("reading", dir, error))?
            .position;
        let mut segments = recovery::list_segments(&options.log_dir())?;
        segments.retain(|segment| segment.end() >= position);
        if confirmed > position && segments.first().is_none_or(|it| it.first() > confirmed) {
            let reason = "a file of the log is missing".into();
            return Err(StoreError::Corrupt { file: options.log_dir(), position, reason });
        }
        Ok(guarded.max(indexed).max(of_log(&segments, position, confirmed)?))
    }

    /// Reads that of a segment in a backup, from its verified bytes.
    #[must_use]
    pub fn of_segment(bytes: &[u8], seed: u32) -> Self {
        Self::of_records(bytes.get(SEGMENT_HEADER as usize..).unwrap_or_default(), seed)
    }

    pub(crate) fn of_records(mut records: &[u8], seed: u32) -> Self {
        let mut version = Self::V2;
        while let Some(header) = Header::decode(records, seed) {
            let body = records.get(HEADER..HEADER + header.body_len as usize);
            version = version.max(of_body(body.unwrap_or_default()));
            records = records.get(header.record_len() as usize..).unwrap_or_default();
        }
        version
    }
}

/// Returns the version in the index, and the position up to which that has the log.
fn of_index(dir: &Path) -> Option<(FormatVersion, u64)> {
    let index = Index::open_through_links(dir)?.ok()?;
    let row = index.get(&user_key(Keyspace::Progress, FormatVersion::ROW_KEY)).ok()?;
    let (applied, _) = load_applied(&index).ok()??;
    Some((FormatVersion::of_row(row.as_deref()), applied.position))
}

/// Fails if the records end before `confirmed`, since the rest may have raised the version.
fn of_log(
    segments: &[Arc<Segment>],
    position: u64,
    confirmed: u64,
) -> Result<FormatVersion, StoreError> {
    let mut version = FormatVersion::V2;
    let Some(first) = segments.first() else { return Ok(version) };
    let failed = |error| io_error("reading", &first.path, error);
    let mut scanner = Scanner::new(segments, 0, position.max(first.first())).map_err(failed)?;
    loop {
        match scanner.next().map_err(failed)? {
            ScanStep::Record { body, .. } => version = version.max(of_body(body)),
            // Only the last two segments can end in a write that is torn or in progress.
            ScanStep::End(end)
                if end.position < confirmed
                    || (end.reason != NOTHING_WRITTEN && end.segment + 2 < segments.len()) =>
            {
                let file = segments.get(end.segment).unwrap_or(first).path.clone();
                let (position, reason) = (end.position, end.reason.into());
                return Err(StoreError::Corrupt { file, position, reason });
            }
            ScanStep::End(_) => return Ok(version),
        }
    }
}

fn of_body(body: &[u8]) -> FormatVersion {
    FormatVersion::of_row(Operations::new(body).find_map(|stored| match stored.operation {
        Operation::Put { keyspace: Keyspace::Progress, key: FormatVersion::ROW_KEY, value } => {
            Some(value)
        }
        _ => None,
    }))
}
