//! Validation of topic and group settings.

use std::collections::HashSet;

use waybill_protocol::group_settings;
use waybill_protocol::internal::job_queue::{HELD_MAX, held_tenants};
use waybill_protocol::remoting::{SubscriptionGroupConfig, TopicConfig, parse_weight};
use waybill_protocol::topic::{DEFAULT_PRIORITY, default_priority};

use super::attributes;
use crate::error::BrokerError;

/// Maximum number of read or write queues per topic.
pub const QUEUES_MAX: i32 = 1024;

/// Longest delay between two attempts, in milliseconds: seven days.
const DELAY_MS_MAX: i64 = crate::limits::RETRY_DELAY_MS_MAX;
/// Maximum length of a list of retry delays. The last delay applies to all further attempts.
const DELAYS_MAX: usize = 64;

pub(in crate::core) fn topic(config: &TopicConfig) -> Result<(), BrokerError> {
    within("readQueueNums", config.read_queue_nums, 1, QUEUES_MAX)?;
    within("writeQueueNums", config.write_queue_nums, 0, QUEUES_MAX)?;
    if config.perm & !0b1111 != 0 {
        return Err(BrokerError::InvalidParameter(format!(
            "perm is {}, expected a sum of 8, 4 (read), 2 (write) and 1",
            config.perm
        )));
    }
    if let Some(level) = default_priority(&config.attributes) {
        within(DEFAULT_PRIORITY, i64::from(level), 0, i64::from(config.read_queue_nums) - 1)?;
    }
    attributes::check(&config.attributes)
}

pub(in crate::core) fn group(config: &SubscriptionGroupConfig) -> Result<(), BrokerError> {
    within("retryMaxTimes", config.retry_max_times, 0, i32::MAX)?;
    within("consumeTimeoutMinute", config.consume_timeout_minute, 1, 10_080)?;
    within("retryQueueNums", config.retry_queue_nums, 0, QUEUES_MAX)?;
    group_settings::check(&config.attributes)
        .map_err(|error| BrokerError::InvalidParameter(error.to_string()))?;
    fairness(config)?;
    one_weight_each(config)?;
    // Simultaneous holds at several brokers may pass the limit together.
    within(
        "the number of held tenants",
        held_tenants(&config.attributes).count(),
        0,
        2 * HELD_MAX,
    )?;
    let policy = &config.group_retry_policy;
    if let Some(list) = &policy.customized_retry_policy {
        within("customizedRetryPolicy.next length", list.next.len(), 1, DELAYS_MAX)?;
        list.next
            .iter()
            .try_for_each(|delay| within("customizedRetryPolicy.next", *delay, 0, DELAY_MS_MAX))?;
    }
    if let Some(formula) = &policy.exponential_retry_policy {
        within("exponentialRetryPolicy.initial", formula.initial, 0, DELAY_MS_MAX)?;
        within("exponentialRetryPolicy.max", formula.max, formula.initial, DELAY_MS_MAX)?;
        within("exponentialRetryPolicy.multiplier", formula.multiplier, 1, 1_000)?;
    }
    Ok(())
}

/// Checks that the settings of fair shares can take effect together.
fn fairness(config: &SubscriptionGroupConfig) -> Result<(), BrokerError> {
    let (key, has) =
        (group_settings::FAIRNESS_KEY.key, |key: &str| config.attributes.contains_key(key));
    let mut dependants = [
        group_settings::FAIRNESS_WEIGHTS.key,
        group_settings::MAX_KEY_LEASES.key,
        group_settings::MAX_KEY_RATE.key,
    ]
    .into_iter();
    let problem = match dependants.find(|dependant| has(dependant)) {
        _ if !has(key) && held_tenants(&config.attributes).next().is_some() => {
            format!("no tenant can be held without {key}; release the tenants first")
        }
        _ if has(key) && config.consume_message_orderly => format!(
            "{key} is set in an ordered group, whose message groups take turns already; remove it"
        ),
        _ if has(key) && has(group_settings::LITE_PARENT.key) => {
            format!("{key} is set in a lite group, whose lite topics take turns already; remove it")
        }
        Some(dependant) if !has(key) => {
            format!("{dependant} has no effect without {key}; set both")
        }
        _ => return Ok(()),
    };
    Err(BrokerError::InvalidParameter(problem))
}

fn one_weight_each(config: &SubscriptionGroupConfig) -> Result<(), BrokerError> {
    let weights = group_settings::FAIRNESS_WEIGHTS;
    let mut seen = HashSet::new();
    let mut values = weights.list(&config.attributes).into_iter().filter_map(parse_weight);
    values.find(|(value, _)| !seen.insert(*value)).map_or(Ok(()), |(value, _)| {
        let problem = format!("{} has two weights for {value:?}; keep one", weights.key);
        Err(BrokerError::InvalidParameter(problem))
    })
}

/// Checks that one more can be created when `have` already exist.
pub(in crate::core) fn count(what: &str, have: usize, max: usize) -> Result<(), BrokerError> {
    if have < max {
        return Ok(());
    }
    Err(BrokerError::InvalidParameter(format!(
        "there are {have} {what}, limit {max}; delete some before creating more"
    )))
}

fn within<T: PartialOrd + std::fmt::Display>(
    key: &str,
    value: T,
    low: T,
    high: T,
) -> Result<(), BrokerError> {
    if (&low..=&high).contains(&&value) {
        return Ok(());
    }
    Err(BrokerError::InvalidParameter(format!("{key} is {value}, expected {low} to {high}")))
}
