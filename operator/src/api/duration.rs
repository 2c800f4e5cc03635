//! A length of time, as Kubernetes writes it: `90s`, `1h30m`.

use std::borrow::Cow;

use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Serialize};

use crate::quantity;

/// The units with their milliseconds, from the largest.
const UNITS: [(&str, u64); 4] = [("h", 3_600_000), ("m", 60_000), ("s", 1_000), ("ms", 1)];
const TEXT_MAX: usize = 32;

/// A length of time in whole milliseconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Duration(u64);

impl Duration {
    /// Converts milliseconds.
    #[must_use]
    pub fn from_millis(ms: u64) -> Self {
        Self(ms)
    }

    /// Returns the standard library's type.
    #[must_use]
    pub fn get(self) -> std::time::Duration {
        std::time::Duration::from_millis(self.0)
    }

    /// Returns the milliseconds.
    #[must_use]
    pub fn millis(self) -> i64 {
        i64::try_from(self.0).unwrap_or(i64::MAX)
    }
}

fn parse_ms(text: &str) -> Option<u64> {
    let (number, rest) = text.split_at_checked(text.find(char::is_alphabetic)?)?;
    let (unit, rest) = rest.split_at_checked(rest.find(char::is_numeric).unwrap_or(rest.len()))?;
    let (_, unit_ms) = UNITS.into_iter().find(|(name, _)| *name == unit)?;
    let ms = u64::try_from(quantity::parse(number)?).ok()?.checked_mul(unit_ms)? / 1_000;
    if rest.is_empty() { Some(ms) } else { ms.checked_add(parse_ms(rest)?) }
}

impl TryFrom<String> for Duration {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        let ms = if text.len() <= TEXT_MAX { parse_ms(&text) } else { None };
        ms.map(Self).ok_or_else(|| format!("{text:.40} is not a duration such as 90s or 1h30m"))
    }
}

impl From<Duration> for String {
    fn from(Duration(mut ms): Duration) -> Self {
        let mut text = Self::new();
        for (unit, unit_ms) in UNITS {
            if ms >= unit_ms {
                text.push_str(&format!("{}{unit}", ms / unit_ms));
                ms %= unit_ms;
            }
        }
        if text.is_empty() { "0s".to_owned() } else { text }
    }
}

impl JsonSchema for Duration {
    fn schema_name() -> Cow<'static, str> {
        "Duration".into()
    }

    fn json_schema(_generator: &mut SchemaGenerator) -> Schema {
        json_schema!({
            "type": "string",
            "maxLength": TEXT_MAX,
            // Unlike a pattern, a rule can explain itself.
            "x-kubernetes-validations": [{
                "rule": "self.matches('^([0-9]{1,9}([.][0-9]{1,3})?(ms|s|m|h))+$')",
                "message": "must be a duration such as 90s or 1h30m: write a day as 24h",
            }],
        })
    }
}
