//! The signature of a remoting request: HMAC-SHA1 of its values, sorted by name, and its body.
//!
//! SHA-1 is slow, so Waybill's programs sign a keyed hash of a large body in its place.

use base64::{Engine as _, engine::general_purpose::STANDARD};
use ring::hmac;
use serde::Deserialize;
use waybill_protocol::remoting::{Command, MAX_EXT_FIELDS};

use crate::access::{AccessError, CallSignature, SecretKey};
use crate::config::{Invalid, Validate};

pub(super) const ACCESS_KEY: &str = "AccessKey";
const SIGNATURE: &str = "Signature";
const TOKEN: &str = "SecurityToken";
/// The field of a request whose signature covers the tag of its body. In a response, it says that
/// the broker accepts such requests.
pub const BODY_TAG: &str = "waybillBodyTag";
/// The fields that carry credentials.
pub(super) const FIELDS: [&str; 4] = [ACCESS_KEY, SIGNATURE, TOKEN, BODY_TAG];
/// A smaller body is signed faster than tagged.
const TAGGED_BYTES_MIN: usize = 256;

/// Returns whether a request lacks [`BODY_TAG`], and would be cheaper with it.
#[must_use]
pub fn gains_from_body_tag(request: &Command) -> bool {
    request.body.len() >= TAGGED_BYTES_MIN
        && request.is_from_waybill()
        && request.ext.len() + FIELDS.len() <= MAX_EXT_FIELDS
        && !is_tagged(request)
}

fn is_tagged(request: &Command) -> bool {
    request.ext.get(BODY_TAG).is_some()
}

/// Sets of fields that a client may have left unsigned: Java adds its zone after signing, Go
/// omits its token, and Java before 4.9.4 the kind of a query. None affects a permission.
const UNSIGNED: [&[&str]; 4] =
    [&[], &["__ZONE_NAME", "__ZONE_MODE"], &[TOKEN], &["_UNIQUE_KEY_QUERY"]];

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
    let content = content(request, unsigned, &request.body).concat();
    let signed = CallSignature::over(access_key, content, &signature.unwrap_or_default())?;
    Ok(if is_tagged(request) { signed.with_tagged_body(request.body.len()) } else { signed })
}

/// Returns the signed parts of a request, in order.
fn content<'a>(request: &'a Command, unsigned: &[&str], body: &'a [u8]) -> Vec<&'a [u8]> {
    let mut fields: Vec<_> = request.ext.iter().collect();
    fields.retain(|(name, _)| *name != SIGNATURE && !unsigned.contains(name));
    fields.sort_unstable();
    fields.into_iter().map(|(_, value)| value.as_bytes()).chain([body]).collect()
}

pub(super) fn sign(request: &mut Command, access_key: &str, secret_key: &SecretKey) {
    request.ext.set(ACCESS_KEY, access_key);
    let mut signed = hmac::Context::with_key(secret_key.key());
    let tag = is_tagged(request).then(|| secret_key.body_tag(&request.body)).flatten();
    let body: &[u8] = tag.as_ref().map_or(&request.body[..], |tag| tag.as_ref());
    content(request, &[], body).into_iter().for_each(|part| signed.update(part));
    request.ext.set(SIGNATURE, STANDARD.encode(signed.sign()));
}

/// The keys with which a program signs its requests, as in the file at `brokerCredentialsPath`.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Credentials {
    access_key: String,
    secret_key: SecretKey,
}

impl Credentials {
    /// Prepares the keys for signing.
    #[must_use]
    pub fn new(access_key: &str, secret_key: &str) -> Self {
        Self { access_key: access_key.to_owned(), secret_key: SecretKey::new(secret_key) }
    }

    /// Signs a request, which must not change afterwards.
    pub fn sign(&self, request: &mut Command) {
        sign(request, &self.access_key, &self.secret_key);
    }
}

impl Validate for Credentials {
    const SECRET: bool = true;

    fn validate(&self) -> Result<(), Invalid> {
        if self.access_key.is_empty() {
            return Err(Invalid::new("accessKey", "it is empty"));
        }
        if self.secret_key.is_empty() {
            return Err(Invalid::new("secretKey", "it is empty"));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Made with Apache's own signer (`AclSigner.calSignature`, 5.5.0) over `ak` `g` `3` `t` and
    /// the body.
    const GOLDEN: &str = "QZimoDvhSitJH/Nfre3bS2CNy8U=";

    fn credentials() -> Credentials {
        serde_json::from_str(r#"{"accessKey": "ak", "secretKey": "sk"}"#).expect("credentials")
    }

    fn request(fields: &[(&str, &str)]) -> Command {
        let mut request = Command::request(10).with_body(&b"body"[..]);
        for (name, value) in fields {
            request.ext.set(name, value);
        }
        request
    }

    #[test]
    fn a_request_is_signed_as_apaches_broker_checks_it() {
        let mut one = request(&[("topic", "t"), ("queueId", "3"), ("group", "g")]);
        credentials().sign(&mut one);
        assert_eq!((one.ext.get(ACCESS_KEY), one.ext.get(SIGNATURE)), (Some("ak"), Some(GOLDEN)));
        let mut again =
            request(&[("group", "g"), ("queueId", "3"), ("topic", "t"), ("Signature", "outdated")]);
        credentials().sign(&mut again);
        assert_eq!(again.ext.get(SIGNATURE), Some(GOLDEN), "whatever the order, and signed again");
        let mut other = request(&[("topic", "t"), ("queueId", "4"), ("group", "g")]);
        credentials().sign(&mut other);
        assert_ne!(other.ext.get(SIGNATURE), Some(GOLDEN));
    }
}
