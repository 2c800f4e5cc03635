//! The name of a delivery that needs no other context.

use std::fmt::{self, Write as _};
use std::str::FromStr;

use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine as _};

use crate::handle::ReceiptHandle;

/// The first character. It also keeps a token from looking like an option of a command.
const VERSION: char = 'w';
const TEXT_BYTES_MAX: usize = 2_048;
/// Room for a usual handle.
const HANDLE_BYTES: usize = 128;

/// A receipt handle with its group and topic, as text that is safe in URLs, headers and shells.
///
/// It is no secret and grants nothing: its user needs the permissions on what it names.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct DeliveryToken {
    /// The consumer group, with its namespace.
    pub group: String,
    /// The topic, with its namespace.
    pub topic: String,
    /// The delivery.
    pub handle: ReceiptHandle,
}

/// A text is no [`DeliveryToken`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("this is no delivery token; pass the one that came with the job, unchanged")]
pub struct TokenError;

impl fmt::Display for DeliveryToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut plain = String::with_capacity(self.group.len() + self.topic.len() + HANDLE_BYTES);
        plain.extend([self.group.as_str(), " ", self.topic.as_str(), " "]);
        write!(plain, "{}", self.handle)?;
        f.write_char(VERSION)?;
        f.write_str(&BASE64_URL_SAFE_NO_PAD.encode(plain))
    }
}

impl FromStr for DeliveryToken {
    type Err = TokenError;

    fn from_str(text: &str) -> Result<Self, TokenError> {
        let encoded = text.strip_prefix(VERSION).filter(|it| it.len() <= TEXT_BYTES_MAX);
        let bytes = BASE64_URL_SAFE_NO_PAD.decode(encoded.ok_or(TokenError)?);
        let plain = String::from_utf8(bytes.map_err(|_| TokenError)?).map_err(|_| TokenError)?;
        let (group, rest) = plain.split_once(' ').ok_or(TokenError)?;
        let (topic, handle) = rest.split_once(' ').ok_or(TokenError)?;
        let handle = handle.parse().map_err(|_| TokenError)?;
        Ok(Self { group: group.to_owned(), topic: topic.to_owned(), handle })
    }
}
