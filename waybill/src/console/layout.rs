//! The frame around every page.

use std::time::Duration;

use http::StatusCode;
use maud::{DOCTYPE, Markup, html};

use super::problem::Problem;
use super::visit::Visit;
use super::widgets::time;
use crate::monitor::{counted, pace, span};

const REFRESH: Duration = Duration::from_secs(2);
/// A page that counts jobs waits this many times as long as its counts took, up to the limit.
const COUNTING_PAUSE_FACTOR: u32 = 20;
const COUNTING_PAUSE_MAX: Duration = Duration::from_secs(60);
const JOB_SECTIONS: [(&str, &str); 4] = [
    ("/queues", "Queues"),
    ("/jobs", "Jobs"),
    ("/failures", "Failures"),
    ("/schedules", "Schedules"),
];
const MESSAGE_SECTIONS: [(&str, &str); 5] = [
    ("/overview", "Overview"),
    ("/topics", "Topics"),
    ("/groups", "Groups"),
    ("/leases", "Leases"),
    ("/messages", "Messages"),
];

#[derive(Default)]
pub(super) struct Page {
    pub(super) title: String,
    pub(super) subtitle: Markup,
    pub(super) buttons: Markup,
    pub(super) content: Markup,
    /// Whether the browser keeps the page up to date.
    pub(super) live: bool,
}

impl From<Problem> for Page {
    fn from(problem: Problem) -> Self {
        let title = match problem.status {
            StatusCode::BAD_REQUEST => "Invalid input",
            StatusCode::FORBIDDEN => "Not allowed",
            StatusCode::NOT_FOUND => "Not found",
            StatusCode::SERVICE_UNAVAILABLE => "Waiting for a broker",
            _other => "Rejected",
        };
        Self {
            title: title.to_owned(),
            content: html! {
                section.card { p.empty { (problem.text) a.button.back href="/" { "Back" } } }
            },
            live: problem.status == StatusCode::SERVICE_UNAVAILABLE,
            ..Self::default()
        }
    }
}

pub(super) fn render(visit: &Visit, page: Page) -> String {
    let refresh = if page.live { Some(refresh_interval(visit).as_millis()) } else { None };
    let document = html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width, initial-scale=1";
                title { (page.title) " · Waybill" }
                link rel="icon" href="/icon.svg";
                link rel="stylesheet" href="/console.css";
                script src="/console.js" defer {}
            }
            body data-read-only[visit.viewer.is_read_only()] {
                a.skip href="#main" { "Skip to content" }
                (navigation(visit))
                main #main data-refresh=[refresh] {
                    div.heading {
                        div { h1 { (page.title) } p.muted { (page.subtitle) } }
                        div.buttons { (page.buttons) }
                    }
                    @for gap in visit.gaps.lock().iter() {
                        p.banner.gap { strong { "A broker is left out: " } (gap) }
                    }
                    (page.content)
                    (footer(visit))
                }
            }
        }
    };
    visit.base.relocate(document.into_string())
}

fn refresh_interval(visit: &Visit) -> Duration {
    let counting = visit.counting.lock().saturating_mul(COUNTING_PAUSE_FACTOR);
    pace(REFRESH, *visit.cost.lock()).max(counting.min(COUNTING_PAUSE_MAX))
}

/// Returns the path of the section that the page belongs to, if any.
fn section(visit: &Visit) -> Option<&'static str> {
    let is_of_queue = visit.sees_queue(visit.get("topic")) && !visit.has("stored");
    let path = match visit.path.as_str() {
        "/" if visit.has_queues() => "/queues",
        "/" => "/overview",
        "/job" | "/message" if is_of_queue || visit.has("queue") => "/jobs",
        "/job" => "/messages",
        "/failures" | "/schedules" | "/schedule/edit" | "/functions" | "/tenants"
            if !visit.get("queue").is_empty() =>
        {
            "/queues"
        }
        path => path,
    };
    let noun =
        |path: &str| path.split('/').nth(1).map(|name| name.trim_end_matches('s').to_owned());
    let mut sections = JOB_SECTIONS.into_iter().chain(MESSAGE_SECTIONS).map(|(path, _)| path);
    sections.find(|section| noun(section) == noun(path))
}

/// Returns whether the pages about topics and groups are only in the footer.
fn hides_messages(visit: &Visit) -> bool {
    let current = section(visit);
    visit.has_only_queues() && MESSAGE_SECTIONS.iter().all(|(path, _)| Some(*path) != current)
}

fn navigation(visit: &Visit) -> Markup {
    let has_queues = visit.has_queues();
    let mut sections = Vec::new();
    if has_queues {
        sections.extend(JOB_SECTIONS);
    }
    if !hides_messages(visit) {
        sections.extend(MESSAGE_SECTIONS);
    }
    let shown = section(visit);
    html! {
        header {
            a.brand href="/" { img src="/icon.svg" alt="" width="24" height="24"; "Waybill" }
            nav aria-label="Sections" {
                @for (path, name) in sections {
                    @let current = if shown == Some(path) { Some("page") } else { None };
                    a href=(path) aria-current=[current] { (name) }
                }
            }
            div.session {
                @if has_queues {
                    form action="/jobs" role="search" {
                        input name="text" aria-label="Find a job" spellcheck="false"
                            placeholder="Id, key, tenant, function or error";
                    }
                }
                @if let Some(name) = visit.viewer.name() { span.muted { (name) } }
                button #live hidden title="Pause or resume updates" aria-live="polite" {}
            }
        }
    }
}

fn footer(visit: &Visit) -> Markup {
    let covered = visit.state.monitor.history.lock().span();
    html! {
        footer {
            @if visit.snapshot.brokers.is_empty() {
                "Waiting for the first sample."
            } @else {
                (counted(visit.snapshot.brokers.len() as u64, "broker")) ", sampled at "
                (time(visit.snapshot.at)) ". Times are UTC. Plots cover the last "
                (span(covered.as_millis() as i64)) "; a gap means no data."
            }
            @if hides_messages(visit) {
                p.links {
                    "Underneath the queues:"
                    @for (path, name) in MESSAGE_SECTIONS { " " a href=(path) { (name) } }
                }
            }
        }
    }
}
