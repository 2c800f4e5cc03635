//! Checks which deliveries count as attempts, and which messages become dead letters.

use waybill_protocol::message::{StoredMessage, properties};

use super::{Audit, MessageLocation, Promise, message_name};
use crate::plan::{DEFAULT_ATTEMPTS, GROUPS, Scenario};

impl Audit {
    /// Whether the run has a harmful message and this is another one. Such a message never fails.
    fn is_bystander(&self, name: &str) -> bool {
        self.plan.culprit.as_ref().is_some_and(|culprit| culprit != name)
    }

    /// Whether a bystander can be mistaken for the lethal message; see `docs/retries.md`.
    ///
    /// No sidecar adds up a simple consumer's leases, so each broker judges by its own.
    fn may_be_misjudged(&self, group: &str) -> bool {
        self.plan.scenario == Scenario::Lethal && self.plan.brokers > 1 && group == GROUPS[1]
    }

    /// Checks the attempt number of a delivery.
    pub(super) fn check_attempt(&mut self, group: &str, name: &str, attempt: i32) {
        let charged = attempt > 1 && self.is_bystander(name);
        if charged && self.may_be_misjudged(group) {
            self.note("misjudged_bystanders");
        } else if charged {
            let what = format!("{name} for {group} never failed, but is at attempt {attempt}");
            self.broken(Promise::Bystanders, what);
        }
        if attempt > self.plan.attempts {
            let what = format!("{name} for {group} is at attempt {attempt}, beyond the limit");
            self.broken(Promise::Retries, what);
        }
    }

    /// Records and checks a message found in a dead-letter topic.
    pub fn dead_letter(&mut self, broker: &str, group: &str, letter: &StoredMessage) {
        let name = message_name(&letter.body);
        self.note("dead_letters");
        let earlier = self.dead.insert((group.to_owned(), name.clone()), self.now);
        if earlier.is_some_and(|at| !self.may_be_withdrawn(group, at)) {
            self.violation(format!("{name} for {group} was dead-lettered twice"));
        }
        if self.never_fails(group) {
            self.broken(Promise::Outages, format!("{name} never failed, but was dead-lettered"));
        }
        let bystander = self.is_bystander(&name);
        if bystander && self.may_be_misjudged(group) && self.plan.attempts < DEFAULT_ATTEMPTS {
            self.note("misjudged_dead_letters");
        } else if bystander {
            let what = format!("{name} for {group} never failed, but was dead-lettered");
            self.broken(Promise::Bystanders, what);
        } else if self.plan.scenario == Scenario::Oversized {
            self.note("oversized_dead_letters");
        } else if self.plan.scenario == Scenario::Lethal {
            self.note("lethal_dead_letters");
            if properties::get(&letter.properties, properties::HOLDER_DEATHS).is_none() {
                let what = format!("the dead letter {name} of {group} reports no deaths");
                self.broken(Promise::Bystanders, what);
            }
        }
        // A broker that fails may count deliveries whose responses never leave it.
        if let Some(location) = self.location_of(&name).cloned()
            && !self.excused(0, &[broker])
        {
            let history = self.history(&location, group);
            let deliveries = history.deliveries;
            if !history.is_done() && deliveries < self.plan.attempts {
                let what = format!("{name} for {group} is dead after {deliveries} deliveries");
                self.broken(Promise::Retries, what);
            }
        }
    }

    pub(super) fn is_dead(&self, location: &MessageLocation, group: &str) -> bool {
        self.dead_at(location, group).is_some()
    }

    /// Returns the true time at which a message was found among a group's dead letters.
    pub(super) fn dead_at(&self, location: &MessageLocation, group: &str) -> Option<i64> {
        self.dead.get(&(group.to_owned(), self.bodies.get(location)?.clone())).copied()
    }
}
