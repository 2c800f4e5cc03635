//! Pops and notifications for lite topics, with long polling.
//!
//! New work wakes the members that subscribe to it. An ack or a deadline wakes any one poll of the
//! group, which finds the names that it frees and wakes their members.

use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use tokio_util::sync::CancellationToken;
use waybill_protocol::message::{StoredMessage, properties};

use super::notification::Notice;
use super::{Pop, PopAnswer, answer, attempt_hash};
use crate::core::ledger::LeaseTerms;
use crate::core::receive::Receiver;
use crate::core::receive::limits::Usage;
use crate::core::receive::lite::choose::{Choice, LiteDemand};
use crate::core::state::candidates::ResolvedPop;
use crate::core::state::lite;
use crate::core::state::waiters::WaitKind;
use crate::error::BrokerError;
use crate::limits;

impl Receiver {
    /// Like [`Receiver::pop`], for the lite topics that the client reads.
    pub(crate) async fn pop_lite(
        &self,
        pop: &Pop,
        gone: &CancellationToken,
    ) -> Result<PopAnswer, BrokerError> {
        let (resolved, Choice { leased, messages, .. }) =
            self.poll_lite(pop, pop.max, gone).await?;
        if gone.is_cancelled() {
            self.release_undelivered(&resolved, &leased);
            return Err(BrokerError::PollingTimeout);
        }
        let numbered = |(offset, entry, payload)| (entry, with_lite_offset(payload, offset));
        let payloads: Vec<_> = messages.into_iter().map(numbered).collect();
        // Deletion closes the ledger before it removes metrics, so this cannot recreate a series.
        if let Ok(_open) = resolved.open_ledger() {
            self.state.metrics.messages_out(&pop.topic, &pop.group, &payloads);
        }
        answer(&pop.topic, leased, payloads)
    }

    /// Like [`Receiver::notice`], for the lite topics that the client reads.
    pub(crate) async fn notice_lite(
        &self,
        pop: &Pop,
        gone: &CancellationToken,
    ) -> Result<Notice, BrokerError> {
        match self.poll_lite(pop, 0, gone).await {
            Ok(_) => Ok(Notice::Messages),
            Err(BrokerError::PollingTimeout) => Ok(Notice::Nothing),
            Err(BrokerError::PollingFull(_)) => Ok(Notice::Full),
            Err(error) => Err(error),
        }
    }

    async fn resolve_lite(&self, pop: &Pop) -> Result<ResolvedPop, BrokerError> {
        // Checked first, or a mistaken client would create the group or make it a reader.
        lite::check_bound(&*self.state.group(&pop.group)?, &*self.state.topic(&pop.topic)?)?;
        self.resolve_for(pop, true).await
    }

    /// Waits until the client has work, and leases up to `max` messages of it.
    async fn poll_lite(
        &self,
        pop: &Pop,
        max: usize,
        gone: &CancellationToken,
    ) -> Result<(ResolvedPop, Choice), BrokerError> {
        let poll_end = pop.born_ms.saturating_add(pop.poll_ms.max(0));
        if self.state.now() > poll_end.saturating_add(limits::POP_LATE_MS) {
            return Err(BrokerError::PollingTimeout);
        }
        let scan_end = poll_end.max(self.state.now().saturating_add(limits::SCAN_MS_MAX));
        let (demand, mut waiting) = (self.lite_demand(pop, max), None);
        loop {
            let resolved = self.resolve_lite(pop).await?;
            let own = self.join_lite_group(&resolved, demand.client)?;
            let waiters = std::sync::Arc::clone(&resolved.group_topic.waiters);
            let any = waiters.signal(None);
            let (own, any, every) = (own.notified(), any.notified(), waiters.notification());
            tokio::pin!(own, any, every);
            if waiting.is_some() {
                any.as_mut().enable();
            }
            let (mut choice, limit_ms) = self.within_limits(resolved.demand(pop), |allowance| {
                let demand = LiteDemand { allowance: allowance.messages, ..demand };
                let choice = self.choose_lite(&resolved, demand)?;
                let (delivered, has_more) = (choice.messages.len(), choice.leased.rest > 0);
                Ok((choice, Usage { delivered, has_more, is_key_limited: false }))
            })?;
            let armed_ms = choice.next_deadline_ms.unwrap_or(i64::MAX);
            resolved.group_topic.armed_ms.store(armed_ms, Ordering::Relaxed);
            if let Some((commit, writes)) = choice.commit.take() {
                commit.await?;
                resolved.group_topic.lite_state().settle(writes);
            }
            if choice.has_work || !choice.messages.is_empty() {
                // Waiting polls may have no timer for the new leases.
                waiters.wake_each_queue();
                return Ok((resolved, choice));
            }
            if let Some(position) = choice.away {
                self.state.fetch_body(position).await?;
            }
            let (now, goes_on) = (self.state.now(), choice.scans_on || choice.away.is_some());
            let is_over = if goes_on { now > scan_end } else { now >= poll_end };
            if is_over || gone.is_cancelled() || self.stop.is_cancelled() {
                return Err(BrokerError::PollingTimeout);
            }
            if goes_on {
                tokio::task::yield_now().await;
                continue;
            }
            if waiting.is_none() {
                // Wake-ups count only from here on, so look once more.
                waiting = Some(self.enter(&resolved, WaitKind::Pop)?);
                continue;
            }
            let until = armed_ms.min(poll_end).min(limit_ms.unwrap_or(i64::MAX));
            let pause = Duration::from_millis(u64::try_from(until - now).unwrap_or(0) + 1);
            tokio::select! {
                () = own => {}
                () = any => {}
                () = every, if choice.is_held_back => {}
                () = tokio::time::sleep(pause) => {}
                () = gone.cancelled() => return Err(BrokerError::PollingTimeout),
                () = self.stop.cancelled() => return Err(BrokerError::PollingTimeout),
            }
            if resolved.open_ledger().is_err() {
                return Err(BrokerError::PollingTimeout);
            }
        }
    }

    fn lite_demand<'a>(&self, pop: &'a Pop, max: usize) -> LiteDemand<'a> {
        let attempt = pop.attempt_id.as_deref().filter(|id| !id.is_empty()).map_or(0, attempt_hash);
        let Pop { invisible_ms, named, .. } = *pop;
        LiteDemand {
            client: pop.client_id.as_deref().unwrap_or_default(),
            reads_all: false,
            max,
            allowance: usize::MAX,
            bytes_max: limits::POP_MAX_BYTES,
            slot_epoch: pop.slot_epoch,
            terms: LeaseTerms { invisible_ms, holder: 0, attempt, named, uncounted: false },
        }
    }
}

/// Adds a message's offset in its lite topic, unless its properties are full.
fn with_lite_offset(payload: Bytes, offset: u64) -> Bytes {
    let Ok(mut message) = StoredMessage::decode(&mut payload.clone()) else { return payload };
    let text = offset.to_string();
    properties::set(&mut message.properties, properties::INNER_MULTI_QUEUE_OFFSET, &text);
    let mut numbered = BytesMut::with_capacity(payload.len() + 64);
    match message.encode(&mut numbered) {
        Ok(()) => numbered.freeze(),
        Err(_) => payload,
    }
}
