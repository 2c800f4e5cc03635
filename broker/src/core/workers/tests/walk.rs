//! Walks every sequence of events for a worker with one job, and checks `docs/failures.md`.
//!
//! It needs no I/O, because [`World`] stands in for `settle` and the ledger. `worker_model.rs` walks
//! shorter sequences through the real ones.

use super::*;

/// The time for which a renewal or an extension makes the lease last.
const LEASE_MS: i64 = 15_000;
const OUTAGE_MS: i64 = 60_000;
const TICK_MS: i64 = 1_000;

/// The numbers are those of sidecars, except for a wait.
#[derive(Clone, Copy, Debug)]
enum Event {
    Heartbeat(u8),
    /// The sidecar has lost the worker.
    Loss(u8),
    /// The worker has stopped cleanly.
    Exit(u8),
    /// The sidecar's connection to the broker breaks.
    Cut(u8),
    Receive,
    Wait {
        seconds: u8,
    },
    BrokerFreeze,
    BrokerRestart,
}

#[derive(Clone, Copy, Debug)]
struct Case {
    id: &'static str,
    kind: WorkerKind,
    /// The sidecar renews the lease. Otherwise the worker chose its duration.
    is_renewed: bool,
}

const CASES: [Case; 5] = [
    Case { id: "pod@1@session", kind: WorkerKind::Session, is_renewed: true },
    Case { id: "pod@waybill-work@1", kind: WorkerKind::Work, is_renewed: true },
    Case { id: "pod@1", kind: WorkerKind::Grpc, is_renewed: true },
    Case { id: "pod@1", kind: WorkerKind::Grpc, is_renewed: false },
    Case { id: "pod@http", kind: WorkerKind::Polling, is_renewed: false },
];

/// The truth about a sidecar, to which the table is held.
#[derive(Clone, Copy, Default)]
struct Sidecar {
    is_connected: bool,
    /// The time since its last heartbeat, unless it has given up the worker.
    silent_ms: Option<i64>,
}

impl Sidecar {
    fn vouches(&self) -> bool {
        self.silent_ms.is_some_and(|ms| ms < GONE)
    }
}

#[derive(Clone)]
struct World {
    case: Case,
    history: Vec<Event>,
    workers: Workers,
    now_ms: i64,
    /// `None` while other workers can begin the job, which none of them does.
    lease: Option<Lease>,
    sidecars: [Sidecar; 2],
    /// The time in which the broker has listened for the worker in vain.
    silent_ms: i64,
    /// The worker's last sidecar has given it up since its last sign of life.
    is_given_up: bool,
    has_exited: bool,
    has_any_connection_ended: bool,
}

impl World {
    fn new(case: Case) -> Self {
        assert_eq!(WorkerKind::of(case.id), case.kind);
        let terms = LeaseTerms {
            invisible_ms: LEASE_MS,
            holder: 1,
            client_chose_duration: !case.is_renewed,
            ..LeaseTerms::default()
        };
        let changed_by = if case.is_renewed { ChangedBy::Renewal } else { ChangedBy::Extension };
        let delivered = Lease::next(&Lease::DEFERRED, &terms, 0, 0);
        let record =
            LeaseRecord { changed_by, pop_time_ms: 0, invisible_ms: LEASE_MS, ..*delivered };
        let mut world = Self {
            case,
            history: Vec::new(),
            workers: started(GONE, &[]),
            now_ms: 0,
            lease: Some(Lease::restore(record)),
            sidecars: [Sidecar::default(); 2],
            silent_ms: 0,
            is_given_up: false,
            has_exited: false,
            has_any_connection_ended: false,
        };
        world.heartbeat(0);
        world
    }

    fn check(&self, is_kept: bool, promise: &str) {
        assert!(is_kept, "broken: {promise}; {:?} after {:?}", self.case, self.history);
    }

    fn possible_events(&self, sidecars: u8) -> Vec<Event> {
        let mut events = vec![
            Event::Receive,
            Event::Wait { seconds: 12 },
            Event::Wait { seconds: 29 },
            Event::BrokerFreeze,
            Event::BrokerRestart,
        ];
        for number in 0..sidecars {
            let sidecar = self.sidecars[usize::from(number)];
            events.push(Event::Heartbeat(number));
            if sidecar.silent_ms.is_some() {
                events.extend([Event::Loss(number), Event::Exit(number)]);
            }
            if sidecar.is_connected {
                events.push(Event::Cut(number));
            }
        }
        events
    }

    fn apply(&mut self, event: Event) {
        let id = self.case.id;
        self.history.push(event);
        match event {
            Event::Heartbeat(number) => self.heartbeat(number),
            Event::Loss(number) => self.depart(number, Presence::Lost),
            Event::Exit(number) => self.depart(number, Presence::Left),
            Event::Cut(number) => {
                self.workers.record_close(self.now_ms, number.into(), true).unwrap();
                self.sidecars[usize::from(number)].is_connected = false;
                self.has_any_connection_ended = true;
            }
            Event::Receive => {
                self.workers.record_receive(self.now_ms, id).unwrap();
                if self.workers.is_proven_by_calls(id) {
                    self.end_absence();
                }
                self.see();
            }
            Event::Wait { seconds } => {
                for _ in 0..seconds {
                    self.now_ms += TICK_MS;
                    self.sweep();
                }
            }
            Event::BrokerFreeze => {
                self.pass_outage();
                self.sweep();
            }
            Event::BrokerRestart => self.restart(),
        }
        let is_away = self.workers.is_away(id);
        self.check(self.workers.is_anybody_away() == is_away, "absences are counted");
        self.check(is_away || self.workers.stranded.len() == 0, "no copy outlasts an absence");
    }

    fn heartbeat(&mut self, number: u8) {
        self.workers.hear(self.now_ms, number.into(), self.case.id, Presence::Alive);
        self.sidecars[usize::from(number)] = Sidecar { is_connected: true, silent_ms: Some(0) };
        self.end_absence();
        self.see();
        self.check(self.workers.is_connected(self.case.id), "a reported worker is connected");
        if self.case.is_renewed && !self.has_exited {
            self.check(self.lease.is_some(), "a worker that returns gets its job back");
        }
    }

    /// Records a sign of life, with which the lease is renewed or extended.
    fn see(&mut self) {
        self.silent_ms = 0;
        self.is_given_up = false;
        if let Some(lease) = self.lease.filter(|lease| lease.is_live(self.now_ms)) {
            self.lease = Some(ending_at(lease, lease.deadline_ms().max(self.now_ms + LEASE_MS)));
        }
    }

    fn depart(&mut self, number: u8, presence: Presence) {
        let id = self.case.id;
        self.sidecars[usize::from(number)] = Sidecar { is_connected: true, silent_ms: None };
        self.has_any_connection_ended = true;
        let is_elsewhere = self.sidecars.iter().any(Sidecar::vouches);
        let is_found = self.workers.hear(self.now_ms, number.into(), id, presence);
        if presence == Presence::Lost {
            self.check(is_found == is_elsewhere, "only a worker without a sidecar is lost");
        }
        if is_elsewhere {
            return;
        }
        if presence == Presence::Lost {
            self.strand(self.now_ms, None);
            self.workers.lose(self.now_ms, id, i64::MAX);
        } else {
            self.workers.dismiss(id);
            self.has_exited = true;
        }
        self.lease = None;
        self.is_given_up = true;
    }

    fn strand(&mut self, since_ms: i64, restart_ms: Option<i64>) {
        let Some(lease) = self.lease else { return };
        let copy = StrandedLease {
            job: JobKey::decode(b"", &[0; 20]).unwrap(),
            client: self.case.id.into(),
            since_ms,
            left_ms: lease.deadline_ms() - restart_ms.unwrap_or(since_ms),
            is_lost: false,
            lease: *lease,
        };
        if copy.left_ms > 0 {
            assert!(self.workers.strand(self.now_ms, copy, restart_ms));
        }
    }

    fn end_absence(&mut self) {
        let id = self.case.id;
        let Some(comeback) = self.workers.comeback(self.now_ms, id, None) else { return };
        for copy in self.workers.copies_of(id) {
            let before = Lease::restore(copy.lease);
            let cause = Interruption::Return(comeback, &copy);
            if let Some(until_ms) = deadline(cause, self.lease.as_ref(), self.now_ms) {
                let is_later = self.lease.is_none_or(|lease| lease.deadline_ms() < until_ms);
                self.check(is_later, "a return shortens no lease");
                let is_whole = self.case.is_renewed || until_ms >= before.deadline_ms();
                self.check(is_whole, "a chosen duration is not cut short");
                self.lease = Some(ending_at(before, until_ms));
            }
            if self.case.is_renewed {
                let adopted_ms = self.now_ms + 2 * HEARTBEAT_PERIOD_MS;
                let lasts = self.lease.is_some_and(|lease| lease.is_live(adopted_ms));
                self.check(lasts, "a returned lease lasts until a sidecar can adopt it");
            }
        }
        self.workers.end_absence(id, comeback);
        self.check(!self.workers.is_away(id), "a return ends the absence");
    }

    /// Runs the broker's sweep, for which it has listened for one tick.
    fn sweep(&mut self) {
        let id = self.case.id;
        self.silent_ms += TICK_MS;
        for silent_ms in self.sidecars.iter_mut().filter_map(|one| one.silent_ms.as_mut()) {
            *silent_ms += TICK_MS;
        }
        let sweep = self.workers.sweep(self.now_ms);
        if let Some(&until_ms) = sweep.unattended.get(id)
            && let Some(lease) = self.lease
            && let Some(ms) =
                deadline(Interruption::Silence { until_ms }, Some(&lease), self.now_ms)
        {
            self.check(self.case.is_renewed, "silence does not prolong a chosen duration");
            self.lease = Some(ending_at(lease, ms));
        }
        if let Some(&since_ms) = sweep.unreachable.get(id) {
            self.strand(since_ms, None);
            self.workers.miss(id, since_ms, None);
        }
        if self.case.is_renewed {
            let is_live = self.lease.is_none_or(|lease| lease.is_live(self.now_ms));
            self.check(is_live, "a renewed lease outlasts the wait for its worker");
        }
        for worker in &sweep.expired {
            self.release(worker);
        }
        let is_waiting = self.workers.count_watched() > 0;
        self.check(!is_waiting || self.silent_ms < GONE, "jobs move after clientGoneAfter");
    }

    fn release(&mut self, worker: &ExpiredWorker) {
        self.check(self.is_given_up || self.silent_ms >= GONE, "silence gets clientGoneAfter");
        self.check(!self.sidecars.iter().any(Sidecar::vouches), "one sidecar keeps a worker");
        let is_silent = !worker.expiry.is_disconnection();
        self.check(is_silent || self.has_any_connection_ended, "silence is no disconnection");
        if let Some(lease) = self.lease {
            let is_released = worker.expiry.releases(&lease);
            self.check(is_released == self.case.is_renewed, "only a chosen duration stands");
        }
        if self.case.is_renewed {
            self.lease = None;
        }
        assert!(self.workers.forget(worker));
    }

    fn pass_outage(&mut self) {
        let since_ms = self.now_ms;
        self.now_ms += OUTAGE_MS;
        let Some(lease) = self.lease.filter(|lease| lease.is_live(since_ms)) else { return };
        let outage = Interruption::Outage(Outage { since_ms, ..Outage::default() });
        let until_ms = deadline(outage, Some(&lease), self.now_ms).unwrap_or(lease.deadline_ms());
        let moved_ms = until_ms - lease.deadline_ms();
        let grace_ms = if self.case.is_renewed { MANAGED_GRACE_MS } else { PLAIN_GRACE_MS };
        self.check(moved_ms >= OUTAGE_MS, "a lease keeps the time that it had left");
        self.check(moved_ms <= 2 * OUTAGE_MS, "a deadline moves by at most twice the outage");
        self.check(until_ms >= self.now_ms + grace_ms, "a lease gets its grace period");
        self.lease = Some(ending_at(lease, until_ms));
    }

    /// Only the lease and its copy outlive the broker's process.
    fn restart(&mut self) {
        let id = self.case.id;
        let served_ms = self.now_ms;
        let saved = self.workers.copies_of(id);
        self.pass_outage();
        let restart_ms = Some(self.now_ms);
        self.workers = Workers::new(GONE.unsigned_abs());
        self.workers.start(self.now_ms, &[Arc::from(id)]);
        for copy in saved {
            assert!(self.workers.strand(self.now_ms, copy, restart_ms));
        }
        self.strand(served_ms, restart_ms);
        self.workers.miss(id, served_ms, restart_ms);
        self.sidecars = [Sidecar::default(); 2];
        self.silent_ms = 0;
        self.is_given_up = false;
    }
}

fn ending_at(lease: Lease, deadline_ms: i64) -> Lease {
    Lease::restore(LeaseRecord { invisible_ms: deadline_ms - lease.pop_time_ms, ..*lease })
}

fn walk(world: &World, sidecars: u8, depth: usize) {
    if depth == 0 {
        return;
    }
    for event in world.possible_events(sidecars) {
        let mut next = world.clone();
        next.apply(event);
        walk(&next, sidecars, depth - 1);
    }
}

fn walk_all(depth: usize) {
    for case in CASES {
        for sidecars in [1, 2] {
            walk(&World::new(case), sidecars, depth);
        }
    }
}

#[test]
fn the_table_keeps_the_promises_through_four_events() {
    walk_all(4);
}

#[test]
#[ignore = "takes minutes; the stage worker-model runs it"]
fn worker_model_of_the_table_keeps_the_promises_through_six_events() {
    walk_all(6);
}
