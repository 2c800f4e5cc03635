//! The tenants of a job queue: their jobs by state, and why those wait.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use maud::html;
use waybill_protocol::internal::job_queue::held_tenants;
use waybill_protocol::internal::tallies::{GROUPS_MAX, Grouping, JobGroup};
use waybill_protocol::job::JobState;

use super::group::GroupView;
use super::queue::{count_cells, tabs};
use super::{fairness, job, waiting};
use crate::console::job_search::JobSearch;
use crate::console::job_source::JobSource;
use crate::console::layout::Page;
use crate::console::problem::Problem;
use crate::console::queue_set::QueueSet;
use crate::console::visit::Visit;
use crate::console::widgets::{ROWS, button, field, hidden, name_link, table};

const STATES: [JobState; 6] = [
    JobState::Scheduled,
    JobState::Waiting,
    JobState::Running,
    JobState::Retrying,
    JobState::Succeeded,
    JobState::Failed,
];

pub(in crate::console) async fn show(visit: &Visit) -> Result<Page, Problem> {
    let queue: String = visit.required("queue")?;
    QueueSet::of(visit)?;
    let view = GroupView::fetch(visit, &queue).await?;
    let search = JobSearch::default().with("tenant", visit.get("tenant"));
    let source = JobSource::new(visit, &queue, &queue);
    let tallied = source.tally(&search, None, Grouping::Tenant, GROUPS_MAX).await?;
    let mut tenants = tallied.groups;
    let configs = Vec::from_iter(view.parts.iter().filter_map(|(_, part)| part.config.as_ref()));
    let held =
        BTreeSet::from_iter(configs.iter().flat_map(|config| held_tenants(&config.attributes)));
    // A hold outlasts its tenant's jobs, and must not be forgotten.
    for &name in &held {
        let is_wanted = search.get("tenant").is_none_or(|wanted| wanted == name);
        if is_wanted && tenants.iter().all(|tenant| tenant.name != name) {
            tenants.push(JobGroup { name: name.to_owned(), ..JobGroup::default() });
        }
    }
    tenants.sort_by_key(|tenant| Reverse((held.contains(&*tenant.name), tenant.counts.waiting)));
    let is_cut = tallied.has_more_groups || tenants.len() > ROWS;
    let reasons = fairness::reasons(visit, &view.parts, &view.explanations, &view.backlog);
    let rows = html! {
        @for tenant in tenants.iter().take(ROWS) {
            @let name = tenant.name.as_str();
            @let search = JobSearch::default().with("tenant", name);
            @let own_jobs = if name.is_empty() { None } else { Some(&search) };
            tr {
                td.name {
                    @if name.is_empty() { span.muted { "without a tenant" } }
                    @else { (name_link(name, &search.link("/jobs", &[("queue", &queue)]))) }
                    @if held.contains(name) { " " span.badge.warn { "Held" } }
                }
                (count_cells(&queue, own_jobs, &tenant.counts, &STATES))
                td.wide.cause data-label="The next waits because" {
                    @if let Some(reason) = reasons.get(name) {
                        (waiting::queue_sentence(reason, Some(name)))
                    }
                }
                td.wide.actions {
                    @if !name.is_empty() && visit.viewer.manages_queue(&queue) {
                        @let is_held = held.contains(name);
                        @let action = if is_held { "unhold" } else { "hold" };
                        @let parameters = [("action", action), ("queue", &queue), ("tenant", name)];
                        (button(if is_held { "Release" } else { "Hold" }, "/confirm", &parameters))
                    }
                }
            }
        }
    };
    let labels = STATES.map(job::label);
    let mut headings = vec!["Tenant"];
    headings.extend(labels.iter().map(String::as_str));
    headings.extend(["The next waits because", ""]);
    let empty = if configs.iter().any(|config| config.consume_message_orderly) {
        "An ordered job queue has no tenants."
    } else {
        "No tenant has jobs here."
    };
    let content = html! {
        (tabs(visit, &queue))
        section.card.jobs {
            form.fields role="search" {
                (hidden("queue", &queue)) (field("Tenant", "tenant", visit.get("tenant"), "any"))
                button { "Find" }
            }
            (table(&headings, &[], rows, empty))
            @if is_cut {
                p.note { "These are the " (ROWS) " busiest tenants. The search finds any other." }
            }
        }
    };
    let subtitle = html! { "The tenants of this job queue." };
    Ok(Page { title: queue, subtitle, content, live: true, ..Page::default() })
}
