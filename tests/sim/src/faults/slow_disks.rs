//! Makes disks slow for a while, with syncs of 0.2 to 2 seconds.
//!
//! This does not count as a fault: responses are late, but every lease guarantee still applies.

use std::sync::Arc;

use crate::broker::{BrokerNode, SLOW_SYNC_MS};
use crate::sim::Sim;

/// Runs until the period of faults ends.
pub async fn slow_disks(sim: Arc<Sim>, brokers: Vec<Arc<BrokerNode>>) {
    if !sim.plan.slow_disks {
        return;
    }
    while sim.now() < sim.plan.chaos_ms {
        sim.sleep_within(500..=8_000).await;
        let broker = sim.rng().pick(&brokers).clone();
        sim.log(&broker.name, format_args!("DISK SLOW"));
        let long = sim.rng().within(3_000..=15_000);
        sim.audit().disk_is_slow(long + SLOW_SYNC_MS.end());
        broker.disk.slow_down(true);
        sim.sleep(long).await;
        broker.disk.slow_down(false);
        sim.log(&broker.name, format_args!("DISK FAST"));
    }
}
