//! Keyspace `Holder`: the client ids behind the holder numbers in leases.
//!
//! - Key: holder number u32, big-endian.
//! - Value: the client id, UTF-8.

pub(crate) fn key(number: u32) -> [u8; 4] {
    number.to_be_bytes()
}

pub(crate) fn read_key(key: &[u8]) -> Option<u32> {
    key.try_into().ok().map(u32::from_be_bytes)
}
