//! Decompresses bodies from remoting producers.
//!
//! gRPC clients support only gzip, and some fail on other formats under that label, so those are
//! delivered uncompressed.

use std::io::{self, Read};

use bytes::Bytes;
use flate2::read::{MultiGzDecoder, ZlibDecoder};
use lz4_flex::frame::FrameDecoder;
use ruzstd::decoding::StreamingDecoder;

/// The Zstandard window size that is always accepted. Common levels use it even for short bodies.
const WINDOW_MIN: u64 = 8 << 20;

/// The reason a body cannot be decompressed.
#[derive(Debug, thiserror::Error)]
pub enum DecompressError {
    /// The format is not recognized.
    #[error("unknown compression format")]
    Format,
    /// The result exceeds this many bytes.
    #[error("decompressed body exceeds {0} bytes (maxMessageSize)")]
    TooLarge(usize),
    /// The decoder failed.
    #[error("corrupt body: {0}")]
    Damaged(String),
}

/// Decompresses a body of up to `max_bytes`. Returns `None` for gzip, which clients can read.
///
/// The leading bytes identify the format, because message flags have no value for gzip and old
/// producers set none.
///
/// # Errors
/// The body is corrupt, too large or in an unknown format.
pub fn decompressed(body: &[u8], max_bytes: usize) -> Result<Option<Bytes>, DecompressError> {
    match body {
        [0x1f, 0x8b, ..] => Ok(None),
        [0x04, 0x22, 0x4d, 0x18, ..] => bounded(FrameDecoder::new(body), max_bytes).map(Some),
        [0x28, 0xb5, 0x2f, 0xfd, ..] => {
            let window = WINDOW_MIN.max(max_bytes as u64);
            let decoder = StreamingDecoder::new_with_max_window_size(body, window);
            bounded(
                decoder.map_err(|error| DecompressError::Damaged(error.to_string()))?,
                max_bytes,
            )
            .map(Some)
        }
        // A zlib header: method 8, and the first two bytes form a multiple of 31.
        [first, second, ..]
            if first & 0x0f == 8 && (u16::from(*first) << 8 | u16::from(*second)) % 31 == 0 =>
        {
            bounded(ZlibDecoder::new(body), max_bytes).map(Some)
        }
        _ => Err(DecompressError::Format),
    }
}

/// Like [`decompressed`], for callers that cannot read gzip either.
pub(crate) fn restored(body: &[u8], max_bytes: usize) -> Result<Bytes, DecompressError> {
    match decompressed(body, max_bytes)? {
        Some(plain) => Ok(plain),
        None => bounded(MultiGzDecoder::new(body), max_bytes),
    }
}

/// Reads at most `max_bytes` plus one, which defuses decompression bombs.
fn bounded(from: impl Read, max_bytes: usize) -> Result<Bytes, DecompressError> {
    let mut body = Vec::new();
    let damaged = |error: io::Error| DecompressError::Damaged(error.to_string());
    from.take((max_bytes as u64).saturating_add(1)).read_to_end(&mut body).map_err(damaged)?;
    if body.len() > max_bytes { Err(DecompressError::TooLarge(max_bytes)) } else { Ok(body.into()) }
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use proptest::prelude::*;

    use super::*;

    fn zlib(body: &[u8], level: u32) -> Vec<u8> {
        let mut encoder =
            flate2::write::ZlibEncoder::new(Vec::new(), flate2::Compression::new(level));
        encoder.write_all(body).expect("writing to memory cannot fail");
        encoder.finish().expect("memory takes everything")
    }

    fn lz4(body: &[u8]) -> Vec<u8> {
        let mut encoder = lz4_flex::frame::FrameEncoder::new(Vec::new());
        encoder.write_all(body).expect("memory takes everything");
        encoder.finish().expect("memory takes everything")
    }

    fn zstd(body: &[u8]) -> Vec<u8> {
        ruzstd::encoding::compress_to_vec(body, ruzstd::encoding::CompressionLevel::Fastest)
    }

    proptest! {
        #[test]
        fn compressed_bodies_round_trip(body: Vec<u8>, level in 0_u32..10) {
            for compressed in [zlib(&body, level), lz4(&body), zstd(&body)] {
                let came = decompressed(&compressed, body.len()).expect("the body is intact");
                prop_assert_eq!(came.as_deref(), Some(&body[..]));
                if !body.is_empty() {
                    let refused = decompressed(&compressed, body.len() - 1);
                    prop_assert!(matches!(refused, Err(DecompressError::TooLarge(_))), "{:?}", refused);
                }
            }
        }

        #[test]
        fn arbitrary_bytes_cause_no_panic(mut body: Vec<u8>, magic in 0_usize..5) {
            let magics: [&[u8]; 5] = [&[], &[0x78, 0x5e], &[0x04, 0x22, 0x4d, 0x18], &[0x28, 0xb5, 0x2f, 0xfd], &[0x1f, 0x8b]];
            body.splice(0..0, magics[magic].iter().copied());
            let _ = decompressed(&body, 100_000);
        }
    }

    /// Decodes `hello` as written by zlib at level 5, `zstd -19` and `lz4`.
    #[test]
    fn bodies_from_other_implementations_are_read() {
        for digits in [
            "785ecb48cdc9c90700062c0215",
            "28b52ffd046829000068656c6c6fa36d9f88",
            "04224d186440a70500008068656c6c6f00000000f97700fb",
        ] {
            let body = hex::decode(digits).expect("digits");
            assert_eq!(
                decompressed(&body, 5).expect("it is whole").as_deref(),
                Some(&b"hello"[..])
            );
        }
        let gzip =
            hex::decode("1f8b0800000000000003cb48cdc9c9070086a6103605000000").expect("digits");
        assert!(matches!(decompressed(&gzip, 0), Ok(None)), "clients read it themselves");
    }

    #[test]
    fn the_decompressed_size_is_bounded() {
        let zeros = vec![0; 64 << 20];
        for bomb in [zlib(&zeros, 9), lz4(&zeros), zstd(&zeros)] {
            assert!(bomb.len() < zeros.len() / 100);
            assert!(matches!(decompressed(&bomb, 4 << 20), Err(DecompressError::TooLarge(_))));
        }
        // A window of 2 GiB.
        let claims = [0x28, 0xb5, 0x2f, 0xfd, 0x00, 0xa8, 0x01, 0x00, 0x00];
        assert!(matches!(decompressed(&claims, 4 << 20), Err(DecompressError::Damaged(_))));
    }

    #[test]
    fn damaged_bodies_are_rejected() {
        for whole in [zlib(&[7; 5_000], 5), lz4(&[7; 5_000]), zstd(&[7; 5_000])] {
            let half = &whole[..whole.len() / 2];
            assert!(
                matches!(decompressed(half, 10_000), Err(DecompressError::Damaged(_))),
                "{half:x?}"
            );
        }
        for other in [&b""[..], b"x", b"hello", &[0x78, 0x5f]] {
            assert!(matches!(decompressed(other, 10_000), Err(DecompressError::Format)));
        }
    }
}
