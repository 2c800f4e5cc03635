//! One consumer group: its jobs, members and lag, and the forms for a reset and its settings.

use std::cmp::Reverse;
use std::collections::HashSet;

use maud::{Markup, html};
use waybill_protocol::blocked::{Backlog, Explanation};
use waybill_protocol::names::dlq_topic;
use waybill_protocol::remoting::inspect::{GroupDetail, GroupQuery};

use crate::commands::group::WorkLimit;
use crate::console::access::Right;
use crate::console::layout::Page;
use crate::console::plot::{tile, tiles};
use crate::console::problem::Problem;
use crate::console::visit::{Answers, Visit, decode, link};
use crate::console::widgets::{
    GROUP_METRICS, ROWS, TOPIC_METRICS, button, card, client_link, field, figures, hidden, notices,
    outdated, table, topic_link,
};
use crate::monitor::{Members, Metric, Subject, counted, exact, request, span};

const SHARED_ID: &str = "Both get the same messages. Give each an instanceName of its own.";

/// A group over all brokers.
pub(super) struct GroupView {
    pub(super) name: String,
    pub(super) parts: Answers<GroupDetail>,
    pub(super) backlog: Backlog,
    pub(super) members: Members,
    pub(super) explanations: Vec<Explanation>,
}

impl GroupView {
    pub(super) async fn fetch(visit: &Visit, name: &str) -> Result<Self, Problem> {
        let name = name.to_owned();
        visit.viewer.require(&Right::see_group(&name))?;
        let query = Explanation::request(request(&GroupQuery { group: name.clone() }));
        let answers = visit.call_all(&|_| query.clone()).await?;
        let explanations: Vec<_> =
            answers.iter().filter_map(|(_, it)| Explanation::of(it)).collect();
        let parts: Answers<GroupDetail> = decode(answers)?;
        let backlog = if explanations.len() == parts.len() {
            let backlogs = explanations.iter().filter_map(|part| part.groups.get(&name).cloned());
            Backlog::over_brokers(&backlogs.collect::<Vec<_>>())
        } else {
            // Only the sample has the counts of an older broker.
            visit.snapshot.backlogs.get(&name).cloned().unwrap_or_default()
        };
        let mut members = Members::default();
        parts.iter().for_each(|(_, detail)| members.add(detail));
        Ok(Self { name, parts, backlog, members, explanations })
    }

    pub(super) fn paused_badge(&self) -> Markup {
        html! {
            @if self.parts.iter().any(|(_, it)| is_paused(it)) { " " span.badge.warn { "Paused" } }
        }
    }

    pub(super) fn pause_buttons(&self, visit: &Visit) -> Markup {
        let offers = |paused| {
            self.parts.iter().any(|(_, it)| visit.viewer.manages(it) && is_paused(it) == paused)
        };
        let actions = [(false, "Pause", "pause"), (true, "Resume", "resume")];
        html! {
            @for (paused, label, action) in actions {
                @if offers(paused) {
                    (button(label, "/confirm", &[("action", action), ("group", &self.name)]))
                }
            }
        }
    }

    /// Returns the topics whose jobs the viewer may see, also those that are newer than the sample.
    fn job_topics<'a>(&'a self, visit: &Visit, sampled: &[&'a String]) -> Vec<&'a String> {
        let leased = self.parts.iter().flat_map(|(_, it)| &it.jobs).map(|row| &row.lease.topic);
        let all = leased.chain(sampled.iter().copied()).chain(self.backlog.topics.keys());
        let mut seen = HashSet::new();
        all.filter(|topic| visit.viewer.reads_topic(topic) && seen.insert(*topic)).collect()
    }
}

pub(in crate::console) async fn show(visit: &Visit) -> Result<Page, Problem> {
    let name: String = visit.required("group")?;
    let view = GroupView::fetch(visit, &name).await?;
    let GroupView { parts, backlog, members, explanations, .. } = &view;
    let (_, first) = parts.first().ok_or_else(|| visit.missing("group", &name))?;
    let subscriptions = visit
        .snapshot
        .subscriptions()
        .filter(|(group, topic)| **group == name && visit.viewer.sees_topic(topic));
    let mut topics: Vec<_> = subscriptions.map(|(_, topic)| topic).collect();
    let subject = |topic: &String| Subject::Subscription(name.clone(), topic.clone());
    topics.sort_by_cached_key(|topic| Reverse(lag(visit, &subject(topic))));
    let shown = most_lag(topics.len());
    topics.truncate(ROWS);
    let rows = html! {
        @for topic in &topics {
            tr {
                td.name { (topic_link(topic)) }
                td data-label="Oldest unfinished" { (oldest(parts, topic)) }
                (figures(visit, &subject(topic), TOPIC_METRICS))
            }
        }
    };
    let table = table(
        &["Topic", "Oldest unfinished"],
        TOPIC_METRICS,
        rows,
        "The group has not read any topic.",
    );
    let jobs = super::jobs::card_of(visit, &view, &view.job_topics(visit, &topics)).await?;
    let content = html! {
        (notices(visit, |notice| notice.group.as_ref() == Some(&name)).unwrap_or_default())
        (super::waiting::card_of(visit, &name, backlog))
        (jobs)
        (members_card(&name, members, parts))
        (tiles(visit, &Subject::Group(name.clone()), &GROUP_METRICS))
        (super::fairness::bypassed(parts))
        (outdated(parts.iter().map(|(_, detail)| (detail.now, detail.counted_at))))
        (super::fairness::keys(visit, parts, explanations, backlog))
        (card("Topics", shown, table))
        (super::lite::of_group(visit, parts))
        (queues(visit, &name))
        (reset_form(&name, &topics))
        @if !first.slots.is_empty() { (super::group_settings::form(visit, &name, first)) }
    };
    let subtitle = html! {
        "Consumer group, " (counted(first.max_attempts.into(), "attempt")) " per message"
        @if first.ordered { ", ordered" }
        @if let Some(config) = &first.config {
            @let limit = WorkLimit::of(config).with_members(members);
            ". "
            span title={ "Limit on work: " (limit.text()) } { "Job timeout: " (limit.duration()) }
        }
        (view.paused_badge())
    };
    let buttons = html! {
        @if visit.sees_queue(&name) { (button("Job queue", "/queue", &[("queue", &name)])) }
        (button("Leases", "/leases", &[("group", &name)]))
        (button("Dead letters", "/messages", &[("topic", &dlq_topic(&name))]))
        @if visit.viewer.is_administrator() { a.button href="#settings" { "Change" } }
        (view.pause_buttons(visit))
    };
    Ok(Page { title: name, subtitle, buttons, content, live: true })
}

pub(in crate::console) fn is_paused(detail: &GroupDetail) -> bool {
    detail.config.as_ref().is_some_and(|config| !config.consume_enable)
}

fn lag(visit: &Visit, subject: &Subject) -> u64 {
    visit.snapshot.value(subject, Metric::Lag).unwrap_or(0.0) as u64
}

fn oldest(parts: &Answers<GroupDetail>, topic: &str) -> String {
    let ages = parts.iter().filter_map(|(_, detail)| detail.oldest_ms.get(topic));
    ages.max().map_or("–".to_owned(), |ms| span(ms.cast_signed()))
}

fn most_lag(count: usize) -> Markup {
    html! { @if count > ROWS { "The " (ROWS) " of " (exact(count as u64)) " with the most lag" } }
}

fn members_card(group: &str, members: &Members, parts: &Answers<GroupDetail>) -> Markup {
    let rows = html! {
        @for (id, client) in &members.by_id {
            @let leases = link("/leases", &[("group", group), ("client", id)]);
            tr {
                td.name { (client_link(id)) }
                td.wide data-label="Connected from" {
                    @if let Some(address) = client.address { span.mono { (address) } }
                    @else { span.muted { "not reported" } }
                    @if let Some(ip) = client.sidecar { span.muted { " via sidecar " (ip) } }
                    @if let Some(address) = client.namesake {
                        " and " span.mono { (address) } " "
                        span.badge.warn title=(SHARED_ID) { "One id, two consumers" }
                    }
                }
                td data-label="Last seen" {
                    @if !client.is_connected { span.badge.warn { "Left or lost" } }
                    @else if let Some(ms) = client.silent_ms { (span(ms)) " ago" }
                    @else { "connected" }
                }
                td data-label="Slots" { (client.slots_text()) }
                td data-label="Leases" { a href=(leases) { (exact(client.jobs)) } }
                td data-label="Oldest lease" { (client.oldest_text()) }
            }
        }
    };
    let note = html! {
        @if parts.iter().any(|(_, detail)| detail.truncated) { "Not all consumers are listed" }
    };
    let headings = ["Client", "Connected from", "Last seen", "Slots", "Leases", "Oldest lease"];
    let content = html! {
        (table(&headings, &[], rows, "No consumer is connected."))
        @if let Some(advice) = parts.iter().find_map(|(_, detail)| detail.slots_advice()) {
            p.note { (advice) }
        }
    };
    card("Members", note, content)
}

fn queues(visit: &Visit, name: &str) -> Markup {
    let is_wanted = |subject: &&Subject| match subject {
        Subject::Queue { group, topic, .. } => group == name && visit.viewer.sees_topic(topic),
        _other => false,
    };
    let mut subjects: Vec<_> =
        visit.state.monitor.history.lock().subjects().filter(is_wanted).cloned().collect();
    let shown = most_lag(subjects.len());
    subjects.sort_by_cached_key(|subject| Reverse(lag(visit, subject)));
    subjects.truncate(ROWS);
    subjects.sort();
    let plots = html! {
        @if subjects.is_empty() { p.empty { "No sample has shown any lag." } }
        div.queues {
            @for subject in &subjects {
                @if let Subject::Queue { topic, broker, queue, .. } = subject {
                    @let label = match visit.snapshot.brokers.len() {
                        1 => format!("{topic} · queue {queue}"),
                        _ => format!("{topic} · queue {queue} · {broker}"),
                    };
                    (tile(visit, subject, Metric::Lag, &label))
                }
            }
        }
    };
    card("Lag by queue", shown, plots)
}

fn reset_form(group: &str, topics: &[&String]) -> Markup {
    let form = html! {
        form.fields action="/confirm" {
            (hidden("action", "reset")) (hidden("group", group))
            label { "Topic" input name="topic" list="topics" required value=[topics.first()]; }
            datalist #topics { @for topic in topics { option value=(topic) {} } }
            (field("Continue at", "to", "", "earliest, latest, 2h or 2026-11-30T16:00:00Z"))
            button { "Preview reset" }
        }
    };
    card("Reset", html! { "Deliver messages again, or skip them" }, form)
}
