//! Tables of configuration keys.
//!
//! One table yields a program's struct, defaults, validation and documentation page, so they cannot
//! disagree. The operator reads the same tables.

use std::fmt;

use serde::Serialize;
use serde_json::Value;

pub(super) const SECOND: i64 = 1_000;
pub(super) const MINUTE: i64 = 60 * SECOND;
pub(super) const HOUR: i64 = 60 * MINUTE;
pub(super) const DAY: i64 = 24 * HOUR;
pub(super) const KIB: i64 = 1_024;
pub(super) const MIB: i64 = 1_024 * KIB;
pub(super) const GIB: i64 = 1_024 * MIB;

pub(super) const PATH: Allowed = Allowed::Any("a path");
pub(super) const PORT: Allowed = Allowed::Number(0, 65_535);

/// A key with its default and its limits.
#[derive(Clone, Debug)]
pub struct Key {
    /// The name in the file.
    pub name: &'static str,
    /// The value if the file omits the key.
    pub default: Value,
    /// The allowed values.
    pub allowed: Allowed,
    /// The unit of a number, or empty.
    pub unit: &'static str,
    /// The moment at which a change takes effect.
    pub effect: Effect,
    /// The description on the documentation page.
    pub doc: &'static str,
}

impl Key {
    /// Returns the allowed values with their unit, for error messages.
    #[must_use]
    pub fn expected(&self) -> String {
        format!("{} {}", self.allowed, self.unit).trim_end().to_owned()
    }
}

/// The values that a key allows.
#[derive(Clone, Copy, Debug)]
pub enum Allowed {
    /// True or false.
    Bool,
    /// An inclusive range.
    Number(i64, i64),
    /// Zero, or an inclusive range.
    ZeroOr(i64, i64),
    /// Zero or any larger integer.
    Unsigned,
    /// One of these numbers.
    Numbers(&'static [i64]),
    /// One of these strings.
    OneOf(&'static [&'static str]),
    /// A string that passes the check, which the text describes.
    Text(fn(&str) -> bool, &'static str),
    /// Any value of the field's type, which the text describes. Only deserialization checks it.
    Any(&'static str),
}

impl Allowed {
    /// Whether `value` is allowed.
    #[must_use]
    pub fn accepts(&self, value: &Value) -> bool {
        let (number, text) = (value.as_i64(), value.as_str());
        match *self {
            Self::Bool => value.is_boolean(),
            Self::Number(min, max) => number.is_some_and(|n| (min..=max).contains(&n)),
            Self::ZeroOr(min, max) => number == Some(0) || Self::Number(min, max).accepts(value),
            Self::Unsigned => value.is_u64(),
            Self::Numbers(choices) => number.is_some_and(|n| choices.contains(&n)),
            Self::OneOf(choices) => text.is_some_and(|text| choices.contains(&text)),
            Self::Text(check, _) => text.is_some_and(check),
            Self::Any(_) => true,
        }
    }
}

impl fmt::Display for Allowed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Bool => f.write_str("true or false"),
            Self::Number(min, max) => write!(f, "{min} to {max}"),
            Self::ZeroOr(min, max) => write!(f, "0, or {min} to {max}"),
            Self::Unsigned => f.write_str("0 or more"),
            Self::Numbers(choices) => write_choices(f, choices),
            Self::OneOf(choices) => write_choices(f, choices),
            Self::Text(_, description) | Self::Any(description) => f.write_str(description),
        }
    }
}

/// Writes `a, b or c`.
fn write_choices(f: &mut fmt::Formatter<'_>, choices: &[impl fmt::Display]) -> fmt::Result {
    choices.iter().enumerate().try_for_each(|(index, choice)| match index {
        0 => write!(f, "{choice}"),
        _ if index + 1 == choices.len() => write!(f, " or {choice}"),
        _ => write!(f, ", {choice}"),
    })
}

/// The moment at which a changed value takes effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effect {
    /// At once.
    Dynamic,
    /// At the next start. Until then the old value stays, and a log line reports that.
    Restart,
}

/// Returns a field as JSON. Only a path that is not UTF-8 has no such form; it becomes null.
pub(super) fn to_value(field: &impl Serialize) -> Value {
    serde_json::to_value(field).unwrap_or_default()
}

/// Defines a configuration struct from a table. A row is a doc comment followed by
/// `field: Type = "nameInFile", default, allowed, "unit", Dynamic or Restart;`.
///
/// A flag in braces after the struct's name is no key, but a fact about the current file.
macro_rules! keys {
    (
        $(#[doc = $about:literal])+
        pub struct $config:ident $({ $(#[doc = $flag_doc:literal])+ $flag:ident: bool })?;
        $(
            $(#[doc = $doc:literal])+
            $field:ident: $type:ty =
                $name:literal, $default:expr, $allowed:expr, $unit:literal, $effect:ident;
        )*
    ) => {
        $(#[doc = $about])+
        #[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
        #[serde(default, deny_unknown_fields)]
        pub struct $config {
            $( $(#[doc = $doc])+ #[serde(rename = $name)] pub $field: $type, )*
            $( $(#[doc = $flag_doc])+ #[serde(skip)] pub $flag: bool, )?
        }

        impl Default for $config {
            fn default() -> Self {
                Self { $( $field: $default, )* $( $flag: false, )? }
            }
        }

        impl $config {
            /// Returns all keys, in the order of the documentation page.
            #[must_use]
            pub fn keys() -> Vec<$crate::config::Key> {
                let defaults = Self::default();
                vec![ $( $crate::config::Key {
                    name: $name,
                    default: $crate::config::key::to_value(&defaults.$field),
                    allowed: $allowed,
                    unit: $unit,
                    effect: $crate::config::Effect::$effect,
                    doc: concat!($($doc),+),
                }, )* ]
            }

            /// Returns the values, in the order of [`Self::keys`].
            #[must_use]
            pub fn values(&self) -> Vec<serde_json::Value> {
                vec![ $( $crate::config::key::to_value(&self.$field), )* ]
            }

            /// Returns this configuration with those values of `file` that need no restart.
            #[must_use]
            pub fn with_dynamic_keys_of(&self, file: &Self) -> Self {
                let source = |effect| match effect {
                    $crate::config::Effect::Dynamic => file,
                    $crate::config::Effect::Restart => self,
                };
                Self {
                    $( $field: source($crate::config::Effect::$effect).$field.clone(), )*
                    $( $flag: file.$flag, )?
                }
            }

            /// Returns the keys that `file` changes and that take effect only after a restart.
            #[must_use]
            pub fn needs_restart(&self, file: &Self) -> Vec<String> {
                let effective = self.with_dynamic_keys_of(file);
                let keys = [ $( ($name, effective.$field != file.$field), )* ].into_iter();
                keys.filter(|(_, differs)| *differs).map(|(name, _)| name.to_owned()).collect()
            }
        }
    };
}

pub(super) use keys;
