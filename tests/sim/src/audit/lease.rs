//! The history of one message in one consumer group.

use waybill_protocol::remoting::BatchChangeInvisibleEntry;

/// A nack that a sidecar has responded to.
#[derive(Debug)]
pub(super) struct Nack {
    /// The true time at which the message must be visible.
    pub(super) due: i64,
    /// If no broker has confirmed the nack: the sidecar that must pass it on, and since when.
    pub(super) pending: Option<(String, i64)>,
}

/// A deadline that a request set, or may have set, between two steps.
#[derive(Debug)]
struct DeadlineClaim {
    asked: u64,
    /// `None`: not answered yet.
    answered: Option<u64>,
    /// Whether the broker confirmed the deadline.
    confirmed: bool,
    /// By the broker's clock. Until the response arrives, the earliest possible value.
    deadline: i64,
}

/// One delivery as the broker reported it.
#[derive(Debug)]
pub struct Delivery {
    /// The pop time, which identifies the delivery.
    pub pop_time: i64,
    /// The requested invisible duration, in milliseconds.
    pub popped_for: i64,
    /// The attempt number, starting at 1.
    pub attempt: i32,
    /// The receiving client.
    pub holder: Option<String>,
    claims: Vec<DeadlineClaim>,
    /// The true time at which the lease was last known to be live.
    pub(super) alive: i64,
    /// Whether a change asked not to count this delivery as an attempt, or it may be refunded.
    pub(super) suspended: bool,
    /// Whether a change reported the holder's death, which need not count as an attempt.
    pub(super) holder_died: bool,
    /// Whether the message reached its client.
    pub(super) received: bool,
    pub(super) nack: Option<Nack>,
}

/// The auditor's knowledge of one message in one group.
#[derive(Debug, Default)]
pub struct MessageHistory {
    /// The newest delivery.
    pub last: Option<Delivery>,
    /// Pop times for which an ack reached the broker.
    ack_asked: Vec<i64>,
    /// Pop times of the deliveries that the limit on work may have ended. Their acks still count.
    pub(super) outlived: Vec<i64>,
    /// The number of deliveries, whether or not they counted as attempts.
    pub deliveries: i32,
    /// Whether the holder of an earlier delivery may have counted as dead.
    pub suspect: bool,
    /// The true time at which an ack was first answered OK.
    pub acked_at: Option<i64>,
    /// The true time at which a consumer last finished its work.
    pub(super) finished_at: Option<i64>,
    /// An ack that did nothing was answered OK.
    pub hollow: bool,
    /// Set once a dead-letter request reaches the broker; true once it is confirmed.
    forwarded: Option<bool>,
}

impl MessageHistory {
    /// Whether the group has, or may have, finished the message.
    #[must_use]
    pub fn is_done(&self) -> bool {
        let newest = self.last.as_ref().map_or(i64::MIN, |last| last.pop_time);
        self.acked_at.is_some() || self.forwarded.is_some() || self.has_valid_ack(newest)
    }

    /// Whether an ack reached the broker that ends the message while `newest` is its delivery.
    fn has_valid_ack(&self, newest: i64) -> bool {
        self.ack_asked.iter().any(|asked| *asked >= newest || self.outlived.contains(asked))
    }

    /// Closes the pending requests, which will never get a response.
    pub fn close_pending(&mut self, step: u64) {
        for claim in self.last.iter_mut().flat_map(|last| &mut last.claims) {
            claim.answered.get_or_insert(step);
        }
    }

    /// Records a delivery and returns the violations it causes.
    pub fn delivered(
        &mut self,
        asked: u64,
        step: u64,
        new: &PoppedMessage<'_>,
        excuse: impl FnOnce(&str, i64) -> i64,
    ) -> Vec<String> {
        let mut wrong = Vec::new();
        self.deliveries += 1;
        if let Some(last) = &self.last {
            if new.pop_time == last.pop_time {
                return vec![format!("the same delivery {} was given out twice", new.pop_time)];
            }
            if new.pop_time < last.pop_time {
                // A late response for a delivery that has already been superseded.
                return wrong;
            }
            let earliest = last.earliest_end();
            let silent_until =
                last.holder.as_deref().map_or(i64::MAX, |holder| excuse(holder, last.alive));
            if new.pop_time < earliest.min(silent_until) {
                wrong.push(format!(
                    "given to {:?} at {} although {:?} holds it until {earliest} at least (delivery {})",
                    new.holder, new.pop_time, last.holder, last.pop_time
                ));
            }
            self.suspect |= new.after_death;
            let least =
                last.attempt + i32::from(!last.suspended && !new.after_death && !new.after_crash);
            if new.attempt < least {
                wrong.push(format!("delivery {} of the message is called {}", least, new.attempt));
            }
        }
        if self.acked_at.is_some() {
            wrong.push(format!("given to {:?} again after its ack was answered OK", new.holder));
        }
        if self.forwarded == Some(true) {
            wrong.push(format!(
                "given to {:?} again after it was forwarded to the dead letters",
                new.holder
            ));
        }
        let deadline = new.pop_time + new.invisible;
        self.last = Some(Delivery {
            pop_time: new.pop_time,
            popped_for: new.wanted_ms,
            attempt: new.attempt,
            holder: new.holder.map(str::to_owned),
            claims: vec![DeadlineClaim { asked, answered: Some(step), confirmed: true, deadline }],
            alive: new.since,
            suspended: false,
            holder_died: false,
            received: false,
            nack: None,
        });
        wrong
    }

    /// Records that the broker may have begun a lease anew at `clock`, after a slow write.
    pub fn written_late(&mut self, (asked, step): (u64, u64), pop_time: i64, clock: i64) {
        if let Some(last) = self.last.as_mut().filter(|last| last.pop_time == pop_time) {
            let (answered, deadline) = (Some(step), clock + last.popped_for);
            last.claims.push(DeadlineClaim { asked, answered, confirmed: false, deadline });
        }
    }

    /// A change reached the broker at its time `clock`.
    pub fn change_asked(
        &mut self,
        step: u64,
        pop_time: i64,
        clock: i64,
        change: &BatchChangeInvisibleEntry,
    ) {
        if let Some(last) = self.last.as_mut().filter(|last| last.pop_time == pop_time) {
            self.outlived.extend((change.holder_works_on == Some(true)).then_some(pop_time));
            last.suspended |= change.suspend;
            last.holder_died |= change.holder_died_with.is_some();
            last.claims.push(DeadlineClaim {
                asked: step,
                answered: None,
                confirmed: false,
                deadline: clock.saturating_add(change.invisible_time),
            });
        }
    }

    /// Records the response to a change that arrived at the true time `at`: a deadline, or `None`
    /// if nothing changed. Inconclusive responses are not recorded.
    pub fn change_answered(
        &mut self,
        (asked, step, at): (u64, u64, i64),
        pop_time: i64,
        deadline: Option<i64>,
    ) {
        let Some(last) = self.last.as_mut().filter(|last| last.pop_time == pop_time) else {
            return;
        };
        match deadline {
            None => last.claims.retain(|claim| claim.asked != asked || claim.confirmed),
            Some(deadline) => {
                if let Some(claim) = last.claims.iter_mut().find(|claim| claim.asked == asked) {
                    (claim.answered, claim.confirmed, claim.deadline) =
                        (Some(step), true, deadline);
                    last.alive = at;
                }
            }
        }
    }

    /// Returns the invisible duration requested for a delivery.
    #[must_use]
    pub fn popped_for(&self, pop_time: i64) -> Option<i64> {
        self.last.as_ref().filter(|last| last.pop_time == pop_time).map(|last| last.popped_for)
    }

    /// An ack reached the broker.
    pub fn ack_asked(&mut self, pop_time: i64) {
        self.ack_asked.push(pop_time);
    }

    /// Records a confirmed ack and returns the violation it causes, if any.
    pub fn ack_answered(&mut self, now: i64, pop_time: i64, most_attempts: i32) -> Option<String> {
        self.acked_at.get_or_insert(now);
        let last = self.last.as_ref()?;
        let newer_acked = self.has_valid_ack(last.pop_time);
        let may_be_dead = self.forwarded.is_some() || last.attempt >= most_attempts;
        (pop_time < last.pop_time && !newer_acked && !may_be_dead).then(|| {
            format!(
                "OK for the past delivery {pop_time} although {:?} holds delivery {}",
                last.holder, last.pop_time
            )
        })
    }

    /// A dead-letter request reached the broker.
    pub fn forward_asked(&mut self) {
        self.forwarded.get_or_insert(false);
    }

    /// The broker confirmed a dead-letter request.
    pub fn forward_answered(&mut self) {
        self.forwarded = Some(true);
    }

    /// Whether a change requested after that step was confirmed, or the delivery is not the latest.
    #[must_use]
    pub fn changed_since(&self, asked_after: u64, pop_time: i64) -> bool {
        self.last.as_ref().is_none_or(|last| {
            last.pop_time != pop_time
                || last.claims.iter().any(|claim| claim.asked > asked_after && claim.confirmed)
        })
    }

    /// Whether an ack was confirmed, or the message may have been dead-lettered.
    #[must_use]
    pub fn may_be_over(&self, most_attempts: i32) -> bool {
        self.acked_at.is_some()
            || self.hollow
            || self.forwarded.is_some()
            || self.last.as_ref().is_none_or(|last| last.attempt >= most_attempts)
    }
}

impl Delivery {
    /// Returns the earliest of the deadlines that may be the current one.
    #[must_use]
    pub fn earliest_end(&self) -> i64 {
        self.possible_ends().min().unwrap_or(i64::MAX)
    }

    /// Returns the latest of the deadlines that may be the current one.
    #[must_use]
    pub fn latest_end(&self) -> i64 {
        self.possible_ends().max().unwrap_or(i64::MAX)
    }

    /// Whether no change of the lease was confirmed.
    pub(super) fn is_unchanged(&self) -> bool {
        self.claims.iter().filter(|claim| claim.confirmed).count() == 1
    }

    fn possible_ends(&self) -> impl Iterator<Item = i64> {
        let superseded = |claim: &DeadlineClaim| {
            let ended = claim.answered.unwrap_or(u64::MAX);
            self.claims.iter().any(|later| later.confirmed && later.asked > ended)
        };
        self.claims.iter().filter(move |claim| !superseded(claim)).map(|claim| claim.deadline)
    }
}

/// A message in a pop response.
#[derive(Debug)]
pub struct PoppedMessage<'a> {
    /// Its pop time.
    pub pop_time: i64,
    /// Its invisible duration, from its pop time on.
    pub invisible: i64,
    /// The requested invisible duration.
    pub wanted_ms: i64,
    /// The attempt number, starting at 1.
    pub attempt: i32,
    /// The receiving client.
    pub holder: Option<&'a str>,
    /// The true time at which its lease began, or a little before.
    pub since: i64,
    /// Whether the previous holder may have counted as dead, which need not cost an attempt.
    pub after_death: bool,
    /// Whether a crash may have swallowed the previous delivery, which then costs no attempt.
    pub after_crash: bool,
}
