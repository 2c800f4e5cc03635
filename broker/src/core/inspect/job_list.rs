//! Lists a group's jobs in one state, page by page and with a bounded effort for each page.
//!
//! A cursor has a point for each queue, so a job that keeps its state is listed exactly once.

use std::collections::VecDeque;

use waybill_protocol::internal::jobs::{JobPage, ListPoint, ListedJob, PageQuery};
use waybill_protocol::job::{JobRecord, JobState, JobStatus, LIST_MAX, results};
use waybill_protocol::message::properties;
use waybill_store::{Location, QueueKey};

use super::Inspector;
use super::job_filter::Conditions;
use super::job_sources::{Scan, Source};
use super::job_status::peek_property;
use super::members::ClientDirectory;
use crate::core::settle::results::key_of_id;
use crate::core::state::positions::Match;
use crate::core::state::queues::queues;
use crate::error::BrokerError;

/// The most steps through a source, beside the two that each queue needs to find its first job.
const STEPS_MAX: usize = 256;
/// The most bytes of messages that are read.
const BYTES_MAX: usize = 16 * 1024 * 1024;
/// A read counts as at least this many bytes, which bounds the number of reads too.
const READ_BYTES_MIN: usize = 8 * 1024;
/// The most keys of a listed job.
const KEYS_MAX: usize = 8;

/// The part of one queue that remains to be listed.
struct QueueRest {
    key: QueueKey,
    found: VecDeque<Location>,
    /// The start of the step that follows `found`.
    next: Option<ListPoint>,
}

struct Listing<'a> {
    scan: Scan<'a>,
    topic: Option<&'a str>,
    conditions: Conditions<'a>,
    page: JobPage,
    steps_left: usize,
    bytes: usize,
}

impl Inspector {
    /// Lists the jobs on one topic. Without one, it lists a first page of those on all topics.
    pub(crate) async fn list_jobs(
        &self,
        (group, topic): (&str, Option<&str>),
        query: &PageQuery,
        clients: &(dyn ClientDirectory + Sync),
    ) -> Result<JobPage, BrokerError> {
        let group = self.state.group(group)?;
        let Some(state) = query.filter.state.filter(|state| *state != JobState::Finished) else {
            let reason = "finished jobs leave no trace; switch the group's results on";
            return Err(BrokerError::InvalidParameter(reason.into()));
        };
        let scan =
            Scan { inspector: self, group: &group, state, source: Source::of(state, &group) };
        let conditions = Conditions::new(&query.filter, &group)?;
        let rests = self.queues_to_list(scan, topic, query).await?;
        let page =
            JobPage { next: query.from.clone(), reached: Some(i64::MIN), ..JobPage::default() };
        let steps_left = STEPS_MAX + 2 * rests.len();
        let mut listing = Listing { scan, topic, conditions, page, steps_left, bytes: 0 };
        listing.fill(rests, query.max.min(LIST_MAX)).await?;
        if scan.source == Source::DeadLetters {
            for listed in &mut listing.page.jobs {
                self.add_times_of_result(&group.config.group_name, &mut listed.job.status).await?;
            }
        }
        self.add_reasons(
            &group,
            listing.page.jobs.iter_mut().map(|it| &mut it.job.status),
            clients,
        );
        Ok(listing.page)
    }

    async fn queues_to_list(
        &self,
        scan: Scan<'_>,
        topic: Option<&str>,
        query: &PageQuery,
    ) -> Result<Vec<QueueRest>, BrokerError> {
        let Scan { group, source, .. } = scan;
        let topics = match (source, topic.map(|name| self.state.topic(name)).transpose()?) {
            (Source::DeadLetters | Source::Results, _) => {
                Vec::from_iter(self.end_topic(&group.config.group_name, source))
            }
            (_, Some(topic)) => vec![topic],
            (_, None) => {
                let read = self.state.group_topics_of(group.id).into_iter();
                read.filter_map(|of| self.state.catalog.topic_by_id(of.topic)).collect()
            }
        };
        let mut names = query.filter.selection.clone();
        if let Some(id) = names.id.take_if(|_| source == Source::Results) {
            names.key = Some(key_of_id(&id));
        }
        let mut rests = Vec::new();
        for topic in topics {
            let mut named = self.locate_named(topic.id, &names).await?;
            if let Some(named) = &mut named {
                named.sort_by_key(|it| source.order(it).1);
            }
            let count =
                if matches!(source, Source::Ledger | Source::Notes) { queues(&topic) } else { 1 };
            for queue in 0..count {
                let key = QueueKey { topic: topic.id, queue };
                let from = query.from.get(&queue).copied().unwrap_or_default();
                let is_wanted =
                    |it: &Location| source.order(it).1 >= from && scan.may_want(key, it);
                let found = named.iter().flatten().copied().filter(is_wanted).collect();
                rests.push(QueueRest { key, found, next: named.is_none().then_some(from) });
            }
        }
        Ok(rests)
    }
}

impl Listing<'_> {
    async fn fill(&mut self, mut rests: Vec<QueueRest>, max: usize) -> Result<(), BrokerError> {
        let source = self.scan.source;
        loop {
            for rest in &mut rests {
                if !self.find_next(rest).await? {
                    return Ok(());
                }
            }
            rests.retain(|rest| !rest.found.is_empty());
            let first = rests
                .iter_mut()
                .min_by_key(|rest| rest.found.front().map(|it| (source.order(it).0, position(it))));
            let Some((location, queue)) =
                first.and_then(|it| Some((it.found.pop_front()?, it.key.queue)))
            else {
                self.page.reached = None;
                return Ok(());
            };
            let (rank, point) = source.order(&location);
            self.page.reached = Some(rank);
            if self.page.jobs.len() >= max || self.bytes >= BYTES_MAX {
                return Ok(());
            }
            let next = (queue, (point.0, point.1 + 1));
            self.page.next.extend([next]);
            // A transfer copies a result for each group that has yet to read it.
            if let Some(job) = self.read(location).await?
                && !self.page.jobs.iter().any(|listed| listed.job == job)
            {
                self.page.jobs.push(ListedJob { job, rank, next });
            }
        }
    }

    /// Searches a queue up to its next candidate or its end. Returns `false` at the bound.
    async fn find_next(&mut self, rest: &mut QueueRest) -> Result<bool, BrokerError> {
        while rest.found.is_empty()
            && let Some(from) = rest.next
        {
            if from != ListPoint::default() {
                self.page.next.insert(rest.key.queue, from);
            }
            let Some(steps_left) = self.steps_left.checked_sub(1) else { return Ok(false) };
            self.steps_left = steps_left;
            tokio::task::yield_now().await;
            let (found, next) = self.scan.step(rest.key, from)?;
            rest.found = found.into_iter().filter(|it| self.scan.may_want(rest.key, it)).collect();
            rest.next = next;
        }
        Ok(true)
    }

    /// Returns the status of a candidate, if it belongs into the list.
    async fn read(&mut self, location: Location) -> Result<Option<JobRecord>, BrokerError> {
        let Scan { inspector, group, source, .. } = self.scan;
        tokio::task::coop::consume_budget().await;
        let payload = inspector.state.search_body(position(&location), &mut self.bytes).await?;
        self.bytes += payload.as_ref().map_or(0, |payload| payload.len()).max(READ_BYTES_MIN);
        let Some(payload) = payload else { return Ok(None) };
        let job = match location {
            Location::Parked(_, row) => {
                inspector.scheduled_status(group, &row, &payload, row.time_ms)
            }
            Location::Queued(key, entry) => {
                let found = Match { queue: key.queue, entry, payload: payload.clone() };
                match source {
                    Source::DeadLetters => {
                        inspector.letter_status(&group.config.group_name, &found)
                    }
                    Source::Results => inspector.result_status(&found),
                    _ => inspector.queued_status(group, key.topic, &found)?,
                }
            }
        };
        // The tag of a result is the state.
        let tag_name = if source == Source::Results { results::JOB_TAG } else { properties::TAGS };
        let job = job.filter(|job| {
            self.topic.is_none_or(|topic| topic == job.topic)
                && self.conditions.matches_status(job, &payload, tag_name)
        });
        Ok(job.map(|mut job| {
            job.keys.truncate(KEYS_MAX);
            let status = JobStatus { checkpoint: None, result: None, ..job };
            let mut record = JobRecord::tagged(status, peek_property(&payload, tag_name));
            record.snoozed = inspector.is_snoozed(group.id, &record.status);
            inspector.state.describe_wait(group.id, &mut record);
            record
        }))
    }
}

fn position(location: &Location) -> u64 {
    match location {
        Location::Queued(_, entry) => entry.position,
        Location::Parked(_, row) => row.position,
    }
}
