//! A topic's retention time, which overrides the broker's.

use std::collections::BTreeMap;

use waybill_protocol::topic::{KEEP_UNFINISHED, RESERVE_TIME};

/// The value that removes the override.
const DEFAULT: &str = "default";
/// The longest retention that brokers accept.
const HOURS_MAX: i64 = 876_000;
const HOUR_MS: u128 = 3_600_000;

/// The requested hours, or `None` for the broker's retention.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Retention(Option<i64>);

/// Parses whole hours, such as `12h`, `3d` or `1d12h`, or `default`.
///
/// # Errors
/// The message lists the accepted forms.
pub(super) fn parse(text: &str) -> Result<Retention, String> {
    if text == DEFAULT {
        return Ok(Retention(None));
    }
    let ms = crate::quantity::duration(text).map_or(0, |duration| duration.as_millis());
    let hours = i64::try_from(ms / HOUR_MS).ok().filter(|_| ms.is_multiple_of(HOUR_MS));
    match hours.filter(|hours| (1..=HOURS_MAX).contains(hours)) {
        Some(hours) => Ok(Retention(Some(hours))),
        None => Err(format!(
            "\"{text}\" is not a retention time: use hours or days, 12h or 3d, or default"
        )),
    }
}

/// Formats hours in the form that `parse` accepts.
pub(crate) fn text(hours: i64) -> String {
    if hours % 24 == 0 { format!("{}d", hours / 24) } else { format!("{hours}h") }
}

/// The fate of messages that are unfinished when retention reaches them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum Unfinished {
    Drop,
    Keep,
    Default,
}

impl Unfinished {
    /// Applies the choice to a topic's attributes. Other brokers reject the attribute.
    pub(super) fn set(self, attributes: &mut BTreeMap<String, String>) {
        match self {
            Self::Keep => attributes.insert(KEEP_UNFINISHED.to_owned(), "true".to_owned()),
            Self::Drop => attributes.insert(KEEP_UNFINISHED.to_owned(), "false".to_owned()),
            Self::Default => attributes.remove(KEEP_UNFINISHED),
        };
    }
}

impl Retention {
    /// Applies the retention to a topic's attributes.
    pub(super) fn set(self, attributes: &mut BTreeMap<String, String>) {
        match self.0 {
            Some(hours) => attributes.insert(RESERVE_TIME.to_owned(), hours.to_string()),
            None => attributes.remove(RESERVE_TIME),
        };
    }
}

#[cfg(test)]
mod tests {
    use waybill_protocol::topic::retention_hours as of;

    use super::*;

    #[test]
    fn reads_and_writes_hours_and_days() {
        for (said, hours, written) in [
            ("1h", 1, "1h"),
            ("36h", 36, "36h"),
            ("72h", 72, "3d"),
            ("3d", 72, "3d"),
            ("1d12h", 36, "36h"),
            ("36500d", HOURS_MAX, "36500d"),
        ] {
            assert_eq!(parse(said), Ok(Retention(Some(hours))), "{said}");
            assert_eq!(text(hours), written);
        }
        assert_eq!(parse("default"), Ok(Retention(None)));
        for wrong in
            ["", "0h", "3", "h", "90m", "1.5h", "-1h", "36501d", "99999999999d", "3 d", "3dd"]
        {
            assert!(parse(wrong).is_err_and(|said| said.contains("12h or 3d")), "{wrong}");
        }
    }

    #[test]
    fn an_invalid_attribute_is_ignored() {
        let with = |value: &str| BTreeMap::from([(RESERVE_TIME.to_owned(), value.to_owned())]);
        assert_eq!(
            (of(&with("12")), of(&with("-1")), of(&with("soon")), of(&BTreeMap::new())),
            (Some(12), None, None, None)
        );
        let mut attributes = with("12");
        Retention(Some(5)).set(&mut attributes);
        assert_eq!(of(&attributes), Some(5));
        Retention(None).set(&mut attributes);
        assert_eq!(attributes, BTreeMap::new());
    }
}
