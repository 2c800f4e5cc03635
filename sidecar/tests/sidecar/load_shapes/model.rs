//! Push consumers and one broker on a simulated clock, around the real [`Member`].

use std::cmp::Reverse;
use std::collections::{BinaryHeap, HashMap, VecDeque};

use waybill_protocol::remoting::{Opening, Slots};
use waybill_sidecar::slots::{DEFAULT_THREADS, Demand, LeaseKey, Member};

/// The time of a pop, and of an ack.
pub(super) const TRIP_MS: i64 = 1;
/// A published client's batch and buffer.
const BATCH: usize = 32;
/// In an ordered group, a client has a receive open for each queue. A topic has this many at first.
pub(super) const QUEUES: usize = 8;
const BUFFER: usize = 1_024;

#[derive(Clone, Copy)]
pub(super) struct Job {
    pub(super) sent_ms: i64,
    pub(super) work_ms: i64,
    /// Its message group, in an ordered group.
    pub(super) stream: Option<usize>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Event {
    Sent { job: usize },
    Joined,
    Received { worker: usize, receive: usize },
    Ended { worker: usize, job: usize },
    Acked { worker: usize, job: usize },
    Timer,
}

#[derive(Clone, Default)]
struct Receive {
    poll: Option<u64>,
    in_transit: Vec<usize>,
}

struct Worker {
    member: Member,
    receives: Vec<Receive>,
    timer_ms: Option<i64>,
    buffer: VecDeque<usize>,
    idle_threads: usize,
}

/// The messages of a message group that wait at the broker, and those that are leased.
#[derive(Default)]
struct Stream {
    waiting: VecDeque<usize>,
    leased: VecDeque<usize>,
}

struct World<'a> {
    jobs: &'a [Job],
    demand: Demand,
    now: i64,
    events: BinaryHeap<Reverse<(i64, Event)>>,
    workers: Vec<Worker>,
    /// The jobs that a pop may begin with, oldest first.
    ready: BinaryHeap<Reverse<usize>>,
    streams: HashMap<usize, Stream>,
    outcome: Outcome,
}

#[derive(Default)]
pub(super) struct Outcome {
    /// The time at which each job ends.
    pub(super) ends: Vec<i64>,
    /// The most jobs that one worker has had.
    pub(super) most_leases: usize,
    /// The same before any job had ended.
    pub(super) first_leases: usize,
    finished: usize,
}

/// Returns the demand of a published client.
pub(super) fn demand(slots: Slots) -> Demand {
    Demand::new(slots, BATCH)
}

fn key(job: usize) -> LeaseKey {
    LeaseKey { broker: 0, delivery: job as u64 }
}

/// Returns the time at which each job ends, with workers that join at these times.
pub(super) fn run(jobs: &[Job], slots: Slots, threads: usize, joins_ms: &[i64]) -> Vec<i64> {
    simulate(jobs, demand(slots), threads, joins_ms).ends
}

/// Like [`run`], for any client.
pub(super) fn simulate(jobs: &[Job], demand: Demand, threads: usize, joins_ms: &[i64]) -> Outcome {
    let sends = jobs.iter().enumerate().map(|(job, it)| (it.sent_ms, Event::Sent { job }));
    let joins = joins_ms.iter().map(|at| (*at, Event::Joined));
    let mut world = World {
        jobs,
        demand,
        now: 0,
        events: sends.chain(joins).map(Reverse).collect(),
        workers: Vec::new(),
        ready: BinaryHeap::new(),
        streams: HashMap::new(),
        outcome: Outcome { ends: vec![0; jobs.len()], ..Outcome::default() },
    };
    while let Some(Reverse((now, event))) = world.events.pop() {
        world.now = now;
        world.apply(event, threads);
        if world.events.peek().is_none_or(|Reverse((next, _))| *next > now) {
            let mut line: Vec<_> = (0..world.workers.len()).collect();
            line.sort_by_key(|worker| world.workers[*worker].member.leases());
            for worker in line {
                world.begin_jobs(worker);
                let receives = &world.workers[worker].receives;
                let mut oldest_first: Vec<_> = (0..receives.len()).collect();
                oldest_first.sort_by_key(|at| receives[*at].poll.unwrap_or(u64::MAX));
                for receive in oldest_first {
                    if !world.poll(worker, receive) {
                        break;
                    }
                }
            }
        }
    }
    assert!(world.outcome.ends.iter().all(|end| *end > 0), "a job never ran");
    world.outcome
}

/// Returns the ends if each job takes the first free thread, for its pop, its work and its ack.
pub(super) fn ideal(jobs: &[Job], threads: usize, joins_ms: &[i64]) -> Vec<i64> {
    let mut free: BinaryHeap<_> = joins_ms.repeat(threads).into_iter().map(Reverse).collect();
    let mut stream_ends = HashMap::new();
    let mut ends = Vec::new();
    for job in jobs {
        let after = job.stream.and_then(|stream| stream_ends.get(&stream).copied()).unwrap_or(0);
        let end = free.pop().unwrap().0.max(job.sent_ms).max(after) + job.work_ms + 2 * TRIP_MS;
        free.push(Reverse(end));
        stream_ends.extend(job.stream.map(|stream| (stream, end)));
        ends.push(end);
    }
    ends
}

impl World<'_> {
    fn is_ordered(&self) -> bool {
        self.jobs[0].stream.is_some()
    }

    fn apply(&mut self, event: Event, threads: usize) {
        match event {
            Event::Sent { job } => {
                if let Some(stream) = self.jobs[job].stream {
                    let stream = self.streams.entry(stream).or_default();
                    stream.waiting.push_back(job);
                    if stream.waiting.len() + stream.leased.len() > 1 {
                        return;
                    }
                }
                self.ready.push(Reverse(job));
            }
            Event::Joined => self.workers.push(Worker {
                member: Member::new(self.now, DEFAULT_THREADS),
                receives: vec![Receive::default(); if self.is_ordered() { QUEUES } else { 1 }],
                timer_ms: None,
                buffer: VecDeque::new(),
                idle_threads: threads,
            }),
            Event::Received { worker, receive } => self.receive(worker, receive),
            Event::Ended { worker, job } => {
                self.workers[worker].idle_threads += 1;
                self.events.push(Reverse((self.now + TRIP_MS, Event::Acked { worker, job })));
            }
            Event::Acked { worker, job } => self.ack(worker, job),
            Event::Timer => {}
        }
    }

    fn receive(&mut self, worker: usize, receive: usize) {
        let opening = if self.workers.len() == 1 { Opening::Alone } else { Opening::Shared };
        let worker = &mut self.workers[worker];
        let Receive { poll, in_transit } = std::mem::take(&mut worker.receives[receive]);
        let keys: Vec<_> = in_transit.iter().copied().map(key).collect();
        worker.member.set_opening(opening);
        worker.member.deliver(self.now, poll.unwrap(), &keys, None);
        self.outcome.most_leases = self.outcome.most_leases.max(worker.member.leases());
        if self.outcome.finished == 0 {
            self.outcome.first_leases = self.outcome.most_leases;
        }
        for job in in_transit {
            if self.jobs[job].stream.is_none_or(|stream| self.streams[&stream].leased[0] == job) {
                worker.buffer.push_back(job);
            }
        }
    }

    fn ack(&mut self, worker: usize, job: usize) {
        let worker = &mut self.workers[worker];
        worker.member.record_trip(TRIP_MS);
        worker.member.finish(self.now, key(job));
        self.outcome.ends[job] = self.now;
        self.outcome.finished += 1;
        if let Some(stream) = self.jobs[job].stream.and_then(|it| self.streams.get_mut(&it)) {
            stream.leased.pop_front();
            match stream.leased.front() {
                Some(next) => worker.buffer.push_back(*next),
                None => self.ready.extend(stream.waiting.front().copied().map(Reverse)),
            }
        }
    }

    fn begin_jobs(&mut self, worker: usize) {
        while self.workers[worker].idle_threads > 0
            && let Some(job) = self.workers[worker].buffer.pop_front()
        {
            self.workers[worker].idle_threads -= 1;
            let end = self.now + self.jobs[job].work_ms;
            self.events.push(Reverse((end, Event::Ended { worker, job })));
        }
    }

    /// Returns whether the next receive may get messages.
    fn poll(&mut self, index: usize, receive: usize) -> bool {
        let is_serial = self.is_ordered();
        let (now, worker) = (self.now, &mut self.workers[index]);
        let Receive { poll, in_transit } = &mut worker.receives[receive];
        if !in_transit.is_empty() || worker.member.leases() >= BUFFER {
            return true;
        }
        let demand = Demand { is_serial, ..self.demand };
        let poll = *poll.get_or_insert_with(|| worker.member.open(now, demand));
        if let Some(recount) = worker.member.begin_recount(now) {
            worker.member.end_recount(now, recount, &[], |_| false);
        }
        let Some(grant) = worker.member.reserve(now, poll) else {
            let wake_ms = worker.member.next_wake(now);
            if std::mem::replace(&mut worker.timer_ms, wake_ms) != wake_ms {
                self.events.extend(wake_ms.map(|at| Reverse((at, Event::Timer))));
            }
            return false;
        };
        while in_transit.len() < grant.messages
            && let Some(Reverse(job)) = self.ready.pop()
        {
            in_transit.push(job);
            // One pop may have several messages of a message group.
            if let Some(stream) = self.jobs[job].stream.and_then(|it| self.streams.get_mut(&it)) {
                stream.leased.extend(stream.waiting.pop_front());
                self.ready.extend(stream.waiting.front().copied().map(Reverse));
            }
        }
        if !in_transit.is_empty() {
            if is_serial {
                let is_free = |stream| self.streams[&stream].leased.is_empty();
                self.ready.retain(|Reverse(job)| self.jobs[*job].stream.is_none_or(is_free));
            }
            self.events.push(Reverse((now + TRIP_MS, Event::Received { worker: index, receive })));
        }
        true
    }
}
