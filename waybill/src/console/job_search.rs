//! The conditions on jobs in a page's address, and the form that sets them.

use maud::{Markup, html};
use waybill_protocol::internal::jobs::JobFilter;
use waybill_protocol::job::JobState;

use super::problem::Problem;
use super::visit::{Visit, link, parse_time};
use super::widgets::{field, hidden};
use crate::commands::lease::table::printable;

/// The parameters that select jobs.
const CONDITIONS: [&str; 8] =
    ["function", "tenant", "key", "id", "error", "cause", "since", "until"];

/// A search for jobs, apart from their queue and their state.
#[derive(Clone, Default)]
pub(super) struct JobSearch {
    /// The conditions as they were typed, without the empty ones.
    parameters: Vec<(&'static str, String)>,
    since_ms: Option<i64>,
    until_ms: Option<i64>,
}

impl JobSearch {
    pub(super) fn of(visit: &Visit) -> Result<Self, Problem> {
        let mut search = Self::default();
        for name in CONDITIONS {
            // A cause is never typed, and must match exactly.
            let value = if name == "cause" { visit.untrimmed(name) } else { visit.get(name) };
            search = search.with(name, value);
        }
        // Addresses of earlier releases have one condition, in `by` and `q`.
        let name = match visit.get("by") {
            "" | "id" => "id",
            "key" => "key",
            "tag" => "function",
            "tenant" => "tenant",
            "error" => "error",
            _other => return Err(Problem::invalid("Search by id, key, tag, tenant or error.")),
        };
        if !visit.get("q").is_empty() {
            search = search.with(name, visit.get("q"));
        }
        search.since_ms = search.get("since").map(parse_time).transpose()?;
        search.until_ms = search.get("until").map(parse_time).transpose()?;
        Ok(search)
    }

    /// Replaces a condition, or removes it if the value is empty. A new time counts only in links.
    pub(super) fn with(&self, name: &'static str, value: &str) -> Self {
        let mut search = self.clone();
        search.parameters.retain(|(own, _)| *own != name);
        if !value.is_empty() {
            search.parameters.push((name, value.to_owned()));
        }
        search
    }

    pub(super) fn get(&self, name: &str) -> Option<&str> {
        self.parameters.iter().find(|(own, _)| *own == name).map(|(_, value)| value.as_str())
    }

    pub(super) fn is_empty(&self) -> bool {
        self.parameters.is_empty()
    }

    /// Returns whether a key or an id stands beside another condition.
    pub(super) fn narrows_a_name(&self) -> bool {
        self.parameters.len() > 1 && self.get("key").or(self.get("id")).is_some()
    }

    pub(super) fn filter(&self, state: Option<JobState>) -> JobFilter {
        let text = |name| self.get(name).map(str::to_owned);
        let mut filter = JobFilter {
            state,
            error: text("error"),
            cause: text("cause"),
            since_ms: self.since_ms,
            until_ms: self.until_ms,
            ..JobFilter::default()
        };
        filter.selection.id = text("id");
        filter.selection.key = text("key");
        filter.selection.tags = text("function");
        filter.selection.tenant = text("tenant");
        filter
    }

    /// Returns the address of a page with these parameters, and then the conditions.
    pub(super) fn link(&self, path: &str, parameters: &[(&str, &str)]) -> String {
        let mut all = parameters.to_vec();
        all.extend(self.parameters.iter().map(|(name, value)| (*name, value.as_str())));
        link(path, &all)
    }

    /// Renders all conditions for a form that acts on the matching jobs.
    pub(super) fn hidden(&self) -> Markup {
        html! { @for (name, value) in &self.parameters { (hidden(name, value)) } }
    }

    /// Renders the fields of a search form. Outside job queues, the function is just a tag.
    pub(super) fn fields(&self, is_queue: bool) -> Markup {
        let input = |label: &str, name: &str, placeholder: &str| {
            field(label, name, self.get(name).unwrap_or_default(), placeholder)
        };
        html! {
            (input(if is_queue { "Function" } else { "Tag" }, "function", "any"))
            (input("Tenant", "tenant", "any"))
            (input("Key", "key", "any"))
            (input("Id", "id", "any"))
            (input("Error contains", "error", "any"))
            (input("Since", "since", "2h, or a time"))
            (input("Until", "until", "now"))
            @if let Some(cause) = self.get("cause") { (hidden("cause", cause)) }
        }
    }

    /// Names the cause that the jobs are limited to, since the form has no field for it.
    pub(super) fn cause_note(&self) -> Markup {
        html! {
            @if let Some(cause) = self.get("cause") {
                p.condition { "Only the cause " code.exception { (printable(cause)) } }
            }
        }
    }
}
