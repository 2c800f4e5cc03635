//! Ends or changes leases for their holder: slot, ticket, broker, result.
//!
//! The handle is enough, and the client need not be registered. The broker decides whether a
//! delivery is still live, because a handle stays valid when its lease is extended.

use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;

use futures::future::{join, join_all};
use waybill_protocol::handle::ReceiptHandle;

use super::{Caller, Messaging, Problem, Subscription, rules};
use crate::backend::{BackendError, ForwardRequest, LeaseRef, LeaseRequest, LeaseResult};
use crate::batching::Cause;
use crate::limits;
use crate::receipts::{AckOutcome, AckTicket, ChangeOutcome, ChangeTicket, Holder};
use crate::slots::FinishGuard;

/// What a consumer reports about a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome<'a> {
    /// It has succeeded.
    Done,
    /// It is to be redelivered.
    Retry {
        /// The time until then.
        after: RetryDelay,
        /// Whether this delivery counts.
        attempt: AttemptCount,
    },
    /// It is to be dead-lettered.
    Fail {
        /// The id that the dead letter keeps.
        message_id: &'a str,
    },
    /// It goes on and keeps its slot. The sidecar no longer renews its lease.
    Extend {
        /// The new invisible duration, from now.
        ms: i64,
        /// Whether the delivery counts if the lease then expires.
        counts: bool,
        /// The client may mean [`Outcome::Retry`], so the sidecar repeats a failed request. An
        /// extension still gets no more than it asked for.
        may_be_retry: bool,
    },
}

/// The time until a redelivery. Outside job queues, it is clamped to `maxInvisibleTimeMills`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RetryDelay {
    /// This many milliseconds.
    Millis(i64),
    /// The group's delay for the attempt.
    Group {
        /// The client's own guess, which applies if the attempt is unknown here; 0 for none.
        fallback_ms: i64,
    },
}

/// Whether a delivery that is retried uses up an attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AttemptCount {
    /// It does: the job has failed.
    Counted,
    /// It does not.
    Uncounted,
    /// The worker has interrupted the job. Only a few of these are uncounted.
    Interrupted,
    /// The process that ran this job and others has died, so the broker isolates the culprit.
    Crashed,
}

/// An [`Outcome`] whose duration is decided.
#[derive(Clone, Copy)]
pub(crate) enum LeaseUpdate<'a> {
    Ack,
    Forward { message_id: &'a str },
    Nack { ms: i64, cause: Cause },
    Extend { ms: i64, cause: Cause },
}

/// A lease between its holder's report and the broker's answer.
struct PendingSettlement {
    ticket: SettlementTicket,
    /// Dropped after the ticket, so that a receive which gets the slot sees the result.
    _slot: Option<FinishGuard>,
}

enum SettlementTicket {
    Finish(AckTicket),
    Change(ChangeTicket),
}

/// The newest handle of a settled lease.
type SettleResult = Result<ReceiptHandle, Problem>;

impl Messaging {
    /// Applies an outcome to deliveries, and returns the newest handle of each, in order.
    ///
    /// Concurrent calls share their requests to brokers, so a list with several outcomes can be
    /// one call for each.
    ///
    /// # Errors
    /// The call is not admitted, or a name or the duration is invalid.
    pub async fn settle(
        &self,
        caller: &Caller,
        subscription: Subscription<'_>,
        handles: &[&str],
        outcome: Outcome<'_>,
    ) -> Result<Vec<SettleResult>, Problem> {
        let permit = match outcome {
            Outcome::Done | Outcome::Fail { .. } => Some(caller.admit_lease_call()?),
            // These are rejected later, because a retry must stop renewal even under overload.
            Outcome::Retry { .. } | Outcome::Extend { .. } => caller.admit_lease_call().ok(),
        };
        self.record_activity(caller)?;
        self.access.authorize(&caller.identity, subscription.needs())?;
        subscription.validate()?;
        if handles.len() > limits::ACK_ENTRIES {
            return Err(Problem::TooManyEntries);
        }
        if let Outcome::Extend { ms, .. } = outcome {
            rules::change_invisible_ms(ms, &self.config.get())?;
        }
        let Subscription { group, topic } = subscription;
        let holder = Holder { client: &caller.client_id, group, topic };
        let call =
            SettleCall { core: self, caller, holder, outcome, is_admitted: permit.is_some() };
        if outcome == Outcome::Done {
            return Ok(call.ack_together(handles).await);
        }
        // Each has its own delay, and two changes of one lease wait for each other.
        let settle = |handle| caller.in_time(call.settle_alone(handle));
        match handles {
            [handle] => Ok(vec![Box::pin(settle(handle)).await]),
            _ => Ok(join_all(handles.iter().copied().map(settle)).await),
        }
    }

    /// Acknowledges deliveries for a call that is admitted and authorized.
    pub(super) async fn ack_admitted(
        &self,
        holder: Holder<'_>,
        handles: Vec<ReceiptHandle>,
    ) -> Vec<LeaseResult> {
        let count = handles.len();
        let broker =
            |leases| self.messages.update_leases(leases, LeaseRequest::Ack { filtered: false });
        let mut results = self.settle_leases(holder, handles, LeaseUpdate::Ack, broker).await;
        results.resize_with(count, || Err(BackendError::Timeout));
        results
    }

    /// The one function that settles leases. `broker` gets their newest handles, and answers for
    /// each. An adapter that relays its client's own request passes that in.
    pub(crate) async fn settle_leases<F: Future<Output = Vec<LeaseResult>>>(
        &self,
        holder: Holder<'_>,
        handles: Vec<ReceiptHandle>,
        update: LeaseUpdate<'_>,
        broker: impl FnOnce(Vec<LeaseRef>) -> F,
    ) -> Vec<LeaseResult> {
        let mut pending = Vec::with_capacity(handles.len());
        let mut handles = handles.into_iter();
        while let Some(handle) = handles.next() {
            let mut begin = pin!(self.begin_settlement(holder, handle, update));
            if let Poll::Ready(settlement) = futures::poll!(&mut begin) {
                pending.push(settlement);
                continue;
            }
            // This one waits for a renewal. The rest begin now, in case the call is cancelled.
            let rest = handles.map(|handle| self.begin_settlement(holder, handle, update));
            let (first, rest) = Box::pin(join(begin, join_all(rest))).await;
            pending.push(first);
            pending.extend(rest);
            break;
        }
        let results = broker(leases_of(holder, &pending)).await;
        if results.iter().any(Result::is_err) && !matches!(update, LeaseUpdate::Extend { .. }) {
            let leases = leases_of(holder, &pending);
            let failures = leases.iter().zip(&results).filter_map(|(lease, result)| {
                result.as_ref().err().map(|error| (&lease.handle, error))
            });
            self.messages.announce_finished((holder.group, holder.topic), failures);
        }
        for (settlement, result) in pending.into_iter().zip(&results) {
            match settlement.ticket {
                SettlementTicket::Finish(ticket) => ticket.done(ack_outcome(update, result)),
                SettlementTicket::Change(ticket) => self.end_change(holder, ticket, update, result),
            }
        }
        results
    }

    async fn begin_settlement(
        &self,
        holder: Holder<'_>,
        handle: ReceiptHandle,
        update: LeaseUpdate<'_>,
    ) -> PendingSettlement {
        use SettlementTicket::{Change, Finish};
        let slot = self.record_report(holder, &handle, update);
        let receipts = &self.receipts;
        let ticket = match update {
            LeaseUpdate::Ack => Finish(receipts.resolve_for_ack(holder, handle).await),
            LeaseUpdate::Forward { .. } => {
                Finish(receipts.resolve_for_forward(holder, handle).await)
            }
            LeaseUpdate::Nack { ms, .. } => {
                Change(receipts.resolve_for_nack(holder, handle, ms).await)
            }
            LeaseUpdate::Extend { ms, .. } => {
                Change(receipts.resolve_for_change(holder, handle, ms).await)
            }
        };
        PendingSettlement { ticket, _slot: slot }
    }

    /// Records what is true whatever the broker answers. Returns the slot of a job that has ended.
    fn record_report(
        &self,
        holder: Holder<'_>,
        handle: &ReceiptHandle,
        update: LeaseUpdate<'_>,
    ) -> Option<FinishGuard> {
        if let LeaseUpdate::Nack { cause, .. } | LeaseUpdate::Extend { cause, .. } = update {
            self.receipts.set_nack_cause(holder, handle, cause);
        }
        match update {
            LeaseUpdate::Extend { ms, .. } => {
                self.receipts.extend_chosen(holder, handle, ms);
                None
            }
            _ => {
                self.receipts.end_chosen(holder, handle);
                self.messages.slots().finishing(holder, handle)
            }
        }
    }

    fn end_change(
        &self,
        holder: Holder<'_>,
        ticket: ChangeTicket,
        update: LeaseUpdate<'_>,
        result: &LeaseResult,
    ) {
        let (LeaseUpdate::Nack { ms, cause } | LeaseUpdate::Extend { ms, cause }) = update else {
            return;
        };
        let may_be_nack = !matches!(cause, Cause::Extension { .. });
        let is_retryable = result.as_ref().is_err_and(BackendError::is_retryable);
        if may_be_nack && is_retryable && !ticket.is_tracked() {
            self.receipts.adopt_nack(holder, ticket.handle(), ms);
            self.receipts.set_nack_cause(holder, ticket.handle(), cause);
        }
        if let LeaseUpdate::Extend { .. } = update {
            self.messages.slots().extend(holder, ticket.handle(), ms);
        }
        // The client has chosen when the message becomes visible, so renewal stops.
        ticket.done(match result {
            Ok(handle) => ChangeOutcome::Relinquished(handle.clone()),
            Err(BackendError::InvalidReceiptHandle(_)) => ChangeOutcome::Gone,
            Err(_) if may_be_nack => ChangeOutcome::NackPending,
            Err(_) => ChangeOutcome::Failed,
        });
    }
}

fn leases_of(holder: Holder<'_>, pending: &[PendingSettlement]) -> Vec<LeaseRef> {
    let group: Arc<str> = holder.group.into();
    let topic: Arc<str> = holder.topic.into();
    let lease = |settlement: &PendingSettlement| {
        let handle = match &settlement.ticket {
            SettlementTicket::Finish(ticket) => ticket.handle(),
            SettlementTicket::Change(ticket) => ticket.handle(),
        };
        LeaseRef { group: Arc::clone(&group), topic: Arc::clone(&topic), handle: handle.clone() }
    };
    pending.iter().map(lease).collect()
}

fn ack_outcome(update: LeaseUpdate<'_>, result: &LeaseResult) -> AckOutcome {
    match (result, update) {
        (Ok(_), _) => AckOutcome::Done,
        (Err(BackendError::InvalidReceiptHandle(_)), _) => AckOutcome::Gone,
        (Err(error), LeaseUpdate::Ack) if error.is_retryable() => AckOutcome::Pending,
        (Err(_), _) => AckOutcome::Failed,
    }
}

/// An authorized call of [`Messaging::settle`].
struct SettleCall<'a> {
    core: &'a Messaging,
    caller: &'a Caller,
    holder: Holder<'a>,
    outcome: Outcome<'a>,
    /// The call limit has allowed it.
    is_admitted: bool,
}

impl<'a> SettleCall<'a> {
    /// Acks all well-formed handles in one step.
    async fn ack_together(&self, texts: &[&str]) -> Vec<SettleResult> {
        let mut handles = Vec::with_capacity(texts.len());
        let mut malformed = Vec::new();
        for (index, text) in texts.iter().enumerate() {
            match rules::handle(text) {
                Ok(handle) => handles.push(handle),
                Err(problem) => malformed.push((index, problem)),
            }
        }
        let broker = |leases| self.ask_broker(leases, LeaseUpdate::Ack);
        let acked = self.core.settle_leases(self.holder, handles, LeaseUpdate::Ack, broker).await;
        let mut results: Vec<_> = acked.into_iter().map(|it| it.map_err(Problem::from)).collect();
        results.resize_with(texts.len() - malformed.len(), || Err(BackendError::Timeout.into()));
        for (index, problem) in malformed {
            results.insert(index, Err(problem));
        }
        results
    }

    async fn settle_alone(&self, text: &str) -> SettleResult {
        let handle = rules::handle(text)?;
        let update = self.decide(&handle).await?;
        if !self.is_admitted {
            let _slot = self.core.record_report(self.holder, &handle, update);
            if let LeaseUpdate::Nack { ms, .. } = update {
                self.core.receipts.nack(self.holder, &handle, ms);
            }
            return Err(Problem::FlowLimit);
        }
        let broker = |leases| self.ask_broker(leases, update);
        let mut results = self.core.settle_leases(self.holder, vec![handle], update, broker).await;
        Ok(results.pop().unwrap_or(Err(BackendError::Timeout))?)
    }

    /// Rare steps are boxed, here and elsewhere, so that the future of an ack stays small.
    async fn decide(&self, handle: &ReceiptHandle) -> Result<LeaseUpdate<'a>, Problem> {
        Ok(match self.outcome {
            Outcome::Done => LeaseUpdate::Ack,
            Outcome::Fail { message_id } => {
                if self.core.access.limits(&self.caller.identity) {
                    let Holder { group, topic, .. } = self.holder;
                    let lease = LeaseRef {
                        group: group.into(),
                        topic: topic.into(),
                        handle: handle.clone(),
                    };
                    Box::pin(self.core.messages.check_position(&lease)).await?;
                }
                LeaseUpdate::Forward { message_id }
            }
            Outcome::Retry { after, attempt } => {
                let ms = match after {
                    RetryDelay::Millis(ms) => ms,
                    RetryDelay::Group { fallback_ms } => {
                        let of_group = Box::pin(self.group_delay_ms(handle, fallback_ms)).await;
                        of_group.unwrap_or(fallback_ms)
                    }
                };
                let cause = match attempt {
                    AttemptCount::Counted => Cause::Nack { suspend: false },
                    AttemptCount::Uncounted => Cause::Nack { suspend: true },
                    AttemptCount::Interrupted => Cause::Interrupted,
                    AttemptCount::Crashed => Cause::HandlerDied,
                };
                let is_job_queue = self.core.messages.is_queue_group(self.holder.group);
                let ms = rules::retry_delay_ms(ms, is_job_queue, &self.core.config.get());
                LeaseUpdate::Nack { ms, cause }
            }
            Outcome::Extend { ms, counts, may_be_retry: true } => {
                LeaseUpdate::Extend { ms, cause: Cause::Nack { suspend: !counts } }
            }
            Outcome::Extend { ms, counts, may_be_retry: false } => {
                LeaseUpdate::Extend { ms, cause: Cause::Extension { suspend: !counts } }
            }
        })
    }

    /// The attempt of an untracked lease is unknown, as after a restart. The client's own delay is
    /// then the better guess, unless it is zero, which would use up all attempts at once.
    async fn group_delay_ms(&self, handle: &ReceiptHandle, fallback_ms: i64) -> Option<i64> {
        let tracked = self.core.receipts.earlier_deliveries(self.holder, handle);
        let earlier = tracked.or((fallback_ms <= 0).then_some(0))?;
        self.core.backoff_ms(self.holder, earlier).await
    }

    async fn ask_broker(&self, leases: Vec<LeaseRef>, update: LeaseUpdate<'_>) -> Vec<LeaseResult> {
        let request = match update {
            LeaseUpdate::Ack => LeaseRequest::Ack { filtered: false },
            LeaseUpdate::Nack { ms, cause } | LeaseUpdate::Extend { ms, cause } => {
                LeaseRequest::Change { invisible_ms: ms, cause }
            }
            LeaseUpdate::Forward { message_id } => {
                return join_all(leases.into_iter().map(|it| self.forward(it, message_id))).await;
            }
        };
        if self.caller.answer_by.is_none() {
            return self.core.messages.update_leases(leases, request).await;
        }
        // Each waits alone, so that those at quick brokers get their results, and every ticket one.
        let update = |lease| async move {
            let mut results = self.core.messages.update_leases(vec![lease], request).await;
            results.pop().unwrap_or(Err(BackendError::Timeout))
        };
        Box::pin(join_all(leases.into_iter().map(|it| self.caller.in_time(update(it))))).await
    }

    async fn forward(&self, lease: LeaseRef, message_id: &str) -> LeaseResult {
        let handle = lease.handle.clone();
        let timeout = self.core.broker_timeout();
        let forward = ForwardRequest { lease, message_id: message_id.to_owned(), timeout };
        self.core.messages.forward_to_dlq(forward).await?;
        Ok(handle)
    }
}
