//! One Broker at a time: an operator of another version wants other pods of all of them at once, and each has a pause when its pods are replaced.

use std::sync::Arc;

use parking_lot::Mutex;
use serde_json::Value;

use super::compare::covers;
use super::{Context, status};
use crate::api::{Broker, ConditionStatus, HasConditions};
use crate::manifests::Object;
use crate::names::key;

/// Who has not been seen for so long has no turn any more: its resource is gone, milliseconds.
const FORGOTTEN_MS: i64 = 180_000;

/// Whose pods are being replaced though nobody changed the resource. Others wait until they are ready; if they do not come, the others stay as they are.
#[derive(Debug, Clone, Default)]
pub struct Rollouts(Arc<Mutex<Option<(String, i64)>>>);

impl Rollouts {
    /// Takes the turn for `broker`, or returns who has it.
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

    /// Says that `broker` is still there, and whether its pods are ready and as they should be.
    pub(super) fn record_progress(&self, broker: &str, done: bool, now_ms: i64) {
        let mut active = self.0.lock();
        if active.as_ref().is_some_and(|(holder, _)| holder == broker) {
            *active = (!done).then(|| (broker.to_owned(), now_ms));
        }
    }
}

/// Returns for whom the pods of `broker` have to wait, if they would be replaced now and nobody has asked for it.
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
