//! The account of space against a model of a volume, without I/O.
//!
//! Each case draws a disk, floods of jobs that wait for every reason, checkpoints and foreign files.
//! It checks that
//!
//! - every truncation fits, with the copies of all unfinished jobs, and leaves room for acks;
//! - if a foreign file fills the disk while the rows are written, the truncation either finishes
//!   or keeps the spares, and finishes whenever the spares suffice;
//! - a disk whose jobs have ended frees itself.
//!
//! `PROPTEST_CASES` sets the number of cases.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]

mod volume;

use proptest::prelude::*;
use volume::{BATCH, Content, SEGMENT, Volume};
use waybill_broker::core::retention::space::{
    PinnedLog, Plan, SendLimits, SpaceFacts, SpacePlan, divide, send_limits,
};
use waybill_broker::core::retention::{PinReason, Policy};

#[derive(Debug, Clone, Copy)]
enum Event {
    /// Of these batches, one in `every` has the content, and the others are finished jobs.
    Flood {
        batches: u64,
        content: Content,
        every: u64,
    },
    /// Running jobs store checkpoints of so many batches, and replace them once.
    Checkpoints {
        batches: u64,
    },
    /// Foreign files take this percentage of the free space.
    Foreign {
        percent: u64,
    },
    RemoveForeign,
    /// The next truncation finds the disk full after this percentage of its rows.
    Intruder {
        percent: u64,
    },
    EndJobs,
}

struct Broker {
    volume: Volume,
    policy: Policy,
    next_pass_at: u64,
    last_restated_bytes: u64,
    sends: Option<SendLimits>,
    intruder_percent: Option<u64>,
}

impl Broker {
    fn apply(&mut self, event: Event) {
        match event {
            Event::Flood { batches, content, every } => {
                for number in 0..batches {
                    let content = if number % every == 0 { content } else { Content::Finished };
                    if content == Content::Droppable || self.admits_job() {
                        self.write(content);
                    }
                }
            }
            Event::Checkpoints { batches } => {
                self.volume.rows = (batches * BATCH).min(self.volume.rows + self.volume.free());
                for _ in 0..2 * batches {
                    self.write(Content::Rows);
                }
            }
            Event::Foreign { percent } => self.volume.foreign += self.volume.free() * percent / 100,
            Event::RemoveForeign => self.volume.foreign = 0,
            Event::Intruder { percent } => self.intruder_percent = Some(percent),
            Event::EndJobs => {
                self.volume.rows = BATCH;
                let segments = self.volume.segments.iter_mut();
                for content in segments.flat_map(|segment| &mut segment.batches) {
                    if matches!(content, Content::Unfinished(_)) {
                        *content = Content::Finished;
                    }
                }
            }
        }
        self.volume.reserve();
        self.pass();
    }

    /// The flood is the largest topic, so it gets the allowance and no part of the reserve.
    fn admits_job(&self) -> bool {
        self.sends.is_none_or(|sends| self.volume.end() < sends.full_at + sends.allowance)
    }

    fn write(&mut self, content: Content) {
        if self.volume.is_full() {
            return;
        }
        assert!(self.volume.write(content));
        if self.volume.end() >= self.next_pass_at {
            self.pass();
        }
    }

    /// Returns whether the pass has dropped a segment.
    fn pass(&mut self) -> bool {
        let facts = SpaceFacts {
            disk: self.volume.facts(),
            segments: self.volume.outline(),
            log: self.volume.start()..self.volume.end(),
            rows_bytes: self.volume.rows,
            last_restated_bytes: self.last_restated_bytes,
            unindexed_bytes: 0,
            batch_bytes_max: BATCH,
        };
        let space = divide(facts, self.policy, 0);
        self.next_pass_at = space.next_pass_at;
        if space.is_tight {
            assert!(space.next_pass_at <= space.segments_end(), "a closed segment must be seen");
        }
        let start = self.volume.start();
        let mut found = PinnedLog { bytes: 0, beyond_limit_by: None };
        if let Some(plan) = self.choose_early(&space) {
            found.bytes = plan.pinned_bytes;
            self.truncate(&plan, &space);
        } else if space.due.start().is_some() {
            let plan = space.choose(space.segments_end(), self.volume.pinned(u64::MAX));
            found.bytes = plan.pinned_bytes;
            if plan.excess > 0 {
                found.beyond_limit_by = plan.pinned_by;
            }
            if space.is_worthwhile(&plan) {
                self.truncate(&plan, &space);
            }
        }
        let volume = &self.volume;
        self.sends =
            send_limits(&volume.facts(), self.policy, &volume.outline(), volume.end(), Some(found));
        volume.start() > start
    }

    fn choose_early(&self, space: &SpacePlan) -> Option<Plan> {
        let until = space.early_reach()?;
        space.choose_early(until, self.volume.pinned(until))
    }

    fn truncate(&mut self, plan: &Plan, space: &SpacePlan) {
        let Some(start) = plan.start() else { return };
        let dropped = Vec::from_iter(self.volume.before(start).map(|(_, content)| content));
        let spares = self.volume.spares;
        for content in &dropped {
            if matches!(content, Content::Unfinished(_)) {
                assert!(self.volume.write(*content), "no space for the copy of a job");
            }
        }
        // The copies replace their originals, whatever happens next.
        for segment in self.volume.segments.iter_mut().filter(|segment| segment.base < start) {
            for content in &mut segment.batches {
                if matches!(content, Content::Unfinished(_)) {
                    *content = Content::Finished;
                }
            }
        }
        let rows = self.volume.rows / BATCH * BATCH;
        let intruder_at = self.intruder_percent.take().map(|percent| rows * percent / 100);
        for written in (0..rows).step_by(BATCH as usize) {
            if intruder_at.is_some_and(|at| written >= at) {
                self.volume.foreign += self.volume.free();
            }
            if self.volume.is_full() && written < space.rows_at_risk {
                assert!(intruder_at.is_some(), "a truncation was begun in vain");
                assert!(self.volume.spares >= spares, "an abandoned truncation has used a spare");
                let left = rows - written + BATCH + SEGMENT / 2;
                assert!(left > spares * SEGMENT, "the spares could have finished the truncation");
                return;
            }
            assert!(self.volume.write(Content::Rows), "no space for the rows");
        }
        self.volume.segments.retain(|segment| segment.base >= start);
        self.volume.reserve();
        self.last_restated_bytes = rows;
        assert!(self.volume.facts().reserved.writable >= SEGMENT / 8, "no job can end");
    }

    fn check_recovery(&mut self) {
        self.intruder_percent = None;
        self.apply(Event::EndJobs);
        let mut passes = 0;
        while self.pass() {
            passes += 1;
            assert!(passes < 200, "the truncations do not end");
        }
        // The log may keep a twentieth of the disk, beside the active and the next segment and
        // the spares.
        let volume = &self.volume;
        if volume.foreign + volume.rows + volume.total / 20 + 4 * SEGMENT <= volume.total {
            assert!(!volume.is_full(), "the disk stays full: {volume:?}");
            assert!(self.sends.unwrap().allowance > 0, "sends stay refused");
        }
    }
}

fn event() -> impl Strategy<Value = Event> {
    let content = prop_oneof![
        4 => prop::sample::select(&PinReason::ALL[..]).prop_map(Content::Unfinished),
        1 => Just(Content::Finished),
        1 => Just(Content::Droppable),
    ];
    let every = prop::sample::select(&[1, 1, 2, 5, 40][..]);
    prop_oneof![
        5 => (1..400_u64, content, every)
            .prop_map(|(batches, content, every)| Event::Flood { batches, content, every }),
        3 => (1..120_u64).prop_map(|batches| Event::Checkpoints { batches }),
        2 => (0..=100_u64).prop_map(|percent| Event::Foreign { percent }),
        1 => Just(Event::RemoveForeign),
        2 => (0..100_u64).prop_map(|percent| Event::Intruder { percent }),
        1 => Just(Event::EndJobs),
    ]
}

fn config() -> ProptestConfig {
    let cases = std::env::var("PROPTEST_CASES").map_or(10_000, |text| text.parse().unwrap());
    ProptestConfig { cases, failure_persistence: None, ..ProptestConfig::default() }
}

proptest! {
    #![proptest_config(config())]

    #[test]
    fn jobs_can_end_none_is_dropped_and_the_disk_frees_itself(
        segments in 8..48_u64,
        disk_max_percent in 50..=95_u64,
        log_segments in prop_oneof![3 => Just(0), 1 => 3..24_u64],
        events in prop::collection::vec(event(), 1..8),
    ) {
        let policy = Policy { age_ms: 1, disk_max_percent, log_bytes_max: log_segments * SEGMENT };
        let mut broker = Broker {
            volume: Volume::new(segments * SEGMENT),
            policy,
            next_pass_at: 0,
            last_restated_bytes: 0,
            sends: None,
            intruder_percent: None,
        };
        for event in events {
            broker.apply(event);
        }
        broker.check_recovery();
    }
}
