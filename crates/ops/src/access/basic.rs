//! HTTP's Basic authentication, with an access key as the name and a secret key as the password.

use base64::prelude::{BASE64_STANDARD, Engine as _};

use super::authorization;

/// Basic credentials as the signature that a client would make, whose check takes constant time.
pub struct BasicCredentials {
    /// The name. The signature's access key differs from it if it has a separator.
    pub access_key: String,
    /// The header of a client's call whose `x-mq-date-time` is [`Self::SIGNED`].
    pub authorization: String,
}

impl BasicCredentials {
    /// The text that the signature covers.
    pub const SIGNED: &str = "basic";

    /// Reads the header `authorization`. Returns `None` if it has no Basic credentials.
    #[must_use]
    pub fn read(header: &str) -> Option<Self> {
        let (scheme, encoded) = header.split_once(' ')?;
        if !scheme.eq_ignore_ascii_case("basic") {
            return None;
        }
        let text = String::from_utf8(BASE64_STANDARD.decode(encoded.trim()).ok()?).ok()?;
        let (name, secret) = text.split_once(':')?;
        let authorization = authorization(name, secret, Self::SIGNED);
        Some(Self { access_key: name.to_owned(), authorization })
    }
}
