//! Appends protobuf fields to a buffer.

use prost_types::Timestamp;

const VARINT: u8 = 0;
const SIZED: u8 = 2;

/// Appends a field of any signed integer type, or an enum.
pub(super) fn number(out: &mut Vec<u8>, tag: u8, value: impl Into<i64>) {
    key(out, tag, VARINT);
    varint(out, value.into().cast_unsigned());
}

/// Appends a string.
pub(super) fn text(out: &mut Vec<u8>, tag: u8, value: &str) {
    sized(out, tag, value.len());
    out.extend_from_slice(value.as_bytes());
}

/// Begins a field whose `length` bytes the caller appends.
pub(super) fn sized(out: &mut Vec<u8>, tag: u8, length: usize) {
    key(out, tag, SIZED);
    varint(out, length as u64);
}

/// Appends a message with strings in its fields 1 and 2, such as the entry of a map.
pub(super) fn pair(out: &mut Vec<u8>, tag: u8, (first, second): (&str, &str)) {
    nested(out, tag, |out| {
        text(out, 1, first);
        text(out, 2, second);
    });
}

/// Appends a timestamp.
pub(super) fn time(out: &mut Vec<u8>, tag: u8, at: Timestamp) {
    nested(out, tag, |out| {
        number(out, 1, at.seconds);
        number(out, 2, at.nanos);
    });
}

/// Appends a message whose fields `write` appends.
pub(super) fn nested(out: &mut Vec<u8>, tag: u8, write: impl FnOnce(&mut Vec<u8>)) {
    nested_before(out, tag, 0, write);
}

/// Like [`nested`], but the caller appends the last `rest` bytes, which are thus never moved.
pub(super) fn nested_before(
    out: &mut Vec<u8>,
    tag: u8,
    rest: usize,
    write: impl FnOnce(&mut Vec<u8>),
) {
    key(out, tag, SIZED);
    let start = out.len();
    write(out);
    let end = out.len();
    // The length is known only now, but belongs before the fields.
    varint(out, (end - start + rest) as u64);
    let width = out.len() - end;
    out[start..].rotate_right(width);
}

fn key(out: &mut Vec<u8>, tag: u8, kind: u8) {
    varint(out, u64::from(tag) << 3 | u64::from(kind));
}

fn varint(out: &mut Vec<u8>, mut value: u64) {
    while value >= 0x80 {
        out.push(value as u8 | 0x80);
        value >>= 7;
    }
    out.push(value as u8);
}
