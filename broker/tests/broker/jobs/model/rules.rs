//! The rules of `docs/jobs.md` for one job with two attempts, without a broker.

use waybill_protocol::job::JobState;

const ATTEMPTS: u32 = 2;

/// A worker's request about its delivery.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Request {
    /// RocketMQ's ack. The others are reports.
    Ack,
    Succeed,
    Fail,
    Retry,
    Snooze,
    Checkpoint,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Event {
    /// Workers are numbered in the order of their deliveries.
    Request(usize, Request),
    Receive,
    LeaseExpiry,
    JobTimeout,
    /// The worker is without a sidecar until its lease has ended.
    Outage,
    Return(usize),
    Cancel,
    /// A reset moves the group past the job.
    Skip,
    /// The waiting job reaches its deadline.
    Deadline {
        has_letter: bool,
    },
    Redrive,
    Dismiss,
    DropLetters,
    DropResults,
    DropMessage,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Phase {
    Running,
    LeaseExpired,
    TimedOut,
    /// Its outcome was accepted.
    Reported,
}

#[derive(Clone, Copy, Debug, PartialEq)]
struct Worker {
    phase: Phase,
    /// The index of the message that it has received.
    message: usize,
    /// Whether a stored result names its outcome.
    is_in_result: bool,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum End {
    /// It is late if it has overtaken another delivery or a dead letter.
    Succeeded {
        is_late: bool,
    },
    FailedForGood,
    OutOfAttempts,
    Expired {
        has_letter: bool,
    },
    Cancelled,
    Skipped,
}

#[derive(Clone, Copy, Debug, Default, PartialEq)]
enum Letter {
    #[default]
    None,
    Open,
    Dismissed,
}

/// One message of the job. A redrive adds the next.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
struct Message {
    end: Option<End>,
    used_attempts: u32,
    letter: Letter,
    /// The worker whose return has withdrawn a failure.
    returned_worker: Option<usize>,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Job {
    pub(super) keeps_results: bool,
    /// The number of results that were ever written.
    pub(super) results: u64,
    newest_stored_result: Option<JobState>,
    workers: Vec<Worker>,
    redriven: Vec<Message>,
    current: Message,
    has_had_outage: bool,
    /// The worker that has no sidecar. Its reports may still arrive through another.
    absent_worker: Option<usize>,
    is_dropped: bool,
}

impl Job {
    pub(super) fn new(keeps_results: bool) -> Self {
        Self { keeps_results, ..Self::default() }
    }

    /// Returns the state in the job's status, or `None` if nothing is left of the job.
    pub(super) fn state(&self) -> Option<JobState> {
        let state = match self.current.end {
            None if self.is_running() => JobState::Running,
            None => JobState::Waiting,
            Some(end) => self.state_of(end),
        };
        let has_letter = self.current.letter != Letter::None;
        if self.is_dropped && (self.newest_stored_result.is_some() || !has_letter) {
            return self.newest_stored_result;
        }
        Some(state)
    }

    fn state_of(&self, end: End) -> JobState {
        match end {
            End::Succeeded { .. } if !self.keeps_results => JobState::Finished,
            End::Succeeded { .. } => JobState::Succeeded,
            End::FailedForGood | End::OutOfAttempts | End::Skipped => JobState::Failed,
            End::Expired { .. } => JobState::Expired,
            End::Cancelled => JobState::Cancelled,
        }
    }

    pub(super) fn open_letters(&self) -> u64 {
        u64::from(self.current.letter == Letter::Open)
    }

    fn is_running(&self) -> bool {
        let last = self.workers.len().checked_sub(1);
        last.is_some_and(|last| self.is_latest(last) && self.workers[last].phase == Phase::Running)
    }

    /// Returns whether a worker has the last delivery of the current message.
    fn is_latest(&self, worker: usize) -> bool {
        worker + 1 == self.workers.len() && self.workers[worker].message == self.redriven.len()
    }

    /// Returns everything that can happen next.
    pub(super) fn events(&self) -> Vec<Event> {
        use Request::{Ack, Checkpoint, Fail, Retry, Snooze, Succeed};
        let mut events = Vec::new();
        if self.is_dropped {
            return events;
        }
        for worker in 0..self.workers.len() {
            let requests = [Ack, Succeed, Fail, Retry, Snooze, Checkpoint];
            events.extend(requests.map(|request| Event::Request(worker, request)));
        }
        events.extend(self.absent_worker.map(Event::Return));
        if self.current.end.is_none() {
            events.extend([Event::Cancel, Event::Skip]);
            events.extend(self.events_of_delivery());
        }
        if self.current.letter == Letter::Open {
            events.extend([Event::Redrive, Event::Dismiss]);
        }
        if self.current.letter != Letter::None {
            events.push(Event::DropLetters);
        }
        if self.newest_stored_result.is_some() {
            events.push(Event::DropResults);
        }
        events.push(Event::DropMessage);
        events
    }

    fn events_of_delivery(&self) -> Vec<Event> {
        if self.is_running() {
            let mut events = vec![Event::LeaseExpiry, Event::JobTimeout];
            if !self.has_had_outage {
                events.push(Event::Outage);
            }
            return events;
        }
        let mut events = vec![Event::Receive];
        // A redrive removes the deadline, and an interrupted attempt may go on beyond it.
        if self.redriven.is_empty() && !self.has_had_outage {
            events.extend([true, false].map(|has_letter| Event::Deadline { has_letter }));
        }
        events
    }

    /// Applies one of [`Self::events`]. Returns `false` for a request that is refused.
    pub(super) fn apply(&mut self, event: Event) -> bool {
        match event {
            Event::Request(worker, request) => return self.answer(worker, request),
            Event::Receive => {
                let message = self.redriven.len();
                self.workers.push(Worker { phase: Phase::Running, message, is_in_result: false });
            }
            Event::LeaseExpiry => self.end_attempt(Phase::LeaseExpired),
            Event::JobTimeout => self.end_attempt(Phase::TimedOut),
            Event::Outage => {
                self.has_had_outage = true;
                self.absent_worker = Some(self.workers.len() - 1);
                self.end_attempt(Phase::LeaseExpired);
            }
            Event::Return(worker) => {
                if self.may_resume(worker) {
                    self.resume(worker);
                }
                self.absent_worker = None;
            }
            Event::Cancel => self.end(End::Cancelled),
            Event::Skip => self.current.end = Some(End::Skipped),
            Event::Deadline { has_letter } => self.end(End::Expired { has_letter }),
            Event::Redrive => {
                self.redriven.push(Message { letter: Letter::None, ..self.current });
                self.current = Message::default();
            }
            Event::Dismiss => self.current.letter = Letter::Dismissed,
            Event::DropLetters => self.current.letter = Letter::None,
            Event::DropResults => {
                self.newest_stored_result = None;
                self.workers.iter_mut().for_each(|worker| worker.is_in_result = false);
            }
            Event::DropMessage => self.is_dropped = true,
        }
        true
    }

    /// Ends the latest delivery at the cost of an attempt.
    fn end_attempt(&mut self, phase: Phase) {
        let worker = self.workers.len() - 1;
        self.workers[worker].phase = phase;
        self.current.used_attempts += 1;
        if self.current.used_attempts < ATTEMPTS {
            return;
        }
        if self.current.returned_worker == Some(worker) && phase != Phase::Reported {
            // The failure that was withdrawn stands again, and has its result already.
            self.current.end = Some(End::OutOfAttempts);
            self.current.letter = Letter::Open;
        } else {
            self.end(End::OutOfAttempts);
        }
    }

    fn end(&mut self, end: End) {
        self.current.end = Some(end);
        self.current.letter = match end {
            End::FailedForGood | End::OutOfAttempts => Letter::Open,
            End::Expired { has_letter: true } => Letter::Open,
            _ => Letter::None,
        };
        if self.keeps_results {
            self.results += 1;
            self.newest_stored_result = Some(self.state_of(end));
            for worker in &mut self.workers {
                let is_own = worker.message == self.redriven.len();
                worker.is_in_result |= is_own && worker.phase == Phase::Reported;
            }
        }
    }

    /// A worker that returns gets its job back unless somebody has begun it or dealt with it.
    fn may_resume(&self, worker: usize) -> bool {
        let is_untouched = match self.current.end {
            None => true,
            Some(End::OutOfAttempts) => self.current.letter == Letter::Open,
            Some(_) => false,
        };
        self.absent_worker == Some(worker)
            && self.workers[worker].phase == Phase::LeaseExpired
            && self.is_latest(worker)
            && is_untouched
    }

    fn resume(&mut self, worker: usize) {
        self.workers[worker].phase = Phase::Running;
        self.current.used_attempts -= 1;
        self.current.letter = Letter::None;
        if self.current.end.take().is_some() {
            self.current.returned_worker = Some(worker);
        }
    }

    fn answer(&mut self, worker: usize, request: Request) -> bool {
        // A report shows that its worker is back.
        if request != Request::Ack && self.may_resume(worker) {
            self.resume(worker);
        }
        let message = *self.redriven.get(self.workers[worker].message).unwrap_or(&self.current);
        match message.end {
            None => self.answer_before_end(worker, request),
            Some(end) => self.answer_after_end(worker, request, end, message.letter),
        }
    }

    fn answer_before_end(&mut self, worker: usize, request: Request) -> bool {
        let phase = self.workers[worker].phase;
        if phase == Phase::Reported {
            // Only the first outcome of a delivery counts.
            return request != Request::Checkpoint;
        }
        let is_latest = self.is_latest(worker);
        let counts = match request {
            Request::Succeed => true,
            Request::Ack => self.has_valid_ack(worker),
            Request::Fail => is_latest || (phase == Phase::TimedOut && !self.keeps_results),
            Request::Retry | Request::Snooze => phase == Phase::Running,
            Request::Checkpoint => return is_latest,
        };
        if !counts {
            return false;
        }
        self.workers[worker].phase = Phase::Reported;
        match request {
            Request::Ack | Request::Succeed => self.end(End::Succeeded { is_late: !is_latest }),
            Request::Fail => self.end(End::FailedForGood),
            Request::Retry => self.end_attempt(Phase::Reported),
            Request::Snooze | Request::Checkpoint => {}
        }
        true
    }

    /// Without results, RocketMQ's ack outlives a redelivery only after a timeout.
    fn has_valid_ack(&self, worker: usize) -> bool {
        self.keeps_results
            || self.is_latest(worker)
            || self.workers[worker].phase == Phase::TimedOut
    }

    /// The table "A late success".
    fn answer_after_end(
        &mut self,
        worker: usize,
        request: Request,
        end: End,
        letter: Letter,
    ) -> bool {
        let has_reported = self.workers[worker].phase == Phase::Reported;
        let is_success =
            request == Request::Succeed || (request == Request::Ack && self.has_valid_ack(worker));
        if is_success && !has_reported && letter == Letter::Open && end != End::FailedForGood {
            self.workers[worker].phase = Phase::Reported;
            self.end(End::Succeeded { is_late: true });
            return true;
        }
        match (request, end) {
            (Request::Ack, _) => true,
            (Request::Checkpoint, _) | (_, End::Cancelled) => false,
            // Where nothing records whose outcome has counted, each passes for a repeat.
            (_, End::Skipped | End::Succeeded { is_late: false }) if !self.keeps_results => true,
            (_, End::Succeeded { .. }) if self.keeps_results => {
                has_reported || self.newest_stored_result.is_none()
            }
            // These ends keep no list of outcomes, so a repeat is too late as well.
            (_, End::Expired { has_letter: false }) if !self.keeps_results => false,
            (_, End::Skipped) => self.workers[worker].is_in_result,
            _ => has_reported,
        }
    }
}
