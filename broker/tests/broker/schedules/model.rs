//! A seeded model of the lives of scheduled jobs, with pauses, outages, retention and limits.
//!
//! Each planned time of an active schedule must reach a worker once, and no other time may.
//! `WAYBILL_MODEL_SEED` runs one seed.

use std::collections::BTreeSet;

use proptest::prelude::Rng as _;
use proptest::test_runner::{RngAlgorithm, TestRng};
use waybill_protocol::remoting::codes::response;

use super::*;

/// With at most [`OUTAGE_MINUTES_MAX`] in each, a run has fewer times than `missed: all` keeps.
const STEPS: usize = 30;
const OUTAGE_MINUTES_MAX: u32 = 3;
const NAMES: [&str; 2] = ["a", "b"];

#[derive(Clone, Copy, PartialEq)]
enum Phase {
    Absent,
    Active,
    Paused,
}

struct World {
    rng: TestRng,
    /// The minutes since 08:00.
    minute: u32,
    phases: [Phase; NAMES.len()],
    /// The short ids of the planned times that no worker has had yet.
    owed: BTreeSet<String>,
}

impl World {
    fn below(&mut self, end: u32) -> u32 {
        self.rng.next_u32() % end
    }

    async fn step(&mut self, mut rig: Rig) -> Rig {
        let draw = self.below(12);
        println!("draw {draw}");
        match draw {
            0..4 => {
                self.advance(&rig, 1);
                rig.broker.fire_schedules().await;
            }
            4 | 5 => {
                rig = rig.reopen();
                let minutes = self.below(OUTAGE_MINUTES_MAX + 1);
                self.advance(&rig, minutes);
            }
            6 => {
                rig.broker.truncate_log().await.unwrap();
            }
            7 | 8 => self.receive(&rig).await,
            _ => self.edit(&rig).await,
        }
        rig
    }

    fn advance(&mut self, rig: &Rig, minutes: u32) {
        for _minute in 0..minutes {
            rig.clock.advance(MINUTE_MS);
            self.minute += 1;
            for (name, phase) in NAMES.into_iter().zip(self.phases) {
                if phase == Phase::Active {
                    let hour = 8 + self.minute / 60;
                    self.owed.insert(format!("{name}/{hour:02}:{:02}", self.minute % 60));
                }
            }
        }
    }

    /// Finishes all jobs that wait.
    async fn receive(&mut self, rig: &Rig) {
        while let Some(job) = rig.pop("q", "q", 1, MINUTE_MS).await.pop() {
            assert!(self.owed.remove(&short(&job.id())), "a surplus job: {}", job.id());
            assert_eq!(rig.ack("q", "q", &job.handle).await, response::SUCCESS);
        }
    }

    /// Lets workers run until no schedule is late. One that met a full queue tries again in 30 s.
    async fn catch_up(&mut self, rig: &Rig) {
        self.receive(rig).await;
        self.advance(rig, 1);
        rig.broker.fire_schedules().await;
        self.receive(rig).await;
        assert!(self.owed.is_empty(), "times without a job: {:?}", self.owed);
    }

    /// A pause or a deletion drops the times that are overdue, so none is left before it.
    async fn edit(&mut self, rig: &Rig) {
        self.catch_up(rig).await;
        let index = self.below(NAMES.len() as u32) as usize;
        let name = NAMES[index];
        let mut definition = minutely(Missed::All);
        definition.job.body = Some(self.minute.to_string());
        let choice = self.below(3);
        let (request, phase) = match (self.phases[index], choice) {
            (Phase::Absent, _) | (Phase::Active, 0) => (put(name, definition), Phase::Active),
            (Phase::Active, 1) => (pause(name, true), Phase::Paused),
            (Phase::Paused, 0 | 1) => (pause(name, false), Phase::Active),
            _ => (delete(name), Phase::Absent),
        };
        ask(rig, request).await;
        self.phases[index] = phase;
    }
}

#[tokio::test]
async fn each_planned_time_reaches_a_worker_once() {
    let only: Option<u64> =
        std::env::var("WAYBILL_MODEL_SEED").ok().map(|seed| seed.parse().unwrap());
    for seed in only.map_or(0..6, |seed| seed..seed + 1) {
        println!("WAYBILL_MODEL_SEED={seed}");
        let mut world = World {
            rng: TestRng::from_seed(RngAlgorithm::ChaCha, &seed.to_le_bytes().repeat(4)),
            minute: 0,
            phases: [Phase::Active; NAMES.len()],
            owed: BTreeSet::new(),
        };
        let mut rig = Rig::new();
        let limits = match seed % 2 {
            0 => serde_json::json!({}),
            _ => serde_json::json!({ "concurrencyLimit": 1, "maxUnfinished": 2 }),
        };
        rig.ok(create_queue(limits)).await;
        for name in NAMES {
            ask(&rig, put(name, minutely(Missed::All))).await;
        }
        for _step in 0..STEPS {
            rig = world.step(rig).await;
        }
        world.catch_up(&rig).await;
    }
}
