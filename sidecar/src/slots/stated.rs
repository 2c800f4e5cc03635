//! The number of jobs that a consumer says it runs at once, which `auto` then need not infer.
//!
//! The API has no field for it, so `waybill work` names it as its platform. Other servers ignore
//! that.

const PREFIX: &str = "waybill-work/";

/// The delay in the uncounted release of a job that such a worker has interrupted. Only a
/// few of these are uncounted. A job that never began is released without a delay or a limit.
pub const INTERRUPTED_DELAY_MS: i64 = 1;

/// Returns the platform of a user agent that runs up to `concurrency` jobs at once.
#[must_use]
pub fn platform(concurrency: u16) -> String {
    format!("{PREFIX}{concurrency}")
}

/// Returns the number that a client's platform states; at least 1.
pub(crate) fn concurrency(platform: &str) -> Option<u16> {
    let number = platform.strip_prefix(PREFIX)?;
    number.parse().ok().filter(|number| *number > 0)
}
