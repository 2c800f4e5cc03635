//! Passes on what workers say about their jobs: outcomes, checkpoints, progress and results.
//!
//! A report may reach any sidecar, so the broker alone decides on it.

use std::collections::BTreeMap;
use std::future::ready;

use futures::future::join_all;
use waybill_protocol::handle::ReceiptHandle;
use waybill_protocol::internal::job_queue::{DELAY_MAX_MS, is_queue_group};
use waybill_protocol::internal::jobs::{HandleAnswer, HandleReport, HandleReports, NackCause};
use waybill_protocol::internal::sessions::is_session;
use waybill_protocol::job::{DeliveryToken, ERROR_BYTES_MAX, JobOutcome, Report, shorten_error};

use super::{
    AttemptCount, Caller, LeaseUpdate, Messaging, Outcome, Problem, RetryDelay, Subscription, rules,
};
use crate::backend::{BackendError, LeaseRef, LeaseResult, PendingReports, RejectedReport};
use crate::batching::Cause;
use crate::limits;
use crate::receipts::Holder;

/// What a worker says about a delivery.
#[derive(Debug, Default)]
pub struct WorkerReport {
    /// The outcome, with facts about the job.
    pub report: Report,
    /// The cause of a nack.
    pub cause: NackCause,
}

impl From<Report> for WorkerReport {
    fn from(report: Report) -> Self {
        Self { report, cause: NackCause::Plain }
    }
}

/// A report that has taken effect.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reported {
    /// The token for later reports. With Waybill's broker, earlier ones stay valid.
    pub token: DeliveryToken,
    /// The end of the lease or of the delay in Unix milliseconds, unless the job has ended.
    pub invisible_until_ms: Option<i64>,
}

type ReportResult = Result<Reported, Problem>;

/// The reports of one request to a broker, for one group and topic.
struct BrokerShare {
    /// The index of each in the call.
    indexes: Vec<usize>,
    tokens: Vec<DeliveryToken>,
    batch: HandleReports,
    bytes: usize,
}

impl Messaging {
    /// Applies reports, and answers for each in order. Those that share broker, group and topic are
    /// one request and one write, as far as their size allows.
    ///
    /// # Errors
    /// The call is not admitted, or has too many reports.
    pub async fn report(
        &self,
        caller: &Caller,
        reports: Vec<(DeliveryToken, WorkerReport)>,
    ) -> Result<Vec<ReportResult>, Problem> {
        self.report_before(caller, reports, None).await
    }

    /// Like [`Self::report`]. With `pending`, a receive follows, whose pop may carry the reports.
    pub(crate) async fn report_before(
        &self,
        caller: &Caller,
        reports: Vec<(DeliveryToken, WorkerReport)>,
        pending: Option<&PendingReports>,
    ) -> Result<Vec<ReportResult>, Problem> {
        let _permit = caller.admit_lease_call()?;
        self.record_activity(caller)?;
        if reports.len() > limits::ACK_ENTRIES {
            return Err(Problem::TooManyEntries);
        }
        let mut results = Vec::with_capacity(reports.len());
        let mut by_ledger: BTreeMap<[String; 3], Vec<BrokerShare>> = BTreeMap::new();
        // Most calls have one share.
        let mut capacity = reports.len();
        let mut rest = reports.into_iter().enumerate().peekable();
        while let Some(names) = rest.peek().map(|(_, next)| ledger_of(&next.0).map(String::clone)) {
            let [_, group, topic] = &names;
            let (subscription, mut is_admitted) = (Subscription { group, topic }, false);
            let mut shares = by_ledger.remove(&names).unwrap_or_default();
            while let Some((index, (token, report))) =
                rest.next_if(|(_, next)| ledger_of(&next.0) == names.each_ref())
            {
                // One permission serves all neighbours, but the metrics count each refusal.
                let admitted =
                    if is_admitted { Ok(()) } else { self.admit_reports(caller, subscription) };
                is_admitted = admitted.is_ok();
                let mut checked = admitted;
                let outcome = report.report.outcome;
                if is_admitted && let Some(ms) = outcome.duration_ms() {
                    checked = Box::pin(self.check_duration(subscription, outcome, ms)).await;
                }
                match checked.and_then(|()| report_entry(&token, report)) {
                    Ok(entry) => add_to_last(&mut shares, &mut capacity, index, token, entry),
                    Err(problem) => results.push((index, Err(problem))),
                }
            }
            by_ledger.insert(names, shares);
        }
        // A pop that carried one of several requests could overtake the others.
        let requests: usize = by_ledger.values().map(Vec::len).sum();
        let pending = if requests == 1 { pending } else { None };
        let mut calls = Vec::with_capacity(by_ledger.len());
        for shares in by_ledger.into_values() {
            calls.push(self.report_in_order(caller, shares, pending));
        }
        results.extend(join_all(calls).await.into_iter().flatten());
        results.sort_by_key(|(index, _)| *index);
        Ok(results.into_iter().map(|(_, result)| result).collect())
    }

    pub(super) fn admit_reports(
        &self,
        caller: &Caller,
        subscription: Subscription<'_>,
    ) -> Result<(), Problem> {
        self.access.authorize(&caller.identity, subscription.needs())?;
        subscription.validate()?;
        self.sessions.members().record_call(&caller.client_id, subscription.group);
        Ok(())
    }

    /// In a job queue, a snooze or a retry may wait as long as a delayed job.
    async fn check_duration(
        &self,
        Subscription { group, topic }: Subscription<'_>,
        outcome: JobOutcome,
        ms: i64,
    ) -> Result<(), Problem> {
        match rules::change_invisible_ms(ms, &self.config.get()) {
            Err(too_long @ Problem::InvisibleTooLong(_)) if outcome.ends_delivery() => {
                let group = self.messages.group_config(group, Some(topic)).await?;
                if !is_queue_group(&group.attributes) {
                    return Err(too_long);
                }
                if ms > DELAY_MAX_MS {
                    Err(Problem::InvisibleTooLong(DELAY_MAX_MS))
                } else {
                    Ok(())
                }
            }
            checked => checked.map(drop),
        }
    }

    async fn report_in_order(
        &self,
        caller: &Caller,
        shares: Vec<BrokerShare>,
        pending: Option<&PendingReports>,
    ) -> Vec<(usize, ReportResult)> {
        let mut all = Vec::new();
        for BrokerShare { indexes, tokens, batch, .. } in shares {
            let results = self.report_share(caller, tokens, &batch, pending).await;
            let results = results.unwrap_or_else(|problem| vec![Err(problem); indexes.len()]);
            all.extend(indexes.into_iter().zip(results));
        }
        all
    }

    async fn report_share(
        &self,
        caller: &Caller,
        tokens: Vec<DeliveryToken>,
        batch: &HandleReports,
        pending: Option<&PendingReports>,
    ) -> Result<Vec<ReportResult>, Problem> {
        let Some(first) = tokens.first() else { return Ok(Vec::new()) };
        let (group, topic) = (first.group.clone(), first.topic.clone());
        let holder = Holder { client: &caller.client_id, group: &group, topic: &topic };
        let plain_ack = Report::from(JobOutcome::Succeed);
        // RocketMQ's acks can be combined, but do not say that they came too late, or that a
        // session has ended the job itself.
        let now_ms = self.clock.now_ms();
        if batch.entries.iter().all(|entry| entry.report == plain_ack)
            && tokens.iter().all(|token| token.handle.next_visible_time() > now_ms)
            && !self.messages.keeps_results(&first.group)
            && !is_session(&caller.client_id)
        {
            let handles = tokens.iter().map(|token| token.handle.clone()).collect();
            let results = self.ack_admitted(holder, handles).await;
            // Only a report counts after a redelivery. It repeats the others, which does no harm.
            if !results.iter().any(|it| matches!(it, Err(BackendError::InvalidReceiptHandle(_)))) {
                let reported = tokens.into_iter().zip(results).map(|(token, result)| {
                    result
                        .map(|_| Reported { token, invisible_until_ms: None })
                        .map_err(Problem::from)
                });
                return Ok(reported.collect());
            }
        }
        let names = (holder.group, holder.topic);
        let broker = &first.handle.broker_name;
        let answers = self.messages.report_jobs(broker, names, batch, pending).await;
        if let Err(BackendError::NotSupported) = answers {
            let mut calls = Vec::new();
            for (token, entry) in tokens.into_iter().zip(&batch.entries) {
                calls.push(self.report_to_older_broker(caller, token, &entry.report));
            }
            return Ok(join_all(calls).await);
        }
        if let Err(error) = &answers {
            let reports = tokens.iter().zip(&batch.entries);
            let ends = reports.filter(|(_, entry)| entry.report.outcome.ends_delivery());
            self.messages.announce_finished(names, ends.map(|(token, _)| (&token.handle, error)));
        }
        let mut results = Vec::with_capacity(tokens.len());
        let mut ended = Vec::with_capacity(tokens.len());
        for ((token, entry), answer) in tokens.into_iter().zip(&batch.entries).zip(answers?) {
            let outcome = entry.report.outcome;
            results.push(self.follow_report(holder, token, outcome, answer, &mut ended).await);
        }
        let (handles, answers): (Vec<_>, Vec<_>) = ended.into_iter().unzip();
        self.settle_leases(holder, handles, LeaseUpdate::Ack, |_| ready(answers)).await;
        Ok(results)
    }

    /// Brings the caller's slot and renewal in line with what the broker has done.
    ///
    /// The jobs that have `ended` are only collected, so that they can be settled together.
    pub(super) async fn follow_report(
        &self,
        holder: Holder<'_>,
        mut token: DeliveryToken,
        outcome: JobOutcome,
        answer: Result<HandleAnswer, RejectedReport>,
        ended: &mut Vec<(ReceiptHandle, LeaseResult)>,
    ) -> ReportResult {
        let before = token.handle.clone();
        let result = match &answer {
            Ok(answer) => {
                token.handle.invisible_time =
                    answer.report.invisible_time.unwrap_or(before.invisible_time);
                Ok(token.handle.clone())
            }
            Err(RejectedReport { error: lost @ BackendError::InvalidReceiptHandle(_), .. }) => {
                Err(lost.clone())
            }
            Err(rejected) => return Err(rejected.error.clone().into()),
        };
        let ms = outcome.duration_ms().unwrap_or(0);
        let update = match outcome {
            JobOutcome::Continue => None,
            JobOutcome::Extend { .. } if result.is_ok() => {
                Some(LeaseUpdate::Extend { ms, cause: Cause::Extension { suspend: false } })
            }
            JobOutcome::Extend { .. } => None,
            JobOutcome::Succeed | JobOutcome::Fail => Some(LeaseUpdate::Ack),
            JobOutcome::Retry { .. } | JobOutcome::Snooze { .. } => {
                let suspend = matches!(outcome, JobOutcome::Snooze { .. });
                Some(LeaseUpdate::Nack { ms, cause: Cause::Nack { suspend } })
            }
        };
        if let Some(LeaseUpdate::Ack) = update {
            ended.push((before, result));
        } else if let Some(update) = update {
            self.settle_leases(holder, vec![before], update, |_| ready(vec![result])).await;
        }
        match answer {
            Ok(answer) => Ok(Reported { token, invisible_until_ms: answer.report.until }),
            Err(RejectedReport { error, stop: Some(reason) }) => {
                Err(Problem::Stopped(error, reason))
            }
            Err(RejectedReport { error, stop: None }) => Err(error.into()),
        }
    }

    /// Says a report in RocketMQ's requests, if they can say it.
    async fn report_to_older_broker(
        &self,
        caller: &Caller,
        token: DeliveryToken,
        report: &Report,
    ) -> ReportResult {
        if report.checkpoint.is_some() || report.progress.is_some() || report.result.is_some() {
            return Err(BackendError::NotSupported.into());
        }
        let of_group = RetryDelay::Group { fallback_ms: 0 };
        let after = report.outcome.duration_ms().map_or(of_group, RetryDelay::Millis);
        let outcome = match report.outcome {
            JobOutcome::Continue => return Err(BackendError::NotSupported.into()),
            JobOutcome::Extend { invisible_ms } => {
                Outcome::Extend { ms: invisible_ms, counts: true, may_be_retry: false }
            }
            JobOutcome::Succeed => Outcome::Done,
            JobOutcome::Fail => Outcome::Fail { message_id: "" },
            JobOutcome::Retry { .. } => Outcome::Retry { after, attempt: AttemptCount::Counted },
            JobOutcome::Snooze { .. } => Outcome::Retry { after, attempt: AttemptCount::Uncounted },
        };
        if let Some(text) = &report.error {
            let DeliveryToken { group, topic, handle } = token.clone();
            let lease = LeaseRef { group: group.into(), topic: topic.into(), handle };
            if let Err(error) = self.messages.note_error(&lease, text.clone()).await {
                tracing::debug!(%error, "the broker does not store the error of a job");
            }
        }
        let subscription = Subscription { group: &token.group, topic: &token.topic };
        let text = token.handle.to_string();
        let mut results = self.settle(caller, subscription, &[text.as_str()], outcome).await?;
        let handle = results.pop().unwrap_or(Err(Problem::Defect))?;
        let goes_on = matches!(outcome, Outcome::Retry { .. } | Outcome::Extend { .. });
        let invisible_until_ms = goes_on.then(|| handle.next_visible_time());
        Ok(Reported { token: DeliveryToken { handle, ..token }, invisible_until_ms })
    }
}

fn report_entry(
    token: &DeliveryToken,
    WorkerReport { mut report, cause }: WorkerReport,
) -> Result<HandleReport, Problem> {
    report.check()?;
    report.error = report.error.map(|error| shorten_error(&error, ERROR_BYTES_MAX));
    let handle = &token.handle;
    let (Ok(queue_id), Ok(offset)) = (handle.queue_id.try_into(), handle.offset.try_into()) else {
        return Err(Problem::HandleMalformed("it names no delivery".to_owned()));
    };
    let handle_ms = Some(handle.invisible_time);
    Ok(HandleReport { queue_id, offset, pop_time: handle.pop_time, handle_ms, report, cause })
}

/// Returns the names of broker, group and topic.
fn ledger_of(token: &DeliveryToken) -> [&String; 3] {
    [&token.handle.broker_name, &token.group, &token.topic]
}

/// Adds a report to the last share, or to a new one if that is full, which uses up `capacity`.
fn add_to_last(
    shares: &mut Vec<BrokerShare>,
    capacity: &mut usize,
    index: usize,
    token: DeliveryToken,
    entry: HandleReport,
) {
    let bytes = entry.report.bytes();
    if shares.last().is_none_or(|last| last.bytes + bytes > limits::BATCH_BODY_BYTES) {
        let capacity = std::mem::take(capacity);
        shares.push(BrokerShare {
            indexes: Vec::with_capacity(capacity),
            tokens: Vec::with_capacity(capacity),
            batch: HandleReports { entries: Vec::with_capacity(capacity) },
            bytes: 0,
        });
    }
    let Some(share) = shares.last_mut() else { return };
    share.indexes.push(index);
    share.tokens.push(token);
    share.batch.entries.push(entry);
    share.bytes += bytes;
}
