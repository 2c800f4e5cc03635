//! Random histories of a group with both pull and lease consumers, checked against sets of offsets.

use std::collections::{BTreeMap, BTreeSet};

use proptest::prelude::*;
use waybill_broker::core::ledger::{
    AckOutcome, CLAIM_MS, DeliveryRef, PullArgs, PullOutcome, Puller::Follower, Verdict,
};

use super::support::{Topic, World, refs};

/// A push consumer as RocketMQ's clients implement it.
#[derive(Default)]
struct Puller {
    offset: u64,
    in_hand: BTreeSet<u64>,
    /// No pop may deliver its messages before this time.
    protected_until: i64,
}

struct Model {
    world: World,
    puller: Puller,
    /// The latest delivery of each leased message, with its deadline.
    leases: BTreeMap<u64, (DeliveryRef, i64)>,
    /// Messages that an application has finished.
    finished: BTreeSet<u64>,
    /// Messages that were acknowledged or committed.
    done: BTreeSet<u64>,
    commits: Vec<u64>,
}

impl Model {
    fn new(ordered: bool) -> Self {
        let mut world = World::new(Topic::with(&[0]), ordered);
        world.args.max_attempts = 1_000;
        let (puller, leases, finished, done) = Default::default();
        Self { world, puller, leases, finished, done, commits: vec![0] }
    }

    fn pop(&mut self, max: usize) {
        let now = self.world.now;
        for handle in refs(&self.world.pop_max(max)) {
            assert!(!self.done.contains(&handle.offset), "popped again: {handle:?}");
            let pulled = self.puller.in_hand.contains(&handle.offset);
            assert!(!pulled || self.puller.protected_until <= now, "popped while pulled");
            self.leases.insert(handle.offset, (handle, now + self.world.args.invisible_ms));
        }
    }

    fn ack(&mut self, index: usize) {
        let Some((handle, _)) = self.leases.values().cycle().nth(index).copied() else { return };
        self.leases.remove(&handle.offset);
        assert!(matches!(
            self.world.ack(handle),
            AckOutcome::Acked { .. } | AckOutcome::AlreadyDone
        ));
        self.finished.insert(handle.offset);
        self.done.insert(handle.offset);
    }

    fn pull(&mut self, max: usize) {
        let (now_ms, offset) = (self.world.now, self.puller.offset);
        let args = PullArgs { now_ms, queue: 0, offset, max, scan_max: 5, puller: Follower };
        match self.world.with(|world, changes| world.ledger.pull(&args, &mut world.topic, changes))
        {
            PullOutcome::Read { offsets, next } => {
                for offset in offsets {
                    assert!(!self.done.contains(&offset), "pulled again: {offset}");
                    let lease = self.leases.get(&offset);
                    assert!(lease.is_none_or(|(_, until)| *until <= now_ms), "pulled while leased");
                    self.puller.in_hand.insert(offset);
                }
                (self.puller.offset, self.puller.protected_until) = (next, now_ms + CLAIM_MS);
            }
            PullOutcome::Moved(offset) => {
                self.commit(offset);
                self.replace_puller();
            }
        }
    }

    fn finish(&mut self, index: usize) {
        if let Some(offset) = self.puller.in_hand.iter().cycle().nth(index).copied() {
            self.puller.in_hand.remove(&offset);
            self.finished.insert(offset);
        }
    }

    fn commit(&mut self, offset: u64) {
        self.world.with(|world, changes| world.ledger.commit(world.now, 0, offset, changes));
        self.done.extend(0..offset);
        self.commits.push(offset);
    }

    fn commit_finished(&mut self) {
        self.commit(self.puller.in_hand.first().copied().unwrap_or(self.puller.offset));
    }

    fn replace_puller(&mut self) {
        let offset = self.world.ledger.start_offset(0).unwrap_or(0);
        self.puller = Puller { offset, ..Puller::default() };
    }

    fn step(&mut self, kind: u8, number: usize) {
        match kind {
            0..4 => self.world.topic.send(0, Verdict::Deliver, Some(number as u32 % 3)),
            4..7 => self.pop(number + 1),
            7..10 => self.ack(number),
            10..12 => self.pull(number + 1),
            12..15 => self.finish(number),
            15..17 => self.commit_finished(),
            17 => self.commit(self.commits[self.commits.len().saturating_sub(number + 1)]),
            18 => self.replace_puller(),
            19 => self.world.now += 60,
            20 => self.world.now += CLAIM_MS,
            _ => {
                self.world.restart(self.world.ledger.is_ordered());
                self.puller.protected_until = 0;
            }
        }
        assert!(self.done.is_subset(&self.finished), "an unfinished message was committed");
        let first_open = (0..=self.done.len() as u64).find(|offset| !self.done.contains(offset));
        assert_eq!(self.world.ledger.committed(0).or(Some(0)), first_open);
    }
}

proptest! {
    #[test]
    fn no_message_is_skipped_or_repeated_after_its_acknowledgement(
        steps in prop::collection::vec((0..22_u8, 0..5_usize), 0..200),
        ordered: bool,
        ends_with_pulls: bool,
    ) {
        let mut model = Model::new(ordered);
        for (kind, number) in steps {
            model.step(kind, number);
        }
        // All consumers die, and one kind alone finishes the queue.
        model.world.now += CLAIM_MS;
        model.leases.clear();
        model.replace_puller();
        let sent = model.world.topic.queues[0].all.len();
        for _ in 0..sent {
            if ends_with_pulls {
                model.pull(1);
                model.finish(0);
                model.commit_finished();
            } else {
                model.pop(1);
                model.ack(0);
            }
        }
        prop_assert_eq!((model.finished.len(), model.done.len()), (sent, sent));
    }
}
