//! Runs in which schedules fire through crashes, takeovers, lost messages and scale-downs.
//!
//! Each planned time must have one job. Faults gather around the full minutes, when jobs are sent.

mod node;

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use parking_lot::Mutex;
use waybill_protocol::internal::job_queue::{self, QueueRequest, Settings};
use waybill_protocol::internal::schedules::{
    Declared, Definition, Expected, Missed, ScheduleRequest,
};
use waybill_protocol::message::properties;
use waybill_protocol::remoting::codes::{own, response};
use waybill_protocol::remoting::{Command, LeftBody};

use self::node::Cluster;
use crate::plan::Plan;
use crate::report::Report;
use crate::rng::Rng;
use crate::sim::{BEGIN_MS, Sim};
use crate::stored::stored_messages;

const QUEUES: [&str; 3] = ["reports", "mails", "digests"];
const MINUTE_MS: i64 = 60_000;
/// The minutes with faults. Two more follow, in which every schedule must catch up.
const MINUTES: i64 = 8;
const END_MS: i64 = (MINUTES + 2) * MINUTE_MS + 30_000;

/// What one schedule's editor was told, in times of the run.
#[derive(Default)]
struct History {
    /// From here on, the schedule was neither paused nor deleted.
    active_since: i64,
    /// The periods in which it was certainly paused or deleted.
    inactive: Vec<Range<i64>>,
}

/// The number of jobs by queue, schedule and planned time.
type Jobs = BTreeMap<(String, String, i64), u32>;

pub(crate) async fn live(seed: u64, dir: &Path) -> Report {
    let mut rng = Rng::new(seed);
    let sim = Sim::new(Plan::quiet(seed, &mut rng), None, rng);
    let on_objects = seed % 2 == 1;
    let brokers = if seed % 8 < 6 { 3 } else { 1 };
    sim.log("plan", format_args!("seed {seed}: {brokers} brokers, on objects: {on_objects}"));
    let cluster = Cluster::new(&sim, brokers, on_objects, dir);
    for number in 0..brokers {
        cluster.start(number);
        for queue in QUEUES {
            let definition = job_queue::Definition::new(queue, &Settings::default());
            let create = QueueRequest::Complete(Box::new(definition.expect("a job queue")));
            insist(&cluster, Some(number), create.command()).await;
        }
    }
    let jobs = Mutex::new(Jobs::new());
    let limit = Duration::from_millis(2 * END_MS.unsigned_abs());
    let violations = match tokio::time::timeout(limit, exercise(&cluster, on_objects, &jobs)).await
    {
        Ok(violations) => violations,
        Err(_) => vec!["Schedules: a change or a scale-down does not end".to_owned()],
    };
    for number in 0..brokers {
        cluster.kill(number).await;
    }
    let removed = brokers - cluster.members();
    let counted = format!("scheduled_jobs={} drained_brokers={removed}", jobs.lock().len());
    Report { trace: sim.trace(), violations, counted }
}

async fn exercise(cluster: &Arc<Cluster>, on_objects: bool, jobs: &Mutex<Jobs>) -> Vec<String> {
    let sim = &cluster.sim;
    let names = QUEUES
        .into_iter()
        .flat_map(|queue| ["steady", "changed", "paused", "deleted"].map(|name| (queue, name)));
    let editors =
        names.map(|(queue, name)| async move { (queue, name, edit(cluster, queue, name).await) });
    let (histories, ()) = tokio::join!(join_all(editors), disturb(cluster, on_objects, jobs));
    let judged_ms = END_MS.max(sim.now() + 45_000);
    sim.sleep(judged_ms + 50_000 - sim.now()).await;
    for number in 0..cluster.members() {
        collect(cluster, number, jobs);
    }
    let jobs = jobs.lock();
    let mut violations = Vec::new();
    for (queue, name, history) in histories {
        for time in (0..judged_ms).step_by(MINUTE_MS as usize) {
            let count = jobs.get(&(queue.into(), name.into(), time)).copied().unwrap_or(0);
            let allowed = match time {
                _ if history.inactive.iter().any(|period| period.contains(&time)) => 0..=0,
                _ if time > history.active_since => 1..=1,
                _ => 0..=1,
            };
            if !allowed.contains(&count) {
                violations
                    .push(format!("Schedules: {name} of {queue} has {count} jobs for {time}"));
            }
        }
    }
    violations
}

/// Creates a schedule, and goes on to change it as its name says.
async fn edit(cluster: &Cluster, queue: &str, name: &str) -> History {
    let sim = &cluster.sim;
    let ask = async |request: ScheduleRequest| {
        insist(cluster, None, request.command(queue)).await;
        sim.log(queue, format_args!("{}", request.summary()));
    };
    let put = || {
        let mut definition = Definition { missed: Missed::All, ..Definition::new("* * * * *") };
        definition.job.body = Some(sim.now().to_string());
        let schedule = Box::new(Declared::new(name.into(), definition));
        ScheduleRequest::Put { schedule, expected: Expected::Any }
    };
    let pause = |paused| ScheduleRequest::Pause { name: name.into(), paused };
    ask(put()).await;
    let mut history = History { active_since: sim.now(), ..History::default() };
    while name != "steady" && sim.now() < (MINUTES - 3) * MINUTE_MS {
        near_next_minute(sim).await;
        match name {
            "paused" => ask(pause(true)).await,
            "deleted" => ask(ScheduleRequest::Delete { name: name.into(), force: false }).await,
            _ => {
                ask(put()).await;
                continue;
            }
        }
        let since = sim.now();
        sim.sleep_within(0..=2 * MINUTE_MS).await;
        history.inactive.push(since..sim.now());
        ask(if name == "paused" { pause(false) } else { put() }).await;
        history.active_since = sim.now();
    }
    history
}

async fn disturb(cluster: &Arc<Cluster>, on_objects: bool, jobs: &Mutex<Jobs>) {
    let sim = &cluster.sim;
    let mut is_draining = false;
    while sim.now() < MINUTES * MINUTE_MS {
        near_next_minute(sim).await;
        let members = cluster.members();
        let pick = || sim.rng().within(0..=members as i64 - 1) as usize;
        let mut victim = pick();
        if !is_draining && members > 1 && sim.rng().chance(300) {
            is_draining = true;
            victim = *sim.rng().pick(&[victim, members - 1]);
            cluster.resize(members, members - 1);
            // The move begins with the next pass, and takes a few round trips.
            sim.sleep_within(0..=1_200).await;
        }
        let fault = sim.rng().within(0..=9);
        match fault {
            0..3 if on_objects => {
                sim.log(&cluster.logs[victim].name, format_args!("TAKEN OVER"));
                cluster.start(victim);
            }
            0..7 => {
                cluster.kill(victim).await;
                let longest = *sim.rng().pick(&[2_000, 20_000, 150_000]);
                sim.sleep_within(0..=longest).await;
                cluster.start(victim);
            }
            _ => {
                let link = (victim, pick());
                let until = sim.now() + sim.rng().within(0..=90_000);
                sim.log("net", format_args!("cuts {link:?} until {until}"));
                cluster.cuts.lock().insert(link, until);
            }
        }
        sim.sleep(5_000).await;
        is_draining = is_draining && !remove_if_drained(cluster, jobs).await;
    }
    sim.heal();
    cluster.cuts.lock().clear();
    while is_draining && !remove_if_drained(cluster, jobs).await {
        sim.sleep(1_000).await;
    }
}

/// Removes the last broker as the operator does, once it reports no schedules.
async fn remove_if_drained(cluster: &Cluster, jobs: &Mutex<Jobs>) -> bool {
    let last = cluster.members() - 1;
    for _check in 0..2 {
        let report = insist(cluster, Some(last), Command::request(own::COUNT_LEFT)).await;
        if report.json::<LeftBody>().expect("a report").delayed > 0 {
            return false;
        }
        cluster.sim.sleep(2_000).await;
    }
    collect(cluster, last, jobs);
    cluster.kill(last).await;
    cluster.resize(last, last);
    true
}

async fn near_next_minute(sim: &Sim) {
    let minute = (sim.now() + 1_000) / MINUTE_MS + 1;
    let offset = sim.rng().within(-60..=120);
    sim.sleep(minute * MINUTE_MS + offset - sim.now()).await;
}

/// Repeats a request at one broker, or at any, until it has succeeded.
async fn insist(cluster: &Cluster, broker: Option<usize>, request: Command) -> Command {
    let sim = &cluster.sim;
    loop {
        let any = sim.rng().within(0..=cluster.members() as i64 - 1) as usize;
        let call = cluster.deliver(broker.unwrap_or(any), request.clone());
        if let Ok(Some(answer)) = tokio::time::timeout(Duration::from_secs(10), call).await
            && answer.code == response::SUCCESS
        {
            return answer;
        }
        sim.sleep_within(50..=1_000).await;
    }
}

/// Counts the jobs in a broker's log.
fn collect(cluster: &Cluster, number: usize, jobs: &Mutex<Jobs>) {
    let broker = cluster.broker(number).expect("a running broker");
    for queue in QUEUES {
        let mut offset = 0;
        loop {
            // Jobs without a priority are in the message queue of the usual one.
            let page = stored_messages(&broker, queue, 5, offset);
            if page.is_empty() {
                break;
            }
            offset += page.len() as u64;
            for job in page {
                let id = properties::get(&job.properties, properties::UNIQ_KEY).expect("an id");
                cluster.sim.log(&cluster.logs[number].name, format_args!("has {id} in {queue}"));
                let name = id.split('/').nth(1).expect("a name").to_owned();
                *jobs.lock().entry((queue.to_owned(), name, planned_ms(id))).or_default() += 1;
            }
        }
    }
}

/// Reads the time in an id. A run begins at a full hour, and is shorter than one.
fn planned_ms(id: &str) -> i64 {
    const _: () = assert!(BEGIN_MS % (60 * MINUTE_MS) == 0);
    let minute: i64 = id.rsplit(':').nth(1).and_then(|text| text.parse().ok()).expect("a minute");
    minute * MINUTE_MS
}
