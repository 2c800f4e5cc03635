//! Sets wall clocks forward and back.
//!
//! This does not count as a fault: every lease guarantee still applies.

use std::sync::Arc;

use crate::broker::BrokerNode;
use crate::clock::HOUR_MS;
use crate::sidecar::SidecarNode;
use crate::sim::Sim;

/// Runs until the period of faults ends.
pub async fn step_clocks(
    sim: Arc<Sim>,
    brokers: Vec<Arc<BrokerNode>>,
    sidecars: Vec<Arc<SidecarNode>>,
) {
    if !sim.plan.clock_steps {
        return;
    }
    loop {
        sim.sleep_within(1_000..=20_000).await;
        if sim.is_healed() {
            return;
        }
        let mut rng = sim.rng();
        let small = rng.within(-40_000..=40_000);
        let step = *rng.pick(&[small, HOUR_MS, -HOUR_MS]);
        let (on_broker, on_sidecar) = *rng.pick(&[(true, false), (false, true), (true, true)]);
        if on_broker {
            let broker = rng.pick(&brokers);
            sim.log(&broker.name, format_args!("CLOCK STEPS {step}"));
            sim.audit().clock_stepped(&broker.name);
            broker.clock.step(step);
        }
        if on_sidecar {
            let sidecar = rng.pick(&sidecars);
            sim.log(&sidecar.name, format_args!("CLOCK STEPS {step}"));
            sim.audit().note("sidecar_clock_steps");
            sidecar.clock.step(step);
        }
    }
}
