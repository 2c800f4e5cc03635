//! Leads jobs through a rota whose sidecars answer in every way that real ones do.

use std::collections::BTreeMap;

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::rota::{PATIENCE_MS, Rota};

/// The longest time from a wake-up to the sidecar's answer.
const TRIP_MS: i64 = 5;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Worker {
    /// It takes a job, and watches again.
    Free,
    /// It has got a job from another broker, and passes the wake-up on.
    Full,
    /// It may not have these jobs, and watches again.
    Unfit,
    /// It is dead or frozen.
    Silent,
}

#[derive(Clone, Copy, Debug)]
struct Pod {
    worker: Worker,
    rank: i32,
    trip_ms: i64,
}

const FREE: Pod = Pod { worker: Worker::Free, rank: 0, trip_ms: 1 };

#[derive(Default)]
struct World {
    rota: Rota,
    pods: Vec<Pod>,
    now_ms: i64,
    jobs: u64,
    /// Jobs that the ledger counts, but that an order keeps back.
    blocked: u64,
    /// The time at which each woken pod answers.
    answers: BTreeMap<u64, i64>,
    /// The timer of the watch that looks at the ledger.
    timer_ms: i64,
    woken: Vec<u64>,
}

impl World {
    fn new(pods: Vec<Pod>) -> Self {
        let mut rota = Rota::default();
        for (watcher, pod) in (0..).zip(&pods) {
            rota.join(watcher, pod.rank);
        }
        Self { rota, pods, ..Self::default() }
    }

    fn send(&mut self, jobs: u64) {
        self.jobs += jobs;
        self.rota.record_arrival();
        self.look();
    }

    /// The broker looks only after an event, or when its timer is due.
    fn look(&mut self) {
        if self.jobs == 0 {
            self.rota.record_no_job();
            self.timer_ms = i64::MAX;
            return;
        }
        for watcher in self.rota.offer(self.now_ms, self.jobs + self.blocked) {
            self.answers.insert(watcher, self.now_ms + self.pods[watcher as usize].trip_ms);
            self.woken.push(watcher);
        }
        self.timer_ms = self.rota.next_offer_ms(self.now_ms);
    }

    fn answer(&mut self, watcher: u64) {
        let pod = self.pods[watcher as usize];
        match pod.worker {
            Worker::Silent => return,
            Worker::Full => self.rota.pass(watcher),
            Worker::Free if self.jobs > 0 => {
                self.jobs -= 1;
                self.rota.record_delivery(Some(watcher), self.jobs + self.blocked);
                self.rota.join(watcher, pod.rank);
            }
            Worker::Free | Worker::Unfit => self.rota.join(watcher, pod.rank),
        }
        self.look();
    }

    fn tick(&mut self) {
        self.now_ms += 1;
        let now_ms = self.now_ms;
        let due: Vec<_> = self.answers.extract_if(.., |_, at_ms| *at_ms <= now_ms).collect();
        for (watcher, _) in due {
            self.answer(watcher);
        }
        if self.timer_ms <= now_ms {
            self.look();
        }
    }

    /// Returns the time until a worker takes the next job.
    fn next_delivery_ms(&mut self) -> i64 {
        let began_ms = self.now_ms;
        let jobs = self.jobs;
        while self.jobs == jobs {
            assert!(self.now_ms - began_ms < 60_000, "a job waits beside a free worker");
            self.tick();
        }
        self.now_ms - began_ms
    }
}

/// Draws up to 200 pods of these kinds, and one more that is free.
fn pods(workers: &[Worker]) -> impl Strategy<Value = Vec<Pod>> + use<> {
    let pod = (prop::sample::select(workers.to_vec()), -2..3_i32, 1..=TRIP_MS)
        .prop_map(|(worker, rank, trip_ms)| Pod { worker, rank, trip_ms });
    let with_free_one = |mut pods: Vec<Pod>| {
        pods.push(Pod { rank: 3, ..FREE });
        pods
    };
    vec(pod, 0..200).prop_map(with_free_one).prop_shuffle()
}

fn seeded() -> ProptestConfig {
    ProptestConfig { cases: 64, rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() }
}

proptest! {
    #![proptest_config(seeded())]

    #[test]
    fn a_job_wakes_one_of_any_number_of_free_workers(
        pods in pods(&[Worker::Free]),
        blocked in 0..1_000_u64,
    ) {
        let mut world = World { blocked, ..World::new(pods) };
        for sent in 1..=20 {
            world.send(1);
            prop_assert!(world.next_delivery_ms() <= TRIP_MS);
            prop_assert_eq!(world.woken.len(), sent);
        }
    }

    #[test]
    fn no_job_waits_beside_a_free_worker(
        pods in pods(&[Worker::Free, Worker::Full, Worker::Unfit, Worker::Silent]),
        bursts in vec(1..20_u64, 1..8),
    ) {
        let count = |worker| pods.iter().filter(|pod| pod.worker == worker).count() as i64;
        let rounds = (count(Worker::Silent) + 1).ilog2() + 1;
        let answers = count(Worker::Full) + count(Worker::Unfit) + 1;
        let bound_ms = i64::from(rounds) * PATIENCE_MS + answers * TRIP_MS;
        let mut world = World::new(pods);
        for jobs in bursts {
            world.send(jobs);
            while world.jobs > 0 {
                let waited_ms = world.next_delivery_ms();
                prop_assert!(waited_ms <= bound_ms, "{waited_ms} ms, not {bound_ms}");
            }
        }
    }

    #[test]
    fn full_workers_cost_a_few_round_trips_and_no_timer(pods in pods(&[Worker::Full])) {
        let mut world = World::new(pods);
        world.send(1);
        prop_assert!(world.next_delivery_ms() <= 15 * TRIP_MS);
    }
}

#[test]
fn a_burst_wakes_a_worker_for_each_job_within_a_few_round_trips() {
    let mut world = World::new(vec![FREE; 1_000]);
    world.send(100);
    while world.jobs > 0 {
        world.tick();
    }
    assert!(world.now_ms <= 8, "{} ms", world.now_ms);
    assert_eq!(world.woken.len(), 100);
}

#[test]
fn the_lowest_rank_goes_first_and_equals_take_turns() {
    let mut world = World::new([1, 0, 0, 0].map(|rank| Pod { rank, ..FREE }).into());
    for _ in 0..4 {
        world.send(1);
        world.next_delivery_ms();
    }
    world.rota.rerank(0, -1);
    world.send(1);
    assert_eq!(world.woken, [1, 2, 3, 1, 0]);
}

#[test]
fn a_wait_for_a_turn_wakes_one_more_and_a_dead_worker_is_replaced_after_it() {
    let mut world = World::new(vec![Pod { worker: Worker::Silent, ..FREE }; 100]);
    world.rota.hold(0, 4_000);
    world.send(1);
    while world.now_ms < 4_000 {
        world.tick();
    }
    assert_eq!(world.woken.len(), 2);
    while world.now_ms < 4_000 + 2 * PATIENCE_MS {
        world.tick();
    }
    assert!(world.woken.len() > 2);
}
