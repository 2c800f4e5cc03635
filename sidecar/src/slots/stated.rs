//! The number of jobs that a consumer says it runs at once, which `auto` then need not infer.
//!
//! The API has no field for it, so `waybill work` names it as its platform. Other servers ignore
//! that. For any other client, its sidecar's `consumerConcurrency` can state it.
//!
//! The silence that a consumer bears follows its version, since 0.3.0 reads no longer platform.

use waybill_protocol::remoting::Slots;

use crate::config::Config;

const PREFIX: &str = "waybill-work/";
const SILENCE_MARK: &str = "+silence-ms.";

/// The delay in the uncounted release of a job that such a worker has interrupted. Only a
/// few of these are uncounted. A job that never began is released without a delay or a limit.
pub const INTERRUPTED_DELAY_MS: i64 = 1;

/// The message of the status, on its telemetry stream, that asks such a worker to drain.
pub const POD_DELETED: &str = "waybill-pod-deleted";

/// The header in which such a worker states the address of its own socket. It thereby promises to
/// reset a connection that it gives up, so that a plain close proves its death.
pub const LOCAL_ADDRESS: &str = "x-waybill-local-address";

/// The header with the other end of that socket's connection, without which a close proves nothing.
pub const REMOTE_ADDRESS: &str = "x-waybill-remote-address";

/// Returns the platform of a user agent that runs up to `concurrency` jobs at once.
#[must_use]
pub fn platform(concurrency: u16) -> String {
    format!("{PREFIX}{concurrency}")
}

/// Returns the number that the sidecar states for all its consumers that buffer.
pub(crate) fn configured(config: &Config) -> Option<u16> {
    u16::try_from(config.consumer_concurrency).ok().filter(|number| *number > 0)
}

/// Returns the slots of a consumer: a stated number, with that of its `group` as the upper bound.
pub(crate) fn slots(group: Slots, stated: Option<u16>) -> Slots {
    match (group, stated) {
        (_, None) => group,
        (Slots::Exact(most), Some(stated)) => Slots::Exact(most.min(stated.into())),
        (Slots::Auto | Slots::Unlimited, Some(stated)) => Slots::Exact(stated.into()),
    }
}

/// Returns the number that a client's platform states; at least 1.
pub(crate) fn concurrency(platform: &str) -> Option<u16> {
    let number = platform.strip_prefix(PREFIX)?;
    number.parse().ok().filter(|number| *number > 0)
}

/// Returns the version of a user agent that is to count as departed after `silence_ms`.
#[must_use]
pub fn version(own: &str, silence_ms: u32) -> String {
    format!("{own}{SILENCE_MARK}{silence_ms}")
}

/// Returns the silence that a client's version states.
pub(crate) fn silence_ms(version: &str) -> Option<u32> {
    version.split_once(SILENCE_MARK)?.1.parse().ok()
}
