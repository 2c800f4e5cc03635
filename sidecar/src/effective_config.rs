//! Computes each consumer group's effective settings for `/config`.

use std::collections::BTreeMap;

use serde::Serialize;
use serde_json::{Value as Json, json};
use waybill_protocol::remoting::{GroupOverrides, SubscriptionGroupConfig, overrides};

use crate::backend::MessageService;
use crate::config::Config;
use crate::limits;
use crate::receipts::{LeaseSettings, Mode, RenewalRule, group_lease_ms, initial_lease};

/// The effective settings of one group.
#[derive(Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
struct EffectiveGroupConfig {
    /// Whether the leases of gRPC clients that ask for it are renewed.
    renew: bool,
    /// The initial invisible duration for those clients.
    invisible_time_millis: i64,
    /// The processing time limit for a message whose lease is renewed.
    renew_max_time_millis: i64,
    /// The maximum number of leases per broker request.
    batch_max_num: i64,
    /// The group attributes that override the sidecar's settings.
    overrides: Vec<&'static str>,
}

impl EffectiveGroupConfig {
    fn new(config: &Config, group: &SubscriptionGroupConfig) -> Self {
        let own = GroupOverrides::understood(&group.attributes);
        let settings = LeaseSettings::of(config, &own, group.consume_timeout_minute.into());
        let (renew, invisible_time_millis) = match initial_lease(RenewalRule::Configured, &settings)
        {
            (mode, ms) if config.enable_proxy_auto_renew => (mode == Mode::Renew, ms),
            _ => (false, group_lease_ms(config, settings.consume_timeout_minutes)),
        };
        let max_batch = config.batch_change_invisible_time_max_num;
        let attributes_set = [
            (overrides::RENEW, own.renew.is_some()),
            (overrides::INVISIBLE_TIME, own.invisible_ms.is_some()),
            (overrides::RENEW_MAX_TIME, own.renew_max_ms.is_some()),
            (overrides::BATCH_MAX, own.batch_max.is_some()),
        ];
        Self {
            renew,
            invisible_time_millis,
            renew_max_time_millis: own.renew_max_ms.unwrap_or(config.renew_max_time_ms),
            batch_max_num: own
                .batch_max
                .and_then(|own| i64::try_from(own).ok())
                .map_or(max_batch, |own| own.min(max_batch)),
            overrides: attributes_set
                .into_iter()
                .filter_map(|(name, is_set)| is_set.then_some(name))
                .collect(),
        }
    }
}

/// Adds the cached groups to `shown`, preferring those with overrides if there are too many.
pub(crate) fn with_groups(mut shown: Json, config: &Config, messages: &MessageService) -> Json {
    let mut groups: Vec<(String, EffectiveGroupConfig)> = messages
        .known_groups()
        .into_iter()
        .map(|(name, group)| (name, EffectiveGroupConfig::new(config, &group)))
        .collect();
    groups.sort_by_key(|(_, group)| group.overrides.is_empty());
    let left_out = groups.len().saturating_sub(limits::GROUPS_SHOWN);
    groups.truncate(limits::GROUPS_SHOWN);
    if let Some(shown) = shown.as_object_mut() {
        let groups: BTreeMap<String, EffectiveGroupConfig> = groups.into_iter().collect();
        shown.insert("groups".to_owned(), json!(groups));
        shown.insert("groupsLeftOut".to_owned(), json!(left_out));
    }
    shown
}

#[cfg(test)]
mod tests {
    use super::*;

    fn group(attributes: &[(&str, &str)]) -> SubscriptionGroupConfig {
        let attributes = attributes
            .iter()
            .map(|(key, value)| ((*key).to_owned(), (*value).to_owned()))
            .collect();
        SubscriptionGroupConfig {
            consume_timeout_minute: 7,
            attributes,
            ..SubscriptionGroupConfig::default()
        }
    }

    fn of(
        renew: bool,
        invisible_time_millis: i64,
        batch_max_num: i64,
        attributes_set: &[&'static str],
    ) -> EffectiveGroupConfig {
        let renew_max_time_millis =
            if attributes_set.contains(&overrides::RENEW_MAX_TIME) { 60_000 } else { 10_800_000 };
        EffectiveGroupConfig {
            renew,
            invisible_time_millis,
            renew_max_time_millis,
            batch_max_num,
            overrides: attributes_set.to_vec(),
        }
    }

    #[test]
    fn a_groups_setting_overrides_the_sidecars() {
        let on = Config::default();
        let off = Config { enable_grpc_channel_receipt_handle_renew: false, ..Config::default() };
        assert_eq!(EffectiveGroupConfig::new(&on, &group(&[])), of(true, 60_000, 1_024, &[]));
        assert_eq!(EffectiveGroupConfig::new(&off, &group(&[])), of(false, 420_000, 1_024, &[]));
        let never = [(overrides::RENEW, "false"), (overrides::INVISIBLE_TIME, "5000")];
        let attributes_set = [overrides::RENEW, overrides::INVISIBLE_TIME];
        assert_eq!(
            EffectiveGroupConfig::new(&on, &group(&never)),
            of(false, 420_000, 1_024, &attributes_set),
            "one long lease"
        );
        let long = [(overrides::RENEW_MAX_TIME, "60000")];
        assert_eq!(
            EffectiveGroupConfig::new(&on, &group(&long)),
            of(true, 60_000, 1_024, &[overrides::RENEW_MAX_TIME])
        );
        let always = [(overrides::RENEW, "true"), (overrides::INVISIBLE_TIME, "5000")];
        assert_eq!(
            EffectiveGroupConfig::new(&off, &group(&always)),
            of(true, 5_000, 1_024, &attributes_set)
        );
    }

    #[test]
    fn the_sidecars_limits_hold_for_every_group() {
        let config = Config { max_invisible_time_ms: 3_000, ..Config::default() };
        let large = [
            (overrides::RENEW, "true"),
            (overrides::INVISIBLE_TIME, "5000"),
            (overrides::BATCH_MAX, "2000"),
        ];
        let attributes_set = [overrides::RENEW, overrides::INVISIBLE_TIME, overrides::BATCH_MAX];
        assert_eq!(
            EffectiveGroupConfig::new(&config, &group(&large)),
            of(true, 3_000, 1_024, &attributes_set)
        );
        let config = Config { enable_proxy_auto_renew: false, ..Config::default() };
        assert_eq!(
            EffectiveGroupConfig::new(&config, &group(&large)),
            of(false, 420_000, 1_024, &attributes_set),
            "nothing is kept here"
        );
        let small = [(overrides::BATCH_MAX, "10")];
        assert_eq!(
            EffectiveGroupConfig::new(&Config::default(), &group(&small)),
            of(true, 60_000, 10, &[overrides::BATCH_MAX])
        );
    }
}
