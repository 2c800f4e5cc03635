//! Runs in which the sidecar, a broker or both are away for 3 s to an hour, under working workers.

mod judge;
mod schedule;
mod worker;

use std::path::Path;

use futures::future::join_all;
use parking_lot::Mutex;
use waybill_protocol::group_settings::{RENEW_MAX_TIME, RESULTS};
use waybill_protocol::job::JobState;

use self::judge::{cannot_fail, judge};
use self::schedule::{GONE_AFTER_MS, Schedule};
use self::worker::Life;
use crate::client::Client;
use crate::cluster::{Catalog, Cluster, GROUP, TOPICS, TopicType};
use crate::known_bugs::Bug;
use crate::plan::Plan;
use crate::report::Report;
use crate::rng::Rng;
use crate::sim::Sim;

const QUEUE: (&str, &str) = (TOPICS[0], GROUP);
const STATUS_PERIOD_MS: i64 = 20_000;

pub(crate) async fn live(seed: u64, bug: Option<Bug>, dir: &Path) -> Report {
    let mut rng = Rng::new(seed);
    let quiet = Plan::quiet(seed, &mut rng);
    let plan = Plan { sidecars: 1, gone_after_ms: GONE_AFTER_MS, renew_ahead_ms: 10_000, ..quiet };
    let sim = Sim::new(plan, bug, rng);
    let schedule = &Schedule::draw(sim.now(), &mut sim.rng());
    sim.log("plan", format_args!("seed {seed} {bug:?} {schedule:?}"));
    let settings = [(RENEW_MAX_TIME, "10800000"), (RESULTS, "true")];
    let catalog = Catalog {
        topics: 1,
        queues: 2,
        topic_type: *sim.rng().pick(&[TopicType::Normal, TopicType::Priority]),
        attributes: settings.map(|(it, value)| (it.key.into(), value.into())).into(),
        retries: schedule.retries,
    };
    let cluster = &Cluster::start(&sim, catalog, dir).await;
    let redeliveries = &Mutex::default();
    let life = |number| Life { cluster, schedule, number, redeliveries }.run();
    let observe = async {
        tokio::join!(remove_sidecar(cluster, schedule), remove_broker(cluster, schedule));
        let client = Client::new(&sim, &cluster.net, &cluster.sidecars, "caller", 0);
        let mut violations = Vec::new();
        while sim.now() < schedule.end() {
            for owner in schedule.workers.iter().filter(|it| cannot_fail(schedule, it)) {
                let status = client.job_status(QUEUE, &format!("{}?waitMs=1", owner.name)).await;
                if status.is_some_and(|it| it.state == JobState::Failed) {
                    violations.push(format!("Ends: a wait for the job of {} fails", owner.name));
                }
            }
            sim.sleep((schedule.end() - sim.now()).clamp(1, STATUS_PERIOD_MS)).await;
        }
        for owner in schedule.workers.iter().filter(|it| it.has_job()) {
            let status = client.job_status(QUEUE, &owner.name).await.expect("a status");
            let all = redeliveries.lock();
            let again = all.iter().find(|it| it.job == owner.name);
            violations.extend(judge(schedule, owner, again, &status));
        }
        violations
    };
    let violations = tokio::select! {
        biased;
        violations = observe => violations,
        _ = join_all((0..schedule.workers.len()).map(life)) => unreachable!("one worker lives"),
    };
    let counted = format!("redeliveries={}", redeliveries.lock().len());
    Report { trace: sim.trace(), violations, counted }
}

async fn remove_sidecar(Cluster { sim, sidecars, .. }: &Cluster, schedule: &Schedule) {
    let Some((gone, back)) = schedule.sidecar else { return };
    sim.sleep(gone - sim.now()).await;
    sidecars[0].kill();
    sim.sleep(back - gone).await;
    sidecars[0].start().await;
}

async fn remove_broker(Cluster { sim, net, .. }: &Cluster, schedule: &Schedule) {
    let Some((gone, back)) = schedule.broker else { return };
    sim.sleep(gone - sim.now()).await;
    let (node, is_clean) = (&net.brokers()[0], sim.rng().chance(500));
    if is_clean {
        node.stop().await;
    } else {
        node.kill().await;
    }
    sim.sleep(back - gone).await;
    node.start().await;
}
