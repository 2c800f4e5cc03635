//! Messages as they are stored and delivered, their properties and ids, and the body of a batch.

mod batch;
mod ids;
pub mod properties;
pub(crate) mod stored;
pub mod sys_flag;

pub use batch::{BatchItem, decode_batch, encode_batch};
pub use ids::{host_text, java_hash, offset_msg_id, offset_of_msg_id};
pub use stored::{
    Delivery, StoredMessage, patch_delivery, peek_properties, peek_reconsume_times, peek_sys_flag,
};

/// The longest property string, in bytes: its length field is a signed 16-bit number.
pub const MAX_PROPERTIES: usize = i16::MAX as usize;

/// An error in decoding or encoding a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum MessageError {
    /// The input ends early, or a length points past its end.
    #[error("a message ends within its {0}")]
    Truncated(&'static str),
    /// A number is out of range, such as a negative length or a port above 65535.
    #[error("{value} is not a valid {field} of a message")]
    BadNumber {
        /// The name of the field.
        field: &'static str,
        /// The invalid value.
        value: i32,
    },
    /// The magic number matches neither message format.
    #[error("unknown message magic {0:#010x}")]
    BadMagic(i32),
    /// The stated size and the sum of the parts differ.
    #[error("a message of {stated} bytes has parts of {found} bytes")]
    SizeMismatch {
        /// The value of the size field.
        stated: usize,
        /// The total length of the parts.
        found: usize,
    },
    /// The body does not match its checksum.
    #[error("the body of a message does not match its checksum")]
    BodyChecksum,
    /// Text that is not UTF-8.
    #[error("the {0} of a message is not UTF-8")]
    NotUtf8(&'static str),
    /// A part too long for its length field.
    #[error("the {field} of a message has {len} bytes, the limit is {max}")]
    TooLong {
        /// The name of the part.
        field: &'static str,
        /// Its length in bytes.
        len: usize,
        /// The maximum length.
        max: usize,
    },
}
