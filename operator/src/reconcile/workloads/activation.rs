//! Keeps KEDA from scaling a workload to zero while a broker is away.
//!
//! A proxy that starts during the outage has no answer for KEDA. An HPA then keeps its replicas,
//! but KEDA itself sometimes takes a failing scaler for an inactive one.

use kube::core::Object;
use kube::{Client, ResourceExt};
use serde_json::{Value, json};
use tracing::{info, warn};

use super::scalers::{Scalers, patch_scaled_object};
use super::{RETRY_MS, WorkloadKey};

/// KEDA's annotation, since its version 2.18.
const FORCE: &str = "autoscaling.keda.sh/force-activation";
/// Says that the operator has set [`FORCE`], so that the next operator removes it.
const REASON: &str = "waybill.dev/activation-reason";
/// The shortest outage that causes a write. One late answer is no outage.
const OUTAGE_MS: i64 = 10_000;
/// The time that a proxy and KEDA get to reconnect after an outage.
const RECOVERY_MS: i64 = 30_000;

/// Returns whether the operator keeps a ScaledObject active, or `None` if its user decides that.
pub(super) fn is_forced(object: &Object<Value, Value>) -> Option<bool> {
    let is_own = object.annotations().contains_key(REASON);
    (is_own || !object.annotations().contains_key(FORCE)).then_some(is_own)
}

/// The outages of one workload's brokers.
#[derive(Default)]
pub(super) struct Activation {
    away_since_ms: Option<i64>,
    forced_until_ms: i64,
    /// The last write and its time, since the autoscalers are read only now and then.
    written: Option<(bool, i64)>,
    retry_ms: i64,
}

impl Activation {
    pub(super) fn record(&mut self, is_broker_away: bool, now_ms: i64) {
        self.away_since_ms = is_broker_away.then(|| self.away_since_ms.unwrap_or(now_ms));
        if self.away_since_ms.is_some_and(|since_ms| now_ms - since_ms >= OUTAGE_MS) {
            self.forced_until_ms = now_ms + RECOVERY_MS;
        }
    }

    /// Sets or removes the annotations. They would wake a workload that has no workers.
    pub(super) async fn apply(
        &mut self,
        key: &WorkloadKey,
        scalers: &Scalers,
        has_workers: bool,
        client: &Client,
        now_ms: i64,
    ) {
        let mut own = scalers.all.iter().filter(|it| it.deployment == key.name);
        let found = own.find_map(|it| Some((&it.name, it.is_forced?)));
        let Some((scaled_object, was_forced)) = found else { return };
        let written = self.written.filter(|(_, at_ms)| *at_ms >= scalers.read_ms);
        let is_forced = written.map_or(was_forced, |(is_forced, _)| is_forced);
        // A new operator has not seen the outage begin.
        let goes_on = is_forced && self.away_since_ms.is_some();
        let forces = has_workers && (goes_on || now_ms < self.forced_until_ms);
        if forces == is_forced || now_ms < self.retry_ms {
            return;
        }
        let (force, reason) = forces.then_some(("true", "a broker is away")).unzip();
        let patch = json!({ "metadata": { "annotations": { FORCE: force, REASON: reason } } });
        let namespace = &key.namespace;
        match patch_scaled_object(client, namespace, scaled_object, patch).await {
            Ok(()) => {
                info!(namespace, scaled_object, forces, "changed KEDA's forced activation");
                self.written = Some((forces, now_ms));
            }
            Err(error) => {
                warn!(namespace, scaled_object, %error, "cannot annotate a ScaledObject, retrying");
                self.retry_ms = now_ms + RETRY_MS;
            }
        }
    }
}
