//! Acks, nacks and extensions, of one delivery or of a list.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures::future::join_all;
use futures::{StreamExt as _, stream};
use waybill_protocol::internal::jobs::NackCause;
use waybill_protocol::internal::joins::Condition;
use waybill_protocol::job::{DeliveryToken, JobOutcome, Progress, Report};

use super::body::{explain, parse_leniently, signed, text_or_base64};
use super::call::{Call, SESSION_MARK, WORKER_SEPARATOR};
use super::errors::{Failure, Reply, json};
use super::next_jobs::NextReceive;
use super::receive::handle_text;
use super::routes::{Operation, decode};
use super::wire::{Ack, Extend, LeaseAnswer, LeaseAnswers, Lenient, Nack, Outcomes};
use crate::limits;
use crate::messaging::{PendingReports, Problem, WorkerReport};

const RENEWED: &str = "invisibleMs has no effect: the server renews the leases of a session";
/// The time for which a job waits after a worker has not known it.
const UNKNOWN_DELAY_MS: i64 = 10_000;
/// The snoozes with a condition that one list has in flight. Each is a request of its own.
const WAITS_AT_ONCE: usize = 64;

type LeaseResult = Result<LeaseAnswer, Failure>;

/// A request about one delivery.
pub(super) trait LeaseRequest: Lenient + Default {
    /// Returns its receipt handle and what it says.
    fn split(self) -> Result<(Option<String>, WorkerReport), Failure>;

    /// Returns what its snooze waits for.
    fn condition(&self) -> Option<Condition> {
        None
    }
}

impl LeaseRequest for Ack {
    fn split(self) -> Result<(Option<String>, WorkerReport), Failure> {
        let result = text_or_base64("result", self.result, self.result_base64)?;
        Ok((self.receipt_handle, Report { result, ..JobOutcome::Succeed.into() }.into()))
    }
}

impl LeaseRequest for Nack {
    fn condition(&self) -> Option<Condition> {
        self.until.as_ref().map(|until| Condition::Children(until.children.clone()))
    }

    fn split(self) -> Result<(Option<String>, WorkerReport), Failure> {
        if self.until.is_some() && (self.count == Some(true) || self.retry == Some(false)) {
            return Err(Failure::both("until", "count: true or retry: false"));
        }
        let delay_ms = signed("delayMs", self.delay_ms)?;
        let cause = nack_cause(&self)?;
        let counts = self.count.unwrap_or(self.until.is_none());
        let outcome = match (self.retry.unwrap_or(true), counts) {
            _ if cause == NackCause::Unknown => {
                JobOutcome::Snooze { delay_ms: delay_ms.or(Some(UNKNOWN_DELAY_MS)) }
            }
            (true, true) => JobOutcome::Retry { delay_ms },
            (true, false) => JobOutcome::Snooze { delay_ms },
            (false, true) if delay_ms.is_none() => JobOutcome::Fail,
            (false, true) => return Err(Failure::both("retry: false", "delayMs")),
            (false, false) => return Err(Failure::both("retry: false", "count: false")),
        };
        let result = text_or_base64("result", self.result, self.result_base64)?;
        if self.progress.is_some() && !matches!(outcome, JobOutcome::Snooze { .. }) {
            return Err(Failure::invalid("only a snooze has a progress; add count: false"));
        }
        let progress = self.progress.map(Progress::from);
        let Self { error, checkpoint, .. } = self;
        let report = Report { outcome, error, checkpoint, progress, result };
        Ok((self.receipt_handle, WorkerReport { report, cause }))
    }
}

fn nack_cause(nack: &Nack) -> Result<NackCause, Failure> {
    let (name, cause) = match (nack.unknown == Some(true), nack.stuck == Some(true)) {
        (false, false) => return Ok(NackCause::Plain),
        (true, false) => ("unknown", NackCause::Unknown),
        (false, true) => ("stuck", NackCause::Stuck),
        (true, true) => return Err(Failure::both("unknown", "stuck")),
    };
    // The cause decides on the outcome.
    let others = [
        ("retry", nack.retry.is_some()),
        ("count", nack.count.is_some()),
        ("progress", nack.progress.is_some()),
        ("until", nack.until.is_some()),
    ];
    match others.into_iter().find(|(_, is_given)| *is_given) {
        Some((other, _)) => Err(Failure::both(name, other)),
        None => Ok(cause),
    }
}

impl LeaseRequest for Extend {
    fn split(self) -> Result<(Option<String>, WorkerReport), Failure> {
        let Self { receipt_handle, invisible_ms, checkpoint, progress } = self;
        let outcome = match signed("invisibleMs", invisible_ms)? {
            Some(invisible_ms) => JobOutcome::Extend { invisible_ms },
            None if checkpoint.is_some() || progress.is_some() => JobOutcome::Continue,
            None => return Err(Failure::invalid("give invisibleMs, checkpoint or progress")),
        };
        let progress = progress.map(Progress::from);
        Ok((receipt_handle, Report { checkpoint, progress, ..outcome.into() }.into()))
    }
}

pub(super) async fn answer<T: LeaseRequest>(call: &Call<'_>) -> Reply {
    let Some(handle) = call.target.handle else {
        let mut request: Outcomes<T> = parse_leniently(&call.body)?;
        if request.next.is_some() && call.target.route.operation == Operation::Extend {
            return Err(Failure::invalid("only acks and nacks can have next"));
        }
        let next = request.next.take().map(|next| NextReceive::read(call, next)).transpose()?;
        let (entries, conditions) = read_list(request)?;
        return list(call, entries, conditions, next).await;
    };
    let handle = decode(handle)?;
    let request = parse_leniently::<T>(&call.body)?;
    let condition = request.condition();
    let (in_body, report) = request.split()?;
    if in_body.is_some_and(|in_body| in_body != handle) {
        return Err(Failure::invalid("receiptHandle differs from the handle in the path"));
    }
    let (token, worker) = read_handle(&handle)?;
    if let Some(until) = condition {
        return Ok(json(&Box::pin(snooze_until(call, (token, worker), until, report)).await?));
    }
    let result = report_as(call, worker, vec![(token, report)], None).await?.pop();
    Ok(json(&result.ok_or(Problem::Defect)??))
}

async fn snooze_until(
    call: &Call<'_>,
    (token, worker): (DeliveryToken, Option<&str>),
    until: Condition,
    WorkerReport { report, .. }: WorkerReport,
) -> LeaseResult {
    let reported = call.core.snooze_until(&call.holder(worker)?, token, until, report).await?;
    Ok(LeaseAnswer { invisible_until: reported.invisible_until_ms, ..LeaseAnswer::default() })
}

/// The conditions of a list, by the index of their entry.
type Conditions = BTreeMap<usize, Condition>;

/// A receipt handle with its report, or the failure of a malformed entry.
type Entry = Result<(String, WorkerReport), Failure>;

fn read_list<T: LeaseRequest>(request: Outcomes<T>) -> Result<(Vec<Entry>, Conditions), Failure> {
    let Outcomes { entries, partial, malformed, .. } = request;
    if entries.len() > limits::ACK_ENTRIES {
        return Err(Problem::TooManyEntries.into());
    }
    let mut reports = Vec::with_capacity(entries.len());
    let mut conditions = Conditions::new();
    for (index, entry) in entries.into_iter().enumerate() {
        if let Some(until) = entry.condition() {
            conditions.insert(index, until);
        }
        let failure = match (malformed.get(&index), entry.split()) {
            (Some(error), _) => explain(error),
            (None, Ok((Some(handle), report))) => {
                reports.push(Ok((handle, report)));
                continue;
            }
            (None, Ok((None, _))) => Failure::invalid("receiptHandle is missing"),
            (None, Err(failure)) => failure,
        };
        if partial != Some(true) {
            return Err(failure.in_entry("entries", index));
        }
        reports.push(Err(failure));
    }
    Ok((reports, conditions))
}

/// The entries of a list that one worker has received.
#[derive(Default)]
struct WorkerShare {
    indexes: Vec<usize>,
    reports: Vec<(DeliveryToken, WorkerReport)>,
}

async fn list(
    call: &Call<'_>,
    mut entries: Vec<Entry>,
    mut conditions: Conditions,
    next: Option<NextReceive>,
) -> Reply {
    let mut results = Vec::with_capacity(entries.len());
    let mut shares: BTreeMap<Option<&str>, WorkerShare> = BTreeMap::new();
    let mut capacity = entries.len();
    let mut waits = Vec::new();
    for (index, entry) in entries.iter_mut().enumerate() {
        let (handle, report) = match entry {
            Ok((handle, report)) => (handle, report),
            Err(failure) => {
                results.push((index, Err(failure.clone())));
                continue;
            }
        };
        match (read_handle(handle), conditions.remove(&index)) {
            (Ok(delivery), Some(until)) => {
                let snooze = Box::pin(snooze_until(call, delivery, until, std::mem::take(report)));
                waits.push(async move { (index, snooze.await) });
            }
            (Ok((token, worker)), None) => {
                let share = shares.entry(worker).or_default();
                // Most lists have one worker.
                share.reports.reserve(std::mem::take(&mut capacity));
                share.indexes.push(index);
                share.reports.push((token, std::mem::take(report)));
            }
            (Err(failure), _) => results.push((index, Err(failure))),
        }
    }
    let next = next.map(|next| (next, Arc::new(PendingReports::new(topics_of(&shares)))));
    // A pop that carried one of several requests could overtake the others.
    let pending = match &next {
        Some((_, pending)) if shares.len() == 1 && waits.is_empty() => Some(&**pending),
        _ => None,
    };
    let mut calls = Vec::with_capacity(shares.len());
    for (worker, WorkerShare { indexes, reports }) in shares {
        calls.push(async move {
            let answers = report_as(call, worker, reports, pending).await;
            let answers = answers.unwrap_or_else(|failure| vec![Err(failure); indexes.len()]);
            indexes.into_iter().zip(answers)
        });
    }
    let reports = async move {
        results.extend(join_all(calls).await.into_iter().flatten());
        if !waits.is_empty() {
            let snoozes = stream::iter(waits).buffer_unordered(WAITS_AT_ONCE);
            results.extend(snoozes.collect::<Vec<_>>().await);
        }
        in_order(results)
    };
    match &next {
        Some((next, pending)) => Box::pin(next.answer(call.core, pending, reports)).await,
        None => Ok(json(&LeaseAnswers { results: reports.await, ..LeaseAnswers::default() })),
    }
}

fn topics_of(shares: &BTreeMap<Option<&str>, WorkerShare>) -> BTreeSet<String> {
    let mut topics = BTreeSet::new();
    for (token, _) in shares.values().flat_map(|share| &share.reports) {
        if !topics.contains(&token.topic) {
            topics.insert(token.topic.clone());
        }
    }
    topics
}

fn in_order(mut results: Vec<(usize, LeaseResult)>) -> Vec<LeaseAnswer> {
    results.sort_by_key(|(index, _)| *index);
    let failed = |failure: Failure| LeaseAnswer {
        error: Some(failure.into_detail()),
        ..LeaseAnswer::default()
    };
    results.into_iter().map(|(_, result)| result.unwrap_or_else(failed)).collect()
}

pub(super) fn read_handle(text: &str) -> Result<(DeliveryToken, Option<&str>), Failure> {
    let (token, worker) = match text.split_once(WORKER_SEPARATOR) {
        Some((token, worker)) => (token, Some(worker)),
        None => (text, None),
    };
    match token.parse::<DeliveryToken>() {
        Ok(token) => Ok((token, worker)),
        Err(error) => Err(Problem::HandleMalformed(error.to_string()).into()),
    }
}

async fn report_as(
    call: &Call<'_>,
    worker: Option<&str>,
    mut reports: Vec<(DeliveryToken, WorkerReport)>,
    pending: Option<&PendingReports>,
) -> Result<Vec<LeaseResult>, Failure> {
    let goes_on = call.target.route.operation == Operation::Extend;
    let mut answers = Vec::with_capacity(reports.len());
    let caller = call.holder(worker)?;
    let is_session = worker.is_some_and(|name| name.starts_with(SESSION_MARK));
    let mut ignored = Vec::new();
    for (index, (_, WorkerReport { report, .. })) in reports.iter_mut().enumerate() {
        // A length of the worker's own would end the renewal.
        if is_session && matches!(report.outcome, JobOutcome::Extend { .. }) {
            report.outcome = JobOutcome::Continue;
            ignored.push(index);
        }
    }
    let results = call.core.report_before(&caller, reports, pending).await?;
    for (index, result) in results.into_iter().enumerate() {
        // Without a name, the handle is the token of another worker, such as `waybill work`.
        if let (Ok(reported), Some(_), true) = (&result, worker, goes_on && !is_session) {
            call.core.join_stateless(&caller, &reported.token.group);
        }
        answers.push(result.map_err(Failure::from).map(|reported| LeaseAnswer {
            invisible_until: reported.invisible_until_ms,
            receipt_handle: goes_on.then(|| handle_text(&reported.token, worker)),
            warnings: ignored.binary_search(&index).is_ok().then(|| vec![RENEWED.to_owned()]),
            error: None,
        }));
    }
    Ok(answers)
}
