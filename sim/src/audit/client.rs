//! Checks the responses that clients get against those of the brokers, and against the guarantees
//! that apply while nothing fails.

use waybill_protocol::handle::ReceiptHandle;

use super::{Audit, Place};
use crate::plan::CONSUME_TIMEOUT_MS;

/// A message that a client is working on and expects to have exclusively.
#[derive(Debug)]
pub struct Held {
    client: String,
    pop_time: i64,
    since: i64,
    /// The sidecars that have served the client since the delivery.
    sidecars: Vec<String>,
}

/// One delivery as its client sees it.
#[derive(Debug, Clone)]
pub struct Got {
    /// The consumer group.
    pub group: String,
    /// The message.
    pub place: Place,
    /// The handle.
    pub handle: ReceiptHandle,
}

impl Audit {
    /// Returns the current step. Later requests have higher steps.
    #[must_use]
    pub fn step(&self) -> u64 {
        self.step
    }

    /// Records that a client has a message whose lease the sidecar manages.
    pub fn holds(&mut self, client: &str, sidecar: &str, got: &Got) {
        let held = Held {
            client: client.to_owned(),
            pop_time: got.handle.pop_time,
            // The lease began before the message arrived.
            since: self.now - 5_000,
            sidecars: vec![sidecar.to_owned()],
        };
        self.held.insert((got.place.clone(), got.group.clone()), held);
    }

    /// Counts a renewal that happens after the sidecar's renewal switch was turned off.
    pub(super) fn renewal_asked(&mut self, place: &Place, group: &str) {
        let held = self.held.get(&(place.clone(), group.to_owned()));
        let sidecar = held.and_then(|held| held.sidecars.first());
        if sidecar.and_then(|sidecar| self.switch_of(sidecar)) == Some(false) {
            self.note("renewed_over_flip");
        }
    }

    /// Records that a client has moved to another sidecar.
    pub fn moved(&mut self, client: &str, sidecar: &str) {
        if self.moving {
            // The new sidecar does not know which handles were replaced.
            return self.died(client);
        }
        for held in self.held.values_mut().filter(|held| held.client == client) {
            held.sidecars.push(sidecar.to_owned());
        }
    }

    /// Records that a client is about to release or acknowledge a message. Returns whether its path
    /// was free of faults since the delivery.
    pub fn lets_go(&mut self, client: &str, got: &Got) -> bool {
        let key = (got.place.clone(), got.group.clone());
        let Some(held) = self
            .held
            .get(&key)
            .filter(|held| held.client == client && held.pop_time == got.handle.pop_time)
        else {
            return false;
        };
        let calm = !self.excused(held.since, &parties(held, &got.place.broker));
        self.held.remove(&key);
        calm
    }

    /// Whether a fault has hit the client's path since `since`.
    #[must_use]
    pub fn disturbed(&self, since: i64, client: &str, sidecar: &str, got: &Got) -> bool {
        self.excused(since, &[client, sidecar, &got.place.broker])
    }

    /// Records a client's death.
    pub fn died(&mut self, client: &str) {
        self.held.retain(|_, held| held.client != client);
    }

    /// Checks that a delivery does not take a message from a client that is still working on it.
    pub(super) fn given_to_another(
        &mut self,
        place: &Place,
        group: &str,
        pop_time: i64,
        client: Option<&str>,
    ) {
        let key = (place.clone(), group.to_owned());
        let Some(held) = self.held.get(&key).filter(|held| held.pop_time < pop_time) else {
            return;
        };
        if self.excused(held.since, &parties(held, &place.broker)) {
            return;
        }
        let (holder, since) = (held.client.clone(), held.pop_time);
        self.violation(format!(
            "{place} for {group}: given to {client:?} while {holder} works on its delivery {since}, and nothing has failed"
        ));
    }

    /// Checks that an ack confirmed on a fault-free path took effect.
    pub fn acked_in_calm(&mut self, client: &str, sidecar: &str, got: &Got) {
        self.note("acked_in_calm");
        if self.story(&got.place, &got.group).popped_for(got.handle.pop_time)
            == Some(CONSUME_TIMEOUT_MS)
            && self.switch_of(sidecar) == Some(true)
        {
            self.note("kept_over_flip");
        }
        let most = self.attempts;
        let story = self.story(&got.place, &got.group);
        let dead = story.last.as_ref().is_none_or(|last| last.attempt >= most);
        if !story.acked && !dead {
            let place = &got.place;
            self.violation(format!(
                "{client} was told OK to its ack of {place}, which did nothing, and nothing has failed"
            ));
        }
    }

    /// Checks that a broker backs the OK that a client got for an ack.
    pub fn ack_told(&mut self, client: &str, got: &Got) {
        let most = self.attempts;
        if !self.story(&got.place, &got.group).may_be_over(most) {
            let place = &got.place;
            self.violation(format!(
                "{client} was told OK to its ack of {place}, which no broker has said"
            ));
        }
    }

    /// Reports a handle that was rejected although nothing failed.
    pub fn refused_in_calm(&mut self, client: &str, got: &Got, code: i32) {
        let place = &got.place;
        self.violation(format!(
            "{client} was told {code} to its ack of {place}, and nothing has failed"
        ));
    }

    /// Checks that a broker backs the OK for a change requested after step `asked_after`.
    pub fn change_told(&mut self, client: &str, got: &Got, asked_after: u64) {
        let pop_time = got.handle.pop_time;
        if !self.story(&got.place, &got.group).changed_since(asked_after, pop_time) {
            let place = &got.place;
            self.violation(format!(
                "{client} was told OK to a change of {place}, which no broker has said"
            ));
        }
    }
}

fn parties<'a>(held: &'a Held, broker: &'a str) -> Vec<&'a str> {
    let mut parties = vec![held.client.as_str(), broker];
    parties.extend(held.sidecars.iter().map(String::as_str));
    parties
}
