//! The job queues that one page covers, and the list of their jobs in one order.

use futures::StreamExt as _;
use futures::future::BoxFuture;
use maud::{Markup, html};
use tokio::sync::Semaphore;
use waybill_admin::jobs::{Brokers, Jobs, Unavailable};
use waybill_ops::access::Operation;
use waybill_protocol::internal::job_queue::IS_ONLY_BROKER;
use waybill_protocol::job::{JobRecord, JobState};
use waybill_protocol::remoting::Command;

use super::access::Right;
use super::job_search::JobSearch;
use super::job_source::{JobSource, report_gaps};
use super::problem::Problem;
use super::visit::Visit;
use super::widgets::choice;

/// The queues of one page. Each costs every broker a request.
const QUEUES_MAX: usize = 200;
/// The requests that one page has in flight at a broker, which other pages share.
pub(super) const CALLS_AT_ONCE: usize = 6;

/// The queue that the parameter `queue` names, or else all that the viewer may see.
pub(super) struct QueueSet<'a> {
    visit: &'a Visit,
    pub(super) names: Vec<&'a str>,
    /// The number of queues beyond the bound.
    omitted: usize,
}

/// A job with the group that runs it, and the address of its broker.
pub(super) struct FoundJob {
    pub(super) group: String,
    pub(super) broker: String,
    pub(super) record: JobRecord,
}

impl<'a> QueueSet<'a> {
    pub(super) fn of(visit: &'a Visit) -> Result<Self, Problem> {
        let chosen = visit.get("queue");
        if !chosen.is_empty() {
            visit.viewer.require(&Right::new(Operation::ReadJobs, chosen, chosen))?;
            if !visit.sees_queue(chosen) {
                return Err(visit.missing_queue(chosen));
            }
            return Ok(Self { visit, names: vec![chosen], omitted: 0 });
        }
        let mut names = Vec::from_iter(visit.queues());
        let omitted = names.len().saturating_sub(QUEUES_MAX);
        names.truncate(QUEUES_MAX);
        Ok(Self { visit, names, omitted })
    }

    /// Asks about each queue, and returns the responses in the order of the names.
    pub(super) async fn each<T>(
        &self,
        ask: impl Fn(JobSource<'a>) -> BoxFuture<'a, T>,
    ) -> Vec<(&'a str, T)> {
        let mut calls = Vec::new();
        for name in &self.names {
            calls.push(ask(JobSource::new(self.visit, name, name)));
        }
        self.names.iter().copied().zip(in_turns(calls).await).collect()
    }

    /// Renders the form's choice of a queue.
    pub(super) fn choice(&self) -> Markup {
        let chosen = self.visit.get("queue");
        let mut options = vec![("", "All")];
        options.extend(self.visit.queues().take(QUEUES_MAX).map(|name| (name, name)));
        if !options.iter().any(|(name, _)| *name == chosen) {
            options.push((chosen, chosen));
        }
        choice("Queue", "queue", chosen, &options)
    }

    /// Says so if the page leaves queues out.
    pub(super) fn omission(&self) -> Markup {
        html! {
            @if self.omitted > 0 {
                p.banner {
                    "This page covers the first " (QUEUES_MAX) " job queues. Open any of the other "
                    (self.omitted) " from " a href="/queues" { "the list" } "."
                }
            }
        }
    }
}

/// Awaits calls, a few at a time, and returns their results in order.
pub(super) async fn in_turns<T>(calls: Vec<BoxFuture<'_, T>>) -> Vec<T> {
    futures::stream::iter(calls).buffered(CALLS_AT_ONCE).collect().await
}

/// Lists one page of the jobs of several queues. Also returns the cursor of the next.
pub(super) async fn list(
    visit: &Visit,
    queues: &[&str],
    (search, state): (&JobSearch, JobState),
    max: usize,
    cursor: Option<&str>,
) -> Result<(Vec<FoundJob>, Option<String>), Problem> {
    let sources = queues.iter().map(|name| JobSource::new(visit, name, name)).collect();
    let parts = QueueParts { sources, calls: Semaphore::new(CALLS_AT_ONCE) };
    let jobs = Jobs { brokers: &parts, group: "", topic: "" };
    let page = jobs.list(&search.filter(Some(state)), max, cursor).await?;
    for Unavailable { broker, message } in page.unavailable {
        let broker = split_part(&broker).1.to_owned();
        report_gaps(visit, [&Unavailable { broker, message }]);
    }
    let mut found = Vec::new();
    for (part, record) in page.jobs {
        let (queue, broker) = split_part(&part);
        found.push(FoundJob { group: queue.to_owned(), broker: broker.to_owned(), record });
    }
    Ok((found, page.next))
}

/// Presents each queue's part at each broker as one broker, so that one cursor covers them all.
struct QueueParts<'a> {
    sources: Vec<JobSource<'a>>,
    calls: Semaphore,
}

/// Returns the queue and the broker in the name of a part. Neither can contain a space.
fn split_part(name: &str) -> (&str, &str) {
    name.split_once(' ').unwrap_or_default()
}

impl Brokers for QueueParts<'_> {
    fn names(&self) -> Vec<String> {
        let mut names = Vec::new();
        for source in &self.sources {
            names.extend(source.names().iter().map(|broker| format!("{} {broker}", source.group)));
        }
        names
    }

    fn call<'a>(
        &'a self,
        name: &'a str,
        mut request: Command,
    ) -> BoxFuture<'a, Result<Command, String>> {
        Box::pin(async move {
            let (queue, broker) = split_part(name);
            let source = self.sources.iter().find(|source| source.group == queue);
            let source = source.ok_or("there is no such job queue")?;
            request.ext.set("consumerGroup", queue);
            request.ext.set("topic", queue);
            let _permit = self.calls.acquire().await;
            let mut answer = source.call(broker, request).await?;
            // A home has all jobs of its own queue, but the other queues still count.
            let others = answer.ext.iter().filter(|(name, _)| *name != IS_ONLY_BROKER).collect();
            answer.ext = others;
            Ok(answer)
        })
    }
}
