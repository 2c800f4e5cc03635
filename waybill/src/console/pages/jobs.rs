//! The jobs of a consumer group, by state.

use maud::{Markup, html};
use waybill_protocol::blocked::Backlog;
use waybill_protocol::group_settings::RESULTS;
use waybill_protocol::job::{JobList, JobState, JobStatus};
use waybill_protocol::remoting::inspect::GroupDetail;

use super::{job, waiting};
use crate::commands::lease::table::printable;
use crate::console::problem::Problem;
use crate::console::visit::{Answers, Visit, decode, link};
use crate::console::widgets::{
    ROWS, cancel_button, card, client_link, message_address, table, time, topic_link,
};
use crate::monitor::{job_name, span};

struct Row<'a> {
    broker: &'a str,
    job: JobStatus,
}

/// Renders the jobs in the state that the parameter `jobs` names.
pub(super) async fn card_of(
    visit: &Visit,
    group: &str,
    parts: &Answers<GroupDetail>,
    backlog: &Backlog,
) -> Result<Markup, Problem> {
    let states = JobState::ALL.into_iter().filter(|state| *state != JobState::Finished);
    let chosen = states.clone().find(|state| state.word() == visit.get("jobs"));
    let state = chosen.unwrap_or(JobState::Running);
    let tabs = html! {
        nav.tabs aria-label="States of jobs" {
            @for tab in states {
                a href=(visit.link_with(&[("jobs", tab.word())]))
                    aria-current=[(tab == state).then_some("true")] { (job::label(tab)) }
            }
        }
    };
    let keeps_results = parts.iter().any(|(_, it)| RESULTS.switch(&it.settings()) == Some(true));
    if state == JobState::Succeeded && !keeps_results {
        let advice = "The group keeps no record of its successes. Set Results to on for that.";
        return Ok(card("Jobs", tabs, html! { p.empty { (advice) } }));
    }
    let request = waybill_admin::jobs::list(group, None, state, ROWS).command();
    let lists: Answers<JobList> = decode(visit.call_all(&|_| request.clone()).await?)?;
    let mut rows = Vec::new();
    for (broker, list) in &lists {
        for job in list.jobs.iter().filter(|job| visit.viewer.reads_topic(&job.topic)) {
            let mut job = job.clone();
            if state == JobState::Waiting && parts.len() > 1 {
                job.reason = backlog.correct(&job.topic, job.reason.take());
            }
            rows.push(Row { broker: &broker.address, job });
        }
    }
    let has_more = rows.len() > ROWS || lists.iter().any(|(_, list)| list.truncated);
    let content = html! {
        @if state == JobState::Running {
            (running(visit, parts, &rows))
        } @else {
            (others(group, state, rows))
            @if lists.len() < parts.len() { p.note { "An older broker lists only running jobs." } }
        }
        @if has_more {
            p.note { "There may be more. " a href="/messages" { "Find a job by its key" } "." }
        }
    };
    Ok(card("Jobs", tabs, content))
}

fn others(group: &str, state: JobState, mut rows: Vec<Row<'_>>) -> Markup {
    let time_of = |job: &JobStatus| job.ended_at.or(job.next_at).unwrap_or(job.stored_at);
    rows.sort_by_key(|row| time_of(&row.job));
    let when = if state.has_ended() {
        rows.reverse();
        "Ended"
    } else if state == JobState::Waiting {
        "Sent"
    } else {
        "Due"
    };
    let rows = html! {
        @for Row { broker, job } in rows.iter().take(ROWS) {
            tr {
                td.name { (job_link(broker, group, job)) }
                td data-label="Topic" { (topic_link(&job.topic)) }
                td data-label="Attempts" { (job.attempts) }
                td.wide data-label=(when) { (time(time_of(job))) }
                td.wide.cause data-label="Reason" { div {
                    @if let Some(error) = job.error.as_ref().filter(|_| state != JobState::Waiting) {
                        (job::listed_error(error))
                    } @else if let Some(reason) = &job.reason {
                        (waiting::sentence(reason))
                    }
                } }
                td.wide { (job::buttons(broker, group, job)) }
            }
        }
    };
    let empty = format!("No {} job is known.", state.word());
    table(&["Job", "Topic", "Attempts", when, "Reason", ""], &[], rows, &empty)
}

fn job_link(broker: &str, group: &str, job: &JobStatus) -> Markup {
    let name = if job.keys.is_empty() { job.message_id.clone() } else { job.keys.join(" ") };
    let address = match job.position {
        Some(position) if !job.state.has_ended() => message_address(broker, &job.topic, position),
        _ => link(
            "/job",
            &[("broker", broker), ("group", group), ("topic", &job.topic), ("id", &job.message_id)],
        ),
    };
    html! { a.mono.clip.job href=(address) { (printable(&name)) } }
}

/// Draws from the leases, which older brokers report too, and takes the progress from `listed`.
fn running(visit: &Visit, parts: &Answers<GroupDetail>, listed: &[Row<'_>]) -> Markup {
    let progress = |broker: &str, position: Option<u64>| {
        let row = listed.iter().find(|row| row.broker == broker && row.job.position == position);
        job::progress(row.and_then(|row| row.job.progress.as_ref()))
    };
    let mut jobs = Vec::new();
    for (broker, detail) in parts {
        let readable = detail.jobs.iter().filter(|row| visit.viewer.reads_topic(&row.lease.topic));
        jobs.extend(readable.map(|row| (&broker.address, detail.now - row.lease.pop_time, row)));
    }
    jobs.sort_by_key(|(_, leased_ms, _)| -leased_ms);
    let rows = html! {
        @for (broker, leased_ms, row) in jobs.iter().take(ROWS) {
            @let lease = &row.lease;
            @let message = row.position.map(|at| message_address(broker, &lease.topic, at));
            @let names = [broker.as_str(), lease.group.as_str(), lease.topic.as_str()];
            tr {
                td.name { a.mono.clip.job href=[message] { (job_name(row)) } }
                td data-label="Topic" { (topic_link(&lease.topic)) }
                td.wide data-label="Worker" { (client_link(&lease.holder)) }
                td data-label="Attempt" { (lease.attempts) " of " (row.max_attempts) }
                td.wide.prose data-label="Progress" { (progress(broker, row.position)) }
                td data-label="Leased for" { (span((*leased_ms).max(0))) }
                td data-label="Job timeout" { (super::leases::work_limit(row)) }
                td { (cancel_button("Cancel", names, (lease.queue_id, lease.offset))) }
            }
        }
    };
    let headings =
        ["Job", "Topic", "Worker", "Attempt", "Progress", "Leased for", "Job timeout", ""];
    table(&headings, &[], rows, "No job is running.")
}
