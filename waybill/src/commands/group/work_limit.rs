//! The time that a push consumer may work on a message, and the setting that decides it.
//!
//! Brokers learn a sidecar's limit only with its consumers. Without any, its default is shown.

use serde::Serialize;
use waybill_ops::config::sidecar::Config;
use waybill_protocol::remoting::{GroupOverrides, SubscriptionGroupConfig};

use crate::monitor::Members;
use crate::{output, quantity};

const MINUTE_MS: i64 = 60_000;

/// The setting that decides a limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
enum LimitSource {
    /// The group has turned renewal off.
    ConsumeTimeout,
    RenewMaxTime,
    /// The sidecars of its members have reported it.
    Sidecar,
    SidecarDefault,
}

/// A group's job timeout.
#[derive(Debug, Clone, Copy, Serialize)]
pub(crate) struct WorkLimit {
    millis: i64,
    source: LimitSource,
}

impl WorkLimit {
    pub(crate) fn of(config: &SubscriptionGroupConfig) -> Self {
        let own = GroupOverrides::understood(&config.attributes);
        let (millis, source) = match (own.renew, own.renew_max_ms) {
            (Some(false), _) => {
                (i64::from(config.consume_timeout_minute) * MINUTE_MS, LimitSource::ConsumeTimeout)
            }
            (_, Some(millis)) => (millis, LimitSource::RenewMaxTime),
            (_, None) => (Config::default().renew_max_time_ms, LimitSource::SidecarDefault),
        };
        Self { millis, source }
    }

    /// Replaces the sidecars' default by the limit that those of the members report.
    pub(crate) fn with_members(self, members: &Members) -> Self {
        match (self.source, members.sidecar_work_limit_ms) {
            (LimitSource::SidecarDefault, Some(millis)) => {
                Self { millis, source: LimitSource::Sidecar }
            }
            _other => self,
        }
    }

    /// Formats the limit in minutes, for a table.
    pub(super) fn minutes(self) -> String {
        format!("{:.2}", self.millis as f64 / MINUTE_MS as f64).replace(".00", "")
    }

    /// Names the source, for a table.
    pub(super) fn source(self) -> &'static str {
        match self.source {
            LimitSource::ConsumeTimeout => "consume-timeout",
            LimitSource::RenewMaxTime => "renew-max-time",
            LimitSource::Sidecar => "sidecar",
            LimitSource::SidecarDefault => "sidecar-default",
        }
    }

    /// Words the limit for a summary. A consume timeout that is set but unused is named as such.
    pub(super) fn summary(self, timeout_minutes: i32) -> String {
        let (time, timeout) =
            (quantity::exact(self.millis), output::counted(timeout_minutes, "minute", "minutes"));
        let limit = match self.source {
            LimitSource::ConsumeTimeout => return format!("{timeout} to consume"),
            LimitSource::RenewMaxTime | LimitSource::Sidecar => format!("{time} to consume"),
            LimitSource::SidecarDefault => format!("by default {time} to consume"),
        };
        if is_default(timeout_minutes) {
            limit
        } else {
            format!("{limit} ({timeout} without renewal)")
        }
    }

    /// Words the limit alone.
    pub(crate) fn duration(self) -> String {
        quantity::exact(self.millis)
    }

    /// Words the limit, with a remark unless the group's job timeout has set it.
    pub(crate) fn labelled(self) -> String {
        let remark = match self.source {
            LimitSource::RenewMaxTime => "",
            LimitSource::ConsumeTimeout => " (the consume timeout, because renewal is off)",
            LimitSource::Sidecar | LimitSource::SidecarDefault => " (default)",
        };
        self.duration() + remark
    }

    /// Words the limit with its source.
    pub(crate) fn text(self) -> String {
        let source = match self.source {
            LimitSource::ConsumeTimeout => "the group's consume-timeout, because renewal is off",
            LimitSource::RenewMaxTime => "the group's renew-max-time",
            LimitSource::Sidecar => {
                "the renewMaxTimeMillis of its members' sidecars, if they renew"
            }
            LimitSource::SidecarDefault => {
                "unless the sidecars have another renewMaxTimeMillis or do not renew"
            }
        };
        format!("{}, {source}", self.duration())
    }
}

fn is_default(timeout_minutes: i32) -> bool {
    timeout_minutes == SubscriptionGroupConfig::default().consume_timeout_minute
}

/// Describes the lease settings that a group has and that take no effect.
///
/// `names_timeout` says that the user gave the consume timeout, which may equal its default.
pub(super) fn ineffective(config: &SubscriptionGroupConfig, names_timeout: bool) -> Vec<String> {
    let own = GroupOverrides::understood(&config.attributes);
    if own.renew == Some(false) {
        let unused = [
            ("--job-timeout or --renew-max-time", own.renew_max_ms),
            ("--invisible-duration", own.invisible_ms),
        ];
        let warning = |option| {
            format!("{option} has no effect on gRPC consumers while renewal is off; set --renew on")
        };
        return unused
            .into_iter()
            .filter_map(|(option, value)| value.map(|_| warning(option)))
            .collect();
    }
    let has_timeout = names_timeout || !is_default(config.consume_timeout_minute);
    let warning = "--consume-timeout has no effect while leases are renewed; use --job-timeout, \
                   or set --renew off";
    has_timeout.then(|| warning.to_owned()).into_iter().collect()
}
