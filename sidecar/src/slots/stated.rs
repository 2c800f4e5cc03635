//! The number of jobs that a consumer says it runs at once, which `auto` then need not infer.
//!
//! The API has no field for it, so `waybill work` names it as its platform. Other servers ignore
//! that. For any other client, its sidecar's `consumerConcurrency` can state it.

use waybill_protocol::remoting::Slots;

use crate::config::Config;

const PREFIX: &str = "waybill-work/";

/// The delay in the uncounted release of a job that such a worker has interrupted. Only a
/// few of these are uncounted. A job that never began is released without a delay or a limit.
pub const INTERRUPTED_DELAY_MS: i64 = 1;
/// The delay, in nanoseconds, in the release of a job whose handler has died with several jobs.
/// Sidecars up to 0.3.0 round it to [`INTERRUPTED_DELAY_MS`], and so count no attempt either.
pub const CRASHED_DELAY_NS: i32 = 1_000_001;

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
