//! The runs as files in the directory of the index, and the row that lists them.

use std::fs::{self, File, OpenOptions};
use std::io::{self, BufWriter, Write};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::sync::Arc;

use super::checkpoint::{KeySnapshot, RunFiles, Runs};
use super::manifest::Manifest;
use super::run::{self, Run, RunInfo, Source};
use super::table::KeyTable;
use crate::disk::modes;
use crate::index::files::{RUNS, locate};
use crate::index::load::load_applied;
use crate::index::queues::Queues;
use crate::index::{Index, IndexError};
use crate::log::segment::sync_dir;
use crate::options::Options;
use crate::rows::index::KEY_MANIFEST_KEY;

const WRITE_BYTES: usize = 256 * 1024;

impl Source for File {
    fn read_at(&self, buffer: &mut [u8], at: u64) -> io::Result<()> {
        self.read_exact_at(buffer, at)
    }
}

impl RunFiles for Options {
    fn create(
        &self,
        id: u64,
        write: impl FnOnce(&mut dyn Write) -> Result<RunInfo, IndexError>,
    ) -> Result<(RunInfo, Box<dyn Source>), IndexError> {
        let path = locate(&self.dir, &run::file_name(id));
        let mut options = OpenOptions::new();
        options.read(true).write(true).create(true).truncate(true).mode(modes::of_files(&self.dir));
        let file = options.open(&path).map_err(IndexError::Io)?;
        let mut out = BufWriter::with_capacity(WRITE_BYTES, &file);
        let info = write(&mut out)?;
        out.flush().map_err(IndexError::Io)?;
        drop(out);
        file.sync_all().and_then(|()| sync_dir(&locate(&self.dir, ""))).map_err(IndexError::Io)?;
        Ok((info, Box::new(file)))
    }
}

/// Writes the runs of a checkpoint. Also returns the value of the row that makes them count.
pub(crate) fn write(
    index: &Index,
    snapshot: &KeySnapshot,
    options: &Options,
) -> Result<(Runs, Vec<u8>), IndexError> {
    let runs = index.watching_damage(|| snapshot.write_runs(options, options.segment_bytes))?;
    let row = serde_json::to_vec(&snapshot.manifest(&runs));
    Ok((runs, row.map_err(|error| IndexError::Io(error.into()))?))
}

/// Returns the manifest, unless a version without this index wrote the last checkpoint.
fn manifest(index: &Index) -> Result<Option<Manifest>, IndexError> {
    let Some(row) = index.get(KEY_MANIFEST_KEY)? else { return Ok(None) };
    let manifest: Manifest = serde_json::from_slice(&row)
        .map_err(|error| IndexError::Damaged(format!("the list of key files: {error}")))?;
    let position = load_applied(index)?.map(|(applied, _)| applied.position);
    Ok(Some(manifest).filter(|manifest| Some(manifest.position) == position))
}

/// Opens the index by key of the store in `dir`, whose checkpoint has `queues`. Changes nothing.
pub(crate) fn load(dir: &Path, index: &Index, queues: &Queues) -> Result<KeyTable, IndexError> {
    let Some(manifest) = manifest(index)? else {
        let is_new = load_applied(index)?.is_none();
        return Ok(if is_new { KeyTable::default() } else { KeyTable::with_backlog(queues) });
    };
    let open = |info: &RunInfo| match File::open(locate(dir, &run::file_name(info.id))) {
        Ok(file) => Run::open(*info, Box::new(file)).map(Arc::new),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Err(run::damaged(info.id)),
        Err(error) => Err(IndexError::Io(error)),
    };
    let runs = manifest.runs.iter().map(open).collect::<Result<_, _>>()?;
    Ok(KeyTable::restore(manifest, runs))
}

/// Returns the path and the CRC-32C of each run in use.
pub(crate) fn checksums(index: &Index) -> Result<Vec<(String, u32)>, IndexError> {
    let runs = manifest(index)?.into_iter().flat_map(|manifest| manifest.runs);
    Ok(runs.map(|info| (run::file_name(info.id), info.crc)).collect())
}

impl Runs {
    /// Removes the files of all other runs. Their readers keep them open.
    pub(crate) fn remove_others(&self, dir: &Path) {
        let names: Vec<_> = self.runs.iter().map(|run| run::file_name(run.info.id)).collect();
        for entry in fs::read_dir(locate(dir, "")).into_iter().flatten().flatten() {
            let name = entry.file_name().to_string_lossy().into_owned();
            if name.starts_with(RUNS) && !names.contains(&name) {
                // Best effort: the next checkpoint tries again.
                let _ = fs::remove_file(entry.path());
            }
        }
    }
}
