//! Switches the brokers off for longer than they retain messages, then reads the whole topic.

use std::sync::Arc;

use crate::broker::{BrokerNode, Endpoint};
use crate::clock::HOUR_MS;
use crate::known_bugs::Bug;
use crate::plan::TOPIC;
use crate::sim::Sim;

/// A consumer group that reads nothing before the downtime.
pub const LATECOMERS: &str = "latecomers";
/// Longer than the default `fileReservedTime` of three days.
const DOWNTIME_MS: i64 = 100 * HOUR_MS;

/// Runs after all clients and sidecars have ended.
pub async fn read_after_downtime(sim: &Sim, brokers: &[Arc<BrokerNode>]) {
    sim.audit().downtime_begins();
    for broker in brokers {
        broker.kill().await;
        if sim.rng().chance(500) {
            broker.cut_power();
        }
        sim.log(&broker.name, format_args!("OFF for {DOWNTIME_MS}"));
        if sim.has_bug(Bug::DowntimeCountsAsAge) {
            broker.start().await;
            broker.clock.skip(DOWNTIME_MS);
            broker.truncate_log().await;
        } else {
            broker.clock.skip(DOWNTIME_MS);
            broker.start().await;
        }
    }
    // Retention runs once a second.
    sim.sleep(3_000).await;
    for broker in brokers {
        while broker.pop(LATECOMERS, TOPIC).await.is_some() {}
    }
    sim.audit().check_all_delivered(LATECOMERS);
}
