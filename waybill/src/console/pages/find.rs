//! One search over all job queues and states.

use futures::FutureExt as _;
use maud::{Markup, html};
use waybill_admin::jobs::Counted;
use waybill_protocol::job::JobState;

use super::job_rows::JobTable;
use super::{job, jobs};
use crate::console::actions::jobs::offered;
use crate::console::job_search::JobSearch;
use crate::console::layout::Page;
use crate::console::problem::Problem;
use crate::console::queue_set::{self, QueueSet};
use crate::console::visit::{Visit, link};
use crate::console::widgets::{ROWS, hidden, pager};

/// The rows of each state in the list of all.
const ROWS_PER_STATE: usize = 10;
/// A cursor grows with the queues and brokers, and the console reads addresses of up to 64 KiB.
const CURSOR_BYTES_MAX: usize = 48_000;
/// Jobs that may need help come first.
const STATES_BY_URGENCY: [JobState; 8] = [
    JobState::Running,
    JobState::Retrying,
    JobState::Waiting,
    JobState::Failed,
    JobState::Expired,
    JobState::Scheduled,
    JobState::Cancelled,
    JobState::Succeeded,
];
/// What a text in the header's field is tried as, before it counts as a part of an error.
const GUESSES: [&str; 4] = ["id", "key", "tenant", "function"];

/// The numbers of the matching jobs in each queue. An older broker leaves them unknown.
struct Matches<'a>(Vec<(&'a str, Option<Counted>)>);

impl<'a> Matches<'a> {
    async fn of(queues: &QueueSet<'a>, search: &JobSearch) -> Self {
        let counted = queues.each(|source| {
            let search = search.clone();
            async move { source.matches(&search).await }.boxed()
        });
        Self(counted.await)
    }

    /// Returns the sum, unless a part is unknown.
    fn total(&self) -> Option<Counted> {
        let mut total = Counted::default();
        for (_, counted) in &self.0 {
            let counted = counted.as_ref()?;
            total.counts.add(&counted.counts);
            total.approximate |= counted.approximate;
        }
        Some(total)
    }

    /// Returns the queues that may have matching jobs in a state.
    fn queues_with(&self, state: JobState) -> Vec<&'a str> {
        let is_empty = |counted: &Counted| !counted.approximate && counted.counts.of(state) == 0;
        let open = self.0.iter().filter(|(_, counted)| !counted.as_ref().is_some_and(is_empty));
        open.map(|(name, _)| *name).collect()
    }
}

/// Returns the address of the search that finds jobs for the text in the header's field.
pub(in crate::console) async fn guess(visit: &Visit) -> Result<String, Problem> {
    let queues = QueueSet::of(visit)?;
    let text = visit.get("text");
    if visit.sees_queue(text) {
        return Ok(link("/jobs", &[("queue", text)]));
    }
    for name in GUESSES {
        let search = JobSearch::default().with(name, text);
        let matches = Matches::of(&queues, &search).await;
        let mut all = matches.0.iter().flat_map(|(_, counted)| counted);
        if all.any(|counted| jobs::STATES.iter().any(|state| counted.counts.of(*state) > 0)) {
            return Ok(search.link("/jobs", &[]));
        }
    }
    Ok(JobSearch::default().with("error", text).link("/jobs", &[("guessed", "on")]))
}

pub(in crate::console) async fn show(visit: &Visit) -> Result<Page, Problem> {
    let queues = QueueSet::of(visit)?;
    let search = JobSearch::of(visit)?;
    let state = jobs::STATES.into_iter().find(|state| state.word() == visit.get("jobs"));
    let matches = Matches::of(&queues, &search).await;
    let results = Results { visit, search: &search, matches: &matches };
    let (list, next) = match state {
        Some(state) => results.of_state(state).await?,
        None => (results.of_all_states().await?, None),
    };
    let content = html! {
        (queues.omission())
        section.card.jobs {
            form.fields role="search" {
                (search.fields(true)) (queues.choice()) (hidden("jobs", visit.get("jobs")))
                button.primary { "Find" }
                @if !search.is_empty() { a.button href="/jobs" { "Clear" } }
            }
            (search.cause_note())
            @if visit.has("guessed") {
                p.condition {
                    "No job has this id, key, tenant or function, so errors were searched."
                }
            }
            (results.states(state))
            (list)
        }
        (pager(visit, next.as_deref()))
    };
    Ok(Page { title: "Jobs".to_owned(), content, live: true, ..Page::default() })
}

struct Results<'a> {
    visit: &'a Visit,
    search: &'a JobSearch,
    matches: &'a Matches<'a>,
}

impl Results<'_> {
    fn address(&self, state: Option<JobState>) -> String {
        let word = state.map_or("", JobState::word);
        self.search.link("/jobs", &[("queue", self.visit.get("queue")), ("jobs", word)])
    }

    fn states(&self, chosen: Option<JobState>) -> Markup {
        let total = self.matches.total();
        let current = |state| if state == chosen { Some("true") } else { None };
        html! {
            nav.states aria-label="States of jobs" {
                a href=(self.address(None)) aria-current=[current(None)] { "All" }
                @for state in jobs::STATES {
                    a href=(self.address(Some(state))) aria-current=[current(Some(state))] {
                        (job::label(state))
                        @if let Some(total) = &total { " " (jobs::count(total, state)) }
                    }
                }
            }
        }
    }

    fn table(&self, state: Option<JobState>) -> JobTable<'_> {
        let Self { visit, search, .. } = *self;
        let shows_queue = visit.get("queue").is_empty();
        JobTable { visit, state, view: None, search, shows_queue, selects: false }
    }

    /// Lists the first jobs of each state, with links to the rest.
    async fn of_all_states(&self) -> Result<Markup, Problem> {
        let mut jobs = Vec::new();
        let mut longer = Vec::new();
        for state in STATES_BY_URGENCY {
            let queues = self.matches.queues_with(state);
            let wanted = (self.search, state);
            let (found, next) =
                queue_set::list(self.visit, &queues, wanted, ROWS_PER_STATE, None).await?;
            jobs.extend(found);
            if next.is_some() {
                longer.push(state);
            }
        }
        let empty =
            if longer.is_empty() { "No job matches." } else { "The search is not finished." };
        let table = self.table(None).render(&jobs, empty).await;
        Ok(html! {
            (table)
            @if !longer.is_empty() {
                p.note.links {
                    "This list has up to " (ROWS_PER_STATE) " jobs of each state."
                    @for state in longer {
                        " " a href=(self.address(Some(state))) { "All " (state.word()) " jobs" }
                    }
                }
            }
        })
    }

    /// Lists one page of a state. Also returns the cursor of the next.
    async fn of_state(&self, state: JobState) -> Result<(Markup, Option<String>), Problem> {
        let queues = self.matches.queues_with(state);
        let cursor = Some(self.visit.get("after")).filter(|text| !text.is_empty());
        let (jobs, next) =
            queue_set::list(self.visit, &queues, (self.search, state), ROWS, cursor).await?;
        let is_cut = next.as_ref().is_some_and(|next| next.len() > CURSOR_BYTES_MAX);
        let empty = match next {
            Some(_) => "The search is not finished. The next page continues it.".to_owned(),
            None => format!("No {} job matches.", state.word()),
        };
        let table = self.table(Some(state)).render(&jobs, &empty).await;
        let list = html! {
            @if !jobs.is_empty() && !offered(state).is_empty() {
                p.condition.links {
                    "To act on all of them, or on some, open their queue:"
                    @for queue in queues {
                        @let place = [("queue", queue), ("jobs", state.word())];
                        " " a href=(self.search.link("/queue", &place)) { (queue) }
                    }
                }
            }
            (table)
            @if is_cut { p.note { "More jobs match. Choose one queue to page through them." } }
        };
        Ok((list, if is_cut { None } else { next }))
    }
}
