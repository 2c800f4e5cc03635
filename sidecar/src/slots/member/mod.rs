//! The slots of one consumer in one group: its leases, and the polls that compete for the rest.
//!
//! Pure. Time is in milliseconds from any origin, non-negative and monotonic.

mod recount;

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::ops::Range;

use waybill_protocol::remoting::{Opening, SLOTS_RANGE, Slots};

use self::recount::RECOUNT_FIRST_MS;
pub use self::recount::Recount;
use super::demand::{Demand, Grant, Intake, LeaseKey};
use super::serial::SerialTimings;
use super::window::{FinishedJob, LONG_MS, THREADS_MAX, Window};

/// A consumer that has not polled for this long may have received through another sidecar.
const ABSENT_MS: i64 = 1_000;
/// The times without a poll after which a consumer is forgotten, without and with leases.
const FORGET_IDLE_MS: i64 = 60_000;
const FORGET_BUSY_MS: i64 = 3_600_000;
/// The latest receives whose attempt ids are remembered.
const ATTEMPTS_MAX: usize = 64;
/// A fast consumer's poll waits for this fraction of its recent acks, which keeps batches large.
const BATCH_DIVISOR: usize = 8;
/// The time after which the acks of lingering jobs are taken to have gone another way.
const LINGERING_MS: i64 = 3_600_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum PollState {
    /// Waits for a slot.
    InLine,
    /// Has reserved slots for a pop.
    Granted(Grant),
    /// Waits for messages, and needs no slot until then.
    Watching,
}

#[derive(Debug)]
struct Poll {
    id: u64,
    demand: Demand,
    is_repeated: bool,
    state: PollState,
}

#[derive(Debug)]
struct Job {
    key: LeaseKey,
    delivered_ms: i64,
    /// The expected end of a lease that this sidecar does not renew.
    deadline_ms: Option<i64>,
    base: usize,
    role: JobRole,
    /// It got the slot of a lingering job, so its end shows that a thread was free after all.
    is_overbooked: bool,
}

/// The position of a job in its pop.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum JobRole {
    /// It does not depend on the others.
    Parallel,
    /// The first of a serial pop.
    First,
    /// It waits for the job before it, and so needs no thread.
    Follower,
    /// A follower whose predecessors have ended.
    Successor,
    /// It came through another sidecar, at an unknown time, and so proves nothing.
    Inherited,
}

/// One consumer in one group.
#[derive(Debug)]
pub struct Member {
    /// The demand of the latest poll.
    demand: Demand,
    window: Window,
    /// The occupied slots, in the order of delivery.
    jobs: BTreeMap<u64, Job>,
    numbers: HashMap<LeaseKey, u64>,
    /// The number of jobs that are a [`JobRole::Follower`].
    followers: usize,
    timings: SerialTimings,
    finished_ms: i64,
    /// Jobs that were cancelled or have expired, and on which a thread probably still works.
    lingering: VecDeque<LeaseKey>,
    /// The time at which the latest of them was found.
    lingering_ms: i64,
    /// The next number of a job, poll or arrival.
    next: u64,
    /// The jobs of recent receives, by attempt id.
    attempts: VecDeque<(u64, Range<u64>)>,
    /// The open polls, longest-waiting first.
    polls: Vec<Poll>,
    polled_ms: i64,
    first_source: Option<u64>,
    has_several_sources: bool,
    /// Set while the consumer may have leases that are unknown here.
    arrival: Option<u64>,
    /// The epoch in which this sidecar has last counted them, and the highest that it has heard of.
    epoch: Option<u64>,
    highest_epoch: u64,
    is_recounting: bool,
    recounted_ms: i64,
    recount_after_ms: i64,
    /// The time of the latest delivery or ack.
    active_ms: i64,
}

impl Member {
    /// Creates a consumer that is assumed to have `threads` until its acks show otherwise.
    #[must_use]
    pub fn new(now: i64, threads: usize) -> Self {
        Self {
            demand: Demand::new(Slots::Unlimited, 1),
            window: Window::new(threads),
            jobs: BTreeMap::new(),
            numbers: HashMap::new(),
            followers: 0,
            timings: SerialTimings::default(),
            finished_ms: now,
            lingering: VecDeque::new(),
            lingering_ms: now,
            next: 0,
            attempts: VecDeque::new(),
            polls: Vec::new(),
            polled_ms: now,
            first_source: None,
            has_several_sources: false,
            arrival: None,
            epoch: None,
            highest_epoch: 0,
            is_recounting: false,
            recounted_ms: now,
            recount_after_ms: RECOUNT_FIRST_MS,
            active_ms: now,
        }
    }

    /// Returns the setting of the latest poll.
    #[must_use]
    pub fn setting(&self) -> Slots {
        self.demand.slots
    }

    /// Returns the number of slots.
    #[must_use]
    pub fn slots(&self, now: i64) -> usize {
        match self.demand.slots {
            Slots::Exact(slots) => slots,
            Slots::Auto => self.window.size(now, self.runnable()) + self.followers,
            Slots::Unlimited => usize::MAX,
        }
    }

    /// Returns the number of occupied slots.
    #[must_use]
    pub fn leases(&self) -> usize {
        self.jobs.len()
    }

    /// Returns the number by which waiting members are ranked: the lowest is served first.
    #[must_use]
    pub fn load(&self) -> usize {
        let behind_all = if self.is_overbooked() { *SLOTS_RANGE.end() } else { 0 };
        self.runnable() + self.lingering.len() + behind_all
    }

    fn runnable(&self) -> usize {
        self.jobs.len() - self.followers
    }

    /// Returns whether any further job would get the slot of a lingering one.
    fn is_overbooked(&self) -> bool {
        let busy = self.jobs.len() + self.lingering.len();
        !self.lingering.is_empty()
            && matches!(self.demand.slots, Slots::Exact(slots) if busy >= slots)
    }

    /// Records what the broker of a pop has said about the consumer's group.
    pub fn set_opening(&mut self, opening: Opening) {
        self.window.opening = if self.demand.needs_caution() { Opening::Cautious } else { opening };
    }

    /// Records the time that an ack took at its broker.
    pub fn record_trip(&mut self, ms: i64) {
        self.timings.record_trip(ms);
    }

    /// Returns the unexpired leases that nobody renews, each with its remaining time.
    pub(super) fn unrenewed_leases(&self, now: i64) -> Vec<(LeaseKey, i64)> {
        let unexpired = |job: &Job| {
            // A recount gives a renewed lease an endless deadline.
            let deadline_ms = job.deadline_ms.filter(|at| now < *at && *at < i64::MAX)?;
            Some((job.key, deadline_ms - now))
        };
        self.jobs.values().filter_map(unexpired).collect()
    }

    /// Returns the threads that the consumer has proved to have, if that is news.
    #[must_use]
    pub fn proven_threads(&self) -> Option<usize> {
        self.window.proven_threads()
    }

    /// Returns whether the consumer has polled more than one topic or broker.
    #[must_use]
    pub fn has_several_sources(&self) -> bool {
        self.has_several_sources
    }

    /// Returns whether polls wait for the count of leases that came through other sidecars.
    #[must_use]
    pub fn is_arriving(&self) -> bool {
        self.arrival.is_some()
    }

    /// Returns whether the consumer has been away for so long that it can be forgotten.
    #[must_use]
    pub fn is_outdated(&self, now: i64) -> bool {
        let limit_ms = if self.jobs.is_empty() { FORGET_IDLE_MS } else { FORGET_BUSY_MS };
        self.polls.is_empty() && now - self.polled_ms >= limit_ms
    }

    /// Records that the consumer may have been at another sidecar.
    pub fn arrive(&mut self) {
        self.arrival = (self.demand.slots != Slots::Unlimited).then(|| self.number());
    }

    /// Returns the lowest epoch that can win, if the next count must bid one.
    #[must_use]
    pub fn least_bid(&self) -> Option<u64> {
        let must_bid = self.is_arriving() && matches!(self.demand.slots, Slots::Exact(_));
        must_bid.then(|| self.highest_epoch.saturating_add(1))
    }

    /// Records that a count has bid an epoch, and the `highest` that the brokers had before.
    pub fn end_bid(&mut self, bid: u64, highest: u64) {
        self.highest_epoch = self.highest_epoch.max(bid).max(highest);
        match highest < bid {
            true => self.epoch = Some(bid),
            false => self.arrive(),
        }
    }

    /// Records that a broker has refused a pop because it knows this higher epoch.
    pub fn outbid(&mut self, epoch: u64) {
        self.highest_epoch = self.highest_epoch.max(epoch);
        if !self.is_arriving() && self.epoch < Some(epoch) {
            self.arrive();
        }
    }

    /// Returns whether a poll's reservation rests on a count that a later one replaces.
    #[must_use]
    pub fn has_outdated_grant(&self, poll: u64) -> bool {
        let state = self.polls.iter().find(|open| open.id == poll).map(|open| open.state);
        matches!(state, Some(PollState::Granted(grant))
            if grant.epoch.is_some() && (self.is_arriving() || grant.epoch != self.epoch))
    }

    /// Puts a poll in line and returns its id.
    pub fn open(&mut self, now: i64, demand: Demand) -> u64 {
        // Under `auto` a count can be long, and a consumer with a full buffer often pauses.
        let was_absent = demand.slots != Slots::Auto
            && self.polls.is_empty()
            && now - self.polled_ms >= ABSENT_MS;
        // If it asks for more than it seems to have room for, it has probably acked elsewhere.
        let has_acked = demand.intake == Intake::OnDemand
            && self.jobs.len() >= self.slots(now)
            && !self.is_arriving();
        if std::mem::replace(&mut self.demand, demand).slots != demand.slots
            || was_absent
            || has_acked
        {
            self.arrive();
        }
        self.set_opening(self.window.opening);
        if now - self.lingering_ms >= LINGERING_MS {
            self.lingering.clear();
        }
        self.has_several_sources |=
            *self.first_source.get_or_insert(demand.source) != demand.source;
        let missed = self.attempts.iter().position(|(known, _)| Some(*known) == demand.attempt);
        let missed = missed.and_then(|index| self.attempts.remove(index));
        let (id, is_repeated) = (self.number(), missed.is_some());
        for number in missed.into_iter().flat_map(|(_, numbers)| numbers) {
            self.remove(number);
        }
        // The slots of the missed messages belong to the poll that fetches them again.
        let index = if is_repeated { 0 } else { self.polls.len() };
        self.polls.insert(index, Poll { id, demand, is_repeated, state: PollState::InLine });
        id
    }

    /// Removes a poll, and frees the slots that it has reserved.
    pub fn close(&mut self, now: i64, poll: u64) {
        self.polls.retain(|open| open.id != poll);
        self.polled_ms = now;
    }

    /// Reserves slots for a poll if it is next in line. Otherwise the poll stays in line.
    pub fn reserve(&mut self, now: i64, poll: u64) -> Option<Grant> {
        let state = &mut self.polls.iter_mut().find(|open| open.id == poll)?.state;
        if let PollState::Granted(grant) = *state {
            return Some(grant);
        }
        *state = PollState::InLine;
        let (_, grant) = self.next_in_line(now).filter(|(next, _)| *next == poll)?;
        self.set_state(poll, PollState::Granted(grant));
        Some(grant)
    }

    /// Frees a poll's reservation while it waits for messages.
    pub fn watch(&mut self, poll: u64) {
        self.set_state(poll, PollState::Watching);
    }

    /// Returns the waiting poll that can reserve slots now.
    #[must_use]
    pub fn next_in_line(&self, now: i64) -> Option<(u64, Grant)> {
        let (slots, leases) = (self.slots(now), self.jobs.len());
        if self.is_arriving() || leases >= slots {
            return None;
        }
        let epoch = self.epoch.filter(|_| matches!(self.demand.slots, Slots::Exact(_)));
        let mut line = self.polls.iter().filter(|poll| poll.state == PollState::InLine);
        line.find_map(|poll| {
            let messages = self.share(now, poll, slots - leases).min(self.pop_size(now, poll));
            (messages > 0).then(|| (poll.id, Grant { messages, leases: self.load(), slots, epoch }))
        })
    }

    /// Returns the most messages that one pop of a poll should have.
    fn pop_size(&self, now: i64, poll: &Poll) -> usize {
        let most = match self.demand.slots {
            _ if poll.is_repeated => usize::MAX,
            Slots::Auto if poll.demand.is_serial => self.timings.auto(self.runnable()),
            Slots::Exact(slots) if poll.demand.is_serial => {
                self.timings.exact(slots, now - self.finished_ms)
            }
            // The slots of lingering jobs come last, in a pop that is ranked behind all others.
            Slots::Exact(slots) if !self.is_overbooked() => {
                slots.saturating_sub(self.jobs.len() + self.lingering.len())
            }
            _ => usize::MAX,
        };
        most.min(poll.demand.messages)
    }

    /// Returns the part of the `free` slots that a poll may use.
    fn share(&self, now: i64, poll: &Poll, free: usize) -> usize {
        let reserved = |other: &Poll| match other.state {
            PollState::Granted(grant) => grant.messages,
            PollState::InLine | PollState::Watching => 0,
        };
        let all_reserved = self.polls.iter().map(reserved).sum();
        if self.demand.slots != Slots::Auto {
            return free.saturating_sub(all_reserved);
        }
        // Under `auto`, polls wait at their brokers with a reservation. An empty source must not
        // block the others, so they divide the slots, and rounding may exceed them slightly.
        let (mut same, mut others) = (0, Vec::new());
        for other in &self.polls {
            if other.demand.source == poll.demand.source {
                same += reserved(other);
            } else if !others.contains(&other.demand.source) {
                others.push(other.demand.source);
            }
        }
        if poll.is_repeated {
            return free;
        }
        let free = free.min(self.window.step(now, self.runnable()));
        let batch = self.window.rate_slots(now, self.runnable()) / BATCH_DIVISOR;
        if free < poll.demand.messages.min(batch) {
            return 0;
        }
        let room = self.window.ceiling(now, all_reserved).saturating_sub(self.runnable());
        free.div_ceil(others.len() + 1).saturating_sub(same).min(room)
    }

    /// Occupies slots with the messages that a poll delivers.
    pub fn deliver(&mut self, now: i64, poll: u64, keys: &[LeaseKey], deadline_ms: Option<i64>) {
        let first = self.next;
        let open = self.polls.iter().find(|open| open.id == poll);
        let attempt = open.and_then(|open| open.demand.attempt);
        let is_serial = open.is_some_and(|open| open.demand.is_serial);
        if let Some(PollState::Granted(grant)) = open.map(|open| open.state) {
            // The reservations of several sources add up, so theirs stay small.
            self.window.deliver(now, keys.len() >= grant.messages && !self.has_several_sources);
        }
        let mut role = if is_serial { JobRole::First } else { JobRole::Parallel };
        for key in keys {
            if self.insert(now, *key, deadline_ms, role) && is_serial {
                role = JobRole::Follower;
            }
        }
        if let Some(attempt) = attempt {
            self.attempts.truncate(ATTEMPTS_MAX - 1);
            self.attempts.push_front((attempt, first..self.next));
        }
        self.active_ms = now;
        self.close(now, poll);
    }

    /// Frees the slot of a message that the consumer has acked or nacked.
    pub fn finish(&mut self, now: i64, key: LeaseKey) {
        let Some(number) = self.numbers.get(&key).copied() else {
            return self.lingering.retain(|lingering| *lingering != key);
        };
        let open = self.runnable();
        let Some(job) = self.remove(number) else { return };
        (self.active_ms, self.finished_ms) = (now, now);
        let took_ms = now - job.delivered_ms;
        if job.is_overbooked {
            self.lingering.pop_front();
        }
        match job.role {
            JobRole::Parallel => {}
            JobRole::Inherited => return,
            JobRole::First => self.timings.record_job(took_ms),
            // Its time includes that of its predecessors, and says nothing about threads.
            JobRole::Follower | JobRole::Successor => return self.window.count_end(now),
        }
        if self.demand.slots == Slots::Auto {
            let older = self.jobs.range(..number).take(THREADS_MAX);
            let older = older.take_while(|(_, job)| now - job.delivered_ms >= LONG_MS);
            let older = older
                .filter(|(_, job)| !matches!(job.role, JobRole::Follower | JobRole::Inherited))
                .count();
            self.window.finish(now, FinishedJob { took_ms, older, open, base: job.base });
        }
    }

    /// Frees the slot of a message that did not reach the consumer.
    pub fn withdraw(&mut self, key: LeaseKey) {
        if let Some(number) = self.numbers.get(&key).copied() {
            self.remove(number);
        }
    }

    /// Records the deadline that the consumer has chosen for a lease.
    pub fn extend(&mut self, key: LeaseKey, deadline_ms: i64) {
        if let Some(job) = self.numbers.get(&key).and_then(|number| self.jobs.get_mut(number)) {
            job.deadline_ms = Some(deadline_ms);
        }
    }

    /// Returns the time at which a poll in line should try again, even without an event.
    #[must_use]
    pub fn next_wake(&self, now: i64) -> Option<i64> {
        let growth = self.window.next_growth(now, self.runnable());
        let growth = growth.filter(|_| self.demand.slots == Slots::Auto);
        [growth, self.recount_due()].into_iter().flatten().min()
    }

    /// Occupies a slot. Returns `false` if the lease has one already.
    fn insert(&mut self, now: i64, key: LeaseKey, deadline_ms: Option<i64>, role: JobRole) -> bool {
        if self.numbers.contains_key(&key) {
            return false;
        }
        if self.jobs.is_empty() {
            self.window.begin(now);
        }
        let (number, base) = (self.number(), self.window.base(now, self.runnable()));
        let is_overbooked = self.is_overbooked();
        if role == JobRole::Follower {
            self.followers += 1;
        }
        self.numbers.insert(key, number);
        self.jobs
            .insert(number, Job { key, delivered_ms: now, deadline_ms, base, role, is_overbooked });
        true
    }

    fn remove(&mut self, number: u64) -> Option<Job> {
        let job = self.jobs.remove(&number)?;
        self.numbers.remove(&job.key);
        if job.role == JobRole::Follower {
            self.followers -= 1;
        } else if self.followers > 0
            && let Some((_, next)) = self.jobs.range_mut(number..).next()
            && next.role == JobRole::Follower
        {
            next.role = JobRole::Successor;
            self.followers -= 1;
        }
        Some(job)
    }

    fn set_state(&mut self, poll: u64, state: PollState) {
        if let Some(poll) = self.polls.iter_mut().find(|open| open.id == poll) {
            poll.state = state;
        }
    }

    fn number(&mut self) -> u64 {
        self.next += 1;
        self.next - 1
    }
}
