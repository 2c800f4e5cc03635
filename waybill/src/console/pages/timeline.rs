//! The life of a message, as far as the broker's records show it.

use maud::{Markup, html};
use waybill_protocol::blocked::{Blocked, Explanation};
use waybill_protocol::message::properties;
use waybill_protocol::names::DLQ_PREFIX;
use waybill_protocol::remoting::admin::GroupState;
use waybill_protocol::remoting::inspect::{LeaseRow, MessageHistory, MessageRow, PastDelivery};

use super::leases::{deadline_reason, work_limit};
use super::waiting;
use crate::commands::lease::table::printable;
use crate::console::visit::Visit;
use crate::console::widgets::{card, client_link, group_link, message_address, time};
use crate::monitor::{counted, lacks_group, span};
use crate::readable;

struct Event {
    /// `None` for a present state whose start is not recorded.
    at: Option<i64>,
    /// The lowest time by which the event is sorted.
    earliest: i64,
    /// The class that colours the event.
    tone: &'static str,
    title: Markup,
    detail: Markup,
}

struct Timeline<'a> {
    broker: &'a str,
    /// The broker's lease time, which differs from the date after a clock step.
    lease_now: i64,
    now: i64,
    events: Vec<Event>,
}

pub(super) fn render(
    visit: &Visit,
    broker: &str,
    history: &MessageHistory,
    explanation: &Explanation,
) -> Markup {
    let rows = history.copies.iter().chain([&history.message]);
    let mut rows: Vec<_> =
        rows.filter(|row| visit.viewer.reads_topic(&row.description.topic)).collect();
    rows.retain(|row| row.redriven_for.as_ref().is_none_or(|group| visit.viewer.sees_group(group)));
    rows.sort_by_key(|row| row.description.position);
    let mut timeline = Timeline {
        broker,
        lease_now: history.now,
        now: history.now + history.date_shift,
        events: Vec::new(),
    };
    for (index, row) in rows.iter().enumerate() {
        timeline.add_arrival(row);
        if let Some(reason) = explanation.of_message(row.description.position, None) {
            timeline.add_wait(html! { "Waiting" }, reason, None);
        }
        let message = &row.description;
        if lacks_group(message) && explanation.of_message(message.position, None).is_none() {
            timeline.add_wait(html! { "Waiting" }, &Blocked::NoGroup, None);
        }
        let arrived = timeline.events.len();
        for state in
            row.description.groups.iter().filter(|state| visit.viewer.sees_group(&state.group))
        {
            let is_letter = |later: &&MessageRow| {
                later.description.topic.strip_prefix(DLQ_PREFIX) == Some(&state.group)
            };
            let past: Vec<_> =
                row.deliveries.iter().filter(|past| past.group == state.group).collect();
            past.iter().for_each(|past| timeline.add_past(past));
            let is_explained = past.last().is_some_and(|past| past.outcome == "acked")
                || rows.iter().skip(index + 1).any(is_letter);
            let reason = reason_in(visit, explanation, row, state);
            match row.leases.iter().find(|row| row.lease.group == state.group) {
                Some(lease) => timeline.add_lease(lease, state, past.first().copied()),
                None if state.state == "Commit" && is_explained => {}
                None if reason.is_some() => {}
                None => timeline.add_state(state, history.truncated),
            }
            if let Some(reason) = &reason {
                timeline.add_wait(
                    html! { "Waiting for " (group_link(&state.group)) },
                    reason,
                    Some(&state.group),
                );
            }
        }
        // A clock that was set back must not put a delivery before its message.
        for event in timeline.events.iter_mut().skip(arrived) {
            event.earliest = row.description.store_timestamp;
        }
    }
    timeline.events.sort_by_key(|event| event.at.unwrap_or(timeline.now).max(event.earliest));
    let message = &history.message.description;
    let host = message.properties.get(properties::BORN_HOST).unwrap_or(&message.born_host);
    let stored = rows.first().map_or(0, |row| row.description.store_timestamp);
    let horizons = [("Acks", history.acks_since), ("Failed attempts", history.failures_since)]
        .map(|(kind, since)| (kind, since + history.date_shift));
    let list = html! {
        ol.timeline {
            // The producer's clock may be wrong, so this event is not sorted with the others.
            li {
                strong { "Sent" } small { (time(message.born_timestamp)) }
                p { "From " (printable(host)) "." }
            }
            @for event in &timeline.events {
                li.(event.tone) {
                    strong { (event.title) }
                    small { @if let Some(at) = event.at { (time(at)) } @else { "now" } }
                    p { (event.detail) }
                }
            }
        }
        p.note {
            @for (kind, since) in horizons.into_iter().filter(|(_, since)| *since >= stored) {
                (kind) " before " (time(since)) " are no longer known. "
            }
            "RocketMQ's consumers do not report why a job failed; they log it."
            @if history.truncated { " The search for copies hit its limit; some may be missing." }
        }
    };
    card("History", Markup::default(), list)
}

/// Returns why a message waits in a group, given the jobs that run on other brokers.
fn reason_in(
    visit: &Visit,
    explanation: &Explanation,
    row: &MessageRow,
    state: &GroupState,
) -> Option<Blocked> {
    let local = explanation.of_message(row.description.position, Some(&state.group)).cloned();
    match visit.snapshot.backlogs.get(&state.group) {
        Some(backlog) if visit.snapshot.brokers.len() > 1 && state.state == "Ready" => {
            backlog.correct(&row.description.topic, local)
        }
        _ => local,
    }
}

fn last_error(error: Option<&String>) -> Markup {
    html! {
        @if let Some(error) = error {
            br; "Last error: " code title=(readable::output(error)) { (readable::exception(error)) }
        }
    }
}

impl Timeline<'_> {
    fn add(&mut self, at: i64, tone: &'static str, title: Markup, detail: Markup) {
        self.events.push(Event { at: Some(at), earliest: 0, tone, title, detail });
    }

    fn add_wait(&mut self, title: Markup, reason: &Blocked, group: Option<&str>) {
        let detail = waiting::of_job(reason, group);
        self.events.push(Event { at: None, earliest: 0, tone: "future", title, detail });
    }

    fn add_arrival(&mut self, row: &MessageRow) {
        let message = &row.description;
        let location = html! {
            a href=(message_address(self.broker, &message.topic, message.position)) {
                (message.topic) ", queue " (message.queue_id)
                @if let Some(offset) = message.offset { ", offset " (offset) }
            }
        };
        let stored = message.store_timestamp;
        if let Some(group) = message.topic.strip_prefix(DLQ_PREFIX) {
            let deaths = message
                .properties
                .get(properties::HOLDER_DEATHS)
                .and_then(|count| count.parse().ok());
            let detail = html! {
                (counted(row.attempts.into(), "attempt")) " ended without an ack. "
                @if let Some(deaths) = deaths {
                    (counted(deaths, "worker")) " died while running it. "
                }
                @if row.redriven { "It has since been redriven, or withdrawn by a late ack. " }
                @if row.dismissed { "It has since been dismissed. " }
                (location)
                (last_error(message.properties.get(properties::LAST_ERROR)))
            };
            return self.add(
                stored,
                "bad",
                html! { "Dead-lettered by " (group_link(group)) },
                detail,
            );
        }
        if let Some(group) = &row.redriven_for {
            return self.add(stored, "", html! { "Redriven for " (group_link(group)) }, location);
        }
        let due = message
            .properties
            .get(properties::TIMER_OUT_MS)
            .and_then(|due| due.parse::<i64>().ok());
        if let Some(due) = due.filter(|due| *due > row.arrived) {
            self.add(
                row.arrived,
                "",
                html! { "Delayed" },
                html! { "By " (span(due - row.arrived)) "." },
            );
        }
        match (message.offset, message.due) {
            (Some(_), _) => self.add(stored, "", html! { "Queued" }, location),
            (None, Some(due)) => {
                self.add(due, "future", html! { "Due in " (span(due - self.now)) }, location)
            }
            (None, None) => self.add(
                stored,
                "warn",
                html! { "Stored" },
                html! { "Its transaction is undecided." },
            ),
        }
    }

    fn add_past(&mut self, past: &PastDelivery) {
        let (group, shift) = (group_link(&past.group), self.now - self.lease_now);
        let took = super::job::duration(past.end_time - past.pop_time);
        let (delivered, holder) = (past.pop_time + shift, client_link(&past.holder));
        let reason = match past.outcome.as_str() {
            "acked" => {
                let detail = html! { "Attempt " (past.attempt) ", to " (holder) };
                self.add(delivered, "", html! { "Delivered to " (group) }, detail);
                let (at, title) =
                    (delivered.max(past.end_time + shift), html! { "Acknowledged by " (group) });
                return self.add(at, "good", title, html! { "After " (took) "." });
            }
            "cancelled" => {
                let detail = html! { "Attempt " (past.attempt) ", to " (holder) ", for " (took) };
                return self.add(delivered, "", html! { "Delivered to " (group) }, detail);
            }
            "forwarded" => format!("The consumer dead-lettered it after {took}."),
            "operator" => format!("An administrator set the lease to end after {took}."),
            "client" => "The consumer reported a failure.".to_owned(),
            "return" => "The client left, was lost or never received it.".to_owned(),
            "broker" => "The client was lost.".to_owned(),
            "repeated" => "The response was lost, and the client asked again.".to_owned(),
            _ => format!("The lease expired after {took} without an ack."),
        };
        let title = html! { "Delivered to " (group) ": attempt " (past.attempt) " failed" };
        self.add(delivered, "warn", title, html! { (reason) " Holder: " (holder) });
    }

    fn add_lease(&mut self, row: &LeaseRow, state: &GroupState, first: Option<&PastDelivery>) {
        let (lease, shift) = (&row.lease, self.now - self.lease_now);
        let group = group_link(&lease.group);
        if row.first_pop_time < lease.pop_time && first.is_none_or(|first| first.attempt > 1) {
            let detail = html! {
                (counted(lease.attempts.saturating_sub(1).into(), "attempt"))
                " ended without an ack."
                @if row.deaths > 0 {
                    " " (counted(row.deaths.into(), "worker")) " died while running it."
                }
            };
            self.add(
                row.first_pop_time + shift,
                "warn",
                html! { "First delivered to " (group) },
                detail,
            );
        }
        let detail = html! {
            "Attempt " (lease.attempts) " of " (row.max_attempts)
            ", to " (client_link(&lease.holder))
        };
        self.add(lease.pop_time + shift, "", html! { "Delivered to " (group) }, detail);
        let left = span(lease.deadline - self.lease_now);
        let (tone, title) = match state.state.as_str() {
            "Inflight" => ("future", html! { "Lease of " (group) " expires in " (left) }),
            "WaitingRetry" => ("future", html! { (group) " retries in " (left) }),
            _ => ("warn", html! { "Lease of " (group) " ended without an ack" }),
        };
        let detail = html! {
            (deadline_reason(lease)) "; " (counted(lease.changes.into(), "change")) "."
            @if row.renewed { " Job timeout: " (work_limit(row)) "." }
            (last_error(state.error.as_ref()))
        };
        self.add(lease.deadline + shift, tone, title, detail);
    }

    fn add_state(&mut self, state: &GroupState, truncated: bool) {
        let (tone, title, detail) = match state.state.as_str() {
            "Commit" if truncated => {
                ("", "Finished by ", "Acknowledged, skipped or dead-lettered.")
            }
            "Commit" => ("good", "Finished by ", "Acknowledged, or skipped by a filter or reset."),
            "Cancelled" => ("warn", "Cancelled for ", "The group does not receive it again."),
            _ if state.blocked => {
                ("warn", "Blocked in ", "It waits for an earlier message of its message group.")
            }
            _ => ("future", "Waiting for ", "Not delivered yet."),
        };
        let title = html! { (title) (group_link(&state.group)) };
        self.events.push(Event { at: None, earliest: 0, tone, title, detail: html! { (detail) } });
    }
}
