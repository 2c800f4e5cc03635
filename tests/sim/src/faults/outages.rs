//! Long outages of brokers and clean stops of push consumers, neither of which may cost a job.

use super::{REPORTS_RESUME_MS, World};
use crate::client::ConsumerKind;

impl World {
    /// Injects both until the true time `end`.
    pub(super) async fn inject_outages(&mut self, end: i64) {
        let sim = self.sim.clone();
        while sim.now() < end {
            sim.sleep_within(3_000..=15_000).await;
            self.stop_push_consumer().await;
            sim.sleep_within(0..=10_000).await;
            // Many jobs outlast a short outage, and all end during a long one.
            let longest = *sim.rng().pick(&[15_000, 15_000, 70_000]);
            let (broker, down) = (self.any_broker(), sim.rng().within(9_000..=longest));
            sim.audit().note("long_outages");
            sim.audit().record_interruption(&[&broker.name], down + REPORTS_RESUME_MS);
            let how = sim.rng().within(0..=2);
            if how == 0 {
                broker.stop().await;
            } else {
                broker.kill().await;
            }
            if how == 1 {
                broker.cut_power();
            }
            sim.sleep(down / 2).await;
            if sim.rng().chance(300) {
                self.stop_push_consumer().await;
            }
            sim.sleep(down / 2).await;
            broker.start().await;
        }
    }

    /// Stops a push consumer in the middle of its work, and starts a replacement.
    async fn stop_push_consumer(&mut self) {
        let is_push = |consumer: &super::Consumer| consumer.kind == ConsumerKind::Push;
        let Some(number) = self.consumers.iter().position(is_push) else { return };
        let super::Consumer { client, kind, group, _life } = self.consumers.remove(number);
        self.sim.log(&client.id, format_args!("STOPPED"));
        self.sim.audit().stopped(&client.id);
        // Its connection outlasts its work, as at a real shutdown.
        drop(_life);
        client.terminate(group).await;
        self.consumer(kind, group);
    }
}
