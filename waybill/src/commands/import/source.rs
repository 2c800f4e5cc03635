//! Reads the files of a RocketMQ broker.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use waybill_ops::config;
use waybill_protocol::remoting::{
    JsonBody, SubscriptionGroupConfig, SubscriptionGroupTable, TopicConfig, TopicConfigTable,
};

use super::access::PlainAcl;
use crate::failure::Failure;

/// The files in a broker's `config` directory, and the access rules in `conf`.
const NAMES: [&str; 4] =
    ["topics.json", "subscriptionGroup.json", "consumerOffset.json", "plain_acl.yml"];

/// Maximum file size, enough for about 300,000 topics.
const FILE_BYTES_MAX: u64 = 64 << 20;

/// The combined contents of the files.
#[derive(Debug, Default)]
pub(super) struct SourceData {
    pub(super) topics: BTreeMap<String, TopicConfig>,
    pub(super) groups: BTreeMap<String, SubscriptionGroupConfig>,
    /// Groups that have a position in some topic.
    pub(super) positions: usize,
    pub(super) access: Vec<PlainAcl>,
}

/// `consumerOffset.json`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Offsets {
    /// By `topic@group`, then by queue.
    offset_table: BTreeMap<String, BTreeMap<String, i64>>,
}

impl JsonBody for Offsets {}

/// Reads all files and reports all their errors together.
pub(super) fn read(paths: &[PathBuf]) -> Result<SourceData, Failure> {
    let mut found = SourceData::default();
    let mut wrong = Vec::new();
    for path in paths {
        match files(path) {
            Ok(files) => wrong.extend(files.iter().filter_map(|file| found.add(file).err())),
            Err(reason) => wrong.push(reason),
        }
    }
    if wrong.is_empty() {
        return Ok(found);
    }
    Err(Failure::failed(wrong.join("\n  "))
        .hint("nothing was changed; topics.json.bak and similar files contain the previous state"))
}

/// Returns `path` itself or, for a directory, the known files in it.
fn files(path: &Path) -> Result<Vec<PathBuf>, String> {
    if !path.is_dir() {
        return Ok(vec![path.to_owned()]);
    }
    // In a store or a RocketMQ installation the files are one level down.
    let folders = [path.to_owned(), path.join("config"), path.join("conf")];
    let files: Vec<PathBuf> = folders
        .iter()
        .flat_map(|folder| NAMES.map(|name| folder.join(name)))
        .filter(|file| file.is_file())
        .collect();
    match files.is_empty() {
        true => Err(format!("{} has none of {}", path.display(), NAMES.join(", "))),
        false => Ok(files),
    }
}

impl SourceData {
    /// Adds a file, recognizing its kind by its contents.
    fn add(&mut self, path: &Path) -> Result<(), String> {
        let text = config::read_text(path, FILE_BYTES_MAX).map_err(|error| error.to_string())?;
        let has = |key: &str| text.contains(key);
        let wrong = |error: &dyn std::fmt::Display| format!("{}: {error}", path.display());
        if has("\"topicConfigTable\"") {
            let table =
                TopicConfigTable::from_json(text.as_bytes()).map_err(|error| wrong(&error))?;
            self.topics.extend(table.topic_config_table);
        } else if has("\"subscriptionGroupTable\"") {
            let table = SubscriptionGroupTable::from_json(text.as_bytes())
                .map_err(|error| wrong(&error))?;
            self.groups.extend(table.subscription_group_table);
        } else if has("\"offsetTable\"") {
            let table = Offsets::from_json(text.as_bytes()).map_err(|error| wrong(&error))?;
            let groups = table
                .offset_table
                .keys()
                .filter_map(|key| key.rsplit_once('@'))
                .map(|(_topic, group)| group);
            self.positions += groups.collect::<std::collections::BTreeSet<_>>().len();
        } else if text.lines().any(|line| line.starts_with("accounts:")) {
            self.access.push(config::read(path).map_err(|error| error.to_string())?);
        } else {
            return Err(wrong(&format!("is not one of {}", NAMES.join(", "))));
        }
        Ok(())
    }
}
