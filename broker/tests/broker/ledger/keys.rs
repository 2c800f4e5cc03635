//! Priorities, fair shares and independent message groups, on a topic with an index by key.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use proptest::prelude::*;
use waybill_broker::core::ledger::{
    DeliveryRef, Facts, Fairness, GroupUsage, Lane, LeaseChange, LeaseEvent, Ledger, MessageReader,
    NextOfKey, PropertyName, Verdict, admit,
};

use super::support::{PopArgs, Rows, Topic, World, refs};

/// The queues of a topic. A message is its key, which is also its message group.
#[derive(Default)]
struct Keyed {
    queues: Vec<Vec<u32>>,
    reads: usize,
    searches: usize,
}

impl Keyed {
    /// Gives each property other hashes, as the values would differ.
    fn hash(property: &str, key: u32) -> u64 {
        u64::from(key) + if property == "tenant" { 0 } else { 1 << 40 }
    }
}

impl MessageReader for Keyed {
    fn bounds(&self, queue: u32) -> (u64, u64) {
        (0, self.queues[queue as usize].len() as u64)
    }

    fn start(&mut self, _queue: u32) -> u64 {
        0
    }

    fn examine(&mut self, _queue: u32, _offset: u64) -> Verdict {
        Verdict::Deliver
    }

    fn message_group(&mut self, queue: u32, offset: u64) -> Option<u32> {
        Some(self.queues[queue as usize][offset as usize])
    }

    fn key(&mut self, queue: u32, offset: u64, property: &str) -> Option<u64> {
        self.reads += 1;
        Some(Self::hash(property, self.queues[queue as usize][offset as usize]))
    }

    /// Like an index that is catching up, this looks only a little ahead.
    fn next_of_key(
        &mut self,
        queue: u32,
        property: &str,
        key: u64,
        offsets: Range<u64>,
        max: usize,
    ) -> NextOfKey {
        self.searches += 1;
        let (from, keys) = (offsets.start, &self.queues[queue as usize]);
        let has_key = |offset: &u64| Self::hash(property, keys[*offset as usize]) == key;
        let mut found = offsets.take(50).filter(has_key).take(max);
        found
            .next()
            .map_or(NextOfKey::NotBefore(from + 50), |at| NextOfKey::At(at, found.collect()))
    }

    fn count_keys(
        &mut self,
        queue: u32,
        property: &str,
        offsets: Range<u64>,
        max: usize,
    ) -> Option<(Vec<(u64, Lane)>, u64)> {
        let mut lanes = BTreeMap::<u64, Lane>::new();
        for offset in offsets.clone() {
            let key = Self::hash(property, self.queues[queue as usize][offset as usize]);
            let lane = lanes.entry(key).or_insert(Lane { from: offset, last: offset, count: 0 });
            (lane.last, lane.count) = (offset, lane.count + 1);
        }
        (lanes.len() <= max).then(|| (lanes.into_iter().collect(), offsets.end))
    }
}

struct Rig {
    ledger: Ledger,
    topic: Keyed,
    rows: Rows,
    args: PopArgs,
    fairness: Option<Fairness>,
    priority_factor: Option<u32>,
    elsewhere: BTreeMap<u64, u32>,
}

fn fairness(weights: &[(u64, u32)], max_leases: Option<u32>) -> Option<Fairness> {
    let (property, weights) = (PropertyName::new("tenant")?, weights.iter().copied().collect());
    Some(Fairness { property, weights, max_leases, has_levels: false })
}

/// Leases count only against their keys, so that the group's limit sets the size of a pop.
impl GroupUsage for Rig {
    fn leases(&mut self) -> u32 {
        0
    }

    fn rate_credit(&mut self, per_s: u32) -> u32 {
        per_s
    }

    fn key_leases(&mut self) -> BTreeMap<u64, u32> {
        self.elsewhere.clone()
    }
}

impl Rig {
    fn new(queues: Vec<Vec<u32>>, ordered: bool) -> Self {
        let args = World::new(Topic::with(&vec![0; queues.len()]), ordered).args;
        Self {
            ledger: Ledger::new(ordered),
            topic: Keyed { queues, ..Keyed::default() },
            rows: Rows::default(),
            args: PopArgs { now_ms: 1_000, scan_max: 800, max_attempts: u32::MAX, ..args },
            fairness: None,
            priority_factor: None,
            elsewhere: BTreeMap::new(),
        }
    }

    fn pop(&mut self, max: usize) -> Vec<DeliveryRef> {
        let mut request = self.args.request();
        request.precedence.priority_factor = self.priority_factor;
        let mut facts = self.args.facts();
        facts.limits.max_leases = Some(max as u32);
        facts.limits.is_fair = self.fairness.is_some();
        facts.limits.max_key_leases = self.fairness.as_ref().and_then(|it| it.max_leases);
        let allowance = admit(facts, self);
        loop {
            let mut changes = Vec::new();
            self.ledger.set_fairness(self.fairness.as_ref());
            let popped = self.ledger.pick(&request, &allowance, &mut self.topic, &mut changes);
            self.rows.apply(&changes);
            if !popped.messages.is_empty() || !popped.more {
                return refs(&popped);
            }
        }
    }

    fn key(&self, lease: &DeliveryRef) -> u32 {
        self.topic.queues[lease.queue as usize][lease.offset as usize]
    }

    fn pop_keys(&mut self, max: usize) -> Vec<u32> {
        self.pop(max).iter().map(|lease| self.key(lease)).collect()
    }

    fn ack(&mut self, lease: DeliveryRef) {
        let mut changes = Vec::new();
        self.ledger.ack(self.args.now_ms, lease, &mut changes);
        self.rows.apply(&changes);
    }

    fn nack(&mut self, lease: DeliveryRef, invisible_ms: i64) {
        let args = LeaseChange::new(lease, invisible_ms, LeaseEvent::Nack);
        let mut changes = Vec::new();
        self.ledger.change(self.args.now_ms, args, &mut changes);
        self.rows.apply(&changes);
    }

    /// Receives and finishes messages one by one, and returns their keys.
    fn work(&mut self, count: usize) -> Vec<u32> {
        let finish = |_| {
            let lease = self.pop(1)[0];
            self.ack(lease);
            self.key(&lease)
        };
        (0..count).map(finish).collect()
    }

    fn lag(&mut self) -> u64 {
        let (topic, queues) = (&self.topic, self.args.queues.end);
        self.ledger
            .counts(self.args.now_ms, queues, &Facts::default(), |queue| topic.bounds(queue))
            .lag
    }
}

#[test]
fn an_urgent_message_passes_a_backlog_and_a_retry_keeps_its_level() {
    urgent_behind(10_000);
}

#[test]
fn a_quiet_key_passes_the_backlog_of_a_noisy_one_without_reading_it() {
    quiet_behind(10_000);
}

#[test]
fn both_pass_a_million() {
    urgent_behind(1_000_000);
    quiet_behind(1_000_000);
}

fn urgent_behind(backlog: usize) {
    let mut rig = Rig::new(vec![vec![0; backlog], vec![1; 3], Vec::new()], false);
    rig.priority_factor = Some(100);
    let failed = rig.pop(1)[0];
    rig.nack(failed, 0);
    rig.topic.queues[2].push(2);
    let leases = rig.pop(5);
    assert_eq!(leases.iter().map(|it| rig.key(it)).collect::<Vec<_>>(), [2, 1, 1, 1, 0]);
    assert_eq!((leases[1].queue, leases[1].offset), (failed.queue, failed.offset));
}

#[test]
fn the_pops_that_do_not_follow_priority_serve_the_levels_in_turn() {
    let mut rig = Rig::new(vec![vec![0; 99], Vec::new(), vec![2; 99], vec![3; 99]], false);
    rig.priority_factor = Some(75);
    assert_eq!(rig.work(16), [3, 3, 3, 0, 3, 3, 3, 2, 3, 3, 3, 3, 3, 3, 3, 0]);
}

fn quiet_behind(backlog: usize) {
    let mut rig = Rig::new(vec![vec![1; backlog]], false);
    rig.fairness = fairness(&[], None);
    assert_eq!(rig.work(3), [1, 1, 1]);
    rig.topic.queues[0].push(2);
    assert_eq!(rig.work(2), [2, 1]);
    assert_eq!((rig.topic.reads < 20, rig.lag()), (true, backlog as u64 - 4));
    assert_eq!(rig.ledger.lane_rows().count(), 2, "one lane, and its property");
}

#[test]
fn slots_are_shared_by_weight_up_to_the_limit_of_each_key() {
    let backlog = || vec![[1, 2, 3].into_iter().flat_map(|key| [key; 50]).collect(), vec![1; 50]];
    let count = |keys: Vec<u32>| [1, 2, 3].map(|key| keys.iter().filter(|it| **it == key).count());
    let mut rig = Rig::new(backlog(), false);
    rig.fairness = fairness(&[(2, 3)], Some(7));
    assert_eq!(count(rig.pop_keys(10)), [2, 6, 2]);
    rig.elsewhere = [(3, 4)].into();
    assert_eq!(count(rig.pop_keys(32)), [5, 1, 1]);
    assert_eq!(rig.pop_keys(32), [0_u32; 0]);

    let mut alone = Rig::new(backlog(), false);
    alone.fairness = fairness(&[(2, 3)], None);
    assert_eq!(count(alone.work(50)), [10, 30, 10], "a single slot is shared over time");
}

#[test]
fn keys_with_equal_shares_take_turns_in_the_order_of_their_messages() {
    let mut rig = Rig::new(vec![vec![7, 7, 3, 9, 3, 1, 9, 1]], false);
    rig.fairness = fairness(&[], None);
    assert_eq!(rig.pop_keys(32), [7, 3, 9, 1, 7, 3, 9, 1]);
}

#[test]
fn short_lanes_need_no_search_and_long_ones_few() {
    for (each, searches_max) in [(3, 0), (300, 60)] {
        let mut rig = Rig::new(vec![[1, 2].repeat(each)], false);
        rig.fairness = fairness(&[], None);
        assert_eq!(rig.work(2 * each), [1, 2].repeat(each));
        assert!(rig.topic.searches <= searches_max, "{}", rig.topic.searches);
    }
}

#[test]
fn messages_of_a_key_may_be_far_apart() {
    let keys = [vec![1, 1], vec![2; 70_000], vec![1, 2, 1]].concat();
    let mut rig = Rig::new(vec![keys], false);
    rig.fairness = fairness(&[], None);
    // Too short for a jump at first, so that the lane is extended later.
    let rest = rig.topic.queues[0].split_off(3);
    let mut leases = rig.pop(1);
    rig.topic.queues[0].extend(rest);
    (0..8).for_each(|_| leases.extend(rig.pop(1)));
    leases.retain(|lease| rig.key(lease) == 1);
    assert!(leases.iter().map(|lease| lease.offset).eq([0, 1, 70_002, 70_004]));
}

#[test]
fn a_key_that_is_new_on_every_message_needs_bounded_memory() {
    let mut rig = Rig::new(vec![(0..140_000).collect()], false);
    rig.fairness = fairness(&[], None);
    assert_eq!(BTreeSet::from_iter(rig.work(100)).len(), 100);
    assert!(rig.ledger.lane_rows().count() <= 131_073);
    assert_eq!(rig.lag(), 139_900);
}

#[test]
fn a_long_backlog_of_one_message_group_delays_no_other_and_has_few_rows() {
    let mut rig = Rig::new(vec![vec![1; 100_000]], true);
    rig.args.in_flight_max = 100;
    let first = rig.pop(1)[0];
    rig.topic.queues[0].push(2);
    assert_eq!(rig.pop_keys(32), [2]);
    assert!(rig.ledger.iter().count() < 70);
    let counts = rig.ledger.counts(1_000, 1, &rig.args.facts(), |_| (0, 100_001));
    assert_eq!((counts.blocked, counts.lag), (99_999, 100_001));

    rig.ledger = rig.rows.restore(true);
    rig.ack(first);
    for next in (1..200).step_by(10) {
        let leases = rig.pop(10);
        assert!(leases.iter().map(|lease| lease.offset).eq(next..next + 10));
        leases.into_iter().for_each(|lease| rig.ack(lease));
    }
    assert_eq!(rig.ledger.committed(0), Some(201));
}

#[test]
fn retention_and_resets_end_the_messages_in_lanes() {
    let mut rig = Rig::new(vec![[1, 2].repeat(50)], false);
    rig.fairness = fairness(&[], None);
    rig.work(2);
    let mut changes = Vec::new();
    rig.ledger.raise_floor(1_000, &[(0, 90)], |_, _, _| false, &mut changes);
    rig.rows.apply(&changes);
    rig.ledger = rig.rows.restore(false);
    let offsets: BTreeSet<_> = rig.pop(4).iter().map(|lease| lease.offset).collect();
    assert_eq!(offsets, (90..94).collect());
    changes.clear();
    rig.ledger.reset(1_000, 0, 99, &mut changes);
    rig.rows.apply(&changes);
    assert_eq!(rig.rows.restore(false).lane_rows().count(), 0);
    assert_eq!((rig.lag(), rig.pop_keys(32)), (1, vec![2]));
}

#[derive(Clone, Debug)]
enum Step {
    Send {
        queue: usize,
        key: u32,
        count: usize,
    },
    Pop(usize),
    Ack(usize),
    Nack(usize, i64),
    Wait(i64),
    Restart,
    /// Plain, ordered, fair, or fair by another property.
    Switch(u8),
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        3 => (0..2_usize, 1..5_u32, 1..90_usize)
            .prop_map(|(queue, key, count)| Step::Send { queue, key, count }),
        6 => (1..33_usize).prop_map(Step::Pop),
        5 => (1..40_usize).prop_map(Step::Ack),
        2 => (0..40_usize, 0..60_i64).prop_map(|(which, delay)| Step::Nack(which, delay)),
        1 => (1..120_i64).prop_map(Step::Wait),
        1 => Just(Step::Restart),
        1 => (0..4_u8).prop_map(Step::Switch),
    ]
}

/// The messages that are not acknowledged, and the live leases with their deadlines.
#[derive(Default)]
struct Model {
    open: BTreeSet<(u32, u64)>,
    leased: Vec<(DeliveryRef, i64)>,
}

impl Model {
    fn pop(&mut self, rig: &mut Rig, max: usize) {
        let leases = rig.pop(max);
        for (index, lease) in leases.iter().enumerate() {
            let (at, key) = ((lease.queue, lease.offset), rig.key(lease));
            assert!(self.open.contains(&at), "{at:?} was finished");
            assert!(self.leased.iter().all(|(it, _)| (it.queue, it.offset) != at), "{at:?} twice");
            let mut earlier = self.open.range((at.0, 0)..at).filter(|(queue, offset)| {
                rig.topic.queues[*queue as usize][*offset as usize] == key
            });
            let is_together =
                |it: &(u32, u64)| leases[..index].iter().any(|of| (of.queue, of.offset) == *it);
            assert!(!rig.ledger.is_ordered() || earlier.all(is_together), "{at:?} overtakes");
            let of_key = self.leased.iter().filter(|(it, _)| rig.key(it) == key).count();
            assert!(rig.fairness.is_none() || of_key < 5, "key {key} exceeds its limit");
            self.leased.push((*lease, rig.args.now_ms + rig.args.invisible_ms));
        }
    }

    fn apply(&mut self, rig: &mut Rig, step: Step) {
        match step {
            Step::Send { queue, key, count } => {
                let end = rig.topic.queues[queue].len();
                self.open.extend((end..end + count).map(|offset| (queue as u32, offset as u64)));
                rig.topic.queues[queue].resize(end + count, key);
            }
            Step::Pop(max) => self.pop(rig, max),
            Step::Ack(count) => {
                for (lease, _) in self.leased.drain(..count.min(self.leased.len())) {
                    rig.ack(lease);
                    self.open.remove(&(lease.queue, lease.offset));
                }
            }
            Step::Nack(which, delay) if which < self.leased.len() => {
                rig.nack(self.leased.remove(which).0, delay);
            }
            Step::Nack(..) => {}
            Step::Wait(ms) => {
                rig.args.now_ms += ms;
                self.leased.retain(|(_, deadline_ms)| *deadline_ms > rig.args.now_ms);
            }
            Step::Restart => rig.ledger = rig.rows.restore(rig.ledger.is_ordered()),
            Step::Switch(mode) => {
                rig.ledger = rig.rows.restore(mode == 1);
                let property =
                    PropertyName::new(if mode == 2 { "tenant" } else { "team" }).unwrap();
                let settings = fairness(&[(1, 2)], Some(5)).filter(|_| mode >= 2);
                rig.fairness = settings.map(|settings| Fairness { property, ..settings });
            }
        }
        assert_eq!(rig.lag(), self.open.len() as u64);
        assert_eq!(rig.ledger.leases(rig.args.now_ms), self.leased.len());
        for queue in 0..2 {
            let first = self.open.range((queue, 0)..(queue + 1, 0)).next();
            assert!(first.is_none_or(|(_, offset)| rig.ledger.committed(queue) <= Some(*offset)));
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 64, ..ProptestConfig::default() })]

    #[test]
    fn lanes_lose_and_repeat_nothing_whatever_the_settings(
        mode in 1..3_u8,
        steps in prop::collection::vec(step(), 1..70),
    ) {
        let (mut rig, mut model) = (Rig::new(vec![Vec::new(); 2], false), Model::default());
        for step in std::iter::once(Step::Switch(mode)).chain(steps) {
            model.apply(&mut rig, step);
        }
        model.apply(&mut rig, Step::Wait(1_000));
        while !model.open.is_empty() {
            model.apply(&mut rig, Step::Pop(32));
            prop_assert!(!model.leased.is_empty(), "stuck: {:?}", model.open.first());
            model.apply(&mut rig, Step::Ack(32));
        }
        prop_assert_eq!(rig.rows.restore(false).lane_rows().count(), 0);
    }
}
