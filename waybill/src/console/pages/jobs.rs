//! The jobs of a job queue or a group: states as tabs, a search, pages and actions.

use http::StatusCode;
use maud::{Markup, html};
use waybill_admin::jobs::{Counted, Listed};
use waybill_protocol::group_settings::RESULTS;
use waybill_protocol::job::JobState;

use super::group::GroupView;
use super::job;
use super::job_rows::JobTable;
use crate::console::access::Right;
use crate::console::actions::jobs::{offered, verb};
use crate::console::job_search::JobSearch;
use crate::console::job_source::JobSource;
use crate::console::problem::Problem;
use crate::console::queue_set::FoundJob;
use crate::console::visit::{Visit, link};
use crate::console::widgets::{ROWS, card, choice, hidden, pager_with};
use crate::monitor::exact;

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
/// The topics of a group that are counted to find one with jobs.
const TOPICS_COUNTED_MAX: usize = 8;

/// The jobs in one state.
struct Tab<'a> {
    visit: &'a Visit,
    view: &'a GroupView,
    source: JobSource<'a>,
    search: &'a JobSearch,
    /// The numbers of the jobs that the search finds.
    counted: Option<Counted>,
    state: JobState,
}

/// Renders the jobs in the state that the parameter `jobs` names, in one of the topics.
pub(super) async fn card_of(
    visit: &Visit,
    view: &GroupView,
    topics: &[&String],
) -> Result<Markup, Problem> {
    let search = JobSearch::of(visit)?;
    let Some(mut tab) = Tab::choose(visit, view, &search, topics).await? else {
        return Ok(card("Jobs", Markup::default(), html! { p.empty { "No jobs to show." } }));
    };
    let page = match tab.page().await {
        Err(problem) if problem.status == StatusCode::BAD_REQUEST => return Err(problem),
        // The rest of the page is of use without the list.
        page => page,
    };
    let (list, pager) = match page {
        Ok(page) => {
            let pager = pager_with(visit, &tab.position(tab.state), page.next.as_deref());
            (tab.list(page).await, pager)
        }
        Err(problem) => (html! { p.empty { (problem.text) } }, Markup::default()),
    };
    Ok(html! {
        section.card.jobs {
            (tab.states())
            (tab.form(topics))
            (list)
            @if tab.source.has_older_broker() {
                p.note {
                    "An older broker cannot count or search, and lists at most " (ROWS) " jobs. "
                    "Its running jobs are also among the "
                    a href=(link("/leases", &[("group", &view.name)])) { "leases" } "."
                }
            }
        }
        (pager)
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
        search: &'a JobSearch,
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
            let counted = source.matches(search).await;
            let tab = Self { visit, view, source, search, counted, state };
            if tab.may_have(state) {
                return Ok(Some(tab));
            }
            first = first.or(Some(tab));
        }
        Ok(first)
    }

    fn may_have(&self, state: JobState) -> bool {
        self.counted.as_ref().is_none_or(|counted| {
            let is_open = counted.approximate && !self.search.is_empty();
            is_open || counted.counts.of(state) > 0
        })
    }

    /// Lists the jobs. A new search that finds none here moves on to a state that has some.
    async fn page(&mut self) -> Result<Listed, Problem> {
        let page = self.source.page(self.search, self.state).await?;
        if page.jobs.is_empty() && self.visit.has("find") && !self.search.is_empty() {
            for state in STATES {
                if state != self.state && self.may_have(state) {
                    let other = self.source.page(self.search, state).await?;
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

    fn form(&self, topics: &[&String]) -> Markup {
        let topic = self.source.topic;
        let names = topics.iter().take(ROWS).map(|name| name.as_str()).chain([topic]);
        let mut topics: Vec<_> = names.map(|name| (name, name)).collect();
        topics.sort_unstable();
        topics.dedup();
        let subject = if self.is_queue() { "queue" } else { "group" };
        let all = [&[(subject, self.view.name.as_str())], &self.position(self.state)[..]].concat();
        html! {
            form.fields role="search" {
                (self.search.fields(self.is_queue()))
                @if !self.is_queue() { (choice("In topic", "topic", topic, &topics)) }
                (hidden(subject, &self.view.name))
                (hidden("jobs", self.state.word())) (hidden("find", "on"))
                button { "Find" }
                @if !self.search.is_empty() {
                    a.button href=(link(&self.visit.path, &all)) { "Clear" }
                }
            }
            (self.search.cause_note())
        }
    }

    async fn list(&self, page: Listed) -> Markup {
        let word = self.state.word();
        let mut settings = self.view.parts.iter().map(|(_, detail)| detail.settings());
        let keeps_results = settings.any(|settings| RESULTS.switch(&settings) == Some(true));
        let which = if self.search.is_empty() { "" } else { "matching " };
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
        let mut jobs = Vec::new();
        for (broker, record) in page.jobs {
            jobs.push(FoundJob { group: self.view.name.clone(), broker, record });
        }
        let table = JobTable {
            visit: self.visit,
            state: Some(self.state),
            view: Some(self.view),
            search: self.search,
            shows_queue: false,
            selects,
        };
        let table = table.render(&jobs, &empty).await;
        html! {
            form action="/confirm" {
                @if selects {
                    (hidden("action", "jobs")) (hidden("group", &self.view.name))
                    (hidden("topic", self.source.topic)) (hidden("jobs", word))
                    (self.search.hidden())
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
                (table)
            }
        }
    }
}
