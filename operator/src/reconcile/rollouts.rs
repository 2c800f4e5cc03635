//! Upgrades one Broker at a time.
//!
//! A new operator version changes the pods of all Brokers at once, and replacing pods interrupts
//! each of them briefly.

use std::sync::Arc;

use parking_lot::Mutex;
use serde_json::Value;

use super::compare::covers;
use super::{Context, status};
use crate::api::{Broker, ConditionStatus, HasConditions};
use crate::manifests::Object;
use crate::names::key;

/// Milliseconds without a reconciliation after which the active Broker is assumed to be deleted.
const FORGOTTEN_MS: i64 = 180_000;

/// The Broker whose pods are being replaced without a spec change.
///
/// Other Brokers wait until those pods are ready, and stay untouched if they never are.
#[derive(Debug, Clone, Default)]
pub struct Rollouts(Arc<Mutex<Option<(String, i64)>>>);

impl Rollouts {
    /// Starts the rollout of `broker`, or returns the Broker that is already rolling out.
    fn try_start(&self, broker: &str, now_ms: i64) -> Result<(), String> {
        let mut active = self.0.lock();
        match &*active {
            Some((other, seen_ms)) if other != broker && now_ms - seen_ms < FORGOTTEN_MS => {
                Err(other.clone())
            }
            _free_or_its_own => {
                *active = Some((broker.to_owned(), now_ms));
                Ok(())
            }
        }
    }

    /// Records that `broker` still exists, and whether its pods are ready and up to date.
    pub(super) fn record_progress(&self, broker: &str, done: bool, now_ms: i64) {
        let mut active = self.0.lock();
        if active.as_ref().is_some_and(|(holder, _)| holder == broker) {
            *active = (!done).then(|| (broker.to_owned(), now_ms));
        }
    }
}

/// Returns the Broker to wait for, if the pods of `broker` would be replaced without a spec change.
pub(super) fn waits_for(
    broker: &Broker,
    context: &Context,
    live: Option<&Value>,
    wanted: &Object,
) -> Option<String> {
    let template = |set: &Value| set["spec"]["template"].clone();
    let replaces = live.is_some_and(|live| !covers(&template(live), &template(&wanted.value)));
    let observed = broker.status.as_ref().map(|status| status.observed_generation)
        == broker.metadata.generation;
    let ready = status::ready(broker.conditions())
        .is_some_and(|ready| ready.status == ConditionStatus::True);
    if !(replaces && observed && ready) {
        return None;
    }
    context.rollouts.try_start(&key(broker), context.clock.now_ms()).err()
}
