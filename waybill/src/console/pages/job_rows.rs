//! The table of jobs, which a queue, a group, the search and a parent share.

use maud::{Markup, html};
use waybill_protocol::blocked::Blocked;
use waybill_protocol::job::{JobState, JobStatus};

use super::group::GroupView;
use super::{job, waiting};
use crate::commands::lease::table::printable;
use crate::console::arguments;
use crate::console::job_search::JobSearch;
use crate::console::queue_set::FoundJob;
use crate::console::visit::{Visit, link};
use crate::console::widgets::{
    client_link, job_address, message_address, name_link, queue_link, relative, table,
};
use crate::readable;

/// The heading, the class and the content of a cell.
type Cell = (&'static str, &'static str, Markup);

/// What the rows of a table have in common.
pub(super) struct JobTable<'a> {
    pub(super) visit: &'a Visit,
    /// The state of all jobs, if they have the same.
    pub(super) state: Option<JobState>,
    /// The group of all jobs, if the page has asked the brokers about it.
    pub(super) view: Option<&'a GroupView>,
    /// The search that a click on a function or a tenant narrows.
    pub(super) search: &'a JobSearch,
    pub(super) shows_queue: bool,
    /// Whether jobs can be ticked.
    pub(super) selects: bool,
}

impl JobTable<'_> {
    pub(super) async fn render(&self, jobs: &[FoundJob], empty: &str) -> Markup {
        let arguments = arguments::starts(self.visit, jobs).await;
        let has_tags = jobs.iter().any(|job| job.record.tag.is_some());
        let has_tenants = jobs.iter().any(|job| job.record.tenant.is_some());
        let mut rows = Vec::new();
        for job in jobs {
            let mut cells = Vec::new();
            if self.shows_queue {
                cells.push(("Queue", "", queue_link(&job.group)));
            }
            if has_tags {
                let label = if self.is_queue(job) { "Function" } else { "Tag" };
                cells.push((label, "", self.condition(job, "function", job.record.tag.as_deref())));
            }
            if has_tenants {
                let tenant = job.record.tenant.as_deref();
                cells.push(("Tenant", "", self.condition(job, "tenant", tenant)));
            }
            cells.extend(self.cells(job));
            rows.push(cells);
        }
        let mut headings = vec!["Job"];
        headings.extend(rows.iter().take(1).flatten().map(|(label, ..)| *label));
        headings.push("");
        let rows = html! {
            @for ((job, cells), arguments) in jobs.iter().zip(&rows).zip(&arguments) {
                tr {
                    td.name {
                        (self.name(job))
                        @if !arguments.is_empty() {
                            code.arguments title=(arguments) { (arguments) }
                        }
                    }
                    @for (label, class, cell) in cells { td.(class) data-label=(label) { (cell) } }
                    td.wide.actions {
                        (job::buttons(self.visit, &job.broker, &job.group, &job.record.status))
                    }
                }
            }
        };
        table(&headings, &[], rows, empty)
    }

    fn is_queue(&self, job: &FoundJob) -> bool {
        self.visit.is_queue(&job.group, &job.record.status.topic)
    }

    /// Links a function or a tenant to the jobs that share it.
    fn condition(&self, job: &FoundJob, name: &'static str, value: Option<&str>) -> Markup {
        let value = value.unwrap_or_default();
        let search = self.search.with(name, value);
        let status = &job.record.status;
        let address = if self.is_queue(job) {
            search.link("/jobs", &[("queue", if self.shows_queue { "" } else { &job.group })])
        } else {
            let place = [("group", &*job.group), ("topic", &status.topic)];
            search.link("/group", &[&place[..], &[("jobs", status.state.word())]].concat())
        };
        name_link(value, &address)
    }

    fn name(&self, job: &FoundJob) -> Markup {
        let FoundJob { group, broker, record } = job;
        let status = &record.status;
        let id = &status.message_id;
        let names = [status.keys.join(" "), readable::job_id(id)];
        let name = names.iter().find(|name| !name.is_empty());
        let name = printable(name.map_or("without an id", String::as_str));
        let address = match status.position {
            Some(position) if !status.state.has_ended() => {
                message_address(broker, &status.topic, position)
            }
            _ if self.is_queue(job) => job_address(group, id),
            _ => link(
                "/job",
                &[("broker", broker), ("group", group), ("topic", &status.topic), ("id", id)],
            ),
        };
        html! {
            @if self.selects {
                input type="checkbox" name="job" value={ (broker) "," (id) } aria-label=(name)
                    disabled[id.is_empty()];
            }
            a.mono.clip.job href=(address) title=(printable(id)) { (name) }
        }
    }

    /// Returns the cells that matter in the table's state.
    fn cells(&self, job: &FoundJob) -> Vec<Cell> {
        let status = &job.record.status;
        let mut parts = self.view.into_iter().flat_map(|view| &view.parts);
        let detail = parts.find(|(broker, _)| broker.address == job.broker).map(|(_, part)| part);
        let attempts = html! {
            (status.attempts) @if let Some(detail) = detail { " of " (detail.max_attempts) }
        };
        let attempts = ("Attempts", "", attempts);
        let when = |label, at: Option<i64>| (label, "", relative(at));
        let sent = when("Sent", Some(status.stored_at));
        let ended = when("Ended", status.ended_at);
        let reason = |label| (label, "wide cause", self.reason(job));
        match self.state {
            None => {
                let state =
                    html! { (job::state_badge(&job.record)) br; small { (moment(status)) } };
                vec![("State", "", state), ("Details", "wide cause", self.details(job))]
            }
            Some(JobState::Scheduled) => vec![sent, when("Due", status.next_at)],
            Some(JobState::Waiting) => vec![sent, attempts, reason("Reason")],
            Some(JobState::Running) => {
                let worker = client_link(status.worker.as_deref().unwrap_or_default());
                let progress = job::progress(status.progress.as_ref());
                let mut cells = vec![when("Began", status.started_at), attempts];
                cells.extend([("Worker", "wide", worker), ("Progress", "wide prose", progress)]);
                if self.visit.path == "/group" {
                    let mut leases = detail.into_iter().flat_map(|detail| &detail.jobs);
                    let lease = leases.find(|row| row.position == status.position);
                    let limit = lease.map(super::leases::work_limit).unwrap_or_default();
                    cells.push(("Job timeout", "", limit));
                }
                cells
            }
            Some(JobState::Retrying) => {
                vec![when("Due", status.next_at), attempts, reason("Reason")]
            }
            Some(JobState::Succeeded | JobState::Finished) => {
                let took = run_time(status).unwrap_or_else(|| "–".to_owned());
                vec![ended, attempts, ("Took", "", html! { (took) })]
            }
            Some(JobState::Failed | JobState::Cancelled | JobState::Expired) => {
                vec![ended, attempts, reason("Error")]
            }
        }
    }

    /// Renders the one fact that matters most in the job's state.
    fn details(&self, job: &FoundJob) -> Markup {
        let status = &job.record.status;
        html! {
            @match status.state {
                JobState::Running if status.progress.is_some() => {
                    (job::progress(status.progress.as_ref()))
                }
                JobState::Running => {
                    "On " (client_link(status.worker.as_deref().unwrap_or_default()))
                }
                JobState::Succeeded | JobState::Finished => {
                    @if let Some(took) = run_time(status) { span.muted { "Took " (took) } }
                }
                _ => (self.reason(job)),
            }
        }
    }

    fn reason(&self, job: &FoundJob) -> Markup {
        let status = &job.record.status;
        let error = if status.state == JobState::Waiting { None } else { status.error.as_ref() };
        html! {
            @if status.state == JobState::Retrying && status.progress.is_some() {
                (job::progress(status.progress.as_ref()))
            } @else if let Some(error) = error {
                code.exception { (readable::exception(error)) }
            } @else if let Some(reason) = reason_of(self.visit, self.view, &job.group, status) {
                @if self.is_queue(job) {
                    (waiting::queue_sentence(&reason, job.record.tenant.as_deref()))
                } @else {
                    (waiting::sentence(&reason))
                }
            }
        }
    }
}

/// Returns why a job waits, given the jobs that run on other brokers.
pub(super) fn reason_of(
    visit: &Visit,
    view: Option<&GroupView>,
    group: &str,
    job: &JobStatus,
) -> Option<Blocked> {
    let brokers = view.map_or(visit.snapshot.brokers.len(), |view| view.parts.len());
    let backlog = view.map(|view| &view.backlog).or(visit.snapshot.backlogs.get(group));
    match backlog {
        Some(backlog) if job.state == JobState::Waiting && brokers > 1 => {
            backlog.correct(&job.topic, job.reason.clone())
        }
        _ => job.reason.clone(),
    }
}

/// Says when the job has entered its state, or will leave it.
fn moment(job: &JobStatus) -> Markup {
    match job.state {
        JobState::Scheduled | JobState::Retrying if job.next_at.is_some() => {
            html! { "due " (relative(job.next_at)) }
        }
        JobState::Running => html! { "began " (relative(job.started_at)) },
        state if state.has_ended() => relative(job.ended_at),
        _ => html! { "sent " (relative(Some(job.stored_at))) },
    }
}

fn run_time(job: &JobStatus) -> Option<String> {
    Some(job::duration(job.ended_at?.saturating_sub(job.started_at?)))
}
