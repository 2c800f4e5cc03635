//! Makes the path to a new directory durable. A name survives a power cut only in a synced parent.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use rustix::fs::{Access, access};

/// Syncs each directory above `dir` in which this process may have created a part of the path.
///
/// That includes the parts that exist already, since a start that failed may have made them.
///
/// # Errors
/// A directory cannot be opened or synced. The message names it.
pub fn sync_parents(dir: &Path) -> io::Result<()> {
    for parent in parents(dir)? {
        File::open(&parent).and_then(|opened| opened.sync_all()).map_err(|error| {
            io::Error::new(error.kind(), format!("its parent {}: {error}", parent.display()))
        })?;
    }
    Ok(())
}

/// Returns those directories, the nearest first.
fn parents(dir: &Path) -> io::Result<Vec<PathBuf>> {
    // A bare name has an empty parent, and a link has that of its target.
    let dir = fs::canonicalize(dir)?;
    let device = fs::metadata(&dir)?.dev();
    let mut found = Vec::new();
    for parent in dir.ancestors().skip(1) {
        // Somebody else has made a mount point, or a name in a directory that is closed to us.
        let is_closed =
            [Access::READ_OK, Access::WRITE_OK].map(|mode| access(parent, mode).is_err());
        if fs::metadata(parent)?.dev() != device || is_closed == [true, true] {
            break;
        }
        found.push(parent.to_owned());
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bare_name_has_a_parent_and_an_error_is_returned() {
        let here = fs::canonicalize(".").unwrap();
        assert_eq!(parents(Path::new("src")).unwrap().first(), Some(&here));
        assert_eq!(parents(Path::new("src/disk")).unwrap()[..2], [here.join("src"), here]);
        assert!(sync_parents(Path::new("missing")).is_err());
    }
}
