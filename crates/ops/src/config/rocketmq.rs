//! Reads configuration files written for RocketMQ, unchanged.
//!
//! Known keys take effect. One log message lists the others with their replacements, but a key
//! that protects messages or access is never dropped: it is honoured, or stops the start.

use std::collections::HashMap;
use std::path::Path;

use serde::de::DeserializeOwned;
use serde_json::{Map, Value};

use super::error::{Finding, Findings, line_of, unknown_key_message};
use super::nearest::find_typo;
use super::values::{
    ParsedConfig, build_valid, fields, first_accepted, percent, plain_text, to_integer,
};
use super::{ConfigError, Invalid, Overrides, Validate, properties};
use crate::text;

/// The mapping from one of RocketMQ's configuration files to a Waybill program.
#[derive(Debug)]
pub struct MigrationGuide {
    /// RocketMQ's name for the file.
    pub file: &'static str,
    /// Alternative key names with Waybill's names. Case, dots, dashes and underscores need no
    /// entry.
    pub spellings: &'static [(&'static str, &'static str)],
    /// Unsupported keys that must not be ignored.
    pub guards: &'static [Guard],
    /// Guarded keys that are honoured through one of the program's own.
    pub floors: &'static [Floor],
    /// Unsupported keys with advice. `*` is a wildcard; exact names win, then the first match.
    pub others: &'static [(&'static [&'static str], &'static str)],
}

/// Keys that protect access or messages in RocketMQ, and that a program cannot honour.
#[derive(Debug)]
pub struct Guard {
    /// The names.
    pub keys: &'static [&'static str],
    /// The values that ask for nothing beyond Waybill's behaviour.
    pub harmless: &'static [&'static str],
    /// The consequence of ignoring any other value, and the remedy.
    pub remedy: &'static str,
}

/// A key of RocketMQ that sets the least value of one of the program's numbers.
#[derive(Debug)]
pub struct Floor {
    /// RocketMQ's name. Its guard decides on harmless and unreadable values.
    pub key: &'static str,
    /// The program's key.
    pub raises: &'static str,
    /// Returns the least value that a text asks for.
    pub least: fn(&str) -> Option<u64>,
}

/// The guard of both programs against settings for mutual TLS.
pub(super) const CLIENT_CERTIFICATES: Guard = Guard {
    keys: &["tls.server.need.client.auth", "tls.server.authClient"],
    harmless: &["false", "none"],
    remedy: "certificates of clients would not be checked; remove the key, and set \
             authenticationEnabled instead (docs/access-control.md)",
};

/// Waybill's keys that turn a protection on, or decide when messages come or how long they stay.
const PROTECTING: [&str; 9] = [
    "authenticationEnabled",
    "authorizationEnabled",
    "tlsEnable",
    "tlsServerMode",
    "tlsClientTrustCertPath",
    "flushDiskType",
    "fileReservedTime",
    "diskMaxUsedSpaceRatio",
    "messageDelayLevel",
];

impl MigrationGuide {
    /// Returns the guard of a key, however it is spelled.
    fn guard(&self, key: &str) -> Option<&'static Guard> {
        let key = normalize(key);
        self.guards.iter().find(|guard| guard.keys.iter().any(|name| normalize(name) == key))
    }

    /// Returns the program's key that an entry raises, with its least value.
    fn floor(&self, key: &str, value: &Value) -> Option<(&'static str, u64)> {
        let floor = self.floors.iter().find(|floor| normalize(floor.key) == normalize(key))?;
        let is_harmless = self.guard(key).is_some_and(|guard| is_one_of(value, guard.harmless));
        let least = (floor.least)(&text_of(value)).filter(|_| !is_harmless)?;
        Some((floor.raises, least))
    }

    /// Returns the protecting key that an unknown entry seems to set: by a typo, behind a prefix
    /// or within an object.
    fn lost_protection(&self, key: &str, value: &Value, fields: &[&str]) -> Option<&'static str> {
        if let Value::Object(inner) = value {
            return inner.iter().find_map(|(key, value)| self.lost_protection(key, value, fields));
        }
        let own = PROTECTING.into_iter().filter(|name| fields.contains(name));
        let guarded = self.guards.iter().flat_map(|guard| guard.keys.iter().copied());
        let last = key.rsplit('.').next().unwrap_or(key);
        let meant = find_typo(last, own.chain(guarded))?;
        let harmless = self.guard(meant).map_or(&["false"][..], |guard| guard.harmless);
        (!is_one_of(value, harmless)).then_some(meant)
    }

    /// Whether only RocketMQ has a key of exactly this name.
    fn claims(&self, key: &str) -> bool {
        let guarded = self.guards.iter().any(|guard| guard.keys.contains(&key));
        guarded || self.others.iter().any(|(keys, _)| keys.contains(&key))
    }

    /// Returns the advice for an unsupported key.
    fn replacement(&self, key: &str) -> Option<&'static str> {
        let find_advice = |fits: fn(&str, &str) -> bool| {
            let mut others = self.others.iter();
            others
                .find(|(keys, _)| keys.iter().any(|pattern| fits(pattern, key)))
                .map(|(_, reason)| *reason)
        };
        find_advice(|name, key| name == key).or_else(|| find_advice(matches))
    }

    /// Decides on a key that the program lacks: `Ok` with a warning, or an error.
    fn judge(&self, key: &str, value: &Value, fields: &[&'static str]) -> Result<String, String> {
        match self.guard(key) {
            Some(guard) if is_one_of(value, guard.harmless) => {
                Ok(format!("has no effect when {}", text_of(value)))
            }
            Some(guard) => Err(guard.remedy.to_owned()),
            None => match self.lost_protection(key, value, fields).filter(|_| !self.claims(key)) {
                Some(meant) => Err(format!("unknown key; did you mean {meant}?")),
                None => Ok(self.warning_for(key, fields)),
            },
        }
    }

    /// Returns the warning for an ignored key.
    pub(super) fn warning_for(&self, key: &str, fields: &[&'static str]) -> String {
        if let Some(guard) = self.guard(key) {
            return guard.remedy.to_owned();
        }
        let meant = if self.claims(key) { None } else { find_typo(key, fields.iter().copied()) };
        match (meant, self.replacement(key)) {
            (Some(meant), _) => format!("unknown key; did you mean {meant}?"),
            (None, Some(reason)) => reason.to_owned(),
            (None, None) => "Waybill has no equivalent".to_owned(),
        }
    }

    /// Maps normalized names, including alternative ones, to the program's keys.
    fn names(&self, fields: &[&'static str]) -> HashMap<String, &'static str> {
        let own = fields.iter().map(|field| (normalize(field), *field));
        own.chain(self.spellings.iter().map(|(former, name)| (normalize(former), *name))).collect()
    }
}

/// Lowercases a name and removes its separators.
pub(super) fn normalize(name: &str) -> String {
    name.chars().filter(|c| !matches!(c, '.' | '-' | '_')).map(|c| c.to_ascii_lowercase()).collect()
}

/// Matches `key` against a pattern in which `*` is a wildcard.
fn matches(pattern: &str, key: &str) -> bool {
    let mut parts = pattern.split('*');
    let Some(mut rest) = parts.next().and_then(|first| key.strip_prefix(first)) else {
        return false;
    };
    let Some(last) = parts.next_back() else { return rest.is_empty() };
    for part in parts {
        let Some((_, behind)) = rest.split_once(part) else { return false };
        rest = behind;
    }
    rest.ends_with(last)
}

/// The entries of a file written for RocketMQ.
pub(super) struct FileEntries {
    set: Vec<FileEntry>,
    /// YAML was converted for Waybill, so a key that neither program knows is an error.
    is_yaml: bool,
}

struct FileEntry {
    key: String,
    value: Value,
    /// If `None`, the line is searched for when a message needs it.
    line: Option<usize>,
}

/// Returns the entries if the text was written for RocketMQ: Java properties, JSON in a `.json`
/// file, or any text with keys that only RocketMQ has.
pub(super) fn entries(
    path: &Path,
    text: &str,
    guide: &MigrationGuide,
) -> Result<Option<FileEntries>, ConfigError> {
    if properties::is_properties(text) {
        let entry = |p: properties::Property| FileEntry {
            key: p.key,
            value: Value::String(p.value),
            line: Some(p.line),
        };
        return Ok(Some(FileEntries {
            set: properties::read(text).into_iter().map(entry).collect(),
            is_yaml: false,
        }));
    }
    let is_named_json =
        path.extension().is_some_and(|extension| extension.eq_ignore_ascii_case("json"));
    let json = text::standard_json(text);
    let is_json = json.trim_start().starts_with('{');
    let set: Map<String, Value> = if is_json {
        match serde_json::from_str(&json) {
            Ok(set) => set,
            // YAML tolerates missing quotes.
            Err(error) => match serde_yaml::from_str(&json) {
                Ok(set) => set,
                Err(_) if is_named_json => return Err(ConfigError::json(path, &error)),
                Err(_) => return Ok(None),
            },
        }
    } else {
        serde_yaml::from_str(text).unwrap_or_default()
    };
    let is_rocketmq = (is_json && is_named_json) || set.keys().any(|key| guide.claims(key));
    if !is_rocketmq {
        return Ok(None);
    }
    let entry = |(key, value)| FileEntry { key, value, line: None };
    Ok(Some(FileEntries { set: set.into_iter().map(entry).collect(), is_yaml: !is_json }))
}

/// Builds the configuration from the known keys.
pub(super) fn read<T: DeserializeOwned + Validate>(
    path: &Path,
    text: &str,
    entries: FileEntries,
    guide: &MigrationGuide,
    adjust: &Overrides<T>,
) -> Result<ParsedConfig<T>, ConfigError> {
    let fields = fields::<T>();
    let names = guide.names(fields);
    let (mut errors, mut ignored) = (Findings::default(), Findings::default());
    let mut known: Map<String, Value> = Map::new();
    // Each field with its spelling and line in the file.
    let mut written: Vec<(&str, String, Option<usize>)> = Vec::new();
    let mut floors = Vec::new();
    for FileEntry { key, value, line } in entries.set {
        if let Some((field, least)) = guide.floor(&key, &value) {
            floors.push((field, least, key, line));
            continue;
        }
        let at = |reason: &str| {
            let line = line.or_else(|| line_of(text, &key));
            Finding { line, key: Some(key.clone()), reason: reason.to_owned() }
        };
        let Some(field) = names.get(&normalize(&key)).copied() else {
            let is_unknown = guide.guard(&key).is_none() && guide.replacement(&key).is_none();
            match guide.judge(&key, &value, fields) {
                Ok(_) if entries.is_yaml && is_unknown => {
                    errors.add(|| at(&unknown_key_message(&key, fields.iter().copied())));
                }
                Ok(warning) => ignored.add_ignored(|| at(&warning)),
                Err(reason) => errors.add(|| at(&reason)),
            }
            continue;
        };
        if let Some(reserved) = adjust.reserved.iter().find(|reserved| reserved.key == field) {
            match is_dropped_switch(field, &value, adjust) {
                true => errors.add(|| at(&format!("would be off: {}", reserved.reason))),
                false => ignored.add_ignored(|| at(&reserved.reason)),
            }
            continue;
        }
        // An empty value keeps the default.
        if value.is_null() || value.as_str().is_some_and(|text| text.trim().is_empty()) {
            continue;
        }
        match first_accepted::<T>(field, forms(&value).into_iter().chain([percent(field, &value)]))
        {
            Ok(value) => {
                known.insert(field.to_owned(), value);
                written.retain(|(other, ..)| *other != field);
                written.push((field, key, line));
            }
            Err(reason) => errors.add(|| at(&reason)),
        }
    }
    for (field, least, key, line) in floors {
        match known
            .get(field)
            .cloned()
            .or_else(|| default_of::<T>(field))
            .and_then(|it| it.as_u64())
        {
            Some(higher) if higher > least => ignored.add_ignored(|| Finding {
                line: line.or_else(|| line_of(text, &key)),
                key: Some(key.clone()),
                reason: format!("{field} is {higher}, and the higher value applies"),
            }),
            _lower => drop(known.insert(field.to_owned(), least.into())),
        }
    }
    match build_valid(known, adjust) {
        Ok(value) if errors.is_empty() => return Ok(ParsedConfig { value, ignored }),
        Ok(_value) => {}
        Err(invalid) => {
            invalid.into_iter().for_each(|invalid| errors.add(|| locate(text, &written, invalid)))
        }
    }
    Err(errors
        .into_error(path)
        .unwrap_or_else(|| ConfigError::file(path, "cannot be used".to_owned())))
}

fn default_of<T: DeserializeOwned + Validate>(field: &str) -> Option<Value> {
    let config = serde_json::from_value::<T>(Map::new().into()).ok()?;
    let mut defaults = T::table().into_iter().zip(config.table_values());
    defaults.find(|(key, _)| key.name == field).map(|(_, value)| value)
}

/// Whether the file turns on a protection that the overrides turn off.
fn is_dropped_switch<T: DeserializeOwned + Validate>(
    field: &str,
    value: &Value,
    adjust: &Overrides<T>,
) -> bool {
    if !PROTECTING.contains(&field) || is_one_of(value, &["false"]) {
        return false;
    }
    let Ok(mut config) = serde_json::from_value::<T>(Map::new().into()) else { return false };
    (adjust.apply)(&mut config, &|_| false);
    let mut effective = T::table().into_iter().zip(config.table_values());
    effective.any(|(key, value)| key.name == field && value == false)
}

/// Whether a value is blank or one of `texts`, whatever its case and spacing.
fn is_one_of(value: &Value, texts: &[&str]) -> bool {
    let text = text_of(value).split_whitespace().collect::<Vec<_>>().join(" ");
    value.is_null() || text.is_empty() || texts.iter().any(|one| one.eq_ignore_ascii_case(&text))
}

/// Reports a validation error with the file's spelling and line of the key.
fn locate(
    text: &str,
    written: &[(&str, String, Option<usize>)],
    Invalid { key, reason }: Invalid,
) -> Finding {
    let found = written.iter().find(|(field, ..)| *field == key);
    let (key, line) = found.map_or((key, None), |(_, written, line)| (written.clone(), *line));
    Finding { line: line.or_else(|| line_of(text, &key)), key: Some(key), reason }
}

fn text_of(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), |text| text.trim().to_owned())
}

/// Returns a value and its other possible readings, because RocketMQ parses all values from text.
pub(super) fn forms(value: &Value) -> [Option<Value>; 6] {
    let text = value.as_str().map(str::trim);
    let read = text.and_then(|text| serde_json::from_str::<Value>(&text.to_lowercase()).ok());
    // Java also reads `04` and `+4`.
    let read = read.or_else(|| text?.parse::<i64>().ok().map(Value::from));
    let read = read.filter(|read| read.is_number() || read.is_boolean());
    [
        Some(text.map_or_else(|| value.clone(), Value::from)),
        to_integer(value).or_else(|| read.as_ref().and_then(to_integer)),
        read,
        plain_text(value),
        text.map(|text| Value::from(text.to_uppercase())),
        text.map(|text| Value::from(text.to_lowercase())),
    ]
}

#[cfg(test)]
mod tests;
