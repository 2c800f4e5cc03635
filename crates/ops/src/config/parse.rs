//! Turns the text of a file into a valid configuration or a list of errors.

use std::collections::BTreeMap;
use std::path::Path;

use serde::de::{DeserializeOwned, IgnoredAny};
use serde_json::{Map, Value};

use super::error::{Finding, Findings, line_of, unknown_key_message};
use super::values::{
    ParsedConfig, build_valid, fields, first_accepted, fits, percent, plain_text, to_integer,
};
use super::{ConfigError, Invalid, Overrides, Validate, rocketmq};
use crate::text;

pub(super) fn parse<T: DeserializeOwned + Validate>(
    path: &Path,
    text: &str,
    adjust: &Overrides<T>,
) -> Result<ParsedConfig<T>, ConfigError> {
    parse_any(path, &text::plain(text), adjust).map_err(|error| error.with_allowed(&T::table()))
}

fn parse_any<T: DeserializeOwned + Validate>(
    path: &Path,
    text: &str,
    adjust: &Overrides<T>,
) -> Result<ParsedConfig<T>, ConfigError> {
    // A file that is valid in Waybill's own format keeps its meaning, whatever its name.
    let strict = parse_strict(path, text, adjust);
    if strict.is_err()
        && let Some(guide) = T::ROCKETMQ
        && let Some(entries) = rocketmq::entries(path, text, guide)?
    {
        return rocketmq::read(path, text, entries, guide, adjust);
    }
    let value = strict.or_else(|first| match T::recognize(text) {
        Some(form) => Err(ConfigError::file(path, form.to_owned())),
        None if T::SECRET => Err(first),
        None => collect_errors(path, text, adjust, first),
    })?;
    Ok(ParsedConfig { value, ignored: Findings::default() })
}

/// Parses Waybill's own format and stops at the first error.
fn parse_strict<T: DeserializeOwned + Validate>(
    path: &Path,
    text: &str,
    adjust: &Overrides<T>,
) -> Result<T, ConfigError> {
    let mut value: T = serde_yaml::from_str(text).map_err(|error| match error.location() {
        _ if T::SECRET => ConfigError::redacted(path, text, &error),
        Some(_) => ConfigError::syntax(path, text, &error),
        // Errors from a type's own parser have no location.
        None => ConfigError::value(path, text, wrong_key::<T>(text), &error),
    })?;
    if let Some(reserved) = reserved(text, &adjust.reserved) {
        return Err(ConfigError::invalid(path, text, reserved.clone()));
    }
    (adjust.apply)(&mut value, &|key| keys_of(text).contains_key(key));
    value.derive_defaults(&|key| keys_of(text).contains_key(key));
    value.validate().map_err(|invalid| ConfigError::invalid(path, text, invalid))?;
    Ok(value)
}

/// Returns the first top-level key whose value cannot be deserialized.
fn wrong_key<T: DeserializeOwned>(text: &str) -> Option<String> {
    let set: BTreeMap<String, Value> = serde_yaml::from_str(text).ok()?;
    set.into_iter().find_map(|(key, value)| fits::<T>(&key, &value).is_err().then_some(key))
}

/// Returns the first of `keys` that the text sets.
fn reserved<'a>(text: &str, keys: &'a [Invalid]) -> Option<&'a Invalid> {
    if keys.is_empty() {
        return None;
    }
    let set = keys_of(text);
    keys.iter().find(|reserved| set.contains_key(&reserved.key))
}

/// Returns the top-level keys. A text that is not a map, such as an empty one, has none.
fn keys_of(text: &str) -> BTreeMap<String, IgnoredAny> {
    serde_yaml::from_str(text).unwrap_or_default()
}

/// Checks each key separately to find the errors beyond `first`.
///
/// Generated JSON may contain `48.0` for 48, and a ratio may have a percent sign. If that was the
/// only problem, the text is accepted.
fn collect_errors<T: DeserializeOwned + Validate>(
    path: &Path,
    text: &str,
    adjust: &Overrides<T>,
    first: ConfigError,
) -> Result<T, ConfigError> {
    let json = serde_json::from_str::<Map<String, Value>>(text).ok();
    let is_json = json.is_some();
    let Some(set) = json.or_else(|| serde_yaml::from_str(text).ok()) else { return Err(first) };
    let fields = fields::<T>();
    let mut errors = Findings::default();
    let finding = |key: &str, reason: String| Finding {
        line: line_of(text, key),
        key: Some(key.to_owned()),
        reason,
    };
    let mut good = Map::new();
    let has_percent = set.iter().any(|(key, value)| percent(key, value).is_some());
    for (key, value) in set {
        if let Some(reserved) = adjust.reserved.iter().find(|reserved| reserved.key == key) {
            errors.add(|| finding(&key, reserved.reason.clone()));
        } else if !fields.contains(&key.as_str()) {
            errors.add(|| finding(&key, unknown_key_message(&key, fields.iter().copied())));
        } else {
            let integer = to_integer(&value).filter(|_| is_json).or_else(|| percent(&key, &value));
            match first_accepted::<T>(&key, [Some(value.clone()), integer, plain_text(&value)]) {
                Ok(value) => drop(good.insert(key, value)),
                Err(reason) => errors.add(|| finding(&key, reason)),
            }
        }
    }
    match build_valid(good, adjust) {
        Ok(value) if errors.is_empty() && (is_json || has_percent) => return Ok(value),
        Ok(_value) => {}
        Err(invalid) => {
            for Invalid { key, reason } in invalid {
                errors.add(|| finding(&key, reason));
            }
        }
    }
    // Prefer the parser's message, which names nested keys and is more precise.
    match first.key().and_then(|key| errors.position(key)) {
        Some(_) if has_percent => {}
        Some(at) => errors.replace(at, first.clone().into_first()),
        None if errors.is_empty() => return Err(first),
        None => {}
    }
    Err(errors.into_error(path).unwrap_or(first))
}
