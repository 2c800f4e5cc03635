//! The format of a repository. Every later version must read it.
//!
//! ```text
//! parts/<SHA-256>          up to 4 MiB of a segment, shared by all backups that have these bytes
//! backups/<name>.manifest  a line of JSON (`Manifest`), then a line with its SHA-256
//! locks/<random>.lock      empty; see `lock.rs`
//! ```
//! The manifest is written last, so an interrupted backup has none.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use waybill_store::{PART_BYTES, SegmentContents, part_checksum};

use super::repository::Repository;
use crate::failure::Failure;
use crate::output::quote;

pub(super) const PARTS: &str = "parts/";
/// Stands for the newest backup.
pub(super) const LATEST: &str = "latest";
const WHOLE_VERSION: u32 = 1;
/// A program that knows no `missing` must not take a partial backup for a whole one.
const PARTIAL_VERSION: u32 = 2;
pub(super) const BACKUPS: &str = "backups/";
const EXTENSION: &str = ".manifest";
const SEGMENT_BYTES_MAX: u64 = 1 << 30;

/// One backup of one or more brokers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Manifest {
    version: u32,
    /// The file's name, which a user may have changed.
    #[serde(skip)]
    pub(super) name: String,
    /// The start of the backup, in Unix milliseconds.
    pub(super) created_ms: i64,
    /// Replaces that time in the order of backups, if an earlier backup has a later one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    rank: Option<i64>,
    /// In the order of `--broker`.
    pub(super) logs: Vec<LogCopy>,
    /// The addresses of the brokers that did not answer. With any, the backup is *partial*.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) missing: Vec<String>,
}

/// One broker's log, up to the position `end`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct LogCopy {
    pub(super) cluster: String,
    pub(super) broker: String,
    pub(super) end: u64,
    pub(super) segments: Vec<SegmentCopy>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct SegmentCopy {
    pub(super) base: u64,
    pub(super) size: u64,
    /// Random, so it tells this segment from one of another log at the same position.
    pub(super) seed: u32,
    #[serde(flatten)]
    pub(super) contents: SegmentContents,
}

/// A range of a segment.
#[derive(Debug, Clone)]
pub(super) struct Part {
    /// The name in the repository.
    pub(super) name: String,
    pub(super) offset: u64,
    pub(super) bytes: u64,
}

impl Part {
    pub(super) fn matches(&self, bytes: &[u8]) -> bool {
        self.name.strip_prefix(PARTS) == Some(&part_checksum(bytes))
    }

    pub(super) fn is_in(&self, stored: &BTreeMap<String, u64>) -> bool {
        stored.get(&self.name) == Some(&self.bytes)
    }
}

impl SegmentCopy {
    /// Checks the values that become lengths and file names.
    pub(super) fn is_valid(&self) -> bool {
        let SegmentContents { bytes, parts } = &self.contents;
        (*bytes..=SEGMENT_BYTES_MAX).contains(&self.size)
            && parts.len() as u64 == bytes.div_ceil(PART_BYTES)
            && parts.iter().all(|checksum| is_checksum(checksum))
    }

    pub(super) fn parts(&self) -> impl Iterator<Item = Part> {
        let offsets = (0..self.contents.bytes).step_by(PART_BYTES as usize);
        offsets.zip(&self.contents.parts).map(|(offset, checksum)| Part {
            name: format!("{PARTS}{checksum}"),
            offset,
            bytes: PART_BYTES.min(self.contents.bytes - offset),
        })
    }
}

impl LogCopy {
    pub(super) fn bytes(&self) -> u64 {
        self.segments.iter().map(|segment| segment.contents.bytes).sum()
    }

    pub(super) fn parts(&self) -> impl Iterator<Item = Part> {
        self.segments.iter().flat_map(SegmentCopy::parts)
    }

    /// Describes the parts that `stored` lacks or has with another size, if there are any.
    pub(super) fn missing_parts(&self, stored: &BTreeMap<String, u64>) -> Option<String> {
        let mut missing = self.parts().filter(|part| !part.is_in(stored));
        let Part { name, .. } = missing.next()?;
        let problem = if stored.contains_key(&name) { "has the wrong size" } else { "is missing" };
        Some(match missing.count() {
            0 => format!("incomplete: {name} {problem}"),
            more => format!("incomplete: {name} {problem}, and {more} more"),
        })
    }
}

impl Manifest {
    pub(super) fn new(
        name: String,
        created_ms: i64,
        rank: Option<i64>,
        logs: Vec<LogCopy>,
        missing: Vec<String>,
    ) -> Self {
        let version = if missing.is_empty() { WHOLE_VERSION } else { PARTIAL_VERSION };
        Self { version, name, created_ms, rank, logs, missing }
    }

    /// Describes the brokers that the backup lacks, if it is partial.
    pub(super) fn missing_brokers(&self) -> Option<String> {
        if self.missing.is_empty() {
            return None;
        }
        Some(format!("partial: it lacks {}", self.missing.join(", ")))
    }

    /// Returns a number that grows with each backup of a repository, even if a clock was wrong.
    pub(super) fn rank(&self) -> i64 {
        self.rank.unwrap_or(self.created_ms)
    }

    pub(super) fn bytes(&self) -> u64 {
        self.logs.iter().map(LogCopy::bytes).sum()
    }

    pub(super) fn brokers(&self) -> Vec<String> {
        self.logs.iter().map(|log| log.broker.clone()).collect()
    }

    pub(super) fn encode(&self) -> Bytes {
        let json = serde_json::json!(self).to_string();
        format!("{json}\n{}\n", part_checksum(json.as_bytes())).into()
    }

    pub(super) fn decode(bytes: &[u8]) -> Result<Self, &'static str> {
        #[derive(Deserialize)]
        struct Version {
            version: u32,
        }
        const DAMAGED: &str = "is damaged";
        let text = std::str::from_utf8(bytes).map_err(|_| DAMAGED)?;
        let (json, checksum) = text.split_once('\n').ok_or(DAMAGED)?;
        // Git and some file transfers rewrite line ends.
        let json = json.trim_end();
        if checksum.trim_end() != part_checksum(json.as_bytes()) {
            return Err(DAMAGED);
        }
        if serde_json::from_str::<Version>(json).map_err(|_| DAMAGED)?.version > PARTIAL_VERSION {
            return Err("needs a newer version of waybill");
        }
        let is_valid = |log: &LogCopy| log.segments.iter().all(SegmentCopy::is_valid);
        let manifest = serde_json::from_str::<Self>(json).ok();
        manifest.filter(|it| !it.logs.is_empty() && it.logs.iter().all(is_valid)).ok_or(DAMAGED)
    }

    pub(super) async fn read(repository: &Repository, name: &str) -> Result<Self, Failure> {
        let (location, file) = (&repository.location, file_of(name));
        let bytes = if is_name(name) { repository.read(&file).await? } else { None };
        let list = || format!("waybill backup list --from {}", quote(location));
        let bytes = bytes.ok_or_else(|| {
            Failure::failed(format!("{location} has no finished backup {name}")).hint(list())
        })?;
        let manifest = Self::decode(&bytes).map_err(|problem| {
            Failure::failed(format!("{location}/{file} {problem}"))
                .hint(format!("another backup from {}", list()))
        })?;
        Ok(Self { name: name.to_owned(), ..manifest })
    }

    /// Like [`Self::read`], but accepts [`LATEST`].
    pub(super) async fn find(repository: &Repository, name: &str) -> Result<Self, Failure> {
        Self::find_with(repository, name, None).await
    }

    /// Like [`Self::find`]; the latest is that with this broker's log, if any backup has it.
    pub(super) async fn find_with(
        repository: &Repository,
        name: &str,
        broker: Option<&str>,
    ) -> Result<Self, Failure> {
        let order =
            |it: &Self| (it.logs.iter().any(|log| Some(log.broker.as_str()) == broker), it.rank());
        repository.check_exists()?;
        if name != LATEST {
            return Self::read(repository, name).await;
        }
        let mut newest: Option<Self> = None;
        // An unreadable manifest may be the newest, so it is not skipped.
        for name in names(repository).await? {
            let manifest = Self::read(repository, &name).await?;
            newest = newest.into_iter().chain([manifest]).max_by_key(order);
        }
        newest.ok_or_else(|| {
            Failure::failed(format!("{} has no finished backup", repository.location))
                .hint("the value that backup create had in --to")
        })
    }
}

/// Returns the names of the finished backups, in order.
pub(super) async fn names(repository: &Repository) -> Result<Vec<String>, Failure> {
    let files = repository.sizes(BACKUPS).await?;
    let names = files.keys().filter_map(|it| it.strip_prefix(BACKUPS)?.strip_suffix(EXTENSION));
    Ok(names.filter(|name| is_name(name)).map(str::to_owned).collect())
}

pub(super) fn file_of(name: &str) -> String {
    format!("{BACKUPS}{name}{EXTENSION}")
}

pub(super) fn is_name(text: &str) -> bool {
    (1..=63).contains(&text.len())
        && text.starts_with(|first: char| first.is_ascii_alphanumeric())
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._".contains(&byte))
}

pub(super) fn is_checksum(text: &str) -> bool {
    text.len() == 64 && text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn decode(json: &str) -> Result<Manifest, &'static str> {
        Manifest::decode(format!("{json}\n{}\n", part_checksum(json.as_bytes())).as_bytes())
    }

    #[test]
    fn version_1_stays_readable_and_invalid_values_are_rejected() {
        let checksum = "0a".repeat(32);
        let segment =
            format!(r#"{{"base":0,"size":65536,"seed":1,"bytes":72,"parts":["{checksum}"]}}"#);
        let log = format!(r#"{{"cluster":"c","broker":"b","end":72,"segments":[{segment}]}}"#);
        let json = format!(r#"{{"version":1,"createdMs":5,"logs":[{log}]}}"#);
        let manifest = decode(&json).unwrap();
        assert_eq!((manifest.created_ms, manifest.bytes()), (5, 72));
        let crlf = String::from_utf8_lossy(&manifest.encode()).replace('\n', "\r\n");
        assert_eq!(Manifest::decode(crlf.as_bytes()), decode(&json));
        assert_eq!(Manifest::decode(&manifest.encode()), Ok(manifest));
        for (valid, invalid) in
            [(&*checksum, "../../etc/passwd"), ("65536", "71"), (r#""bytes":72"#, r#""bytes":0"#)]
        {
            assert_eq!(decode(&json.replace(valid, invalid)), Err("is damaged"), "{invalid}");
        }
        assert_eq!(decode(r#"{"version":3}"#), Err("needs a newer version of waybill"));
    }
}
