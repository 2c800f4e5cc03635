//! The jobs of a job queue or a group: states as tabs, a search, pages and actions.

use http::StatusCode;
use maud::{Markup, html};
use waybill_admin::jobs::{Counted, Listed};
use waybill_ops::clock;
use waybill_protocol::group_settings::RESULTS;
use waybill_protocol::job::{JobState, JobStatus};

use super::group::GroupView;
use super::{job, waiting};
use crate::commands::lease::table::printable;
use crate::console::access::Right;
use crate::console::actions::jobs::{offered, verb};
use crate::console::job_source::JobSource;
use crate::console::problem::Problem;
use crate::console::visit::{Visit, link};
use crate::console::widgets::{
    ROWS, card, choice, client_link, field, hidden, message_address, pager_with, table,
};
use crate::monitor::{exact, span};
use crate::readable;
use crate::timestamp;

pub(super) const STATES: [JobState; 8] = [
    JobState::Scheduled,
    JobState::Waiting,
    JobState::Running,
    JobState::Retrying,
    JobState::Succeeded,
    JobState::Failed,
    JobState::Cancelled,
    JobState::Expired,
];
const SEARCHES: [(&str, &str); 5] = [
    ("id", "Id"),
    ("key", "Key"),
    ("tag", "Tag (function)"),
    ("tenant", "Tenant"),
    ("error", "Error"),
];
/// The topics of a group that are counted to find one with jobs.
const TOPICS_COUNTED_MAX: usize = 8;

/// The jobs in one state.
struct Tab<'a> {
    visit: &'a Visit,
    view: &'a GroupView,
    source: JobSource<'a>,
    counted: Option<Counted>,
    state: JobState,
}

/// Renders the jobs in the state that the parameter `jobs` names, in one of the topics.
pub(super) async fn card_of(
    visit: &Visit,
    view: &GroupView,
    topics: &[&String],
) -> Result<Markup, Problem> {
    let Some(mut tab) = Tab::choose(visit, view, topics).await? else {
        return Ok(card("Jobs", Markup::default(), html! { p.empty { "No jobs to show." } }));
    };
    let page = match tab.page().await {
        Err(problem) if problem.status == StatusCode::BAD_REQUEST => return Err(problem),
        // The rest of the page is of use without the list.
        page => page,
    };
    Ok(html! {
        section.card.jobs {
            (tab.states())
            (tab.search(topics))
            @match &page {
                Ok(page) => (tab.list(page)),
                Err(problem) => p.empty { (problem.text) },
            }
            @if tab.source.has_older_broker() {
                p.note {
                    "An older broker cannot count or search, and lists at most " (ROWS) " jobs. "
                    "Its running jobs are also among the "
                    a href=(link("/leases", &[("group", &view.name)])) { "leases" } "."
                }
            }
        }
        @if let Ok(page) = &page {
            (pager_with(visit, &tab.position(tab.state), page.next.as_deref()))
        }
    })
}

pub(super) fn count(counted: &Counted, state: JobState) -> Markup {
    let count = counted.counts.of(state);
    html! {
        span.badge.count.(if count == 0 { "zero" } else { job::tone(state) }) {
            @if counted.approximate && count > 0 { "~" }
            (exact(count))
        }
    }
}

impl<'a> Tab<'a> {
    /// Takes the topic in the address, or else the first one with jobs in the state.
    async fn choose(
        visit: &'a Visit,
        view: &'a GroupView,
        topics: &[&'a String],
    ) -> Result<Option<Self>, Problem> {
        let state = STATES.into_iter().find(|state| state.word() == visit.get("jobs"));
        let state = state.unwrap_or(JobState::Running);
        let candidates: Vec<&str> = match visit.get("topic") {
            "" => topics.iter().take(TOPICS_COUNTED_MAX).map(|it| it.as_str()).collect(),
            topic => vec![topic],
        };
        let mut first = None;
        for topic in candidates {
            visit.viewer.require(&Right::read_topic(topic))?;
            let source = JobSource::new(visit, &view.name, topic);
            let tab = Self { visit, view, counted: source.counts().await, source, state };
            if tab.may_have(state) {
                return Ok(Some(tab));
            }
            first = first.or(Some(tab));
        }
        Ok(first)
    }

    fn may_have(&self, state: JobState) -> bool {
        self.counted.as_ref().is_none_or(|it| it.counts.of(state) > 0)
    }

    /// Lists the jobs. A new search that finds none here moves on to a state that has some.
    async fn page(&mut self) -> Result<Listed, Problem> {
        let page = self.source.page(self.state).await?;
        if page.jobs.is_empty() && self.visit.has("find") && !self.visit.get("q").is_empty() {
            for state in STATES {
                if state != self.state && self.may_have(state) {
                    let other = self.source.page(state).await?;
                    if !other.jobs.is_empty() {
                        self.state = state;
                        return Ok(other);
                    }
                }
            }
        }
        Ok(page)
    }

    fn is_queue(&self) -> bool {
        self.visit.path == "/queue"
    }

    /// Returns the parameters that lead to exactly this topic and state.
    fn position(&self, state: JobState) -> [(&str, &str); 4] {
        let topic = if self.is_queue() { "" } else { self.source.topic };
        [("topic", topic), ("jobs", state.word()), ("find", ""), ("after", "")]
    }

    fn states(&self) -> Markup {
        html! {
            nav.states aria-label="States of jobs" {
                @for state in STATES {
                    a href=(self.visit.link_with(&self.position(state)))
                        aria-current=[(state == self.state).then_some("true")] {
                        (job::label(state))
                        @if let Some(counted) = &self.counted { " " (count(counted, state)) }
                    }
                }
            }
        }
    }

    fn search(&self, topics: &[&String]) -> Markup {
        let (visit, topic) = (self.visit, self.source.topic);
        let names = topics.iter().take(ROWS).map(|name| name.as_str()).chain([topic]);
        let mut topics: Vec<_> = names.map(|name| (name, name)).collect();
        topics.sort_unstable();
        topics.dedup();
        let by = if visit.get("by").is_empty() { "id" } else { visit.get("by") };
        let all = [self.position(self.state).as_slice(), &[("q", ""), ("by", "")]].concat();
        html! {
            form.fields role="search" {
                (field("Search", "q", visit.get("q"), "Press / to search"))
                (choice("By", "by", by, &SEARCHES))
                @if !self.is_queue() { (choice("In topic", "topic", topic, &topics)) }
                (hidden(if self.is_queue() { "queue" } else { "group" }, &self.view.name))
                (hidden("jobs", self.state.word())) (hidden("find", "on"))
                button { "Find" }
                @if !visit.get("q").is_empty() { a.button href=(visit.link_with(&all)) { "Clear" } }
            }
        }
    }

    fn list(&self, page: &Listed) -> Markup {
        let (visit, word) = (self.visit, self.state.word());
        let keeps_results =
            self.view.parts.iter().any(|(_, it)| RESULTS.switch(&it.settings()) == Some(true));
        let which = if visit.get("q").is_empty() { "" } else { "matching " };
        let empty = if self.state == JobState::Succeeded && !keeps_results {
            "The group keeps no record of its successes. To list them, set Results to on in its \
             settings."
                .to_owned()
        } else if page.next.is_some() {
            "The search is not finished. The next page continues it.".to_owned()
        } else {
            format!("There are no {which}{word} jobs.")
        };
        let actions = offered(self.state);
        let selects =
            !(actions.is_empty() || page.jobs.is_empty() || self.source.has_older_broker());
        let has_tags = page.jobs.iter().any(|(_, job)| job.tag.is_some());
        let mut rows = Vec::new();
        for (broker, job) in &page.jobs {
            let mut cells = self.cells(broker, &job.status);
            if has_tags {
                let tag = printable(job.tag.as_deref().unwrap_or_default());
                cells.insert(0, ("Tag", "", html! { span.clip title=(tag) { (tag) } }));
            }
            rows.push((broker, &job.status, cells));
        }
        let labels = rows.iter().take(1).flat_map(|(_, _, cells)| cells).map(|(label, ..)| *label);
        let headings: Vec<_> = ["Job"].into_iter().chain(labels).chain([""]).collect();
        let rows = html! {
            @for (broker, job, cells) in &rows {
                tr {
                    td.name { (self.name(broker, job, selects)) }
                    @for (label, class, cell) in cells { td.(class) data-label=(label) { (cell) } }
                    td.wide.actions { (job::buttons(visit, broker, &self.view.name, job)) }
                }
            }
        };
        html! {
            form action="/confirm" {
                @if selects {
                    (hidden("action", "jobs")) (hidden("group", &self.view.name))
                    (hidden("topic", self.source.topic)) (hidden("jobs", word))
                    (hidden("by", visit.get("by"))) (hidden("q", visit.get("q")))
                    div.title {
                        p.muted {
                            span.unticked { "Act on all " (which) (word) " jobs, or tick some" }
                            span.ticked { "Act on the ticked jobs" }
                        }
                        div.buttons {
                            @for action in actions {
                                button name="do" value=(action.word()) {
                                    (verb(*action))
                                    span.unticked { " all" } span.ticked { " ticked" }
                                }
                            }
                        }
                    }
                }
                (table(&headings, &[], rows, &empty))
            }
        }
    }

    fn name(&self, broker: &str, job: &JobStatus, selects: bool) -> Markup {
        let (id, group) = (&job.message_id, self.source.group);
        let names = [job.keys.join(" "), readable::job_id(id)];
        let name =
            printable(names.iter().find(|it| !it.is_empty()).map_or("without an id", |it| it));
        let address = match job.position {
            Some(position) if !job.state.has_ended() => {
                message_address(broker, &job.topic, position)
            }
            _ => link(
                "/job",
                &[("broker", broker), ("group", group), ("topic", &job.topic), ("id", id)],
            ),
        };
        html! {
            @if selects {
                input type="checkbox" name="job" value={ (broker) "," (id) } aria-label=(name)
                    disabled[id.is_empty()];
            }
            a.mono.clip.job href=(address) title=(printable(id)) { (name) }
        }
    }

    /// Returns the heading, class and content of each cell that matters in this state.
    fn cells(&self, broker: &str, job: &JobStatus) -> Vec<(&'static str, &'static str, Markup)> {
        let detail = self.view.parts.iter().find(|(it, _)| it.address == broker).map(|(_, it)| it);
        let attempts =
            html! { (job.attempts) @if let Some(it) = detail { " of " (it.max_attempts) } };
        let attempts = ("Attempts", "", attempts);
        let when = |label, at: Option<i64>| (label, "", relative(at));
        let (sent, ended) = (when("Sent", Some(job.stored_at)), when("Ended", job.ended_at));
        let reason = |label| (label, "wide cause", self.reason(job));
        match self.state {
            JobState::Scheduled => vec![sent, when("Due", job.next_at)],
            JobState::Waiting => vec![sent, attempts, reason("Reason")],
            JobState::Running => {
                let worker =
                    ("Worker", "wide", client_link(job.worker.as_deref().unwrap_or_default()));
                let progress = ("Progress", "wide prose", job::progress(job.progress.as_ref()));
                let mut cells = vec![when("Began", job.started_at), attempts, worker, progress];
                if !self.is_queue() {
                    let lease = detail
                        .and_then(|it| it.jobs.iter().find(|row| row.position == job.position));
                    cells.push((
                        "Job timeout",
                        "",
                        lease.map(super::leases::work_limit).unwrap_or_default(),
                    ));
                }
                cells
            }
            JobState::Retrying => vec![when("Due", job.next_at), attempts, reason("Reason")],
            JobState::Succeeded | JobState::Finished => {
                let took =
                    job.ended_at.zip(job.started_at).map(|(end, start)| end.saturating_sub(start));
                let took = took.map_or_else(|| "–".to_owned(), job::duration);
                vec![ended, attempts, ("Took", "", html! { (took) })]
            }
            JobState::Failed | JobState::Cancelled | JobState::Expired => {
                vec![ended, attempts, reason("Error")]
            }
        }
    }

    fn reason(&self, job: &JobStatus) -> Markup {
        let waits = job.state == JobState::Waiting;
        let reason = match waits && self.view.parts.len() > 1 {
            true => self.view.backlog.correct(&job.topic, job.reason.clone()),
            false => job.reason.clone(),
        };
        html! {
            @if job.state == JobState::Retrying && job.progress.is_some() {
                (job::progress(job.progress.as_ref()))
            } @else if let Some(error) = job.error.as_ref().filter(|_| !waits) {
                code.exception { (readable::exception(error)) }
            } @else if let Some(reason) = &reason {
                (waiting::sentence(reason))
            }
        }
    }
}

fn relative(at: Option<i64>) -> Markup {
    html! {
        @if let Some(at) = at {
            @let ahead = at.saturating_sub(clock::now_ms());
            time datetime=(timestamp::text(at)) title=(timestamp::text(at)) {
                @if ahead > 0 { "in " (span(ahead)) }
                @else { (span(ahead.saturating_neg())) " ago" }
            }
        } @else {
            "–"
        }
    }
}
