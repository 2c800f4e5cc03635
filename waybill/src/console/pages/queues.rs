//! The job queues with their counts. The console opens on this page if there are any.

use maud::{Markup, html};
use waybill_admin::jobs::Counted;

use super::{job, jobs};
use crate::console::job_source::JobSource;
use crate::console::layout::Page;
use crate::console::plot::spark;
use crate::console::visit::Visit;
use crate::console::widgets::{ROWS, card, field, notices, pager, table};
use crate::monitor::{Metric, Remedy, Subject};

/// A shorter list has no search field.
const SEARCH_FROM: usize = 10;

pub(in crate::console) async fn show(visit: &Visit) -> Page {
    let (search, after) = (visit.get("q").to_lowercase(), visit.get("after"));
    let names: Vec<&String> = visit
        .snapshot
        .job_queues
        .iter()
        .filter(|name| name.as_str() > after && name.to_lowercase().contains(&search))
        .filter(|name| visit.sees_queue(name))
        .take(ROWS + 1)
        .collect();
    let next = names.get(ROWS - 1).filter(|_| names.len() > ROWS).map(|name| name.as_str());
    let mut rows = Vec::new();
    for name in names.iter().take(ROWS) {
        rows.push(row(visit, name, JobSource::new(visit, name, name).counts().await.as_ref()));
    }
    let labels = jobs::STATES.map(job::label);
    let states = labels.iter().map(String::as_str);
    let headings: Vec<_> =
        ["Queue"].into_iter().chain(states).chain(["Workers", "Started/s"]).collect();
    let empty = "No job queues to show. Create one with: waybill queue create";
    // The table has the failed jobs.
    let notices = notices(visit, |it| {
        it.remedy != Remedy::DeadLetters
            || !it.group.as_ref().is_some_and(|it| visit.sees_queue(it))
    });
    let content = html! {
        (notices.unwrap_or_default())
        section.card {
            @if names.len() >= SEARCH_FROM || !search.is_empty() {
                form.fields role="search" {
                    (field("Name contains", "q", visit.get("q"), "Press / to search"))
                    button { "Search" }
                }
            }
            (table(&headings, &[], html! { @for row in rows { (row) } }, empty))
        }
        (pager(visit, next))
        // The overview has the brokers, but it steps back where there are only job queues.
        @if visit.has_only_queues() {
            (card("Brokers", Markup::default(), super::overview::brokers(visit)))
        }
    };
    let buttons = super::queue::creation_button(visit);
    Page { title: "Job queues".to_owned(), buttons, content, live: true, ..Page::default() }
}

fn row(visit: &Visit, name: &str, counted: Option<&Counted>) -> Markup {
    let subject = Subject::Group(name.to_owned());
    html! {
        tr {
            td.name { a href=(visit.jobs_address(name, name, "")) { (name) } }
            @for state in jobs::STATES {
                td data-label=(job::label(state)) {
                    a href=(visit.jobs_address(name, name, state.word())) {
                        @if let Some(counted) = counted { (jobs::count(counted, state)) }
                        @else { "–" }
                    }
                }
            }
            td data-label="Workers" { (visit.snapshot.members.get(name).unwrap_or(&0)) }
            td.figure data-label="Started/s" { (spark(visit, &subject, Metric::Out)) }
        }
    }
}
