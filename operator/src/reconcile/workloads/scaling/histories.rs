//! Runs the rule through generated histories, against models of ReplicaSet, HPA and brokers.

use std::collections::VecDeque;

use proptest::prelude::*;
use proptest::test_runner::{Config, RngAlgorithm, TestRng, TestRunner};
use waybill_schedule::{KnownSize, WaitingJobs};

use super::super::plan::Stage;
use super::super::strategy::MaxUnavailable;
use super::rule::{Bounds, Decision, Pod, Role, Situation, decide};

/// Seconds in which every start, exit and removal of the model has ended.
const SETTLE_S: i64 = 70;
const ENDLESS_S: i64 = 1_000_000;

#[derive(Debug, Clone, Copy)]
enum Event {
    Jobs {
        count: usize,
        seconds: i64,
    },
    /// The pod with this index, modulo their number, is evicted or loses its node.
    Turn(usize, Role),
    Rollout,
    BrokerAway {
        seconds: i64,
    },
    NewOperator,
}

#[derive(Debug, Clone, Copy)]
struct Setup {
    bounds: Bounds,
    start_s: i64,
    /// The ReplicaSet acts once in this many seconds.
    lag_s: i64,
    /// Whether a job makes a pod fail its readiness probe.
    jobs_block_probes: bool,
}

#[derive(Debug, Default)]
struct ModelPod {
    seen: Pod,
    ready_at_s: i64,
    /// The end of each job.
    jobs: Vec<i64>,
}

#[derive(Debug)]
struct World {
    setup: Setup,
    now_s: i64,
    pods: Vec<ModelPod>,
    replicas: usize,
    /// The length of each waiting job.
    queue: VecDeque<i64>,
    away_until_s: i64,
    /// The start of this operator, and the serving pods that it found.
    elected_s: i64,
    inherited: usize,
    last: Decision,
    writes: usize,
    /// The numbers in the window of an HPA, with their times.
    window: Vec<(i64, usize)>,
}

impl World {
    fn new(setup: Setup) -> Self {
        Self {
            setup,
            now_s: 0,
            pods: Vec::new(),
            replicas: 0,
            queue: VecDeque::new(),
            away_until_s: 0,
            elected_s: 0,
            inherited: 0,
            last: Decision::default(),
            writes: 0,
            window: Vec::new(),
        }
    }

    fn count(&self, is_wanted: impl Fn(&ModelPod) -> bool) -> usize {
        self.pods.iter().filter(|pod| is_wanted(pod)).count()
    }

    fn live(&self) -> usize {
        self.count(|pod| pod.seen.role != Role::Terminating)
    }

    fn happen(&mut self, event: Event) {
        match event {
            Event::Jobs { count, seconds } => self.queue.extend(vec![seconds; count]),
            Event::Turn(index, role) => {
                let index = index % self.pods.len().max(1);
                let pod = self.pods.get_mut(index).filter(|it| it.seen.role == Role::Serving);
                let Some(pod) = pod else { return };
                pod.seen.role = role;
                if role == Role::Lost {
                    self.queue.extend(pod.jobs.drain(..).map(|end_s| end_s - self.now_s));
                }
            }
            Event::Rollout => self.pods.iter_mut().for_each(|it| it.seen.role = Role::Terminating),
            Event::BrokerAway { seconds } => self.away_until_s = self.now_s + seconds,
            Event::NewOperator => {
                // An election takes longer than a ReplicaSet.
                self.run_replica_set();
                self.inherited = self.count(|pod| pod.seen.role == Role::Serving);
                (self.last, self.elected_s) = (Decision::default(), self.now_s);
            }
        }
    }

    fn run(&mut self, seconds: i64) {
        for _ in 0..seconds {
            self.now_s += 1;
            self.work();
            self.run_hpa();
            if self.now_s % self.setup.lag_s == 0 {
                self.run_replica_set();
                self.run_kubelet();
            }
            self.run_operator();
        }
    }

    /// Lets the scaler answer alone. It cannot tell terminating pods from others.
    ///
    /// Returns the most pods that the jobs have needed.
    fn run_unattended(&mut self, reported: usize, seconds: i64) -> usize {
        let mut peak = 0;
        for _ in 0..seconds {
            self.now_s += 1;
            self.work();
            let size = KnownSize {
                reported: Some(reported as u64),
                answered: Some(self.last.replicas as u64),
                connected: self.count(|pod| pod.seen.stage > Stage::Pending) as u64,
            };
            let waiting = WaitingJobs { startable: self.queue.len() as u64, deliverable: 0 };
            let jobs = self.pods.iter().map(|pod| pod.jobs.len() as u64);
            let needed = waiting.pods_needed(self.setup.bounds.slots, jobs) as usize;
            peak = peak.max(needed);
            self.last.replicas = needed.max(size.replicas() as usize);
            let before = self.replicas;
            self.run_hpa();
            assert!(self.replicas >= before, "scaled down without an operator");
            self.run_replica_set();
            self.run_kubelet();
        }
        peak
    }

    fn free_slots(&self, pod: &ModelPod) -> usize {
        let is_open = pod.seen.role == Role::Serving && !pod.seen.is_sealed;
        let receives = is_open && pod.seen.stage > Stage::Pending;
        if receives { self.setup.bounds.slots as usize - pod.jobs.len() } else { 0 }
    }

    fn work(&mut self) {
        for pod in &mut self.pods {
            pod.jobs.retain(|end_s| *end_s > self.now_s);
        }
        self.pods.sort_by_key(|pod| std::cmp::Reverse(pod.jobs.len()));
        for index in 0..self.pods.len() {
            let count = self.free_slots(&self.pods[index]).min(self.queue.len());
            self.pods[index].jobs.extend(self.queue.drain(..count).map(|it| self.now_s + it));
        }
    }

    fn run_hpa(&mut self) {
        let is_due = self.now_s % 15 == 0 && self.now_s > self.elected_s + 1;
        if !self.setup.bounds.has_hpa || !is_due {
            return;
        }
        let (window, wanted) = (&mut self.window, self.last.replicas);
        window.retain(|(at_s, _)| (self.now_s - at_s) * 1_000 < self.setup.bounds.idle_ms);
        window.push((self.now_s, wanted));
        let highest = window.iter().map(|(_, replicas)| *replicas).max().unwrap();
        self.replicas = self.replicas.clamp(wanted, highest).min(self.setup.bounds.max);
        self.run_replica_set();
    }

    fn run_replica_set(&mut self) {
        for number in self.live()..self.replicas {
            let name = format!("{}-{number}-{}", self.now_s, self.pods.len());
            let seen = Pod { name, stage: Stage::Pending, ..Pod::default() };
            let ready_at_s = self.now_s + self.setup.start_s;
            self.pods.push(ModelPod { seen, ready_at_s, jobs: Vec::new() });
        }
        let excess = self.live() - self.replicas;
        // Among equals, it makes the worst choice.
        self.pods
            .sort_by_key(|it| (it.seen.stage, it.seen.cost, it.seen.is_sealed, it.jobs.is_empty()));
        for pod in self.pods.iter_mut().filter(|it| it.seen.role != Role::Terminating).take(excess)
        {
            assert!(pod.jobs.is_empty(), "a busy pod was chosen: {pod:?}");
            // An HPA may cancel a pod that the operator has hardly seen.
            let is_new = self.setup.bounds.has_hpa && pod.seen.stage == Stage::Pending;
            assert!(pod.seen.is_sealed || is_new, "a pod that could get a job was chosen: {pod:?}");
            pod.seen.role = Role::Terminating;
        }
    }

    fn run_kubelet(&mut self) {
        self.pods.retain(|pod| pod.seen.role != Role::Terminating || !pod.jobs.is_empty());
        for pod in self.pods.iter_mut().filter(|pod| pod.ready_at_s <= self.now_s) {
            let is_blocked = self.setup.jobs_block_probes && !pod.jobs.is_empty();
            let is_ready = !is_blocked && pod.seen.role != Role::Lost;
            pod.seen.stage = if is_ready { Stage::Ready } else { Stage::Unready };
        }
    }

    fn run_operator(&mut self) {
        let is_complete = self.now_s >= self.away_until_s;
        // The missing broker has every second job.
        let visible = |jobs: usize| (if is_complete { jobs } else { jobs / 2 }) as u64;
        let free = self.pods.iter().map(|pod| self.free_slots(pod) as u64).sum();
        let startable = visible(self.queue.len());
        let observe = |pod: &ModelPod| Pod { jobs: visible(pod.jobs.len()), ..pod.seen.clone() };
        let is_marked_now =
            |it: &ModelPod| it.seen.is_sealed && it.jobs.is_empty() && it.seen.cost >= 0;
        let now = Situation {
            now_ms: self.now_s * 1_000,
            replicas: self.replicas,
            pods: self.pods.iter().map(observe).collect(),
            waiting: WaitingJobs { startable, deliverable: startable.min(free) },
            has_progressed: false,
            is_complete,
            is_on_trial: false,
            cramped_pod: None,
            pods_set_aside: 0,
            max_unavailable: MaxUnavailable::default(),
            is_order_unknown: self.count(is_marked_now) > 0,
            has_starting_pod: self
                .count(|it| it.seen.stage == Stage::Pending && it.seen.role == Role::Serving)
                > 0,
        };
        let next = decide(self.setup.bounds, &now, &self.last);
        self.check(&now, next.replicas);
        let has_hpa = self.setup.bounds.has_hpa;
        if !has_hpa {
            self.writes += usize::from(next.replicas != self.replicas);
            self.replicas = next.replicas;
        }
        for ModelPod { seen, jobs, .. } in &mut self.pods {
            if next.obstacle.as_ref() == Some(&seen.name) {
                assert!(jobs.is_empty(), "a busy pod was deleted: {seen:?}");
                seen.role = Role::Terminating;
            }
            // The costs follow one round after the list.
            let idle_cost = if seen.is_sealed { -1_000 } else { 0 };
            let cost = if jobs.is_empty() { idle_cost } else { 1_000 };
            if is_complete && cost != seen.cost {
                (seen.cost, self.writes) = (cost, self.writes + 1);
            }
            seen.is_sealed = seen.role != Role::Serving || next.surplus.contains(&seen.name);
        }
        self.last = next;
    }

    fn check(&self, now: &Situation, replicas: usize) {
        let Bounds { max, idle_ms, slots, .. } = self.setup.bounds;
        let in_role = |role| self.count(|pod| pod.seen.role == role);
        let busy = self.count(|pod| pod.seen.role != Role::Terminating && !pod.jobs.is_empty());
        assert!(replicas >= busy, "{replicas} replicas for {busy} busy pods");
        if replicas > now.replicas && now.is_complete {
            let ending = self.pods.iter().filter(|pod| pod.seen.role == Role::Terminating);
            let ending_jobs: usize = ending.map(|pod| pod.jobs.len()).sum();
            let all = replicas + ending_jobs / slots as usize - in_role(Role::Lost);
            assert!(all <= max, "{all} pods are above the maximum");
        }
        if replicas < now.replicas {
            assert!(now.is_complete, "scaled down without a broker");
            let is_plain = in_role(Role::Serving) == self.pods.len() && now.replicas <= max;
            let has_watched = (self.now_s - self.elected_s) * 1_000 >= idle_ms;
            let removes_pods = replicas < self.inherited && !self.setup.bounds.has_hpa;
            assert!(has_watched || !is_plain || !removes_pods, "a new operator scaled down");
        }
    }
}

fn setups() -> impl Strategy<Value = Setup> {
    let bounds =
        (0..3_usize, 1..13_usize, 0..20_i64, 1..5_u64).prop_map(|(min, max, idle_s, slots)| {
            let idle_ms = idle_s * 1_000;
            Bounds { min: min.min(max), max, idle_ms, delay_ms: 0, slots, has_hpa: false }
        });
    (bounds, 1..8_i64, 1..4_i64, prop::bool::weighted(0.25)).prop_map(
        |(bounds, start_s, lag_s, jobs_block_probes)| Setup {
            bounds,
            start_s,
            lag_s,
            jobs_block_probes,
        },
    )
}

fn jobs() -> impl Strategy<Value = Event> {
    let counts = prop_oneof![3 => 1..3_usize, 1 => 1..30_usize];
    (counts, 1..40_i64).prop_map(|(count, seconds)| Event::Jobs { count, seconds })
}

fn events() -> impl Strategy<Value = Event> {
    let roles = prop::sample::select(vec![Role::Leaving, Role::Lost, Role::Terminating]);
    prop_oneof![
        8 => jobs(),
        3 => (0..12_usize, roles).prop_map(|(index, role)| Event::Turn(index, role)),
        1 => Just(Event::Rollout),
        1 => (1..40_i64).prop_map(|seconds| Event::BrokerAway { seconds }),
        1 => Just(Event::NewOperator),
    ]
}

/// Checks the same histories in every run; `PROPTEST_CASES` gives more. Each event has a pause.
fn for_histories(events: impl Strategy<Value = Event>, check: impl Fn(World, Vec<(Event, i64)>)) {
    let config = Config { failure_persistence: None, ..Config::default() };
    let mut runner =
        TestRunner::new_with_rng(config, TestRng::deterministic_rng(RngAlgorithm::ChaCha));
    let histories = (setups(), prop::collection::vec((events, 1..12_i64), 1..20));
    let result = runner.run(&histories, |(setup, history)| {
        check(World::new(setup), history);
        Ok(())
    });
    result.unwrap();
}

#[test]
fn only_sealed_idle_pods_leave_and_every_job_gets_a_pod() {
    for_histories(events(), |world, history| live_through(world, history, SETTLE_S));
}

#[test]
fn the_same_is_true_through_an_hpa() {
    for_histories(events(), |mut world, history| {
        world.setup.bounds.has_hpa = true;
        world.setup.bounds.idle_ms *= 3;
        live_through(world, history, 3 * SETTLE_S);
    });
}

#[test]
fn while_operators_come_and_go_a_pool_grows_only_for_jobs_and_never_shrinks_without_one() {
    let events = prop_oneof![2 => jobs(), 1 => Just(Event::Rollout)];
    for_histories(events, |mut world, history| {
        world.setup.bounds.has_hpa = true;
        for absence in history.chunks(4) {
            let reported = world.replicas.max(world.last.replicas);
            let mut most = reported;
            for (event, pause_s) in absence {
                world.happen(*event);
                most = most.max(world.run_unattended(reported, 2 * pause_s));
                assert!(world.replicas <= most, "{} replicas instead of {most}", world.replicas);
            }
            world.happen(Event::NewOperator);
            world.run(3 * absence[0].1);
        }
    });
}

fn live_through(mut world: World, history: Vec<(Event, i64)>, settle_s: i64) {
    for (event, pause_s) in history {
        world.happen(event);
        world.run(pause_s);
    }
    let Bounds { min, max, slots, .. } = world.setup.bounds;
    world.queue.clear();
    world.run(40);
    world.happen(Event::Jobs { count: 13, seconds: ENDLESS_S });
    world.run(settle_s);
    let running: usize = world.pods.iter().map(|pod| pod.jobs.len()).sum();
    // Behind a busy pod that is not ready, an idle one on a leaving node keeps its place.
    if !world.setup.jobs_block_probes {
        assert_eq!(running, 13.min(max * slots as usize), "{world:#?}");
        assert_eq!(world.replicas, world.count(|pod| !pod.jobs.is_empty()).max(min));
    }
    let writes = world.writes;
    world.run(30);
    assert_eq!(world.writes, writes, "an unchanged state has caused a write");

    world.queue.clear();
    world.pods.iter_mut().for_each(|pod| pod.jobs.clear());
    world.run(settle_s);
    assert_eq!((world.replicas, world.count(|it| it.seen.role == Role::Serving)), (min, min));
}

#[test]
fn pod_seconds_stay_near_those_of_jobs_that_could_move_freely() {
    let sums = std::cell::Cell::new((0, 0));
    for_histories(jobs(), |mut world, history| {
        world.setup.jobs_block_probes = false;
        let Bounds { min, max, idle_ms, slots, .. } = world.setup.bounds;
        let mut needs = Vec::new();
        for (event, pause_s) in history {
            world.happen(event);
            for _ in 0..pause_s * 2 {
                world.run(1);
                let running: usize = world.pods.iter().map(|pod| pod.jobs.len()).sum();
                needs.push((running + world.queue.len()).div_ceil(slots as usize).clamp(min, max));
                let ideal = needs.iter().rev().take(1 + idle_ms as usize / 1_000).max().unwrap();
                sums.set((sums.get().0 + world.live(), sums.get().1 + ideal));
            }
        }
    });
    let (used, ideal) = sums.get();
    assert!(used * 10 <= ideal * 11, "{used} pod-seconds instead of {ideal}");
}
