//! Derives this process's system randomness from the seed.
//!
//! Standard hash maps and `tokio::select!` are seeded by the operating system. The standard library
//! calls `getrandom` through a weak symbol, which this module overrides.
#![allow(
    unsafe_code,
    reason = "a symbol of the C library is defined here, and it is given a pointer"
)]

use std::sync::atomic::{AtomicU64, Ordering};

static STATE: AtomicU64 = AtomicU64::new(0);

/// Resets the generator. Threads cache randomness, so each run needs a new thread and a process of
/// its own.
pub fn seed(seed: u64) {
    STATE.store(seed, Ordering::SeqCst);
}

fn draw() -> u64 {
    crate::rng::mix(STATE.fetch_add(crate::rng::STEP, Ordering::SeqCst))
}

/// Replaces the C library's `getrandom`, filling `buffer` from the seed.
///
/// # Safety
/// `buffer` must be valid for writes of `length` bytes.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn getrandom(
    buffer: *mut libc::c_void,
    length: libc::size_t,
    _flags: libc::c_uint,
) -> libc::ssize_t {
    // SAFETY: the caller guarantees that `buffer` is valid for `length` bytes.
    let bytes = unsafe { std::slice::from_raw_parts_mut(buffer.cast::<u8>(), length) };
    for chunk in bytes.chunks_mut(8) {
        chunk.copy_from_slice(&draw().to_le_bytes()[..chunk.len()]);
    }
    length.cast_signed()
}

/// Replaces the C library's `getpid`. A sidecar's id contains the process id, and a request that is
/// one digit longer changes the rest of a run.
#[unsafe(no_mangle)]
pub extern "C" fn getpid() -> libc::pid_t {
    1_000
}
