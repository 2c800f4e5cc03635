//! The tab with a job queue's schedules, and the form that creates or changes one.

use maud::{Markup, html};
use waybill_protocol::internal::schedules::{Definition, Owner, Schedule, ScheduleRequest, word};
use waybill_protocol::job::JobState;

use super::job;
use crate::commands::schedule::show::owner;
use crate::console::access::Right;
use crate::console::job_source::JobSource;
use crate::console::layout::Page;
use crate::console::problem::Problem;
use crate::console::visit::{Visit, link};
use crate::console::widgets::{ROWS, button, card, choice, field, hidden, pager, table, time};

pub(in crate::console) async fn show(visit: &Visit) -> Result<Page, Problem> {
    let queue: String = visit.required("queue")?;
    let after = Some(visit.get("after").to_owned()).filter(|name| !name.is_empty());
    let request = ScheduleRequest::List { after, max: ROWS };
    let page = JobSource::new(visit, &queue, &queue).schedules(&request).await?;
    let may_change = visit.viewer.require(&Right::send(&queue)).is_ok();
    let rows = html! { @for schedule in &page.schedules { (row(&queue, schedule, may_change)) } };
    let headings = ["Schedule", "Cron", "Next", "Last job", "Defined by", "Actions"];
    let content = html! {
        (tabs(&queue, true))
        (card("Schedules", Markup::default(), table(&headings, &[], rows, "No schedules.")))
        (pager(visit, page.next.as_deref()))
    };
    let buttons = html! {
        @if may_change { (button("New schedule", "/schedule/edit", &[("queue", &queue)])) }
    };
    let subtitle = html! { "The schedules of this job queue." };
    Ok(Page { title: queue, subtitle, buttons, content, live: true })
}

/// Renders the links between a queue's jobs and its schedules.
pub(super) fn tabs(queue: &str, shows_schedules: bool) -> Markup {
    let tabs = [("Jobs", "/queue", !shows_schedules), ("Schedules", "/schedules", shows_schedules)];
    html! {
        nav.tabs aria-label="Parts of the job queue" {
            @for (label, path, is_current) in tabs {
                @let current = if is_current { Some("true") } else { None };
                a href=(link(path, &[("queue", queue)])) aria-current=[current] { (label) }
            }
        }
    }
}

fn row(queue: &str, schedule: &Schedule, may_change: bool) -> Markup {
    let Schedule { name, definition, .. } = schedule;
    let action = |label: &str, verb: &str| {
        let parameters = [("action", "schedule"), ("verb", verb), ("queue", queue), ("name", name)];
        button(label, "/confirm", &parameters)
    };
    let target = definition.target.as_deref().unwrap_or(queue);
    html! {
        tr {
            td.name { (name) @if let Some(tag) = &definition.job.tag { br; small { (tag) } } }
            td data-label="Cron" { code { (definition.cron) } br; small { (definition.timezone) } }
            td data-label="Next" {
                @if schedule.paused { span.badge.warn { "Paused" } }
                @if let Some(error) = &schedule.error { span.badge.bad { "Late" } " " (error) br; }
                @for next in &schedule.next { (time(*next)) br; }
            }
            td data-label="Last job" {
                @if let Some(last) = &schedule.last_job {
                    @let id = last.message_id.as_str();
                    @let jobs = last.state.map_or("succeeded", JobState::word);
                    @let search = [("queue", target), ("jobs", jobs), ("q", id), ("find", "on")];
                    a href=(link("/queue", &search)) { (time(last.tick)) }
                    @if let Some(state) = last.state {
                        " " span.badge.(job::tone(state)) { (job::label(state)) }
                    }
                }
            }
            td data-label="Defined by" { (owner(schedule.owner)) }
            td {
                @if may_change {
                    div.buttons {
                        (action("Run now", "run"))
                        @if schedule.paused {
                            (action("Resume", "resume"))
                        } @else {
                            (action("Pause", "pause"))
                        }
                        @if schedule.owner == Owner::Api {
                            (button("Edit", "/schedule/edit", &[("queue", queue), ("name", name)]))
                            (action("Delete", "delete"))
                        }
                    }
                }
            }
        }
    }
}

pub(in crate::console) async fn edit(visit: &Visit) -> Result<Page, Problem> {
    let queue: String = visit.required("queue")?;
    visit.viewer.require(&Right::send(&queue))?;
    let name = visit.get("name");
    let mut definition = Definition::new("");
    if !name.is_empty() {
        let request = ScheduleRequest::Get { name: name.to_owned() };
        let mut found = JobSource::new(visit, &queue, &queue).schedules(&request).await?;
        definition = found.schedules.pop().map_or(definition, |schedule| schedule.definition);
    }
    let job = &definition.job;
    let overlaps = [("allow", "Send the job"), ("skip", "Skip the time")];
    let missed = [("latest", "The latest"), ("all", "Up to 100"), ("none", "None")];
    let content = html! {
        form.card.dialog action="/confirm" {
            (hidden("action", "schedule")) (hidden("queue", &queue))
            (hidden("verb", if name.is_empty() { "create" } else { "update" }))
            div.fields {
                @if name.is_empty() {
                    (field("Name", "name", "", "nightly"))
                } @else {
                    (hidden("name", name))
                }
                (field("Cron expression", "cron", &definition.cron, "30 2 * * *"))
                (field("Time zone", "timezone", &definition.timezone, "Europe/Berlin"))
                (choice("While the last job runs", "overlap", &word(definition.overlap), &overlaps))
                (choice("Missed times that run", "missed", &word(definition.missed), &missed))
                (field("Tag (function)", "tag", job.tag.as_deref().unwrap_or_default(), ""))
            }
            label {
                "Body"
                textarea.mono name="body" rows="6" placeholder="{}" spellcheck="false" {
                    (job.body.as_deref().unwrap_or_default())
                }
            }
            div.buttons {
                button.primary { "Preview" }
                a.button.back href=(link("/schedules", &[("queue", &queue)])) { "Back" }
            }
        }
    };
    let title = if name.is_empty() { "New schedule".to_owned() } else { format!("Edit {name}") };
    let subtitle = html! { "In the job queue " (queue) "." };
    Ok(Page { title, subtitle, content, ..Page::default() })
}
