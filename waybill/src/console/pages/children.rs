//! The children of a job, join by join.

use std::collections::BTreeMap;
use std::ops::Range;

use maud::{Markup, html};
use waybill_protocol::internal::jobs::{Statuses, StatusesQuery};
use waybill_protocol::internal::joins::child_id;
use waybill_protocol::job::{JobJoins, JoinOutline};
use waybill_protocol::remoting::Command;
use waybill_protocol::remoting::codes::own;

use super::job_rows::JobTable;
use super::queue_job::choose;
use crate::commands::lease::table::printable;
use crate::console::job_search::JobSearch;
use crate::console::problem::Problem;
use crate::console::queue_set::FoundJob;
use crate::console::visit::{Answers, Visit, decode};
use crate::console::widgets::{ROWS, card, queue_link};
use crate::monitor::exact;

/// The children of each join that are shown until the user turns to one.
const FIRST_ROWS: u32 = 10;

/// Renders a card for each join. The parameters `join` and `from` page through one.
pub(super) async fn cards(visit: &Visit, joins: Option<&JobJoins>) -> Result<Markup, Problem> {
    let Some(joins) = joins else { return Ok(Markup::default()) };
    let mut cards = Vec::new();
    for join in &joins.first {
        cards.push(card_of(visit, join).await?);
    }
    Ok(html! {
        @for card in cards { (card) }
        @if joins.count as usize > joins.first.len() {
            p.muted { "These are the first " (joins.first.len()) " of " (joins.count) " joins." }
        }
    })
}

async fn card_of(visit: &Visit, join: &JoinOutline) -> Result<Markup, Problem> {
    let title = format!("Children: {}", printable(&join.name));
    if !visit.sees_queue(&join.queue) {
        let text = html! { p.empty { "They are in a job queue that you cannot see." } };
        return Ok(card(&title, html! { (exact(join.count.into())) }, text));
    }
    let is_chosen = visit.get("join") == join.name;
    let first: u32 = if is_chosen { visit.get("from").parse().unwrap_or(0) } else { 0 };
    let end =
        first.saturating_add(if is_chosen { ROWS as u32 } else { FIRST_ROWS }).min(join.count);
    let jobs = fetch(visit, join, first..end).await?;
    let search = JobSearch::default();
    let table = JobTable {
        visit,
        state: None,
        view: None,
        search: &search,
        shows_queue: false,
        selects: false,
    };
    let table = table.render(&jobs, "They are not sent yet, or no longer stored.").await;
    let page = |from: u32| visit.link_with(&[("join", &join.name), ("from", &from.to_string())]);
    let absent = (first..end).len().saturating_sub(jobs.len());
    let content = html! {
        (table)
        @if first > 0 || end < join.count || (absent > 0 && !jobs.is_empty()) {
            p.note.links {
                (exact(u64::from(first) + 1)) " to " (exact(end.into()))
                " of " (exact(join.count.into())) "."
                @if absent > 0 { " Of these, " (absent) " are not sent yet, or no longer stored." }
                @if first > 0 {
                    " " a href=(page(first.saturating_sub(ROWS as u32))) { "Earlier children" }
                }
                @if end < join.count { " " a href=(page(end)) { "Later children" } }
            }
        }
    };
    Ok(card(&title, html! { (exact(join.count.into())) " in " (queue_link(&join.queue)) }, content))
}

async fn fetch(
    visit: &Visit,
    join: &JoinOutline,
    indexes: Range<u32>,
) -> Result<Vec<FoundJob>, Problem> {
    let ids = indexes.map(|index| child_id(&join.prefix, index)).collect();
    let query = StatusesQuery { ids, ..StatusesQuery::default() };
    let mut request = Command::request(own::JOB_STATUSES).with_json(&query);
    request.ext.set("consumerGroup", &join.queue);
    request.ext.set("topic", &join.queue);
    let answers: Answers<Statuses> = decode(visit.call_all(&|_| request.clone()).await?)?;
    let mut by_index: BTreeMap<usize, Vec<_>> = BTreeMap::new();
    for (broker, statuses) in answers {
        for (index, record) in statuses.jobs {
            by_index.entry(index).or_default().push((broker.clone(), record));
        }
    }
    let mut jobs = Vec::new();
    for (broker, record) in by_index.into_values().filter_map(choose) {
        jobs.push(FoundJob { group: join.queue.clone(), broker: broker.address.clone(), record });
    }
    Ok(jobs)
}
