//! The signature of a remoting request: HMAC-SHA1 of its values, sorted by name, and its body.

use base64::{Engine as _, engine::general_purpose::STANDARD};
use waybill_ops::access::{AccessError, CallSignature};
use waybill_protocol::remoting::Command;

const ACCESS_KEY: &str = "AccessKey";
const SIGNATURE: &str = "Signature";
const TOKEN: &str = "SecurityToken";

/// Sets of fields that a client may have left unsigned: Java adds its zone after signing, and Go
/// omits its token. Neither affects what the request does.
const UNSIGNED: [&[&str]; 3] = [&[], &["__ZONE_NAME", "__ZONE_MODE"], &[TOKEN]];

/// Returns the request's signature over each content that the client may have signed.
pub(super) fn readings(
    request: &Command,
) -> impl Iterator<Item = Result<CallSignature, AccessError>> {
    let applies = |names: &&[&str]| names.first().is_none_or(|one| request.ext.get(one).is_some());
    UNSIGNED.into_iter().filter(applies).map(|unsigned| read(request, unsigned))
}

fn read(request: &Command, unsigned: &[&str]) -> Result<CallSignature, AccessError> {
    let access_key = request.ext.get(ACCESS_KEY).ok_or(AccessError::Unsigned)?;
    let signature = request.ext.get(SIGNATURE).and_then(|text| STANDARD.decode(text).ok());
    let mut fields: Vec<_> = request.ext.iter().collect();
    fields.retain(|(name, _)| *name != SIGNATURE && !unsigned.contains(name));
    fields.sort_unstable();
    let mut content: Vec<u8> = fields.iter().flat_map(|(_, value)| value.bytes()).collect();
    content.extend_from_slice(&request.body);
    CallSignature::over(access_key, content, &signature.unwrap_or_default())
}

/// Removes the client's credentials, which mean nothing to a broker.
pub(super) fn strip(request: &mut Command) {
    if request.ext.get(ACCESS_KEY).is_some() {
        let others = request.ext.iter();
        request.ext =
            others.filter(|(name, _)| ![ACCESS_KEY, SIGNATURE, TOKEN].contains(name)).collect();
    }
}
