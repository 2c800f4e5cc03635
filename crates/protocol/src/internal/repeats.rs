//! What brokers say about the first send of a repeated message.

use serde::{Deserialize, Serialize};

use crate::deduplication::Receipt;
use crate::remoting::JsonBody;

/// The field of a send that a broker must not store just after it has stood still, because the
/// sender may have given up and stored it elsewhere. The response then has the field too.
pub const MAY_BE_ABANDONED: &str = "mayBeAbandoned";
/// The field of a send that is rejected, and not stored unchecked, if a broker cannot be asked.
pub const NEEDS_CHECK: &str = "needsCheck";

/// A [`Receipt`] with the tag of its message. Each can be read as the other.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaggedReceipt {
    /// The answer that the send got.
    #[serde(flatten)]
    pub receipt: Receipt,
    /// The tag, by which a library notices that two functions have used the same key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tag: Option<String>,
}

/// The [`Receipts`](crate::deduplication::Receipts) with such entries.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct TaggedReceipts {
    /// One for each message of the send.
    pub receipts: Vec<TaggedReceipt>,
}

impl JsonBody for TaggedReceipts {}
