//! Why the jobs of a group wait.

use maud::{Markup, html};
use waybill_protocol::blocked::{Backlog, Blocked};

use crate::console::visit::Visit;
use crate::console::widgets::{ROWS, card, table, time, topic_link};
use crate::monitor::exact;

/// Returns nothing while no job has a reason to wait.
pub(super) fn card_of(visit: &Visit, backlog: &Backlog) -> Markup {
    let mut counts = Vec::new();
    for (topic, waiting) in &backlog.topics {
        if visit.viewer.sees_topic(topic) {
            counts.extend(waiting.reasons().iter().map(|jobs| (topic, jobs)));
        }
    }
    if counts.is_empty() {
        return Markup::default();
    }
    counts.sort_by_key(|(_, jobs)| std::cmp::Reverse(jobs.count));
    let rows = html! {
        @for (topic, jobs) in counts.iter().take(ROWS) {
            tr {
                td.name { (topic_link(topic)) }
                td data-label="Jobs" { (exact(jobs.count)) }
                td.wide.prose data-label="Wait because" {
                    (sentence(&jobs.reason))
                    @if let Some(ms) = jobs.reason.until_ms() { ", the first until " (time(ms)) }
                }
                td.wide.prose data-label="Remedy" { (remedy(&jobs.reason)) }
            }
        }
    };
    let note = html! { @if counts.len() > ROWS { "The " (ROWS) " largest counts" } };
    card("Why jobs wait", note, table(&["Topic", "Jobs", "Wait because", "Remedy"], &[], rows, ""))
}

/// Explains why one job waits.
pub(super) fn of_job(reason: &Blocked) -> Markup {
    html! { "It waits because " (sentence(reason)) ". " (remedy(reason)) }
}

pub(super) fn sentence(reason: &Blocked) -> Markup {
    html! { (reason) " " span.mono.muted { "[" (reason.label()) "]" } }
}

fn remedy(reason: &Blocked) -> Markup {
    html! {
        @for (index, part) in reason.remedy().split('`').enumerate() {
            @if index % 2 == 1 { code { (part) } } @else { (part) }
        }
    }
}
