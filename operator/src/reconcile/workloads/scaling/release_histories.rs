//! Runs the rule through generated releases, against a model of a Deployment and the scheduler.
//!
//! The Deployment has a surge of one pod, and lets none be unavailable.

use std::collections::VecDeque;

use proptest::prelude::*;
use proptest::test_runner::{Config, RngAlgorithm, TestRng, TestRunner};
use waybill_schedule::WaitingJobs;

use super::super::plan::Stage;
use super::super::strategy::MaxUnavailable;
use super::rollout::set_aside_new_pods;
use super::rule::{Bounds, Decision, Pod, Role, Situation, decide};

const START_S: i64 = 5;
/// As in the facts: a start holds up a scale-down, and a pod without a node is noticed.
const STARTING_S: i64 = 120;
const CRAMPED_S: i64 = 30;
const ENDLESS_S: i64 = 1_000_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fate {
    Works,
    /// Its container exits and is started again, without ever connecting.
    Crashes,
    /// Its containers are never started.
    Hangs,
    /// It asks for more than any node has.
    Unschedulable,
}

#[derive(Debug, Clone, Copy)]
enum Event {
    Jobs { count: usize, seconds: i64 },
    Release(Fate),
    NewOperator,
}

#[derive(Debug)]
struct ModelPod {
    seen: Pod,
    fate: Fate,
    /// The time of its creation, or once it has a node, of that.
    since_s: i64,
    /// The end of each job.
    jobs: Vec<i64>,
}

#[derive(Debug)]
struct World {
    bounds: Bounds,
    /// The pods that the nodes can hold.
    capacity: usize,
    now_s: i64,
    /// In the order of their creation.
    pods: Vec<ModelPod>,
    created: usize,
    replicas: usize,
    /// The sizes of the two ReplicaSets.
    old_size: usize,
    new_size: usize,
    fate: Fate,
    is_on_trial: bool,
    /// The length of each waiting job.
    queue: VecDeque<i64>,
    last: Decision,
}

impl World {
    fn new(bounds: Bounds, capacity: usize) -> Self {
        Self {
            bounds,
            capacity,
            now_s: 0,
            pods: Vec::new(),
            created: 0,
            replicas: 0,
            old_size: 0,
            new_size: 0,
            fate: Fate::Works,
            is_on_trial: false,
            queue: VecDeque::new(),
            last: Decision::default(),
        }
    }

    fn live(&self) -> impl Iterator<Item = &ModelPod> {
        self.pods.iter().filter(|pod| pod.seen.role == Role::Serving)
    }

    fn workers(&self) -> usize {
        self.live().filter(|pod| pod.seen.is_connected).count()
    }

    fn happen(&mut self, event: Event) {
        match event {
            Event::Jobs { count, seconds } => self.queue.extend(vec![seconds; count]),
            // The model has only two ReplicaSets.
            Event::Release(_) if self.fate == Fate::Works && self.old_size > 0 => {}
            Event::Release(fate) => {
                if self.fate == Fate::Works {
                    self.pods.iter_mut().for_each(|pod| pod.seen.is_outdated = true);
                    self.old_size = self.new_size;
                } else {
                    self.pods.retain(|pod| pod.seen.is_outdated);
                }
                (self.fate, self.new_size, self.is_on_trial) = (fate, 0, true);
            }
            Event::NewOperator => self.last = Decision::default(),
        }
    }

    fn run(&mut self, seconds: i64) {
        for _ in 0..seconds {
            self.now_s += 1;
            self.work();
            self.roll();
            self.run_replica_set(true, self.old_size);
            self.run_replica_set(false, self.new_size);
            self.run_nodes();
            self.run_operator();
        }
    }

    fn free_slots(&self, pod: &ModelPod) -> usize {
        let receives = pod.seen.role == Role::Serving && pod.seen.is_connected;
        if receives && !pod.seen.is_sealed {
            self.bounds.slots as usize - pod.jobs.len()
        } else {
            0
        }
    }

    fn work(&mut self) {
        for index in 0..self.pods.len() {
            self.pods[index].jobs.retain(|end_s| *end_s > self.now_s);
            let count = self.free_slots(&self.pods[index]).min(self.queue.len());
            let ends = self.queue.drain(..count).map(|seconds| self.now_s + seconds);
            self.pods[index].jobs.extend(ends);
        }
    }

    /// Divides a new number of replicas among the ReplicaSets, in proportion to their sizes.
    fn scale(&mut self, replicas: usize) {
        let total = if replicas == 0 { 0 } else { replicas + 1 };
        if self.old_size > 0 && self.new_size > 0 {
            let before = self.old_size + self.new_size;
            self.new_size = (2 * self.new_size * total + before) / (2 * before);
            self.old_size = total - self.new_size;
        } else if self.old_size > 0 {
            self.old_size = replicas;
        }
        self.replicas = replicas;
    }

    fn roll(&mut self) {
        self.new_size = (self.replicas + 1).saturating_sub(self.old_size).min(self.replicas);
        let ready = self.live().filter(|pod| !pod.seen.is_outdated && pod.seen.is_connected);
        self.old_size = self.old_size.min(self.replicas.saturating_sub(ready.count()));
    }

    fn run_replica_set(&mut self, is_outdated: bool, size: usize) {
        let is_own =
            |pod: &ModelPod| pod.seen.role == Role::Serving && pod.seen.is_outdated == is_outdated;
        let fate = if is_outdated { Fate::Works } else { self.fate };
        for _ in self.pods.iter().filter(|pod| is_own(pod)).count()..size {
            self.created += 1;
            let seen = Pod { name: self.created.to_string(), is_outdated, ..Pod::default() };
            self.pods.push(ModelPod { seen, fate, since_s: self.now_s, jobs: Vec::new() });
        }
        let mut own: Vec<_> = self.pods.iter_mut().filter(|pod| is_own(pod)).collect();
        own.sort_by_key(|pod| (pod.seen.stage, pod.seen.cost));
        for pod in own.into_iter().rev().skip(size) {
            assert!(pod.jobs.is_empty() || self.fate == Fate::Works, "a busy pod left: {pod:?}");
            pod.seen.role = Role::Terminating;
        }
    }

    fn run_nodes(&mut self) {
        self.pods.retain(|pod| pod.seen.role == Role::Serving || !pod.jobs.is_empty());
        let mut placed = self.pods.iter().filter(|pod| pod.seen.stage > Stage::Unscheduled).count();
        for pod in &mut self.pods {
            if pod.seen.stage == Stage::Unscheduled {
                if placed < self.capacity && pod.fate != Fate::Unschedulable {
                    (pod.seen.stage, pod.since_s) = (Stage::Pending, self.now_s);
                    placed += 1;
                }
            } else if self.now_s - pod.since_s >= START_S && pod.fate != Fate::Hangs {
                pod.seen.is_connected = pod.fate == Fate::Works;
                pod.seen.stage = if pod.seen.is_connected { Stage::Ready } else { Stage::Unready };
            }
        }
    }

    fn situation(&self) -> Situation {
        let age_s = |pod: &ModelPod| self.now_s - pod.since_s;
        let mut unplaced = self.live().filter(|pod| pod.seen.stage == Stage::Unscheduled);
        let cramped = unplaced.find(|pod| !pod.seen.is_outdated && age_s(pod) >= CRAMPED_S);
        let mut starting = self.live().filter(|pod| pod.seen.stage > Stage::Unscheduled);
        let observe = |pod: &ModelPod| Pod { jobs: pod.jobs.len() as u64, ..pod.seen.clone() };
        let mut pods = self.pods.iter().map(observe).collect();
        let is_rolling = self.live().any(|pod| pod.seen.is_outdated);
        let set_aside = set_aside_new_pods(&mut pods);
        let free = self.pods.iter().map(|pod| self.free_slots(pod) as u64).sum();
        let startable = self.queue.len() as u64;
        Situation {
            now_ms: self.now_s * 1_000,
            replicas: self.replicas,
            pods,
            waiting: WaitingJobs { startable, deliverable: startable.min(free) },
            has_progressed: false,
            is_complete: true,
            is_on_trial: self.is_on_trial,
            cramped_pod: cramped.map(|pod| pod.seen.name.clone()),
            pods_set_aside: set_aside.unwrap_or(0),
            max_unavailable: MaxUnavailable::default(),
            is_order_unknown: is_rolling && set_aside.is_none(),
            has_starting_pod: starting.any(|pod| !pod.seen.is_connected && age_s(pod) < STARTING_S),
        }
    }

    fn run_operator(&mut self) {
        if self.workers() > 0 && self.live().all(|pod| !pod.seen.is_outdated) {
            self.is_on_trial = false;
        }
        let mut next = decide(self.bounds, &self.situation(), &self.last);
        if next.replicas != self.replicas {
            self.scale(next.replicas);
        }
        let obstacle = next.obstacle.take();
        for ModelPod { seen, jobs, .. } in &mut self.pods {
            if obstacle.as_ref() == Some(&seen.name) {
                assert!(jobs.is_empty() && seen.is_sealed && seen.is_outdated, "{seen:?}");
                seen.role = Role::Terminating;
            }
            let idle_cost = if seen.is_sealed { -1_000 } else { 0 };
            seen.cost = if jobs.is_empty() { idle_cost } else { 1_000 };
            seen.is_sealed = seen.role != Role::Serving || next.surplus.contains(&seen.name);
        }
        self.last = next;
    }
}

fn bounds() -> impl Strategy<Value = Bounds> {
    (0..3_usize, 1..7_usize, 1..20_i64, 1..5_u64).prop_map(|(min, max, idle_s, slots)| {
        let idle_ms = idle_s * 1_000;
        Bounds { min: min.min(max), max, idle_ms, delay_ms: 0, slots, has_hpa: false }
    })
}

fn broken() -> impl Strategy<Value = Fate> {
    prop::sample::select(vec![Fate::Crashes, Fate::Hangs, Fate::Unschedulable])
}

/// Each event has a pause.
fn history(
    fates: impl Strategy<Value = Fate> + 'static,
) -> impl Strategy<Value = Vec<(Event, i64)>> {
    let jobs = (1..12_usize, 1..40_i64).prop_map(|(count, seconds)| Event::Jobs { count, seconds });
    let events =
        prop_oneof![4 => jobs, 2 => fates.prop_map(Event::Release), 1 => Just(Event::NewOperator)];
    prop::collection::vec((events, 1..60_i64), 1..10)
}

/// Checks the same cases in every run; `PROPTEST_CASES` gives more.
fn for_all<T: Strategy>(cases: &T, check: impl Fn(T::Value)) {
    let config = Config { failure_persistence: None, ..Config::default() };
    let rng = TestRng::deterministic_rng(RngAlgorithm::ChaCha);
    let result = TestRunner::new_with_rng(config, rng).run(cases, |case| {
        check(case);
        Ok(())
    });
    result.unwrap();
}

/// Returns a pool at its maximum, each slot with a job of this length.
fn full_pool(bounds: Bounds, capacity: usize, seconds: i64) -> World {
    let mut world = World::new(bounds, capacity);
    world.happen(Event::Jobs { count: bounds.max * bounds.slots as usize, seconds });
    world.run(START_S + 4);
    assert_eq!(world.workers(), bounds.max);
    world
}

#[test]
fn releases_that_crash_hang_or_fit_nowhere_leave_workers_that_run_every_job() {
    for_all(&(bounds(), broken(), history(broken())), |(bounds, fate, history)| {
        let mut world = full_pool(bounds, usize::MAX, 10);
        world.happen(Event::Release(fate));
        for (event, pause_s) in history {
            world.happen(event);
            world.run(pause_s);
        }
        while !world.queue.is_empty() {
            assert!(world.now_s < 10_000, "jobs wait for ever: {world:#?}");
            world.run(10);
        }
        world.run(400);
        // The old ReplicaSet's share is rounded up.
        assert!((1..=bounds.min.max(1) + 1).contains(&world.workers()), "{world:#?}");
        let created = world.created;
        world.run(200);
        assert_eq!(world.created, created, "old pods are deleted again and again");
    });
}

#[test]
fn a_release_that_crashes_on_scarce_resources_leaves_a_worker() {
    for_all(&bounds(), |bounds| {
        let mut world = full_pool(bounds, bounds.max, 10);
        world.happen(Event::Release(Fate::Crashes));
        world.run(400);
        // That pool would have scaled to zero, so its only pod has left for the new one.
        let is_emptied = bounds.min == 0 && bounds.max == 1;
        assert_eq!(world.workers() == 0, is_emptied, "{world:#?}");
    });
}

#[test]
fn the_only_pod_leaves_for_a_new_one_once_the_pool_would_have_scaled_to_zero() {
    let has_old_worker =
        |world: &World| world.live().any(|pod| pod.seen.is_outdated && pod.seen.is_connected);
    for min in [0, 1] {
        let bounds =
            Bounds { min, max: 1, idle_ms: 100_000, delay_ms: 0, slots: 1, has_hpa: false };
        let mut world = full_pool(bounds, 1, 10);
        let job = Event::Jobs { count: 1, seconds: 10 };
        // A job and a new operator each begin the idle time again.
        for event in [Event::Release(Fate::Works), job, Event::NewOperator] {
            world.happen(event);
            world.run(90);
            assert!(has_old_worker(&world), "{event:?}: {world:#?}");
        }
        world.run(400);
        assert_eq!(has_old_worker(&world), min > 0, "{world:#?}");
        assert_eq!(world.is_on_trial, min > 0, "{world:#?}");
        assert_eq!((world.replicas, world.workers()), (min, min), "{world:#?}");
    }
}

#[test]
fn a_good_release_ends_whatever_went_before_if_two_pods_fit() {
    let fates = prop_oneof![Just(Fate::Works), broken()];
    for_all(&(bounds(), 0..2_usize, history(fates)), |(bounds, spare, history)| {
        let mut world = full_pool(bounds, (bounds.max + spare).max(2), 10);
        for (event, pause_s) in history {
            world.happen(event);
            world.run(pause_s);
        }
        world.happen(Event::Release(Fate::Works));
        world.queue.clear();
        world.run(400);
        assert!(!world.is_on_trial, "{world:#?}");
        assert_eq!((world.replicas, world.workers()), (bounds.min, bounds.min), "{world:#?}");
        assert!(world.pods.iter().all(|pod| !pod.seen.is_outdated), "{world:#?}");
    });
}

#[test]
fn beside_the_long_jobs_of_old_pods_a_short_job_waits_only_for_a_start() {
    for_all(&(bounds(), 1..4_usize, 1..90_i64), |(bounds, long_jobs, pause_s)| {
        let slots = bounds.slots as usize;
        let mut world = full_pool(bounds, usize::MAX, ENDLESS_S);
        world.pods.iter_mut().for_each(|pod| pod.jobs.truncate(long_jobs));
        world.happen(Event::Release(Fate::Works));
        while world.live().any(|pod| pod.seen.is_outdated) {
            assert!(world.now_s < 1_000, "{world:#?}");
            world.run(1);
        }
        world.run(pause_s);
        world.happen(Event::Jobs { count: 1, seconds: 1 });
        world.run(START_S + 5);
        assert_eq!(world.queue.is_empty(), long_jobs < slots, "{world:#?}");
        world.happen(Event::Jobs { count: 100, seconds: ENDLESS_S });
        world.run(30);
        let running: usize = world.pods.iter().map(|pod| pod.jobs.len()).sum();
        assert!((bounds.max * slots..(bounds.max + 1) * slots).contains(&running), "{world:#?}");
    });
}
