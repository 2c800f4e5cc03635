//! The simplest possible model of one group on one topic: one state per message, and no index.
//!
//! The oracle does not predict a pop's messages, since several results are valid. It checks that
//! each result is allowed and complete.

use crate::ledger::support::{PopArgs, Topic, lease_ref};
use std::collections::{BTreeMap, BTreeSet};
use waybill_broker::core::ledger::{
    AckOutcome, ChangeOutcome, DeliveryRef, LeaseChange, LeaseEvent, LeasedBatch, Ledger, MAX_MS,
    Verdict,
};

#[derive(Clone, Copy, Debug)]
pub(crate) struct ModelLease {
    pub(crate) pop_time: i64,
    pub(crate) deadline: i64,
    pub(crate) attempts: u32,
    pub(crate) uncounted: bool,
    pub(crate) holder: u32,
    /// The attempt id of the receive that leased the message.
    pub(crate) attempt: u32,
    /// Its client has changed the invisible duration.
    pub(crate) heard: bool,
    /// The lease was released because its holder died.
    pub(crate) released: bool,
    /// The number of holders that died. `lethal` is true if one of them had no other lease.
    pub(crate) deaths: u32,
    pub(crate) lethal: bool,
    /// Attempts, deaths and `lethal` without the death of this holder.
    if_alive: (u32, u32, bool),
}

impl ModelLease {
    /// Returns the lease after a sign of life.
    fn alive(self) -> Self {
        let (attempts, deaths, lethal) = self.if_alive;
        Self { attempts, deaths, lethal, ..self }
    }
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum State {
    /// The message was never delivered, or not since a reset.
    Fresh,
    Open(ModelLease),
    Done,
}

type Id = (u32, u64);

/// The model.
#[derive(Clone, Debug, Default)]
pub(crate) struct Oracle {
    pub(crate) states: BTreeMap<Id, State>,
    /// The latest pop time of each message, across resets.
    popped: BTreeMap<Id, i64>,
    pub(crate) given: Vec<DeliveryRef>,
}

impl Oracle {
    pub(crate) fn sent(&mut self, queue: u32, offset: u64) {
        self.states.insert((queue, offset), State::Fresh);
    }

    fn model_leases(&self, queue: u32, offset: u64) -> Option<ModelLease> {
        match self.states.get(&(queue, offset)) {
            Some(State::Open(model_leases)) => Some(*model_leases),
            _ => None,
        }
    }

    fn in_flight(&self, queue: u32, now: i64) -> usize {
        self.states
            .range((queue, 0)..=(queue, u64::MAX))
            .filter(|(_, s)| matches!(s, State::Open(h) if h.deadline > now && !h.released))
            .count()
    }

    /// Returns the expected ack outcome, ignoring `wake`. `next` and `deferred` are the ledger's.
    pub(crate) fn ack(
        &mut self,
        lease: DeliveryRef,
        next: Option<u64>,
        deferred: bool,
    ) -> AckOutcome {
        match self.model_leases(lease.queue, lease.offset) {
            Some(model_leases) if model_leases.pop_time == lease.pop_time_ms => {
                self.states.insert((lease.queue, lease.offset), State::Done);
                AckOutcome::Acked { wake: false }
            }
            Some(_) => AckOutcome::Stale,
            None if deferred => AckOutcome::Stale,
            None if next.is_some_and(|next| lease.offset < next) => AckOutcome::AlreadyDone,
            None => AckOutcome::Unknown,
        }
    }

    /// Returns the expected outcome of a change.
    pub(crate) fn change(
        &mut self,
        now: i64,
        args: LeaseChange,
        next: Option<u64>,
        deferred: bool,
    ) -> ChangeOutcome {
        let id = (args.lease.queue, args.lease.offset);
        match self.model_leases(id.0, id.1) {
            Some(model_leases) if model_leases.pop_time != args.lease.pop_time_ms => {
                ChangeOutcome::Stale
            }
            Some(model_leases) if model_leases.deadline <= now => ChangeOutcome::Expired,
            Some(model_leases) => {
                let deadline = now + args.invisible_ms.clamp(0, MAX_MS);
                let heard = matches!(args.event, LeaseEvent::Extend { .. });
                let changed = ModelLease {
                    deadline,
                    uncounted: args.event == LeaseEvent::Extend { counts: false },
                    heard,
                    released: false,
                    ..model_leases.alive()
                };
                self.states.insert(id, State::Open(changed));
                ChangeOutcome::Changed {
                    pop_time_ms: model_leases.pop_time,
                    invisible_ms: deadline - model_leases.pop_time,
                }
            }
            None if deferred => ChangeOutcome::Stale,
            None if next.is_some_and(|next| args.lease.offset < next) => ChangeOutcome::AlreadyDone,
            None => ChangeOutcome::Unknown,
        }
    }

    /// Records the death of a holder that had `with` leases in total.
    pub(crate) fn release(&mut self, now: i64, holder: u32, with: u32, invisible: i64) -> usize {
        let mut changed = 0;
        for state in self.states.values_mut() {
            if let State::Open(model_leases) = state
                && model_leases.holder == holder
                && model_leases.deadline > now + invisible
                && !model_leases.released
            {
                model_leases.deadline = now + invisible;
                (model_leases.heard, model_leases.released) = (false, true);
                if with == 1 && !model_leases.lethal {
                    model_leases.attempts += model_leases.deaths;
                    model_leases.lethal = true;
                }
                model_leases.deaths += 1;
                model_leases.uncounted = !model_leases.lethal;
                changed += 1;
            }
        }
        changed
    }

    /// Forgets how far the pop times of finished messages ran ahead of the clock, as a restart
    /// does. No real restart is fast enough for this to matter.
    pub(crate) fn restart(&mut self, now: i64) {
        for state in self.states.values_mut() {
            // A row does not say which of several deaths has made the message lethal.
            if let State::Open(lease) = state
                && lease.released
                && lease.lethal
                && lease.deaths > 1
            {
                lease.if_alive = (lease.attempts, lease.deaths - 1, true);
            }
        }
        for (id, latest) in &mut self.popped {
            if !matches!(self.states.get(id), Some(State::Open(_))) {
                *latest = now.min(*latest);
            }
        }
    }

    pub(crate) fn reset(&mut self, queue: u32, offset: u64) {
        for (id, state) in self.states.range_mut((queue, 0)..=(queue, u64::MAX)) {
            *state = if id.1 < offset { State::Done } else { State::Fresh };
        }
    }

    /// Checks and records the result of a pop. `ledger` is the state after the pop.
    pub(crate) fn pop(
        &mut self,
        args: &PopArgs,
        popped: &LeasedBatch,
        topic: &Topic,
        ledger: &Ledger,
    ) {
        let now = args.now_ms;
        assert!(popped.messages.len() + popped.dead.len() <= args.max, "more than asked for");
        assert!(popped.pop_time_ms >= now);
        assert_eq!(popped.pop_time_ms + popped.invisible_ms, now + args.invisible_ms);
        let mut lost = self.lost_answer(args, topic, ledger.is_ordered());
        if ledger.is_ordered() {
            self.note_refunds(now, popped, topic, ledger);
        }
        let before = self.clone();
        // A suspect limits the load of its holder in a repeated receive too.
        let is_suspect = |id: &Id| {
            before.model_leases(id.0, id.1).is_some_and(|model_leases| model_leases.deaths > 0)
        };
        if let Some(max) = popped.leases_max
            && lost.iter().take(popped.messages.len()).any(is_suspect)
        {
            lost.truncate(max.max(popped.messages.len()));
        }
        let again = !lost.is_empty();
        if again {
            let given: Vec<Id> = popped.messages.iter().map(|m| (m.queue, m.offset)).collect();
            assert_eq!(
                (given, popped.dead.len()),
                (lost.clone(), 0),
                "a repeated receive gets exactly the same messages"
            );
        }
        let busy =
            before.busy_groups(topic, now, |model_leases| again && is_of(model_leases, args));
        let ids: BTreeSet<Id> =
            popped.messages.iter().chain(&popped.dead).map(|m| (m.queue, m.offset)).collect();
        assert_eq!(
            ids.len(),
            popped.messages.len() + popped.dead.len(),
            "one message twice in a pop"
        );
        assert!(ids.iter().all(|id| args.queues.contains(&id.0)), "a queue not asked for");

        for dead in &popped.dead {
            let model_leases = before
                .model_leases(dead.queue, dead.offset)
                .expect("only delivered messages can be dead-lettered");
            assert!(
                args.dead_letter
                    && model_leases.deadline <= now
                    && is_exhausted(&model_leases, args)
            );
            assert_eq!(
                (verdict(topic, dead.queue, dead.offset), dead.attempts),
                (Verdict::Deliver, model_leases.attempts)
            );
            self.states.insert((dead.queue, dead.offset), State::Done);
        }
        self.note_skipped(now, topic, ledger, &ids);
        for taken in &popped.messages {
            let id = (taken.queue, taken.offset);
            assert_eq!(verdict(topic, id.0, id.1), Verdict::Deliver);
            let held_before =
                before.model_leases(id.0, id.1).map(|it| if again { it.alive() } else { it });
            let (deaths, lethal) = held_before.map_or((0, false), |it| (it.deaths, it.lethal));
            let attempts = match before.states[&id] {
                State::Done => panic!("{id:?} was done"),
                State::Fresh => 1,
                State::Open(model_leases) if again => model_leases.alive().attempts,
                State::Open(model_leases) => {
                    assert!(model_leases.deadline <= now, "{id:?} is already leased");
                    assert!(!is_exhausted(&model_leases, args), "one attempt too many");
                    assert!(counted(&model_leases) + 1 >= model_leases.attempts, "the count fell");
                    counted(&model_leases) + 1
                }
            };
            assert_eq!(taken.attempts, attempts);
            if ledger.is_ordered() {
                let group = topic.queues[id.0 as usize].all[id.1 as usize].group;
                assert!(!busy.contains(&(id.0, group)), "{id:?}: its group is held by somebody");
                // This pop's own messages are live by now, so any other unfinished predecessor was
                // skipped.
                assert!(
                    self.waiting(topic, id.0, now)
                        .all(|(offset, of)| of != group || offset >= id.1),
                    "{id:?} before its predecessor"
                );
            }
            if ledger.is_ordered() && !again && before.has_not_failed(id) {
                let group = |offset: u64| topic.queues[id.0 as usize].all[offset as usize].group;
                let earlier = before
                    .states
                    .range((id.0, 0)..id)
                    .filter(|(other, _)| group(other.1) == group(id.1));
                let failed = earlier
                    .filter(|(other, _)| ids.contains(other) && !before.has_not_failed(**other));
                let taken =
                    failed.filter(|(other, _)| matches!(self.states[other], State::Open(_)));
                assert_eq!(
                    taken.count(),
                    0,
                    "{id:?} came for the first time before a failed one was done"
                );
            }
            let latest = self.popped.insert(id, popped.pop_time_ms);
            assert!(
                latest.is_none_or(|latest| latest < popped.pop_time_ms),
                "pop time not later than before"
            );
            self.given.push(lease_ref(taken, popped.pop_time_ms));
            let model_leases = ModelLease {
                pop_time: popped.pop_time_ms,
                deadline: now + args.invisible_ms,
                attempts,
                uncounted: false,
                holder: args.holder,
                attempt: args.attempt,
                heard: false,
                released: false,
                deaths,
                lethal,
                if_alive: (attempts, deaths, lethal),
            };
            self.states.insert(id, State::Open(model_leases));
        }

        for queue in args.queues.clone() {
            // A repeated receive also gets the leases back that a presumed death has released.
            let limit = args.in_flight_max.max(before.in_flight(queue, now) + lost.len());
            assert!(self.in_flight(queue, now) <= limit, "in-flight limit");
        }
        // Another test covers the lease limits for messages whose holder died.
        let suspects = ledger.has_suspects()
            || before.states.values().any(|s| matches!(s, State::Open(h) if h.deaths > 0));
        let full = popped.messages.len() + popped.dead.len() >= args.max;
        if !full && !popped.more && !topic.stopped.get() && !again && !suspects {
            self.check_complete(args, popped, topic, ledger, &busy);
        }
    }

    /// Records the refunds of a pop. Only an expired follower whose client timed it may get one.
    fn note_refunds(&mut self, now: i64, popped: &LeasedBatch, topic: &Topic, ledger: &Ledger) {
        let group = |id: Id| topic.queues[id.0 as usize].all[id.1 as usize].group;
        let mut batches = BTreeSet::new();
        for (id, state) in &mut self.states {
            let State::Open(lease) = state else { continue };
            let is_follower = !batches.insert((id.0, group(*id), lease.pop_time));
            let is_delivered = popped.messages.iter().any(|job| (job.queue, job.offset) == *id);
            let is_refunded = ledger.get(id.0, id.1).is_some_and(|row| {
                if is_delivered { row.attempts == lease.attempts } else { row.is_released() }
            });
            if is_follower && lease.heard && lease.deadline <= now && is_refunded {
                lease.uncounted = true;
                // Like a death, the refund is then the lease's last change.
                lease.heard = false;
            }
        }
    }

    /// Checks that a pop with spare capacity left no deliverable message behind.
    fn check_complete(
        &self,
        args: &PopArgs,
        popped: &LeasedBatch,
        topic: &Topic,
        ledger: &Ledger,
        busy: &BTreeSet<(u32, Option<u32>)>,
    ) {
        let now = args.now_ms;
        let mut rest = 0;
        for queue in args.queues.clone() {
            let rows = || ledger.iter().filter(|(q, _, it)| *q == queue && !it.is_released());
            let deferred = rows().filter(|(.., lease)| lease.is_deferred()).count();
            let open = (rows().count() - deferred).max(deferred / 20);
            if self.in_flight(queue, now) >= args.in_flight_max {
                continue;
            }
            let busy_now = self.busy_groups(topic, now, |_| false);
            for (offset, group) in self.waiting(topic, queue, now) {
                let model_leases = self.model_leases(queue, offset);
                let unread = ledger.next(queue).is_none_or(|next| offset >= next);
                if unread && open >= args.in_flight_max {
                    continue;
                }
                let exhausted =
                    model_leases.is_some_and(|model_leases| is_exhausted(&model_leases, args));
                let blocked = ledger.is_ordered()
                    && (busy.contains(&(queue, group))
                        || busy_now.contains(&(queue, group))
                        || self.behind_exhausted(args, topic, queue, offset));
                assert!(
                    blocked || (exhausted && !args.dead_letter),
                    "({queue}, {offset}) could have been delivered"
                );
                rest += u64::from(!unread && !blocked);
            }
        }
        if args.dead_letter {
            assert_eq!(popped.rest, rest, "nothing is left, so nothing is ready");
        }
    }

    /// Returns true if an exhausted predecessor blocks this message for lack of dead-letter space.
    fn behind_exhausted(&self, args: &PopArgs, topic: &Topic, queue: u32, offset: u64) -> bool {
        let of = |offset: u64| topic.queues[queue as usize].all[offset as usize].group;
        !args.dead_letter
            && (0..offset).any(|o| {
                of(o) == of(offset)
                    && self
                        .model_leases(queue, o)
                        .is_some_and(|model_leases| is_exhausted(&model_leases, args))
            })
    }

    /// Records the messages that a pop skipped permanently because they are filtered or dropped.
    fn note_skipped(&mut self, now: i64, topic: &Topic, ledger: &Ledger, answered: &BTreeSet<Id>) {
        for (id, state) in &mut self.states {
            let passed = ledger.next(id.0).is_some_and(|next| id.1 < next)
                && ledger.get(id.0, id.1).is_none();
            if passed && !matches!(state, State::Done) && !answered.contains(id) {
                assert_ne!(verdict(topic, id.0, id.1), Verdict::Deliver, "{id:?} is lost");
                assert!(
                    !matches!(state, State::Open(model_leases) if model_leases.deadline > now),
                    "{id:?} was taken from its holder"
                );
                *state = State::Done;
            }
        }
    }

    /// Returns the messages that a repeated receive must deliver again, in order.
    ///
    /// These are the matching messages of the first receive, up to the limit and none before its
    /// predecessor, unless the client has since acted on one of them.
    fn lost_answer(&self, args: &PopArgs, topic: &Topic, ordered: bool) -> Vec<Id> {
        let mut lost = Vec::new();
        let open = |queue: u32| {
            self.states.range((queue, 0)..=(queue, u64::MAX)).filter_map(
                |(id, state)| match state {
                    State::Open(model_leases) => Some((*id, *model_leases)),
                    _ => None,
                },
            )
        };
        if args
            .queues
            .clone()
            .flat_map(open)
            .any(|(_, model_leases)| is_of(&model_leases, args) && model_leases.heard)
        {
            return lost;
        }
        let group = |id: Id| topic.queues[id.0 as usize].all[id.1 as usize].group;
        let mut examined = 0;
        for queue in args.queues.clone() {
            for (id, _) in open(queue).filter(|(_, model_leases)| {
                is_of(model_leases, args) && model_leases.deadline > args.now_ms
            }) {
                let jumps = |other: Id| {
                    other.1 < id.1 && group(other) == group(id) && !lost.contains(&other)
                };
                if ordered && open(queue).any(|(other, _)| jumps(other)) {
                    continue;
                }
                if lost.len() >= args.max || examined >= args.scan_max {
                    return lost;
                }
                examined += 1;
                match verdict(topic, id.0, id.1) {
                    Verdict::Stop | Verdict::Left => return lost,
                    Verdict::Deliver => lost.push(id),
                    Verdict::Filtered | Verdict::Gone => {}
                }
            }
        }
        lost
    }

    /// Whether no delivery of the message failed so far.
    fn has_not_failed(&self, id: Id) -> bool {
        self.model_leases(id.0, id.1)
            .is_none_or(|model_leases| counted(&model_leases) == 0 && model_leases.deaths == 0)
    }

    /// Returns the (queue, group) pairs that have a live lease, ignoring the excluded leases.
    fn busy_groups(
        &self,
        topic: &Topic,
        now: i64,
        but: impl Fn(&ModelLease) -> bool,
    ) -> BTreeSet<(u32, Option<u32>)> {
        let live = self
            .states
            .iter()
            .filter(|(_, s)| matches!(s, State::Open(h) if h.deadline > now && !but(h)));
        live.map(|(id, _)| (id.0, topic.queues[id.0 as usize].all[id.1 as usize].group)).collect()
    }

    /// Returns (offset, group) for the queue's matching messages that are neither done nor leased.
    fn waiting(
        &self,
        topic: &Topic,
        queue: u32,
        now: i64,
    ) -> impl Iterator<Item = (u64, Option<u32>)> {
        self.states
            .range((queue, 0)..=(queue, u64::MAX))
            .filter(move |(_, s)| {
                !matches!(s, State::Done) && !matches!(s, State::Open(h) if h.deadline > now)
            })
            .filter(move |(id, _)| verdict(topic, id.0, id.1) == Verdict::Deliver)
            .map(move |(id, _)| (id.1, topic.queues[queue as usize].all[id.1 as usize].group))
    }

    /// Counts the matching messages that are not done.
    pub(crate) fn undone(&self, topic: &Topic) -> usize {
        self.states
            .iter()
            .filter(|(id, s)| {
                !matches!(s, State::Done) && verdict(topic, id.0, id.1) == Verdict::Deliver
            })
            .count()
    }
}

/// Returns true if the lease came from a receive with this attempt id and client.
fn is_of(model_leases: &ModelLease, args: &PopArgs) -> bool {
    args.attempt != 0
        && args.holder != 0
        && (model_leases.attempt, model_leases.holder) == (args.attempt, args.holder)
}

fn is_exhausted(model_leases: &ModelLease, args: &PopArgs) -> bool {
    counted(model_leases) >= args.max_attempts || model_leases.deaths >= 2 * args.max_attempts + 16
}

fn counted(model_leases: &ModelLease) -> u32 {
    model_leases.attempts - u32::from(model_leases.uncounted)
}

fn verdict(topic: &Topic, queue: u32, offset: u64) -> Verdict {
    let queue = &topic.queues[queue as usize];
    if offset < queue.min { Verdict::Gone } else { queue.all[offset as usize].verdict }
}
