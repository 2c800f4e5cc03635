//! Bits of a message's system flag.

/// The body is compressed, with the algorithm given by [`COMPRESSION`].
pub const COMPRESSED: i32 = 0x1;
/// More than one tag.
pub const MULTI_TAGS: i32 = 0x2;
/// The mask of the transaction state. Zero means no transaction.
pub const TRANSACTION: i32 = 0xC;
/// A half message.
pub const TRANSACTION_PREPARED: i32 = 0x4;
/// Committed.
pub const TRANSACTION_COMMIT: i32 = 0x8;
/// Rolled back.
pub const TRANSACTION_ROLLBACK: i32 = 0xC;
/// The producer's address is IPv6.
pub const BORN_V6: i32 = 0x10;
/// The broker's address is IPv6.
pub const STORE_V6: i32 = 0x20;
/// The body is a batch that must be unpacked.
pub const NEED_UNWRAP: i32 = 0x40;
/// The body is a batch that is stored in the queue as a whole.
pub const INNER_BATCH: i32 = 0x80;
/// The mask of the compression algorithm. Zero, as sent by old producers, means zlib.
pub const COMPRESSION: i32 = 0x700;
/// LZ4.
pub const COMPRESSION_LZ4: i32 = 0x100;
/// Zstandard.
pub const COMPRESSION_ZSTD: i32 = 0x200;
/// zlib.
pub const COMPRESSION_ZLIB: i32 = 0x300;
/// Only the consumer group named in [`ORIGIN_GROUP`](super::properties::ORIGIN_GROUP) receives the
/// message. A Waybill extension.
pub const FOR_ONE_GROUP: i32 = 0x0100_0000;
/// The sender chose the id and asked for no repeat. A job's result has this flag too. A Waybill
/// extension.
pub const SENT_ONCE: i32 = 0x0200_0000;
