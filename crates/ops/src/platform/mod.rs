//! Everything that differs between Linux and macOS. Both files have the same functions.
//!
//! Syncs need no function here. On macOS, `fsync` leaves data in the drive's cache, but the
//! standard library's `sync_data` and `sync_all` use `F_FULLFSYNC`, which does not. So all code
//! syncs through those two, and `clippy.toml` forbids the plain calls.

#[cfg(target_os = "linux")]
mod linux;
// It uses only calls that Linux has too, so that every test build compiles it.
#[cfg(any(test, target_os = "macos"))]
#[cfg_attr(target_os = "linux", allow(dead_code, unreachable_pub))]
mod macos;

#[cfg(target_os = "linux")]
pub use linux::*;
#[cfg(target_os = "macos")]
pub use macos::*;

#[cfg(not(any(target_os = "linux", target_os = "macos")))]
compile_error!("Waybill runs on Linux and macOS; elsewhere, use a container (docs/containers.md)");
