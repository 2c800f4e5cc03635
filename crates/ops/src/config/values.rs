//! Builds a configuration from keys and values, whatever the format of their file.

use std::path::Path;

use serde::de::value::Error as NoStructure;
use serde::de::{DeserializeOwned, Deserializer, Error, Visitor};
use serde::forward_to_deserialize_any;
use serde_json::{Map, Value};

use super::error::{FindingList, Findings};
use super::wording::reworded;
use super::{Invalid, Overrides, Validate};

/// A configuration with its warnings.
pub(super) struct ParsedConfig<T> {
    pub(super) value: T,
    /// Keys without effect in a file that was written for RocketMQ.
    pub(super) ignored: Findings,
}

impl<T: Validate> ParsedConfig<T> {
    /// Logs the ignored keys and returns the configuration.
    pub(super) fn report(self, path: &Path) -> T {
        if let (false, Some(guide)) = (self.ignored.is_empty(), T::ROCKETMQ) {
            let (keys, omitted) = self.ignored.in_order();
            let (file, keys) = (path.display(), FindingList(&keys, omitted));
            tracing::warn!(
                "{file} is read as RocketMQ's {}; these keys have no effect here:{keys}",
                guide.file
            );
        }
        self.value
    }
}

/// Checks that `value` deserializes for `key`, with all other keys at their defaults.
pub(super) fn fits<T: DeserializeOwned>(key: &str, value: &Value) -> Result<(), serde_json::Error> {
    serde_json::from_value::<T>(Value::from_iter([(key.to_owned(), value.clone())])).map(drop)
}

/// Returns the first of `forms` that deserializes for `key`, or the error of the first form.
pub(super) fn first_accepted<T: DeserializeOwned>(
    key: &str,
    forms: impl IntoIterator<Item = Option<Value>>,
) -> Result<Value, String> {
    let mut reason = None;
    for form in forms.into_iter().flatten() {
        match fits::<T>(key, &form) {
            Ok(()) => return Ok(form),
            Err(error) => drop(reason.get_or_insert_with(|| reworded(error.to_string()))),
        }
    }
    Err(reason.unwrap_or_else(|| "it has no value".to_owned()))
}

/// Converts a float without a fraction to an integer: programs write 48 as `48.0` or `4.8e1`.
pub(super) fn to_integer(value: &Value) -> Option<Value> {
    let number = value.as_f64().filter(|number| value.is_f64() && number.fract() == 0.0)?;
    // Beyond 2^53, a float cannot represent every integer.
    (number.abs() < 9_007_199_254_740_992.0)
        .then(|| format!("{number:.0}").parse::<i64>().ok().map(Value::from))?
}

/// Reads `75%` as 75, if the key is a ratio.
pub(super) fn percent(key: &str, value: &Value) -> Option<Value> {
    let digits = value.as_str()?.trim().strip_suffix('%').filter(|_| key.ends_with("Ratio"))?;
    digits.trim_end().parse::<u64>().ok().map(Value::from)
}

/// Converts a number or a boolean to a string.
pub(super) fn plain_text(value: &Value) -> Option<Value> {
    (value.is_number() || value.is_boolean()).then(|| Value::String(value.to_string()))
}

/// Builds the configuration from `set`, or returns all validation errors.
pub(super) fn build_valid<T: DeserializeOwned + Validate>(
    mut set: Map<String, Value>,
    adjust: &Overrides<T>,
) -> Result<T, Vec<Invalid>> {
    let mut found: Vec<Invalid> = Vec::new();
    loop {
        let mut value: T = serde_json::from_value(Value::Object(set.clone()))
            .map_err(|error| vec![Invalid::new(String::new(), error.to_string())])?;
        (adjust.apply)(&mut value, &|key| set.contains_key(key));
        value.derive_defaults(&|key| set.contains_key(key));
        match value.validate() {
            Ok(()) if found.is_empty() => return Ok(value),
            Ok(()) => return Err(found),
            Err(invalid) => {
                // Validation stops at the first error, so it runs again without that key. A later
                // error that mentions a removed key is only a consequence of the removal.
                let follows = found
                    .iter()
                    .any(|found| invalid.key == found.key || invalid.reason.contains(&found.key));
                let was_set = set.remove(&invalid.key).is_some();
                if !follows {
                    found.push(invalid);
                }
                if !was_set {
                    return Err(found);
                }
            }
        }
    }
}

/// Returns the field names of a struct.
pub(super) fn fields<T: DeserializeOwned>() -> &'static [&'static str] {
    let mut fields: &'static [&'static str] = &[];
    // This always fails, because there is no input.
    let _asked = T::deserialize(Fields(&mut fields));
    fields
}

/// A deserializer that only records the requested field names.
struct Fields<'a>(&'a mut &'static [&'static str]);

impl<'de> Deserializer<'de> for Fields<'_> {
    type Error = NoStructure;

    fn deserialize_any<V: Visitor<'de>>(self, _visitor: V) -> Result<V::Value, Self::Error> {
        Err(NoStructure::custom("only structures have fields"))
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _name: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Self::Error> {
        *self.0 = fields;
        self.deserialize_any(visitor)
    }

    forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str string bytes byte_buf
        option unit unit_struct newtype_struct seq tuple tuple_struct map enum identifier
        ignored_any
    }
}
