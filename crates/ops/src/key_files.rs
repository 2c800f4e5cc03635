//! Reads files of keys and certificates as tools save them. No error quotes a file's contents.

use std::fs::{self, File};
use std::io::{self, Read};
use std::path::Path;

use crate::text::decode;

/// A system's bundle of authorities has about a quarter of this.
const FILE_BYTES_MAX: u64 = 1 << 20;
/// The first bytes of a binary certificate.
const DER_START: &[u8] = &[0x30, 0x82];
/// The authorities of Debian, Red Hat and Alpine.
const SYSTEM_BUNDLES: [&str; 3] =
    ["/etc/ssl/certs/ca-certificates.crt", "/etc/pki/tls/certs/ca-bundle.crt", "/etc/ssl/cert.pem"];

/// Reads a small text file, without its byte order mark and the white space around its lines.
///
/// # Errors
/// The file is unreadable, too large or binary.
pub fn read_text(path: &Path) -> Result<String, String> {
    let read = || {
        // Opening a pipe would block.
        let metadata = fs::metadata(path)?;
        if !metadata.is_file() || metadata.len() > FILE_BYTES_MAX {
            return Err(io::Error::other("expected a file of at most 1 MiB"));
        }
        let mut bytes = Vec::new();
        File::open(path)?.take(FILE_BYTES_MAX).read_to_end(&mut bytes)?;
        Ok(bytes)
    };
    let bytes = read().map_err(|error| unreadable(path, &error))?;
    if bytes.starts_with(DER_START) {
        return Err(format!("{} is binary (DER); convert it to PEM", path.display()));
    }
    let text = decode(bytes).map_err(|why| format!("{} {why}", path.display()))?;
    let lines = text.split(['\n', '\r']).map(|line| line.trim_start_matches('\u{feff}').trim());
    Ok(lines.filter(|line| !line.is_empty()).collect::<Vec<_>>().join("\n"))
}

/// Words the failure to read a file or a folder.
#[must_use]
pub fn unreadable(path: &Path, error: &io::Error) -> String {
    format!("cannot read {}: {error}", path.display())
}

/// Returns the file with the system's authorities, if it has one.
#[must_use]
pub fn system_bundle() -> Option<std::path::PathBuf> {
    SYSTEM_BUNDLES.iter().map(std::path::PathBuf::from).find(|path| path.is_file())
}

/// Returns the system's authorities as PEM, if it has any.
#[must_use]
pub fn system_authorities() -> Option<String> {
    SYSTEM_BUNDLES.iter().find_map(|path| read_text(Path::new(path)).ok())
}
