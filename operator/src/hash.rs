//! Short hashes of applied content, stable across versions and machines.

/// Returns the 64-bit FNV-1a hash as 16 hex digits. Detects changes; not cryptographic.
#[must_use]
pub fn of(text: &str) -> String {
    let hash = text.bytes().fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x0000_0100_0000_01b3)
    });
    format!("{hash:016x}")
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_hash_matches_known_values() {
        assert_eq!(super::of(""), "cbf29ce484222325");
        assert_eq!(super::of("foobar"), "85944171f73967e8");
    }
}
