//! What a user with MANAGE may do to a job queue, and the ceilings that nobody's settings lift.
//!
//! A queue's group has more than its settings, such as the topics that it may read. Those parts
//! stay with super users, because they can reach beyond the queue.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{BY_CODE, Definition, FIELDS, Field, Settings, is_hold};
use crate::group_settings::Setting;
use crate::internal::unfinished::{MAX_BYTES, MAX_JOBS};
use crate::remoting::{GroupRetryPolicy, SubscriptionGroupConfig};

const BOUNDS: [&Setting; 2] = [&MAX_JOBS, &MAX_BYTES];

/// The highest bounds that take effect for a queue, by the names of their settings.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ceilings(pub BTreeMap<String, u64>);

impl Ceilings {
    /// Takes the two ceilings of a broker, where 0 stands for none.
    #[must_use]
    pub fn new(jobs: u64, bytes: u64) -> Self {
        let given = BOUNDS.into_iter().zip([jobs, bytes]).filter(|(_, ceiling)| *ceiling > 0);
        Self(given.map(|(bound, ceiling)| (bound.field.to_owned(), ceiling)).collect())
    }

    /// Returns whether there is no ceiling.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the ceilings that hold on all of these brokers: the highest of those that each has.
    ///
    /// A queue's bound is the same everywhere, so one broker without a ceiling would apply it whole.
    pub fn common<'a>(all: impl IntoIterator<Item = &'a Self>) -> Self {
        let mut all = all.into_iter();
        let mut common = all.next().cloned().unwrap_or_default();
        for other in all {
            common.0.retain(|name, highest| {
                let Some(ceiling) = other.0.get(name) else { return false };
                *highest = (*highest).max(*ceiling);
                true
            });
        }
        common
    }

    /// Returns a sentence for each bound of a group that a ceiling overrides.
    #[must_use]
    pub fn warnings(&self, group: &SubscriptionGroupConfig) -> Vec<String> {
        let mut warnings = Vec::new();
        for bound in BOUNDS {
            if let Some(ceiling) = self.0.get(bound.field)
                && own_bound(bound, group).is_some_and(|own| own > *ceiling)
            {
                warnings.push(format!(
                    "{} of the job queue {} takes effect only up to the administrator's ceiling \
                     of {ceiling}",
                    bound.option, group.group_name
                ));
            }
        }
        warnings
    }
}

/// Returns the bound that a group states, where 0 stands for the highest.
fn own_bound(bound: &Setting, group: &SubscriptionGroupConfig) -> Option<u64> {
    let own = bound.number(&group.attributes)?.unsigned_abs();
    Some(if own == 0 { u64::MAX } else { own })
}

/// Returns a group without its settings, its pause and its held tenants.
fn other_parts(group: &SubscriptionGroupConfig) -> SubscriptionGroupConfig {
    let mut rest = group.clone();
    rest.consume_enable = true;
    rest.retry_max_times = 0;
    rest.group_retry_policy = GroupRetryPolicy::default();
    for key in FIELDS.iter().filter_map(Field::attribute).chain([BY_CODE]) {
        rest.attributes.remove(key);
    }
    rest.attributes.retain(|key, value| !is_hold(key, value));
    rest
}

/// Checks a change of a job queue's group by a user with MANAGE.
///
/// # Errors
/// The text says what needs a super user.
pub fn check_managed_change(
    before: &SubscriptionGroupConfig,
    after: &SubscriptionGroupConfig,
    ceilings: &Ceilings,
) -> Result<(), String> {
    let name = &before.group_name;
    if other_parts(before) != other_parts(after) {
        return Err(format!(
            "MANAGE covers only the settings of `waybill queue update`; any other change of \
             {name} needs superUser"
        ));
    }
    for bound in BOUNDS {
        let Some(old) = own_bound(bound, before) else { continue };
        let new = own_bound(bound, after).unwrap_or(u64::MAX);
        if new > old && !ceilings.0.contains_key(bound.field) {
            return Err(format!(
                "a broker has no ceiling for {}, so raising it for {name} needs superUser",
                bound.option
            ));
        }
    }
    Ok(())
}

/// Checks a job queue that a user with MANAGE creates.
///
/// # Errors
/// It has more than the settings of a job queue.
pub fn check_managed_definition(wanted: &Definition) -> Result<(), String> {
    let name = &wanted.group.group_name;
    let is_ordered = wanted.group.consume_message_orderly;
    let model = Definition::with_order(name, is_ordered, &Settings::default())?;
    if model.topic == wanted.topic && other_parts(&model.group) == other_parts(&wanted.group) {
        return Ok(());
    }
    Err(format!("{name} has more than the settings of a job queue, so creating it needs superUser"))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::group_settings::TOPICS;

    fn queue(values: Value) -> Definition {
        let settings = Settings::parse(&serde_json::from_value(values).unwrap()).unwrap();
        Definition::new("q", &settings).unwrap()
    }

    #[test]
    fn a_manager_reaches_the_settings_and_nothing_else() {
        let before = queue(json!({}));
        let mut after = queue(json!({"retries": 1, "retryDelayMs": 7, "rateLimit": "3/m"}));
        after.group.consume_enable = false;
        super::super::set_held(&mut after.group.attributes, "acme", true).unwrap();
        let none = Ceilings::default();
        assert_eq!(check_managed_change(&before.group, &after.group, &none), Ok(()));
        assert_eq!(check_managed_definition(&after), Ok(()));
        assert_eq!(check_managed_definition(&queue(json!({"ordered": true}))), Ok(()));
        let mut wide = after.clone();
        wide.topic.write_queue_nums += 1;
        assert!(check_managed_definition(&wide).is_err());
        after.group.attributes.insert(TOPICS.key.to_owned(), "other".to_owned());
        assert!(check_managed_change(&before.group, &after.group, &none).is_err());
        assert!(check_managed_definition(&after).is_err());
    }

    #[test]
    fn a_manager_raises_a_bound_only_below_a_ceiling() {
        let before = queue(json!({"maxUnfinished": 10})).group;
        for (bound, is_raised) in [(json!(9), false), (json!(11), true), (json!(0), true)] {
            let after = queue(json!({"maxUnfinished": bound})).group;
            let check = |ceilings| check_managed_change(&before, &after, &ceilings).is_err();
            assert_eq!(check(Ceilings::new(0, 5)), is_raised, "{bound}");
            assert!(!check(Ceilings::new(10, 0)));
            assert_eq!(Ceilings::new(10, 0).warnings(&after).len(), usize::from(is_raised));
        }
    }
}
