//! The JSON decoding that topic rows and group rows share.

use serde::de::DeserializeOwned;

/// Decodes `value` and checks that the name inside it matches `key`.
pub(super) fn read<T: DeserializeOwned>(
    key: &[u8],
    value: &[u8],
    name: impl Fn(&T) -> &str,
) -> Result<T, String> {
    let damaged =
        |why: String| format!("cannot read the row of {:?}: {why}", String::from_utf8_lossy(key));
    let info = serde_json::from_slice(value).map_err(|error| damaged(error.to_string()))?;
    match name(&info) {
        name if name.as_bytes() == key => Ok(info),
        other => Err(damaged(format!("it describes {other:?}"))),
    }
}
