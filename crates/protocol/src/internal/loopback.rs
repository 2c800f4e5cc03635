//! The two names of an unnamed HTTP worker on its sidecar's loopback. Pure.
//!
//! Its id is `HOST@http`, perhaps followed by an access key. Sidecars up to 0.3.0 call it
//! `127.0.0.1@http`, and scripts have that name, so it still selects the worker's leases.

use std::net::IpAddr;

/// Ext field of the pops of such a worker.
pub const ON_LOOPBACK: &str = "onLoopback";

/// Splits the id of a worker that polls over HTTP into its name and the rest.
#[must_use]
pub fn split_http(client: &str) -> Option<(&str, &str)> {
    client.split_once('@').filter(|(_, suffix)| *suffix == "http" || suffix.starts_with("http@"))
}

/// Returns what follows the address in `127.0.0.1@http` or `127.0.0.1@http@ACCESS_KEY`.
#[must_use]
pub fn loopback_suffix(client: &str) -> Option<&str> {
    let (address, suffix) = split_http(client)?;
    let is_loopback = address.parse::<IpAddr>().is_ok_and(|address| address.is_loopback());
    if is_loopback { Some(suffix) } else { None }
}
