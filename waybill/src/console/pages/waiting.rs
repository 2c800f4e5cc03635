//! Why the jobs of a group wait.

use maud::{Markup, html};
use waybill_protocol::blocked::{Backlog, Blocked, ReasonCount, Waiting};

use crate::commands::lease::table::printable;
use crate::console::visit::{Visit, link};
use crate::console::widgets::{ROWS, card, group_link, table, time, topic_link};
use crate::monitor::{exact, queue_remedy_text, remedy_text};

/// Returns nothing while no job has a reason to wait.
pub(super) fn card_of(visit: &Visit, group: &str, backlog: &Backlog) -> Markup {
    let mut counts = Vec::new();
    for (topic, waiting) in &backlog.topics {
        if visit.viewer.sees_topic(topic) {
            counts.extend(
                waiting.reasons().iter().map(|jobs| (topic_link(topic), group, jobs.clone())),
            );
        }
    }
    counts_card("Topic", counts, ROWS)
}

/// Each count comes with a link, which stands under `heading`, and with its group.
fn counts_card(heading: &str, mut counts: Vec<(Markup, &str, ReasonCount)>, max: usize) -> Markup {
    if counts.is_empty() {
        return Markup::default();
    }
    counts.sort_by_key(|(_, _, jobs)| std::cmp::Reverse(jobs.count));
    let rows = html! {
        @for (link, group, jobs) in counts.iter().take(max) {
            tr {
                td.name { (link) }
                td data-label="Jobs" { (exact(jobs.count)) }
                td.wide.prose data-label="Wait because" {
                    (sentence(&jobs.reason))
                    @if let Some(ms) = jobs.reason.until_ms() { ", the first until " (time(ms)) }
                }
                td.wide.prose data-label="Remedy" { (remedy(&jobs.reason, Some(group))) }
            }
        }
    };
    let note = html! { @if counts.len() > max { "The " (max) " largest counts" } };
    card("Why jobs wait", note, table(&[heading, "Jobs", "Wait because", "Remedy"], &[], rows, ""))
}

/// Lists the `max` largest counts of all groups, or nothing while no job has a reason to wait.
pub(super) fn overview(visit: &Visit, max: usize) -> Markup {
    let mut counts = Vec::new();
    for (group, backlog) in &visit.snapshot.backlogs {
        let mut visible = Waiting::default();
        for (topic, waiting) in &backlog.topics {
            if visit.viewer.sees_group(group) && visit.viewer.sees_topic(topic) {
                visible.merge(waiting);
            }
        }
        counts.extend(
            visible.reasons().iter().map(|jobs| (group_link(group), &**group, jobs.clone())),
        );
    }
    counts_card("Group", counts, max)
}

/// Explains why one job waits.
pub(super) fn of_job(reason: &Blocked, group: Option<&str>) -> Markup {
    html! { "It waits because " (sentence(reason)) ". " (remedy(reason, group)) }
}

pub(super) fn sentence(reason: &Blocked) -> Markup {
    html! { (reason) " " span.mono.muted { "[" (reason.label()) "]" } }
}

/// Like [`sentence`], for a job of a job queue.
pub(super) fn queue_sentence(reason: &Blocked, tenant: Option<&str>) -> Markup {
    html! { span title=(reason.label()) { (printable(&reason.queue_sentence(tenant))) } }
}

pub(super) fn queue_remedy(reason: &Blocked, queue: &str) -> Markup {
    with_commands(&queue_remedy_text(reason, queue))
}

/// Counts the waiting jobs of a job queue by reason. The other states have their own tabs.
pub(super) fn queue_card(queue: &str, backlog: &Backlog) -> Markup {
    let reasons = backlog.topics.get(queue).map(Waiting::reasons).unwrap_or_default();
    let has_tab = |reason: &Blocked| reason.until_ms().is_some() || *reason == Blocked::Children;
    // A notice says the same about an alarm.
    let is_shown = |jobs: &&ReasonCount| !has_tab(&jobs.reason) && jobs.reason.alarm().is_none();
    let mut counts = Vec::from_iter(reasons.iter().filter(is_shown));
    counts.retain(|jobs| jobs.reason != Blocked::Paused);
    if counts.is_empty() {
        return Markup::default();
    }
    counts.sort_by_key(|jobs| std::cmp::Reverse(jobs.count));
    let rows = html! {
        @for jobs in counts {
            tr {
                td data-label="Jobs" { (exact(jobs.count)) }
                td.wide.prose data-label="Wait because" { (queue_sentence(&jobs.reason, None)) }
                td.wide.prose data-label="Remedy" { (queue_remedy(&jobs.reason, queue)) }
            }
        }
    };
    let tenants = html! { a href=(link("/tenants", &[("queue", queue)])) { "By tenant" } };
    card("Why jobs wait", tenants, table(&["Jobs", "Wait because", "Remedy"], &[], rows, ""))
}

fn remedy(reason: &Blocked, group: Option<&str>) -> Markup {
    with_commands(&remedy_text(reason, group))
}

fn with_commands(text: &str) -> Markup {
    html! {
        @for (index, part) in text.split('`').enumerate() {
            @if index % 2 == 1 { code { (part) } } @else { (part) }
        }
    }
}
