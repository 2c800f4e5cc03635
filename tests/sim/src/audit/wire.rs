//! Checks the requests and responses of brokers.

use std::collections::BTreeSet;
use std::fmt::Write as _;

use waybill_protocol::internal::FOR_BUFFER;
use waybill_protocol::message::{StoredMessage, properties};
use waybill_protocol::remoting::codes::{own, request, response};
use waybill_protocol::remoting::{
    BatchChangeInvisibleResult, ChangeInvisibleTimeResponseHeader, Command, EntryCodes, JsonBody,
    PopMessageResponseHeader, SendMessageResponseHeader, VouchBody,
};

use super::lease::PoppedMessage;
use super::requests::{RequestKind, Target, changes, location, read};
use super::{Audit, MessageLocation, message_name};
use crate::plan::{CONSUME_TIMEOUT_MS, GROUPS};

/// No plan has a shorter lease for messages that are renewed.
const LEAST_RENEWAL_MS: i64 = 6_000;

/// The relevant parts of a request that reached a broker.
#[derive(Debug)]
pub struct ObservedRequest {
    step: u64,
    /// The true time.
    at: i64,
    broker: String,
    what: RequestKind,
}

impl Audit {
    /// Records a request at the broker's time `clock`. Returns its record and its trace line.
    pub fn asked(
        &mut self,
        broker: &str,
        clock: i64,
        command: &Command,
    ) -> (ObservedRequest, String) {
        let step = self.next_step();
        let what = read(broker, command).unwrap_or(RequestKind::Other);
        let mut line = request::name(command.code)
            .or_else(|| own::name(command.code))
            .unwrap_or("?")
            .to_owned();
        match &what {
            RequestKind::Pop { group, client, .. } => {
                let _ = write!(line, " {group} {}", client.as_deref().unwrap_or("?"));
                self.heard(broker, clock, client.iter().map(String::as_str));
                if let Some(receive) = client.as_ref().and_then(|it| self.receives.get_mut(it)) {
                    receive.first_pop_at.get_or_insert(self.now);
                }
            }
            RequestKind::Ack { targets, .. } => {
                for target in targets {
                    let _ = write!(line, " {}@{}", target.location, target.pop_time);
                    self.history(&target.location, &target.group).ack_asked(target.pop_time);
                }
            }
            RequestKind::Change { targets, .. } => {
                for (target, change) in targets.iter().zip(changes(command)) {
                    let invisible = change.invisible_time;
                    let popped_for =
                        self.history(&target.location, &target.group).popped_for(target.pop_time);
                    let kept = popped_for == Some(CONSUME_TIMEOUT_MS);
                    // Retry delays of push consumers and releases are shorter than any renewal.
                    if target.group == GROUPS[0] && invisible >= LEAST_RENEWAL_MS {
                        self.renewal_asked(&target.location, &target.group, target.pop_time);
                    }
                    if kept
                        && target.group == GROUPS[0]
                        && invisible >= LEAST_RENEWAL_MS
                        && change.changed_by.as_deref() != Some(FOR_BUFFER)
                    {
                        let location = &target.location;
                        self.violation(format!(
                            "{location}: renewed by {invisible} ms although it is only kept"
                        ));
                    }
                    let _ = write!(line, " {}@{}+{invisible}", target.location, target.pop_time);
                    self.history(&target.location, &target.group).change_asked(
                        step,
                        target.pop_time,
                        clock,
                        &change,
                    );
                }
            }
            RequestKind::Forward(Some(target)) => {
                let _ = write!(line, " {}@{}", target.location, target.pop_time);
                self.history(&target.location, &target.group).forward_asked();
            }
            RequestKind::Send { bodies, .. } => {
                let _ = write!(line, " {}", bodies.join(" "));
                self.unconfirmed_messages += bodies.len() as u64;
            }
            RequestKind::Forward(None) | RequestKind::Other => {}
        }
        if command.code == own::VOUCH_FOR_CLIENTS
            && let Ok(body) = VouchBody::from_json(&command.body)
        {
            let sorted = |mut names: Vec<String>| {
                names.sort();
                names.join(",")
            };
            self.heard(broker, clock, body.alive.iter().map(String::as_str));
            let (now, gone_after) = (self.now, self.gone_after_ms);
            let liveness = self.brokers.entry(broker.to_owned()).or_default();
            for client in &body.alive {
                liveness.vouched(&body.sidecar_id, client, clock);
            }
            for client in body.gone.iter().chain(&body.left) {
                liveness.said_gone(&body.sidecar_id, client, (clock, now), gone_after);
            }
            let (alive, gone, left) = (sorted(body.alive), sorted(body.gone), sorted(body.left));
            let _ = write!(line, " alive=[{alive}] gone=[{gone}] left=[{left}]");
        }
        (ObservedRequest { step, at: self.now, broker: broker.to_owned(), what }, line)
    }

    /// Records a response at the broker's time `clock` and returns its trace line.
    pub fn answered(&mut self, asked: &ObservedRequest, clock: i64, answer: &Command) -> String {
        let step = self.next_step();
        let mut line = format!("-> {}", answer.code);
        match &asked.what {
            RequestKind::Send { topic, bodies, message_group }
                if answer.code == response::SUCCESS =>
            {
                let Ok(header) = answer.header::<SendMessageResponseHeader>() else { return line };
                self.unconfirmed_messages -= bodies.len() as u64;
                for (offset, body) in (header.queue_offset..).zip(bodies) {
                    let location = location(&asked.broker, topic, header.queue_id, offset);
                    let _ = write!(line, " {location}");
                    if let Some(message_group) = message_group {
                        self.order.record_message(&location, message_group);
                    }
                    self.stored_at.insert(location.clone(), self.now);
                    self.record_message(location, body);
                }
            }
            RequestKind::Pop { group, topic, client, wanted_ms }
                if answer.code == response::SUCCESS =>
            {
                self.popped(
                    asked,
                    (step, clock),
                    (group, topic, client.as_deref()),
                    *wanted_ms,
                    answer,
                    &mut line,
                );
            }
            RequestKind::Ack { targets, batch } => {
                let codes = match batch {
                    false => vec![answer.code; targets.len()],
                    true => EntryCodes::from_json(&answer.body)
                        .map(|codes| codes.entries.iter().map(|entry| entry.code).collect())
                        .unwrap_or_default(),
                };
                if answer.code == response::SUCCESS && codes.len() != targets.len() {
                    self.violation(format!(
                        "{} answers to a batch of {} acks",
                        codes.len(),
                        targets.len()
                    ));
                }
                for (target, code) in targets.iter().zip(codes) {
                    let _ = write!(line, " {code}");
                    if code == response::SUCCESS {
                        self.note("acks");
                        let (now, most) = (self.now, self.plan.attempts);
                        if let Some(wrong) = self
                            .history(&target.location, &target.group)
                            .ack_answered(now, target.pop_time, most)
                        {
                            let wrong = format!(
                                "at {} ms: {} for {}: {wrong}",
                                self.now, target.location, target.group
                            );
                            self.suspicions.push((
                                target.location.clone(),
                                target.group.clone(),
                                wrong,
                            ));
                        }
                    }
                }
            }
            RequestKind::Change { targets, batch } => {
                self.changed(asked, step, targets, *batch, answer, &mut line)
            }
            RequestKind::Forward(Some(target)) if answer.code == response::SUCCESS => {
                self.history(&target.location, &target.group).forward_answered();
            }
            _ => {}
        }
        line
    }

    fn popped(
        &mut self,
        asked: &ObservedRequest,
        (step, clock): (u64, i64),
        who: (&str, &str, Option<&str>),
        wanted_ms: i64,
        answer: &Command,
        line: &mut String,
    ) {
        let (group, topic, client) = who;
        let Ok(header) = answer.header::<PopMessageResponseHeader>() else {
            return self.violation("the header of an answer to a pop cannot be read".to_owned());
        };
        let Ok(messages) = StoredMessage::decode_all(answer.body.clone()) else {
            return self.violation("the messages of an answer to a pop cannot be read".to_owned());
        };
        let _ = write!(line, " {}+{}", header.pop_time, header.invisible_time);
        let mut together = BTreeSet::new();
        // On a slow disk the answer comes long after the lease began.
        let since = (self.now - (clock - header.pop_time).max(0)).max(asked.at);
        for message in messages {
            let location = location(&asked.broker, topic, message.queue_id, message.queue_offset);
            let body = message_name(&message.body);
            let attempt = message.reconsume_times + 1;
            let _ = write!(line, " {location}={body}#{attempt}");
            self.note("deliveries");
            self.check_attempt(group, &body, attempt);
            self.check_spared(&location, group, attempt);
            self.record_message(location.clone(), &body);
            self.check_choice(&location, group, &body, since);
            let history = self.histories.get(&(location.clone(), group.to_owned()));
            let last = history.and_then(|history| history.last.as_ref());
            // The first attempt of a failing worker may be refunded, without its retry delay.
            let is_on_credit = last.is_some_and(|last| {
                let is_failing = last.holder.as_deref().is_some_and(|id| self.may_back_off(id));
                last.attempt == 1 && last.nack.is_some() && is_failing
            });
            let new = PoppedMessage {
                after_death: last.is_some_and(|last| self.may_count_as_death(&asked.broker, last)),
                after_crash: is_on_credit
                    || last.is_some_and(|it| self.may_be_spared(&asked.broker, group, it)),
                pop_time: header.pop_time,
                invisible: header.invisible_time,
                wanted_ms,
                attempt,
                holder: client,
                since,
            };
            let liveness = self.brokers.get(&asked.broker);
            let gone_after = self.gone_after_ms;
            let is_chosen = group == GROUPS[1];
            let is_unrenewed = group == GROUPS[0]
                && self.plan.lease_ms != CONSUME_TIMEOUT_MS
                && last.is_some_and(|last| last.popped_for == CONSUME_TIMEOUT_MS);
            // A renewed lease may end early once no sidecar has vouched for its holder for long
            // enough, and one with renewal off only after a sidecar has reported its holder.
            let excuse = |holder: &str, since: i64| {
                if is_on_credit {
                    return since;
                }
                let Some(liveness) = liveness else { return i64::MAX };
                if is_chosen || (is_unrenewed && !liveness.reported.contains(holder)) {
                    return i64::MAX;
                }
                liveness.returned(holder, since, gone_after)
            };
            let history = self.histories.entry((location.clone(), group.to_owned())).or_default();
            for wrong in history.delivered(asked.step, step, &new, excuse) {
                self.violation(format!("{location} for {group}: {wrong}"));
            }
            if clock - header.pop_time >= (wanted_ms / 3).min(1_000) {
                let history = self.history(&location, group);
                history.written_late((asked.step, step), header.pop_time, clock);
            }
            if let Some(message_group) = properties::get(&message.properties, properties::SHARDING_KEY)
                // The other groups read in any order.
                && GROUPS.contains(&group)
            {
                self.order.record_message(&location, message_group);
                self.in_order(&location, (group, message_group), header.pop_time, &together);
                together.insert(location.clone());
                if attempt > 1 {
                    self.note("in_order_again");
                }
            }
            self.lease_began(&location, group, header.pop_time, client);
            self.check_exclusive(&location, group, header.pop_time, client);
        }
    }

    fn changed(
        &mut self,
        asked: &ObservedRequest,
        step: u64,
        targets: &[Target],
        batch: bool,
        answer: &Command,
        line: &mut String,
    ) {
        let entries: Vec<(i32, i64, i64)> = if !batch {
            let header = answer.header::<ChangeInvisibleTimeResponseHeader>().unwrap_or_default();
            vec![(answer.code, header.pop_time, header.invisible_time)]
        } else if answer.code == response::SUCCESS {
            let body = BatchChangeInvisibleResult::from_json(&answer.body).unwrap_or_default();
            body.entries
                .iter()
                .map(|entry| (entry.code, entry.pop_time, entry.invisible_time))
                .collect()
        } else {
            vec![(answer.code, 0, 0); targets.len()]
        };
        if entries.len() != targets.len() {
            self.violation(format!(
                "{} answers to a batch of {} changes",
                entries.len(),
                targets.len()
            ));
        }
        for (target, (code, pop_time, invisible)) in targets.iter().zip(entries) {
            let _ = write!(line, " {code}");
            let deadline = match code {
                response::SUCCESS => {
                    self.note("changes");
                    let _ = write!(line, ":{invisible}");
                    if pop_time != target.pop_time {
                        let location = &target.location;
                        self.violation(format!(
                            "{location}: the change of delivery {} is answered with {pop_time}",
                            target.pop_time
                        ));
                    }
                    self.lease_went_on(target, asked.at, pop_time + invisible);
                    Some(pop_time + invisible)
                }
                // Only these codes guarantee that nothing changed.
                response::NO_MESSAGE | response::TOPIC_NOT_EXIST | response::MESSAGE_ILLEGAL => {
                    None
                }
                _ => continue,
            };
            let when = (asked.step, step, asked.at);
            self.history(&target.location, &target.group).change_answered(
                when,
                target.pop_time,
                deadline,
            );
        }
    }

    /// Records that an Apache-like broker confirmed an ack that had no effect.
    pub fn hollow_ok(&mut self, broker: &str, command: &Command) {
        self.note("hollow_acks");
        if let Some(RequestKind::Ack { targets, .. }) = read(broker, command) {
            for target in targets {
                self.history(&target.location, &target.group).hollow = true;
            }
        }
    }

    pub(super) fn history(
        &mut self,
        location: &MessageLocation,
        group: &str,
    ) -> &mut super::lease::MessageHistory {
        self.histories.entry((location.clone(), group.to_owned())).or_default()
    }

    fn heard<'a>(&mut self, broker: &str, clock: i64, clients: impl Iterator<Item = &'a str>) {
        let (now, gone_after) = (self.now, self.gone_after_ms);
        let liveness = self.brokers.entry(broker.to_owned()).or_default();
        for client in clients {
            liveness.heard(client, clock, now, gone_after);
        }
    }

    /// Checks that a location always has the same message.
    fn record_message(&mut self, location: MessageLocation, body: &str) {
        if let Some(known) = self.bodies.get(&location) {
            if known != body {
                let known = known.clone();
                self.violation(format!("{location} had {known:?}, now it has {body:?}"));
            }
            return;
        }
        self.bodies.insert(location, body.to_owned());
    }
}
