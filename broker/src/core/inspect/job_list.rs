//! Lists a group's jobs in one state, page by page and with a bounded effort for each page.
//!
//! A cursor has a point for each queue, so a job that keeps its state is listed exactly once.

use std::collections::VecDeque;
use std::ops::Range;

use waybill_protocol::internal::jobs::{JobPage, ListPoint, ListedJob, PageQuery};
use waybill_protocol::job::{JobRecord, JobState, LIST_MAX};
use waybill_store::{Location, QueueKey};

use super::Inspector;
use super::job_filter::Conditions;
use super::job_scan::{Scan, position};
use super::job_sources::Source;
use super::members::ClientDirectory;
use crate::core::settle::results::key_of_id;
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
    /// The point at which the range of time ends.
    end: ListPoint,
}

struct Listing<'a> {
    scan: Scan<'a>,
    topic: Option<&'a str>,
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
        let conditions = Conditions::new(&query.filter, &group)?;
        let source = Source::of(state, &group);
        let scan = Scan { inspector: self, group: &group, conditions: &conditions, state, source };
        let rests = self.queues_to_list(scan, topic, query).await?;
        let page =
            JobPage { next: query.from.clone(), reached: Some(i64::MIN), ..JobPage::default() };
        let steps_left = STEPS_MAX + 2 * rests.len();
        let mut listing = Listing { scan, topic, page, steps_left, bytes: 0 };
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
            for queue in 0..source.queues(&topic) {
                let key = QueueKey { topic: topic.id, queue };
                let Range { start, end } = scan.points_in_time(key)?;
                let from = query.from.get(&queue).copied().unwrap_or_default().max(start);
                let is_wanted =
                    |it: &Location| source.order(it).1 >= from && scan.may_want(key, it);
                let found = named.iter().flatten().copied().filter(is_wanted).collect();
                rests.push(QueueRest { key, found, next: named.is_none().then_some(from), end });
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
            && let Some(from) = rest.next.filter(|from| *from < rest.end)
        {
            if from != ListPoint::default() {
                self.page.next.insert(rest.key.queue, from);
            }
            let Some(steps_left) = self.steps_left.checked_sub(1) else { return Ok(false) };
            self.steps_left = steps_left;
            tokio::task::yield_now().await;
            let (found, next) = self.scan.step(rest.key, from)?;
            let is_wanted = |location: &Location| {
                self.scan.source.order(location).1 < rest.end
                    && self.scan.may_want(rest.key, location)
            };
            rest.found = found.into_iter().filter(is_wanted).collect();
            rest.next = next;
        }
        Ok(true)
    }

    /// Returns the status of a candidate, if it belongs into the list.
    async fn read(&mut self, location: Location) -> Result<Option<JobRecord>, BrokerError> {
        let Scan { inspector, group, .. } = self.scan;
        let before = self.bytes;
        let found = self.scan.read(self.topic, location, &mut self.bytes).await?;
        self.bytes = self.bytes.max(before + READ_BYTES_MIN);
        let Some((mut record, _)) = found else { return Ok(None) };
        record.status.keys.truncate(KEYS_MAX);
        record.snoozed = inspector.is_snoozed(group.id, &record.status);
        inspector.state.describe_wait(group.id, &mut record);
        Ok(Some(record))
    }
}
