//! What a sidecar says of clients that went away, beside the body of VOUCH_FOR_CLIENTS. Ours; others ignore it.

/// The ext field of VOUCH_FOR_CLIENTS that is there if the clients in `gone` are only silent. Without it their connections were closed or broken.
pub const SILENT: &str = "silent";
