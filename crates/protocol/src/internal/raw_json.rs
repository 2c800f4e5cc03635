//! JSON whose values stay as they were written.

use serde::de::IgnoredAny;

/// Splits a valid array into its items, or an object into names and values in turn.
///
/// They stay as they were written, since a parser would round long numbers and respell `1.10`.
#[must_use]
pub fn parts(json: &str) -> Vec<&str> {
    let mut parts = Vec::new();
    let mut rest = json.get(1..).unwrap_or_default();
    loop {
        rest = rest.trim_start_matches(|c: char| c.is_ascii_whitespace() || c == ',' || c == ':');
        let mut values = serde_json::Deserializer::from_str(rest).into_iter::<IgnoredAny>();
        let is_value = matches!(values.next(), Some(Ok(_)));
        match rest.split_at_checked(values.byte_offset()) {
            Some((part, after)) if is_value => {
                parts.push(part);
                rest = after;
            }
            _ => return parts,
        }
    }
}
