//! The receipt manager's settings, and the choice of the initial lease at a pop.

pub use waybill_ops::config::sidecar::{
    DEFAULT_MAX_HANDLES, DEFAULT_MAX_HANDLES_PER_CLIENT, MAX_HANDLES,
};

use waybill_protocol::remoting::GroupOverrides;

use super::types::{Mode, RenewalRule};
use crate::config::Config;

/// Settings; all may change at run time. Durations in milliseconds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Policy {
    /// `renewAheadTimeMillis`: renew this long before the deadline, but not before half the lease
    /// has passed.
    pub renew_ahead_ms: i64,
    /// `renewMaxTimeMillis`: after this much processing time, end the lease with the group's
    /// backoff.
    pub renew_max_time_ms: i64,
    /// `maxRenewRetryTimes`: stop renewing after this many consecutive failed retries.
    pub max_renew_retry_times: u32,
    /// `invisibleTimeMillisWhenClear`: the delay before a released message becomes visible.
    pub clear_invisible_ms: i64,
    /// The time for which a lost client is remembered. It must outlast any of its long polls.
    pub remember_gone_ms: i64,
    /// The extension of each successive renewal. The last value repeats; an empty list means one
    /// minute.
    pub renew_steps_ms: Vec<i64>,
    /// `receiptHandleMaxNumPerClient`: the maximum number of handles per client.
    pub max_handles_per_client: u32,
    /// `receiptHandleMaxNum`: the maximum total number of handles, capped at [`MAX_HANDLES`].
    pub max_handles: u32,
    /// `batchChangeInvisibleTimeMaxNum`: the maximum number of entries per request; at least 1.
    pub max_batch: usize,
    /// The maximum number of concurrent requests per broker; at least 1.
    pub max_requests_per_broker: usize,
    /// A safety timeout per request. It must exceed the backend's timeouts, which yield per-entry
    /// results.
    pub request_timeout_ms: i64,
}

/// The default of [`Policy::max_requests_per_broker`].
pub const MAX_REQUESTS_PER_BROKER: usize = 8;

const SECOND: i64 = 1_000;
const MINUTE: i64 = 60 * SECOND;

impl Default for Policy {
    fn default() -> Self {
        Self {
            renew_ahead_ms: 10 * SECOND,
            renew_max_time_ms: 180 * MINUTE,
            max_renew_retry_times: 3,
            clear_invisible_ms: SECOND,
            remember_gone_ms: MINUTE,
            renew_steps_ms: [1, 3, 5, 10, 30, 60].map(|minutes| minutes * MINUTE).to_vec(),
            max_handles_per_client: DEFAULT_MAX_HANDLES_PER_CLIENT,
            max_handles: DEFAULT_MAX_HANDLES,
            max_batch: 1_024,
            max_requests_per_broker: MAX_REQUESTS_PER_BROKER,
            request_timeout_ms: 6 * SECOND,
        }
    }
}

/// The settings that determine the initial lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaseSettings {
    /// `enableGrpcChannelReceiptHandleRenew`.
    pub grpc_renew: bool,
    /// The group's override of `grpc_renew`.
    pub group_renew: Option<bool>,
    /// `defaultInvisibleTimeMills`, or the group's own value.
    pub default_invisible_ms: i64,
    /// The group's `consumeTimeoutMinute`.
    pub consume_timeout_minutes: i64,
    /// `maxInvisibleTimeMills`: the longest lease that may be asked for.
    pub max_invisible_ms: i64,
}

impl LeaseSettings {
    /// Combines the sidecar's configuration with the group's overrides and consume timeout.
    #[must_use]
    pub fn of(config: &Config, group: &GroupOverrides, consume_timeout_minutes: i64) -> Self {
        Self {
            grpc_renew: config.enable_grpc_channel_receipt_handle_renew,
            group_renew: group.renew,
            default_invisible_ms: group.invisible_ms.unwrap_or(config.default_invisible_time_ms),
            consume_timeout_minutes,
            max_invisible_ms: config.max_invisible_time_ms,
        }
    }
}

/// Returns the invisible duration of an untracked lease whose client leaves the choice to the
/// group.
#[must_use]
pub fn group_lease_ms(config: &Config, consume_timeout_minutes: i64) -> i64 {
    let longest = config.max_invisible_time_ms.max(1);
    let shortest = config.min_invisible_time_ms_for_recv.clamp(1, longest);
    consume_timeout_minutes.saturating_mul(MINUTE).clamp(shortest, longest)
}

/// Returns the renewal mode and initial invisible duration for a client that wants auto-renewal.
///
/// Remoting clients are always renewed. Otherwise the group's setting overrides the sidecar's.
#[must_use]
pub fn initial_lease(rule: RenewalRule, settings: &LeaseSettings) -> (Mode, i64) {
    let renew = rule == RenewalRule::Always || settings.group_renew.unwrap_or(settings.grpc_renew);
    let longest = settings.max_invisible_ms.max(1);
    if renew {
        (Mode::Renew, settings.default_invisible_ms.clamp(1, longest))
    } else {
        (Mode::Keep, settings.consume_timeout_minutes.saturating_mul(MINUTE).clamp(1, longest))
    }
}
