//! Learns from a consumer's acks how many messages it can begin soon. Pure.
//!
//! Clients report neither their threads nor the start of a job, but they begin messages in the
//! order of delivery. Two things therefore ran beside a job that ends: older jobs that are still
//! open, and jobs that ended less than the shortest job time ago. The most jobs ever seen side by
//! side is a lower bound on the threads. The window stays a little above it, so that the bound can
//! rise, and adds the acks of the last second or two, so that short jobs never wait for a delivery.
//!
//! Beyond that bound it has to guess. The guess is as bold as the [`Opening`] allows, never exceeds
//! [`LARGE_POOL`], and ends once jobs have visibly waited for a thread.

use std::collections::VecDeque;

use waybill_protocol::remoting::Opening;

/// The threads of a published client with default settings.
pub const DEFAULT_THREADS: usize = 20;
/// The most jobs that a consumer gets without proof that it can run them.
const LARGE_POOL: usize = 64;
/// The time without an ack after which one of several members is taken for a large pool.
const LARGE_AFTER_MS: i64 = 2_000;
/// The head start of members whose threads become free, before another one takes spare jobs. At
/// the end of a backlog, these would cost it a whole round.
const YIELD_MS: i64 = 3_000;
/// The guessed slots that one pop may fill while another member may be free.
const STEP: usize = 4;
/// Jobs below this duration are too noisy to prove anything, and their rate covers them.
pub(super) const LONG_MS: i64 = 1_000;
/// The same for overlaps, unless the window is cautious. A rate does not last to the next burst.
const OVERLAP_MS: i64 = 250;
/// Longer jobs do not count towards the rate: a bunch of their acks promises no further ones soon.
const RATE_JOB_MS: i64 = 5_000;
/// A cautious window opens to these percentages of its assumed threads, one step for each
/// second without an ack. That leaves others a share of a burst, and shorter jobs soon prove their
/// threads themselves.
const RAMP_PERCENT: [usize; 5] = [20, 30, 40, 60, 100];
const SECOND_MS: i64 = 1_000;
/// After this time without an ack, one more message tests whether the others were ever received.
const STALLED_MS: i64 = 30_000;
/// A pause of this many shortest job times shows that jobs have become longer.
const PAUSE_FACTOR: i64 = 20;
/// The most threads that can be learnt.
pub(super) const THREADS_MAX: usize = 4_096;

/// A job that has ended.
#[derive(Clone, Copy, Debug)]
pub(super) struct FinishedJob {
    /// The time from its delivery.
    pub(super) took_ms: i64,
    /// Open jobs that were delivered before it, at least [`LONG_MS`] ago.
    pub(super) older: usize,
    /// The consumer's jobs, including this one.
    pub(super) open: usize,
    /// [`Window::base`] at its delivery, which limits the step that one round can take.
    pub(super) base: usize,
}

/// The observations since a consumer was last idle.
#[derive(Debug, Default)]
struct BusySpell {
    /// The most jobs that were open when a long one ended.
    peak: usize,
    /// The longest wait for an ack, before the current one.
    longest_gap_ms: i64,
    first_end_ms: Option<i64>,
    /// The time until which a round of long jobs that has ended leaves spare jobs to others.
    yields_until_ms: i64,
}

/// The slots of one consumer under `auto`.
#[derive(Debug)]
pub(super) struct Window {
    pub(super) opening: Opening,
    spell: BusySpell,
    /// The time of the latest delivery, and whether it had all the messages that it could.
    delivered_ms: i64,
    was_filled: bool,
    /// The highest [`Window::recent`] so far: the size of a burst of short jobs.
    busiest: usize,
    /// The threads that are assumed until the consumer proves to have fewer or more.
    assumed: usize,
    /// The most jobs seen side by side.
    parallel: usize,
    /// Long jobs that ended without raising `parallel`, after they had waited for a thread.
    confirmations: usize,
    /// The longest time without an ack since the consumer was last idle, before the current one.
    longest_pause_ms: i64,
    last_end_ms: i64,
    /// The shortest job since the consumer was last idle.
    shortest_ms: i64,
    /// The ends of the jobs that overlap the latest one.
    ends: VecDeque<i64>,
    /// The second of the latest end, and the ends in it and in the second before.
    second: i64,
    counts: [usize; 2],
}

impl Window {
    pub(super) fn new(assumed: usize) -> Self {
        Self {
            opening: Opening::Cautious,
            spell: BusySpell::default(),
            delivered_ms: 0,
            was_filled: false,
            busiest: 0,
            assumed,
            parallel: 0,
            confirmations: 0,
            longest_pause_ms: 0,
            last_end_ms: 0,
            shortest_ms: i64::MAX,
            ends: VecDeque::new(),
            second: 0,
            counts: [0; 2],
        }
    }

    /// Returns the slots of a consumer that has `open` jobs.
    pub(super) fn size(&self, now: i64, open: usize) -> usize {
        let (base, recent) = (self.base(now, open), self.recent(now));
        if base > LARGE_POOL {
            return base + recent;
        }
        // The rate must not lift a guess above its bound.
        (base + recent).min(LARGE_POOL.max(self.proven_slots(now) + recent))
    }

    /// Returns the most jobs after a further pop, while other polls may bring `reserved` ones.
    ///
    /// Polls of empty sources keep their reservations, so these never count against the proven
    /// slots or those of a default pool.
    pub(super) fn ceiling(&self, now: i64, reserved: usize) -> usize {
        let proven = self.proven_slots(now) + self.recent(now) + 1;
        LARGE_POOL.saturating_sub(reserved).max(DEFAULT_THREADS).max(proven)
    }

    /// Returns the part of the slots that stands for the rate.
    pub(super) fn rate_slots(&self, now: i64, open: usize) -> usize {
        self.size(now, open).saturating_sub(self.base(now, open))
    }

    /// Returns the part of the slots that stands for threads.
    pub(super) fn base(&self, now: i64, open: usize) -> usize {
        let pause_ms = if open == 0 { 0 } else { now - self.last_end_ms };
        let guess = match self.opening {
            Opening::Cautious => self.cautious_guess(pause_ms, open),
            _ if self.is_settled() => 0,
            Opening::Shared if pause_ms < self.patience_ms() => {
                self.busiest.max(DEFAULT_THREADS).max(self.assumed)
            }
            Opening::Shared | Opening::Alone => LARGE_POOL,
        };
        let probe = usize::from(pause_ms >= STALLED_MS);
        (guess + probe).min(LARGE_POOL).max(self.proven_slots(now) + probe)
    }

    fn proven_slots(&self, now: i64) -> usize {
        // Twice as many jobs have shown no further thread, so others need the spare ones more.
        let is_tested = self.opening == Opening::Shared && self.spell.peak > 2 * self.parallel;
        if is_tested && now < self.spell.yields_until_ms {
            return self.parallel.max(2);
        }
        let spare =
            if self.is_settled() || is_tested { self.parallel / 8 } else { self.parallel / 2 };
        self.parallel + spare + 1
    }

    fn cautious_guess(&self, pause_ms: i64, open: usize) -> usize {
        let seconds = if open == 0 { 0 } else { self.longest_pause_ms.max(pause_ms) / SECOND_MS };
        let percent = RAMP_PERCENT.get(usize::try_from(seconds).unwrap_or(0)).unwrap_or(&100);
        let doubts = (self.confirmations + 1).saturating_sub(self.parallel.max(1));
        (self.assumed * percent).div_ceil(100).saturating_sub(doubts)
    }

    /// Returns the time without an ack after which the guess rises.
    fn patience_ms(&self) -> i64 {
        // More jobs have shown no more threads, so only an unusual pause is worth another try.
        if self.is_surplus(self.spell.peak) {
            LARGE_AFTER_MS.max(2 * self.spell.longest_gap_ms)
        } else {
            LARGE_AFTER_MS
        }
    }

    /// Returns whether so many jobs are clearly more than were ever seen side by side.
    fn is_surplus(&self, jobs: usize) -> bool {
        jobs > self.parallel + self.parallel / 4 + 1
    }

    /// Returns the most free slots that may be filled now.
    ///
    /// Guessed slots fill in steps, the slower the more jobs the consumer has, so that a member
    /// which is free gets there first. Each answer also says whether one has joined.
    pub(super) fn step(&self, now: i64, open: usize) -> usize {
        let has_backlog = self.was_filled && now - self.delivered_ms < SECOND_MS;
        let proven = (self.proven_slots(now) + self.recent(now)).saturating_sub(open);
        match self.opening {
            Opening::Cautious => usize::MAX,
            Opening::Alone if has_backlog => usize::MAX,
            Opening::Shared if now < self.next_step_ms(open) => proven,
            Opening::Alone | Opening::Shared => proven.max(STEP),
        }
    }

    fn next_step_ms(&self, open: usize) -> i64 {
        self.delivered_ms + i64::try_from(open.min(LARGE_POOL) / 2).unwrap_or(0)
    }

    /// Records a delivery, and whether it has used its whole grant.
    pub(super) fn deliver(&mut self, now: i64, is_filled: bool) {
        (self.delivered_ms, self.was_filled) = (now, is_filled);
    }

    /// Returns the number of short jobs that ended in the last one to two seconds.
    pub(super) fn recent(&self, now: i64) -> usize {
        let [current, previous] = self.counts;
        match now / SECOND_MS - self.second {
            0 => current + previous,
            1 => current,
            _ => 0,
        }
    }

    /// Returns the next time at which the window grows without an ack.
    pub(super) fn next_growth(&self, now: i64, open: usize) -> Option<i64> {
        if self.opening != Opening::Cautious {
            let rises = [self.patience_ms(), STALLED_MS].map(|ms| self.last_end_ms + ms);
            let steps = [self.next_step_ms(open), self.spell.yields_until_ms];
            return rises.into_iter().chain(steps).filter(|at| *at > now).min();
        }
        let seconds = self.longest_pause_ms.max(now - self.last_end_ms) / SECOND_MS + 1;
        let is_ramping = usize::try_from(seconds).is_ok_and(|seconds| seconds < RAMP_PERCENT.len());
        let ramp = is_ramping.then_some(self.last_end_ms + seconds * SECOND_MS);
        ramp.or(Some(self.last_end_ms + STALLED_MS).filter(|at| *at > now))
    }

    /// Returns the threads that the group's next member should be assumed to have, if known.
    pub(super) fn proven_threads(&self) -> Option<usize> {
        (self.assumed == 0 || self.parallel > self.assumed).then_some(self.parallel)
    }

    /// Records that an idle consumer got a job.
    pub(super) fn begin(&mut self, now: i64) {
        (self.longest_pause_ms, self.last_end_ms, self.shortest_ms) = (0, now, i64::MAX);
        self.spell = BusySpell::default();
        if !self.is_settled() {
            self.confirmations = 0;
        }
        self.ends.clear();
    }

    /// Counts the end of a job towards the rate.
    pub(super) fn count_end(&mut self, now: i64) {
        let [current, previous] = self.counts;
        self.counts = match now / SECOND_MS - self.second {
            0 => [current + 1, previous],
            1 => [1, current],
            _ => [1, 0],
        };
        (self.second, self.last_end_ms) = (now / SECOND_MS, now);
        self.busiest = self.busiest.max(self.recent(now));
    }

    /// Learns from an ack or nack.
    pub(super) fn finish(&mut self, now: i64, job: FinishedJob) {
        let pause_ms = now - self.last_end_ms;
        if pause_ms >= LONG_MS && pause_ms / PAUSE_FACTOR >= self.shortest_ms {
            self.shortest_ms = pause_ms;
        }
        self.shortest_ms = self.shortest_ms.min(job.took_ms);
        // An ack out of order proves several threads, so the window need not wait for a pause.
        let kept_ms = if job.older > 0 { self.longest_pause_ms } else { 0 };
        self.longest_pause_ms = self.longest_pause_ms.max(kept_ms + pause_ms);
        self.last_end_ms = now;
        self.spell.longest_gap_ms = self.spell.longest_gap_ms.max(pause_ms);
        if pause_ms >= RATE_JOB_MS {
            self.spell.yields_until_ms = now + YIELD_MS;
        }
        self.spell.first_end_ms.get_or_insert(now);
        if job.took_ms >= LONG_MS {
            self.spell.peak = self.spell.peak.max(job.open);
        }
        if job.took_ms < RATE_JOB_MS {
            self.count_end(now);
        }
        let parallel = (job.older + self.overlapping(now)).min(job.base).min(THREADS_MAX);
        if parallel > self.parallel {
            (self.parallel, self.confirmations) = (parallel, 0);
        } else if self.has_waited(now, job) {
            self.confirmations += 1;
            if self.is_settled() {
                self.assumed = 0;
            }
        }
    }

    /// Returns whether a job has visibly waited for a thread. A mere overlap does not show that.
    fn has_waited(&self, now: i64, job: FinishedJob) -> bool {
        // Jobs that grow longer look like a line too, unless they were delivered together. A
        // cautious window delivers too few at once to insist on that.
        let came_together = Some(now - job.took_ms) < self.spell.first_end_ms;
        (came_together || self.opening == Opening::Cautious)
            && job.took_ms >= LONG_MS.max(self.spell.longest_gap_ms / 2 * 3)
            && self.is_surplus(job.open)
            && self.recent(now) <= 2 * self.parallel + 2
    }

    /// Records an end, and returns the number of ended jobs that overlap it, including its own.
    fn overlapping(&mut self, now: i64) -> usize {
        let least_ms = if self.opening == Opening::Cautious { LONG_MS } else { OVERLAP_MS };
        if self.shortest_ms < least_ms {
            self.ends.clear();
            return 1;
        }
        // A tenth is left for the time that a delivery and an ack spend in transit.
        let since = now - self.shortest_ms / 10 * 9;
        while self.ends.front().is_some_and(|end| *end < since) || self.ends.len() >= THREADS_MAX {
            self.ends.pop_front();
        }
        self.ends.push_back(now);
        self.ends.len()
    }

    /// Returns whether two rounds of jobs have shown no further thread.
    fn is_settled(&self) -> bool {
        self.confirmations >= 2 * self.parallel + 4
    }
}
