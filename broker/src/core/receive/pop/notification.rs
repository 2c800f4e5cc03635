//! Notifications: waiting for messages to become available without leasing them.

use std::time::Duration;

use tokio_util::sync::CancellationToken;

use super::Pop;
use crate::core::receive::Receiver;
use crate::core::receive::limits::{Usage, fairness};
use crate::core::state::candidates::{LogCandidates, ResolvedPop};
use crate::core::state::waiters::WaitKind;
use crate::error::BrokerError;
use crate::limits;

/// The result of a notification request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Notice {
    /// Messages are available.
    Messages,
    /// No message arrived in time.
    Nothing,
    /// No message is available, and too many requests are already waiting.
    Full,
}

impl Receiver {
    /// Waits up to `poll_ms` for a message to become available, ignoring filters.
    ///
    /// # Errors
    /// [`BrokerError::PollingTimeout`] if `gone` is cancelled, or the request is invalid.
    pub async fn notice(&self, pop: &Pop, gone: &CancellationToken) -> Result<Notice, BrokerError> {
        let resolved = match self.resolve(pop).await {
            Err(BrokerError::TopicNotFound(_)) => self.wait_for_topic(pop, gone).await,
            resolved => resolved,
        };
        let mut resolved = match resolved {
            Err(BrokerError::PollingTimeout) => return Ok(Notice::Nothing),
            Err(BrokerError::PollingFull(_)) => return Ok(Notice::Full),
            resolved => resolved?,
        };
        if self.peek(pop, &resolved)?.0 {
            return Ok(Notice::Messages);
        }
        let end = pop.born_ms.saturating_add(pop.poll_ms.max(0));
        if self.state.now() >= end {
            return Ok(Notice::Nothing);
        }
        let group_topic = resolved.group_topic.clone();
        let _waiting = match self.enter(&resolved, WaitKind::Notification) {
            Err(BrokerError::PollingFull(_)) => return Ok(Notice::Full),
            guard => guard?,
        };
        loop {
            // Register before checking, so that no arrival between the check and the wait is
            // missed.
            let notification = group_topic.waiters.notification();
            tokio::pin!(notification);
            notification.as_mut().enable();
            let (found, next_deadline) = self.peek(pop, &resolved)?;
            if found {
                return Ok(Notice::Messages);
            }
            let now = self.state.now();
            if now >= end || self.stop.is_cancelled() {
                return Ok(Notice::Nothing);
            }
            let until = next_deadline.map_or(end, |deadline| deadline.min(end));
            let pause =
                Duration::from_millis(u64::try_from(until - now).unwrap_or(0).saturating_add(1));
            tokio::select! {
                () = notification => {}
                () = tokio::time::sleep(pause) => {}
                () = gone.cancelled() => return Err(BrokerError::PollingTimeout),
                () = self.stop.cancelled() => return Ok(Notice::Nothing),
            }
            // Resolving would auto-create a group that was deleted meanwhile.
            if self.state.catalog.group(&pop.group).is_none() {
                return Ok(Notice::Nothing);
            }
            // The topic may have gained queues, or been replaced by one of the same name.
            resolved = self.resolve(pop).await?;
            if !std::sync::Arc::ptr_eq(&resolved.group_topic, &group_topic) {
                return Ok(Notice::Nothing);
            }
        }
    }

    /// Returns whether a pop would get messages, and the time at which that may next change.
    fn peek(&self, pop: &Pop, resolved: &ResolvedPop) -> Result<(bool, Option<i64>), BrokerError> {
        let demand = resolved.demand(pop);
        let ((found, deadline_ms), limit_ms) = self.within_limits(demand, |allowance| {
            let mut source = LogCandidates::new(&self.state, resolved, limits::POP_MAX_BYTES);
            let limit = self.in_flight_max();
            let mut ledger = resolved.open_ledger()?;
            let now = self.state.now();
            let settings =
                demand.limits.is_fair.then(|| fairness(&resolved.group, &resolved.topic));
            ledger.set_fairness(settings.flatten().as_ref());
            let found = ledger.rest(now, resolved.queues.clone(), limit, &mut source) > 0;
            // Only a pop fetches the message and finds out.
            let has_more = found || source.away().is_some();
            let is_key_limited = !has_more && ledger.has_keyed_work();
            let deadline_ms = ledger.next_deadline(now, resolved.queues.clone());
            let usage = Usage { delivered: 0, has_more, is_key_limited };
            Ok(((has_more && allowance.messages > 0, deadline_ms), usage))
        })?;
        Ok((found, deadline_ms.into_iter().chain(limit_ms).min()))
    }
}
