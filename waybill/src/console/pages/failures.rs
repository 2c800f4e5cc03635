//! The failures of all job queues or of one, grouped by cause.

use std::cmp::Reverse;

use futures::FutureExt as _;
use maud::{Markup, html};
use waybill_protocol::internal::tallies::{Grouping, JobGroup};
use waybill_protocol::job::JobState;

use super::job;
use crate::commands::lease::table::printable;
use crate::console::actions::jobs::{label, offered};
use crate::console::job_search::JobSearch;
use crate::console::job_source::JobSource;
use crate::console::layout::Page;
use crate::console::problem::Problem;
use crate::console::queue_set::{QueueSet, in_turns};
use crate::console::visit::Visit;
use crate::console::widgets::{ROWS, name_link, queue_link, table};
use crate::monitor::{counted, exact};

const STATES: [JobState; 3] = [JobState::Failed, JobState::Retrying, JobState::Expired];
const PERIODS: [(&str, &str); 4] =
    [("1h", "Last hour"), ("1d", "Last day"), ("7d", "Last week"), ("", "All")];
/// The functions and the tenants that a row names.
const NAMES_MAX: usize = 2;
/// The rows that name any, since each costs the brokers two more counts.
const NAMED_ROWS_MAX: usize = 20;

/// The jobs of one queue that are in one state for one cause, and so take one action.
struct Failure<'a> {
    queue: &'a str,
    cause: String,
    state: JobState,
    jobs: u64,
    is_estimate: bool,
}

pub(in crate::console) async fn show(visit: &Visit) -> Result<Page, Problem> {
    let queues = QueueSet::of(visit)?;
    let search = JobSearch::of(visit)?;
    let tallies = queues.each(|source| {
        let search = search.clone();
        async move { source.tally(&search, None, Grouping::Cause, ROWS).await }.boxed()
    });
    let mut failures = Vec::new();
    let mut has_more = false;
    for (queue, tallied) in tallies.await {
        let tallied = match tallied {
            Ok(tallied) => tallied,
            Err(problem) if queues.names.len() == 1 => return Err(problem),
            Err(problem) => {
                visit.gaps.lock().insert(problem.text);
                continue;
            }
        };
        has_more |= tallied.has_more_groups;
        for JobGroup { name, counts } in &tallied.groups {
            for state in STATES.into_iter().filter(|state| counts.of(*state) > 0) {
                let is_estimate = tallied.counted.approximate;
                let jobs = counts.of(state);
                failures.push(Failure { queue, cause: name.clone(), state, jobs, is_estimate });
            }
        }
    }
    failures.sort_by_key(|failure| Reverse(failure.jobs));
    has_more |= failures.len() > ROWS;
    failures.truncate(ROWS);
    let mut rows = Vec::new();
    for (index, failure) in failures.iter().enumerate() {
        rows.push(row(visit, &search, failure, index < NAMED_ROWS_MAX).boxed());
    }
    let rows = in_turns(rows).await;
    let headings = ["Cause", "Jobs", "State", "Queue", "Functions", "Tenants", ""];
    let empty = if search.is_empty() { "No job has failed." } else { "No failure matches." };
    let queue = visit.get("queue");
    let content = html! {
        (queues.omission())
        @if !queue.is_empty() { (super::queue::tabs(visit, queue)) }
        section.card.jobs {
            (periods(visit, &search))
            form.fields role="search" {
                (search.fields(true)) (queues.choice())
                button { "Find" }
            }
            (table(&headings, &[], html! { @for row in rows { (row) } }, empty))
            @if failures.len() > NAMED_ROWS_MAX {
                p.note { "Only the first " (NAMED_ROWS_MAX) " groups name functions and tenants." }
            }
            @if has_more {
                p.note { "These are the " (ROWS) " largest groups. A search finds others." }
            }
        }
    };
    let title = if queue.is_empty() { "Failures" } else { queue }.to_owned();
    let subtitle = html! { "Jobs by their last error, in which # stands for a number or an id." };
    Ok(Page { title, subtitle, content, live: true, ..Page::default() })
}

fn periods(visit: &Visit, search: &JobSearch) -> Markup {
    html! {
        nav.states aria-label="Period" {
            @for (since, label) in PERIODS {
                @let period = search.with("since", since).with("until", "");
                @let is_current =
                    period.get("since") == search.get("since") && search.get("until").is_none();
                a href=(period.link("/failures", &[("queue", visit.get("queue"))]))
                    aria-current=[if is_current { Some("true") } else { None }] { (label) }
            }
        }
    }
}

async fn row(visit: &Visit, search: &JobSearch, failure: &Failure<'_>, has_names: bool) -> Markup {
    let Failure { queue, state, jobs, .. } = *failure;
    let search = search.with("cause", &failure.cause);
    let mut functions = Markup::default();
    let mut tenants = Markup::default();
    if has_names {
        functions = names(visit, &search, failure, Grouping::Function).await;
        tenants = names(visit, &search, failure, Grouping::Tenant).await;
    }
    let list = search.link("/queue", &[("queue", queue), ("jobs", state.word())]);
    let place = [("action", "jobs"), ("group", queue), ("topic", queue), ("jobs", state.word())];
    html! {
        tr {
            td.name.cause { a href=(list) { code.exception { (printable(&failure.cause)) } } }
            td data-label="Jobs" { @if failure.is_estimate { "~" } (exact(jobs)) }
            td data-label="State" { (job::badge(state)) }
            td data-label="Queue" { (queue_link(queue)) }
            td data-label="Functions" { (functions) }
            td data-label="Tenants" { (tenants) }
            td.wide.actions {
                @if let Some(action) = offered(state).first() {
                    @let parameters = [&place[..], &[("do", action.word())]].concat();
                    a.button href=(search.link("/confirm", &parameters)) {
                        (label(*action, Some(&counted(jobs, "job"))))
                    }
                }
            }
        }
    }
}

/// Names the functions or the tenants with the most jobs of a failure.
async fn names(
    visit: &Visit,
    search: &JobSearch,
    failure: &Failure<'_>,
    grouping: Grouping,
) -> Markup {
    let source = JobSource::new(visit, failure.queue, failure.queue);
    let tallied = source.tally(search, Some(failure.state), grouping, NAMES_MAX).await;
    let Ok(tallied) = tallied else { return Markup::default() };
    let place = [("queue", failure.queue), ("jobs", failure.state.word())];
    html! {
        @for JobGroup { name, .. } in &tallied.groups {
            div { (name_link(name, &search.with(grouping.word(), name).link("/queue", &place))) }
        }
        @if tallied.has_more_groups { small { "and others" } }
    }
}
