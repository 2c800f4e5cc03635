//! One fault at a time.

use super::Run;
use crate::net::LinkFault;

impl Run {
    pub(super) async fn inject_faults(&self, end: i64) {
        let sim = &self.sim;
        let brokers = self.net.brokers();
        while !self.is_calm && sim.now() < end {
            sim.sleep_within(100..=8_000).await;
            let broker = sim.rng().pick(brokers).clone();
            let sidecar = sim.rng().pick(&self.sidecars).clone();
            let fault = Some(*sim.rng().pick(&[LinkFault::Refused, LinkFault::Silent]));
            let draw = sim.rng().within(0..=5);
            let length_ms = sim.rng().within(100..=8_000);
            match draw {
                0 | 1 => {
                    broker.kill().await;
                    if draw == 0 {
                        broker.cut_power();
                    }
                    sim.sleep(length_ms).await;
                    broker.start().await;
                }
                // It misses placements, and goes on serving the sidecars.
                2 => {
                    for other in brokers.iter().filter(|other| other.name != broker.name) {
                        self.net.cut(&broker.name, &other.name, fault);
                        self.net.cut(&other.name, &broker.name, fault);
                    }
                    sim.sleep(length_ms).await;
                    self.net.heal();
                }
                3 => {
                    self.net.cut(&sidecar.name, &broker.name, fault);
                    sim.sleep(length_ms).await;
                    self.net.heal();
                }
                4 => {
                    sidecar.kill();
                    sim.sleep(length_ms).await;
                    sidecar.start().await;
                }
                _ => {
                    broker.disk.fill(true);
                    sim.sleep(length_ms).await;
                    broker.disk.fill(false);
                    broker.truncate_log().await;
                }
            }
        }
    }
}
