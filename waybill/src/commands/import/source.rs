//! Reads the files of a RocketMQ broker.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use waybill_ops::config::{self, Invalid};
use waybill_ops::text::standard_json;
use waybill_protocol::internal::imported::mark_imported;
use waybill_protocol::remoting::{JsonBody, SubscriptionGroupConfig, TopicConfig};

use super::access::PlainAcl;
use crate::failure::Failure;

/// The files in a broker's `config` directory, and the access rules in `conf`.
const NAMES: [&str; 4] =
    ["topics.json", "subscriptionGroup.json", "consumerOffset.json", "plain_acl.yml"];

/// Maximum file size, enough for about 300,000 topics.
const FILE_BYTES_MAX: u64 = 64 << 20;

/// Maximum number of errors listed.
const ERRORS_MAX: usize = 100;

/// Consumer offsets by queue.
pub(super) type Offsets = BTreeMap<i32, i64>;
/// Consumer offsets by topic, then by group.
pub(super) type Positions = BTreeMap<String, BTreeMap<String, Offsets>>;

/// The combined contents of the files.
#[derive(Debug, Default)]
pub(super) struct SourceData {
    pub(super) topics: BTreeMap<String, TopicConfig>,
    pub(super) groups: BTreeMap<String, SubscriptionGroupConfig>,
    pub(super) positions: Positions,
    pub(super) access: Vec<PlainAcl>,
}

impl SourceData {
    /// Records that the topics and groups come from Apache, where they served every namespace.
    pub(super) fn mark_imported(&mut self) {
        self.topics.values_mut().for_each(|topic| mark_imported(&mut topic.attributes));
        self.groups.values_mut().for_each(|group| mark_imported(&mut group.attributes));
    }
}

/// Any of the JSON files. As in a body, numeric keys may lack their quotes.
#[derive(Serialize, Deserialize)]
struct Document(Map<String, Value>);

impl JsonBody for Document {}

/// Reads all files and reports all their errors together.
pub(super) fn read(paths: &[PathBuf]) -> Result<SourceData, Failure> {
    let mut found = SourceData::default();
    let mut wrong = Vec::new();
    for path in paths {
        match files(path) {
            Ok(files) => wrong.extend(files.iter().flat_map(|file| found.add(file))),
            Err(reason) => wrong.push(reason),
        }
    }
    if wrong.is_empty() {
        found.mark_imported();
        return Ok(found);
    }
    if wrong.len() > ERRORS_MAX {
        let omitted = wrong.split_off(ERRORS_MAX).len();
        wrong.push(format!("and {omitted} more"));
    }
    Err(Failure::failed(wrong.join("\n  ")).hint(match paths.iter().all(|path| path.exists()) {
        true => "nothing was changed; topics.json.bak and similar files contain the previous state",
        false => "nothing was changed; RocketMQ's files are in `config` under its storePathRootDir",
    }))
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
    /// Adds a file, recognizing its kind by its contents. Returns all that is wrong with it.
    fn add(&mut self, path: &Path) -> Vec<String> {
        let text = match config::read_text(path, FILE_BYTES_MAX) {
            Ok(text) => text,
            Err(error) => return vec![error.to_string()],
        };
        let json = standard_json(&text);
        let is_acl = |line: &str| {
            line.split(':')
                .next()
                .is_some_and(|key| key.trim_matches([' ', '"', '\'']) == "accounts")
        };
        let errors = if text.lines().any(is_acl) {
            let added = config::read(path).map(|acl| self.access.push(acl));
            return added.err().iter().map(ToString::to_string).collect();
        } else if json.trim_start().starts_with('{') {
            match Document::from_json(json.as_bytes()) {
                Ok(document) => self.add_tables(document),
                Err(error) => vec![error.to_string().replace("malformed body", "invalid JSON")],
            }
        } else {
            vec![unknown_kind()]
        };
        errors.iter().map(|error| format!("{}: {error}", path.display())).collect()
    }

    /// Adds every known table: the file of `mqadmin exportMetadata` has two.
    fn add_tables(&mut self, document: Document) -> Vec<String> {
        let (mut errors, mut is_known) = (Vec::new(), false);
        for (table, entries) in document.0 {
            let add = match table.to_ascii_lowercase().as_str() {
                "topicconfigtable" => Self::add_topic,
                "subscriptiongrouptable" => Self::add_group,
                "offsettable" => Self::add_offsets,
                _ => continue,
            };
            is_known = true;
            let Value::Object(entries) = entries else {
                errors.extend((!entries.is_null()).then(|| format!("{table} is not an object")));
                continue;
            };
            for (name, entry) in entries {
                let Value::Object(entry) = entry else {
                    errors.push(format!("{name} is not an object"));
                    continue;
                };
                for Invalid { key, reason } in add(self, &name, entry).err().unwrap_or_default() {
                    errors.push(format!("{name}, {key}: {reason}"));
                }
            }
        }
        if is_known { errors } else { vec![unknown_kind()] }
    }

    fn add_topic(&mut self, name: &str, entry: Map<String, Value>) -> Result<(), Vec<Invalid>> {
        self.topics.insert(name.to_owned(), config::read_object(entry)?);
        Ok(())
    }

    fn add_group(&mut self, name: &str, entry: Map<String, Value>) -> Result<(), Vec<Invalid>> {
        self.groups.insert(name.to_owned(), config::read_object(entry)?);
        Ok(())
    }

    fn add_offsets(&mut self, name: &str, entry: Map<String, Value>) -> Result<(), Vec<Invalid>> {
        let misnamed = || vec![Invalid::new("name", "expected topic@group")];
        let (topic, group) = name.split_once('@').ok_or_else(misnamed)?;
        let groups = self.positions.entry(topic.to_owned()).or_default();
        let (offsets, mut errors) = (groups.entry(group.to_owned()).or_default(), Vec::new());
        for (queue, offset) in entry {
            match (queue.parse(), config::read_integer(&offset).and_then(|one| one.as_i64())) {
                (Ok(queue), Some(offset)) => offsets.extend([(queue, offset)]),
                _ => errors.push(Invalid::new(queue, "queue and offset must be whole numbers")),
            }
        }
        if errors.is_empty() { Ok(()) } else { Err(errors) }
    }
}

fn unknown_kind() -> String {
    format!("is not one of {}", NAMES.join(", "))
}
