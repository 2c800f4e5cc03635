//! Routine maintenance during a run: toggling the renewal switch and draining sidecars.
//!
//! Neither counts as a fault. Clients keep every guarantee until a drain cuts off their calls.

use std::sync::Arc;

use waybill_sidecar::receipts::DrainPolicy;

use crate::sidecar::SidecarNode;
use crate::sim::Sim;

/// Runs until the period of faults ends.
pub async fn maintenance(sim: Arc<Sim>, sidecars: Vec<Arc<SidecarNode>>) {
    let end = sim.plan.chaos_ms;
    if sim.plan.upkeep_every_ms == 0 {
        return;
    }
    loop {
        sim.sleep_within(1_000..=sim.plan.upkeep_every_ms).await;
        if sim.now() >= end {
            return;
        }
        let (sidecar, what) = {
            let mut rng = sim.rng();
            (rng.pick(&sidecars).clone(), rng.within(0..=99))
        };
        match what {
            0..65 => sidecar.flip(),
            _ => {
                let policy =
                    if what < 83 { DrainPolicy::Release } else { DrainPolicy::LeaveToLease };
                if sidecar.drain(policy).await {
                    sim.sleep_within(0..=3_000).await;
                    sidecar.start().await;
                }
            }
        }
    }
}
