//! The pure core of slots: exactness under random events, and a cautious `auto` against pools.

use std::cmp::Reverse;
use std::collections::{BinaryHeap, VecDeque};

use waybill_protocol::remoting::{Opening, Slots};
use waybill_sidecar::slots::{DEFAULT_THREADS, Demand, LeaseKey, Member};

struct Rng(u64);

impl Rng {
    fn below(&mut self, end: usize) -> usize {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963);
        (self.0 >> 33) as usize % end
    }

    fn within(&mut self, (least, most): (i64, i64)) -> i64 {
        least + self.below((most - least + 1) as usize) as i64
    }
}

fn key(delivery: u64) -> LeaseKey {
    LeaseKey { broker: delivery % 2, delivery }
}

fn demand(slots: Slots, source: u64) -> Demand {
    Demand { source, ..Demand::new(slots, 32) }
}

/// Opens a poll, and answers the recount of its arrival with `live`.
fn arrive(member: &mut Member, now: i64, demand: Demand, live: &[(LeaseKey, i64)]) -> u64 {
    let poll = member.open(now, demand);
    if member.is_arriving() {
        assert_eq!(member.reserve(now, poll), None, "the leases are not counted yet");
        let recount = member.begin_recount(now).expect("an arrival is counted at once");
        member.end_recount(now, recount, live, |_| true);
    }
    poll
}

#[test]
fn exact_slots_are_never_exceeded_and_never_wasted() {
    for seed in 0..300 {
        let mut rng = Rng(seed);
        let slots = 1 + rng.below(6);
        let mut member = Member::new(0, DEFAULT_THREADS);
        let (mut now, mut next) = (0, 0);
        let (mut jobs, mut waiting, mut popping) = (Vec::new(), VecDeque::new(), Vec::new());
        for _ in 0..300 {
            now += rng.within((0, 700));
            match rng.below(5) {
                0 => {
                    let demand = demand(Slots::Exact(slots), rng.below(3) as u64);
                    let demand = Demand { messages: 1 + rng.below(4), ..demand };
                    let live: Vec<_> = jobs.iter().map(|key| (*key, i64::MAX)).collect();
                    waiting.push_back(arrive(&mut member, now, demand, &live));
                }
                1 | 2 if !popping.is_empty() => {
                    let (poll, most) = popping.swap_remove(rng.below(popping.len()));
                    let keys: Vec<_> = (next..).take(rng.below(most + 1)).map(key).collect();
                    next += keys.len() as u64;
                    member.deliver(now, poll, &keys, None);
                    jobs.extend(keys);
                }
                3 if !jobs.is_empty() => {
                    let key = jobs.swap_remove(rng.below(jobs.len()));
                    // A repeated ack frees no second slot.
                    (0..2).for_each(|_| member.finish(now, key));
                }
                4 if !waiting.is_empty() => member.close(now, waiting.pop_back().unwrap()),
                _ => {}
            }
            while let Some((poll, grant)) = member.next_in_line(now) {
                assert_eq!(waiting.pop_front(), Some(poll), "seed {seed}: the oldest poll first");
                assert_eq!(member.reserve(now, poll), Some(grant));
                popping.push((poll, grant.messages));
            }
            let used = jobs.len() + popping.iter().map(|(_, most)| most).sum::<usize>();
            assert!(used <= slots, "seed {seed}: {used} of {slots}");
            assert!(used == slots || waiting.is_empty(), "seed {seed}: a poll waits in vain");
        }
    }
}

#[test]
fn a_recount_frees_only_the_slots_of_leases_that_have_certainly_ended() {
    let (mut member, exact) = (Member::new(0, DEFAULT_THREADS), demand(Slots::Exact(3), 0));
    let poll = arrive(&mut member, 0, exact, &[(key(1), 9_000)]);
    assert_eq!(member.reserve(0, poll).map(|grant| grant.messages), Some(2));
    member.deliver(0, poll, &[key(2)], None);
    let poll = member.open(0, exact);
    let recount = member.begin_recount(1_000).expect("the consumer is quiet");
    member.deliver(1_000, poll, &[key(4)], None);
    // Broker 0 has no lease from before the request, and broker 1 is silent.
    member.end_recount(1_000, recount, &[], |broker| broker == 0);
    assert_eq!(member.leases(), 2);
    let recount = member.begin_recount(9_000).expect("a deadline has passed");
    member.end_recount(9_000, recount, &[], |_| false);
    assert_eq!(member.leases(), 1, "a lease that nobody renews ends even at a silent broker");
}

#[test]
fn a_repeated_receive_gets_the_slots_of_the_response_that_it_missed() {
    let (mut member, exact) = (Member::new(0, DEFAULT_THREADS), demand(Slots::Exact(1), 0));
    let poll = arrive(&mut member, 0, Demand { attempt: Some(7), ..exact }, &[]);
    member.deliver(0, poll, &[key(1)], None);
    let other = member.open(0, Demand { attempt: Some(8), ..exact });
    assert_eq!(member.reserve(0, other), None);
    let repeated = member.open(0, Demand { attempt: Some(7), ..exact });
    assert_eq!(member.reserve(0, other), None);
    assert!(member.reserve(0, repeated).is_some());
}

/// A push consumer under `auto`, whose broker answers within a millisecond and never runs dry.
struct Pool {
    member: Member,
    threads: usize,
    rng: Rng,
    now: i64,
    next: u64,
    buffer: VecDeque<LeaseKey>,
    running: BinaryHeap<Reverse<(i64, u64)>>,
}

impl Pool {
    fn new(threads: usize, seed: u64) -> Self {
        let (buffer, running) = (VecDeque::new(), BinaryHeap::new());
        let member = Member::new(0, DEFAULT_THREADS);
        Self { member, threads, rng: Rng(seed), now: 0, next: 0, buffer, running }
    }

    /// Works for `ms` on jobs of these durations. Returns the share of time that threads were busy.
    fn run(&mut self, ms: i64, job_ms: (i64, i64)) -> f64 {
        let (end, mut busy) = (self.now + ms, 0);
        while self.now < end {
            while self.running.peek().is_some_and(|Reverse((at, _))| *at <= self.now) {
                self.member.finish(self.now, key(self.running.pop().unwrap().0.1));
            }
            let poll = arrive(&mut self.member, self.now, demand(Slots::Auto, 0), &[]);
            let count = self.member.reserve(self.now, poll).map_or(0, |grant| grant.messages);
            let keys: Vec<_> = (self.next..).take(count).map(key).collect();
            self.member.deliver(self.now, poll, &keys, None);
            self.next += count as u64;
            self.buffer.extend(keys);
            while self.running.len() < self.threads
                && let Some(job) = self.buffer.pop_front()
            {
                self.running.push(Reverse((self.now + self.rng.within(job_ms), job.delivery)));
            }
            let ack = self.running.peek().map_or(end, |Reverse((at, _))| *at);
            let next = if count > 0 { self.now + 1 } else { ack.min(self.now + 500) };
            busy += (next.min(end) - self.now) * self.running.len() as i64;
            self.now = next.min(end);
        }
        busy as f64 / (ms * self.threads as i64) as f64
    }
}

const JOBS: [(i64, i64); 6] =
    [(200, 400), (2_000, 2_000), (9_000, 11_000), (5_000, 15_000), (100, 20_000), (TEN, TEN)];
/// Ten minutes.
const TEN: i64 = 600_000;

#[test]
fn a_default_client_keeps_all_its_threads_busy() {
    for (seed, job_ms) in (0..10).flat_map(|seed| JOBS.map(|job_ms| (seed, job_ms))) {
        let mut pool = Pool::new(DEFAULT_THREADS, seed);
        pool.run(4_100, job_ms);
        let early = pool.run(6_000, job_ms);
        // Early acks of short jobs slow the start down.
        assert!(
            early > if job_ms.1 > 3 * job_ms.0 { 0.7 } else { 0.99 },
            "seed {seed}, {job_ms:?}"
        );
        let busy = pool.run(20 * job_ms.1, job_ms);
        assert!(busy > 0.99, "seed {seed}, {job_ms:?}: {busy}");
        // Short jobs add the acks of two seconds.
        let (spare, most) = (pool.buffer.len(), if job_ms.1 < 5_000 { 150 } else { 15 });
        assert!(spare <= most, "seed {seed}, {job_ms:?}: {spare}");
    }
}

#[test]
fn a_default_client_stays_busy_when_its_jobs_become_long() {
    for first_ms in [(1, 2), (200, 400), (1_000, 1_500)] {
        let mut pool = Pool::new(DEFAULT_THREADS, 1);
        pool.run(6_000, first_ms);
        let busy = pool.run(3 * TEN, (60_000, 60_000));
        assert!(busy > 0.99, "{first_ms:?}: {busy}");
    }
}

#[test]
fn two_hundred_threads_get_busy_by_themselves() {
    for (seed, job_ms) in (0..2).flat_map(|seed| JOBS.map(|job_ms| (seed, job_ms))) {
        let mut pool = Pool::new(200, seed);
        pool.run(5_000 + 12 * job_ms.1, job_ms);
        let busy = pool.run(10 * job_ms.1, job_ms);
        assert!(busy > 0.97, "seed {seed}, {job_ms:?}: {busy}");
    }
}

#[test]
fn one_thread_stays_busy_and_ends_up_with_few_jobs() {
    for (seed, job_ms) in (0..10).flat_map(|seed| JOBS.map(|job_ms| (seed, job_ms))) {
        let mut pool = Pool::new(1, seed);
        let busy = pool.run(100 * job_ms.1, job_ms);
        assert!(busy > 0.99, "seed {seed}, {job_ms:?}: {busy}");
        // Jobs of very different lengths can look like several threads.
        let most = if job_ms.1 > 2 * job_ms.0 || job_ms.1 < 1_000 { 12 } else { 3 };
        assert!(pool.buffer.len() <= most, "seed {seed}, {job_ms:?}: {}", pool.buffer.len());
        assert!(pool.member.proven_threads().is_some(), "seed {seed}, {job_ms:?}");
    }
}

#[test]
fn short_jobs_get_full_batches_within_a_moment() {
    let mut pool = Pool::new(DEFAULT_THREADS, 0);
    pool.run(50, (1, 3));
    assert!(pool.run(3_000, (1, 3)) > 0.99);
}

#[test]
fn messages_that_never_arrived_do_not_stop_a_consumer_under_auto() {
    let mut pool = Pool::new(0, 0);
    pool.run(10_000, (1, 1));
    assert_eq!(std::mem::take(&mut pool.buffer).len(), DEFAULT_THREADS);
    pool.threads = 4;
    pool.run(30_000, (2_000, 2_000));
    assert!(pool.run(60_000, (2_000, 2_000)) > 0.99);
}

/// Returns the jobs that a worker gets without an ack, if the first `busy` sources have a backlog.
fn jobs_without_proof(sources: usize, busy: usize, rng: &mut Rng) -> usize {
    let mut member = Member::new(0, DEFAULT_THREADS);
    let open = |member: &mut Member, now, source| {
        arrive(member, now, demand(Slots::Auto, source as u64), &[])
    };
    let mut polls: Vec<_> = (0..sources).map(|source| open(&mut member, 0, source)).collect();
    member.set_opening(Opening::Alone);
    for now in 0..300 {
        while let Some((poll, _)) = member.next_in_line(now) {
            member.reserve(now, poll);
        }
        let source = rng.below(busy);
        if let Some(grant) = member.reserve(now, polls[source]) {
            let keys: Vec<_> = (member.leases() as u64..).take(grant.messages).map(key).collect();
            member.deliver(now, polls[source], &keys, None);
            polls[source] = open(&mut member, now, source);
        }
    }
    member.leases()
}

#[test]
fn several_sources_bring_no_more_than_64_jobs_without_proof() {
    for (sources, seed) in [2, 3, 9].into_iter().flat_map(|it| (0..10).map(move |seed| (it, seed)))
    {
        assert_eq!(jobs_without_proof(sources, sources, &mut Rng(seed)), 64, "{sources} sources");
    }
    assert_eq!(jobs_without_proof(3, 1, &mut Rng(0)), 60);
    assert_eq!(jobs_without_proof(70, 1, &mut Rng(0)), DEFAULT_THREADS);
}
