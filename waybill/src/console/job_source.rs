//! The brokers of a request, as `waybill_admin::jobs` reaches them.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::time::Instant;
use waybill_admin::jobs::{self, Brokers, Counted, Jobs, JobsError, Listed, Tallied, Unavailable};
use waybill_admin::queues;
use waybill_admin::schedules::{self, ScheduleError};
use waybill_ops::access::Operation;
use waybill_protocol::group_settings::FAIRNESS_KEY;
use waybill_protocol::internal::job_queue::Parts;
use waybill_protocol::internal::jobs::JobFilter;
use waybill_protocol::internal::schedules::{ScheduleAnswer, ScheduleRequest};
use waybill_protocol::internal::tallies::Grouping;
use waybill_protocol::job::{JobList, JobRecord, JobState};
use waybill_protocol::remoting::Command;
use waybill_protocol::remoting::codes::response;
use waybill_protocol::remoting::inspect::COST_MICROS;

use super::access::Right;
use super::job_search::JobSearch;
use super::problem::Problem;
use super::visit::{Answers, Visit, decode};
use super::widgets::ROWS;
use crate::broker::body;

/// Returns the filter for a search of the viewer in a topic.
pub(super) fn filter(
    visit: &Visit,
    topic: &str,
    search: &JobSearch,
    state: Option<JobState>,
) -> JobFilter {
    let reader = visit.viewer.reader(topic).map(|reader| reader.encode());
    JobFilter { reader, ..search.filter(state) }
}

/// The jobs of a group on a topic.
pub(super) struct JobSource<'a> {
    visit: &'a Visit,
    pub(super) group: &'a str,
    pub(super) topic: &'a str,
    addresses: Vec<String>,
    /// The brokers that have turned out too old to count, search and page.
    older: Mutex<BTreeSet<String>>,
}

impl<'a> JobSource<'a> {
    pub(super) fn new(visit: &'a Visit, group: &'a str, topic: &'a str) -> Self {
        let addresses = visit.brokers().iter().map(|broker| broker.address.clone()).collect();
        Self { visit, group, topic, addresses, older: Mutex::default() }
    }

    pub(super) fn only_on(self, address: &str) -> Self {
        Self { addresses: vec![address.to_owned()], ..self }
    }

    pub(super) fn jobs(&self) -> Jobs<'_> {
        Jobs { brokers: self, group: self.group, topic: self.topic }
    }

    pub(super) fn has_older_broker(&self) -> bool {
        !self.older.lock().is_empty()
    }

    /// Returns `None` if the counts are unknown.
    pub(super) async fn counts(&self) -> Option<Counted> {
        let counted = self.jobs().counts().await.ok()?;
        self.report(&counted.unavailable);
        (!self.has_older_broker()).then_some(counted)
    }

    /// Counts the jobs that a search finds. Returns `None` if some broker cannot.
    pub(super) async fn matches(&self, search: &JobSearch) -> Option<Counted> {
        if search.is_empty() {
            return self.counts().await;
        }
        // A broker that is too old for this count may still list the jobs.
        let source = Self::new(self.visit, self.group, self.topic);
        let counted = source.timed_tally(search, None, None, 0).await.ok()?.counted;
        source.report(&counted.unavailable);
        if source.has_older_broker() { None } else { Some(counted) }
    }

    /// Counts the jobs that a search finds in up to `max` groups, and names the missing brokers.
    pub(super) async fn tally(
        &self,
        search: &JobSearch,
        state: Option<JobState>,
        grouping: Grouping,
        max: usize,
    ) -> Result<Tallied, Problem> {
        let tallied = match self.timed_tally(search, state, Some(grouping), max).await {
            Err(_) if self.has_older_broker() => return Err(too_old()),
            tallied => tallied?,
        };
        report_gaps(self.visit, &tallied.counted.unavailable);
        Ok(tallied)
    }

    async fn timed_tally(
        &self,
        search: &JobSearch,
        state: Option<JobState>,
        grouping: Option<Grouping>,
        max: usize,
    ) -> Result<Tallied, JobsError> {
        let filter = filter(self.visit, self.topic, search, state);
        let began = Instant::now();
        let tallied = self.jobs().tally(&filter, grouping, max).await;
        *self.visit.counting.lock() += began.elapsed();
        let needs_tenants = filter.selection.tenant.is_some() || grouping == Some(Grouping::Tenant);
        // Brokers reject a question about the tenants of an ordered queue, which must not spoil a
        // search of all queues.
        if needs_tenants
            && matches!(tallied, Err(JobsError::Broker(_)))
            && self.lacks_tenants().await
        {
            return Ok(Tallied::default());
        }
        tallied
    }

    async fn lacks_tenants(&self) -> bool {
        if !self.visit.is_queue(self.group, self.topic) {
            return false;
        }
        let request = queues::find(self.topic).command();
        let answers = self.visit.call_all(&|_| request.clone()).await;
        let found: Answers<Parts> = answers.and_then(decode).unwrap_or_default();
        let mut groups = found.iter().filter_map(|(_, parts)| parts.group.as_ref());
        groups.any(|group| !group.attributes.contains_key(FAIRNESS_KEY.key))
    }

    /// Returns the page that a search and the request's cursor select.
    pub(super) async fn page(
        &self,
        search: &JobSearch,
        state: JobState,
    ) -> Result<Listed, Problem> {
        let filter = filter(self.visit, self.topic, search, Some(state));
        let cursor = Some(self.visit.get("after")).filter(|text| !text.is_empty());
        let mut page = match self.jobs().list(&filter, ROWS, cursor).await {
            Err(_) if self.has_older_broker() => Listed::default(),
            listed => listed?,
        };
        self.report(&page.unavailable);
        let is_plain = cursor.is_none() && search.is_empty();
        let older = if is_plain { self.older.lock().clone() } else { BTreeSet::new() };
        for address in older {
            let request = jobs::list(self.group, Some(self.topic), state, ROWS).command();
            let broker = self.visit.broker(&address)?;
            if let Some(answer) = self.visit.call(&broker, request).await? {
                let found = body::<JobList>(&answer)?.jobs;
                page.jobs
                    .extend(found.into_iter().map(|job| (address.clone(), JobRecord::from(job))));
            }
        }
        Ok(page)
    }

    /// Reads the schedules of the job queue, if the viewer may.
    pub(super) async fn schedules(
        &self,
        request: &ScheduleRequest,
    ) -> Result<ScheduleAnswer, Problem> {
        self.visit.viewer.require(&Right::new(Operation::ReadJobs, self.group, self.topic))?;
        schedules::ask(self, self.topic, request).await.map_err(|error| match error {
            ScheduleError::NoQueue => self.visit.missing("job queue", self.topic),
            ScheduleError::Refused(_, text) => Problem::not_found(text),
            ScheduleError::Broker(_) if self.has_older_broker() => {
                Problem::unavailable("The brokers are too old for schedules. Upgrade them.")
            }
            ScheduleError::Broker(error) => JobsError::Broker(error).into(),
            ScheduleError::Unavailable(text) => Problem::unavailable(text),
        })
    }

    /// Names the brokers that are missing for another reason than their age.
    fn report(&self, unavailable: &[Unavailable]) {
        let older = self.older.lock();
        report_gaps(self.visit, unavailable.iter().filter(|part| !older.contains(&part.broker)));
    }
}

/// Adds brokers to those that the page names as left out.
pub(super) fn report_gaps<'a>(visit: &Visit, parts: impl IntoIterator<Item = &'a Unavailable>) {
    let mut gaps = visit.gaps.lock();
    for part in parts {
        if !gaps.contains(&part.message) {
            gaps.insert(part.to_string());
        }
    }
}

pub(super) fn too_old() -> Problem {
    Problem::new(http::StatusCode::CONFLICT, "The brokers are too old for this page. Upgrade them.")
}

impl Brokers for JobSource<'_> {
    fn names(&self) -> Vec<String> {
        self.addresses.clone()
    }

    fn call<'a>(
        &'a self,
        name: &'a str,
        request: Command,
    ) -> BoxFuture<'a, Result<Command, String>> {
        Box::pin(async move {
            let broker = self.visit.broker(name).map_err(|problem| problem.text)?;
            let answer = match self.visit.known_error(&broker) {
                Some(error) => Err(error),
                None => broker.call(request).await.map_err(|failure| failure.message().to_owned()),
            };
            let answer =
                answer.inspect_err(|error| self.visit.gaps.lock().extend([error.clone()]))?;
            if answer.code == response::REQUEST_CODE_NOT_SUPPORTED {
                self.older.lock().insert(name.to_owned());
            }
            let micros = answer.ext.get(COST_MICROS).and_then(|it| it.parse::<u64>().ok());
            let mean = micros.unwrap_or(0) / self.addresses.len().max(1) as u64;
            *self.visit.cost.lock() += Duration::from_micros(mean);
            Ok(answer)
        })
    }
}

impl From<JobsError> for Problem {
    fn from(error: JobsError) -> Self {
        match error {
            JobsError::Cursor => {
                Self::invalid("The page's address is damaged. Start at the first page.")
            }
            JobsError::Broker(error) => Self::new(http::StatusCode::CONFLICT, error.to_string()),
            JobsError::Unavailable(text) => Self::unavailable(text),
        }
    }
}
