//! Derives the terms of a receive from its consumer, its group and the configuration. Pure.

use waybill_protocol::internal::sessions::is_session;
use waybill_protocol::remoting::turns::GroupLimits;
use waybill_protocol::remoting::{GroupOverrides, Slots, SubscriptionGroupConfig};

use super::delivery::LeaseTerms;
use crate::clients::Profile;
use crate::config::Config;
use crate::messaging::{Problem, rules};
use crate::receipts::{self, LeaseSettings, Mode, RenewalRule};
use crate::slots::stated;

/// The party that chooses the invisible duration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaseSource {
    /// The client, in milliseconds. It extends the lease itself.
    Client(i64),
    /// This sidecar, which tracks and renews the lease while the client lives.
    Sidecar {
        /// The duration if `enableProxyAutoRenew` is off; by default the group's consume timeout.
        fallback_ms: Option<i64>,
    },
}

impl LeaseSource {
    /// Returns the duration that the client has chosen, if that applies.
    pub(super) fn client_ms(self, config: &Config) -> Option<i64> {
        match self {
            Self::Client(ms) => Some(ms),
            Self::Sidecar { fallback_ms } => {
                fallback_ms.filter(|_| !config.enable_proxy_auto_renew)
            }
        }
    }

    /// Checks that duration.
    pub(crate) fn validate(self, config: &Config) -> Result<(), Problem> {
        if let Some(ms) = self.client_ms(config) {
            rules::receive_invisible_ms(ms, config)?;
        }
        Ok(())
    }

    fn terms(
        self,
        rule: RenewalRule,
        group: &SubscriptionGroupConfig,
        config: &Config,
    ) -> LeaseTerms {
        let timeout_minutes = group.consume_timeout_minute.into();
        if let Some(invisible_ms) = self.client_ms(config) {
            return LeaseTerms { rule, mode: None, invisible_ms };
        }
        if !config.enable_proxy_auto_renew && rule == RenewalRule::Configured {
            let invisible_ms = receipts::group_lease_ms(config, timeout_minutes);
            return LeaseTerms { rule, mode: None, invisible_ms };
        }
        let overrides = GroupOverrides::understood(&group.attributes);
        let settings = LeaseSettings::of(config, &overrides, timeout_minutes);
        let (mode, invisible_ms) = receipts::initial_lease(rule, &settings);
        LeaseTerms { rule, mode: Some(mode), invisible_ms }
    }
}

/// The settings that shape the pops of a receive. A change ends a receive that waits.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct ReceiveTerms {
    pub(super) lease: LeaseTerms,
    pub(super) slots: Slots,
    pub(super) limits: GroupLimits,
}

impl ReceiveTerms {
    /// `slots` is the group's setting.
    pub(super) fn new(
        source: LeaseSource,
        (client, profile): (&str, &Profile),
        group: &SubscriptionGroupConfig,
        slots: Slots,
        config: &Config,
    ) -> Self {
        // Only gRPC clients have settings, which spares their receives the parsing.
        let is_session = profile.settings.is_none() && is_session(client);
        let rule = if is_session { RenewalRule::Always } else { RenewalRule::Configured };
        let mut lease = source.terms(rule, group, config);
        let buffers = profile.buffers && matches!(source, LeaseSource::Sidecar { .. });
        let configured = if profile.buffers { stated::configured(config) } else { None };
        // A session keeps to its own number, and no single sidecar sees all its acks.
        let concurrency = profile.concurrency.filter(|_| !is_session);
        let slots = match stated::slots(slots, concurrency.or(configured)) {
            // Such a consumer asks only for what it can begin.
            Slots::Auto if !buffers => Slots::Unlimited,
            slots => slots,
        };
        // With `enableProxyAutoRenew` off, `auto` still fills a buffer, where no lease may expire.
        if slots == Slots::Auto && lease.mode.is_none() {
            lease.mode = Some(Mode::Passive);
        }
        Self { lease, slots, limits: GroupLimits::of(&group.attributes) }
    }

    /// Returns whether a waiting receive must begin anew under `newer` terms.
    ///
    /// Brokers apply the values of limits themselves, and an abandoned pop would use up a rate.
    pub(super) fn is_outdated_by(self, newer: Self) -> bool {
        let used = |Self { lease, slots, limits }| {
            (lease, slots, limits.has_limit(), limits.is_fair, limits.priority_factor)
        };
        used(self) != used(newer)
    }
}

/// Returns whether a sidecar renews the leases of a group's push consumers.
pub(crate) fn renews(group: &SubscriptionGroupConfig, config: &Config) -> bool {
    LeaseSource::Sidecar { fallback_ms: None }.terms(RenewalRule::Configured, group, config).mode
        == Some(Mode::Renew)
}

/// Returns the number of attempts before dead-lettering: the first plus the group's retries.
///
/// Apache's broker allows -1, meaning unlimited, for ordered groups. Waybill's rejects it.
#[must_use]
pub(crate) fn max_attempts(group: &SubscriptionGroupConfig) -> i32 {
    if group.consume_message_orderly && group.retry_max_times < 0 {
        return i32::MAX;
    }
    group.retry_max_times.saturating_add(1).max(1)
}
