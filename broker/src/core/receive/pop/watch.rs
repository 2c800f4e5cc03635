//! The notifications of sidecars that wait in line, so that a job wakes one of them.
//!
//! One of the waiting requests is the *lookout*. It looks at the ledger as any notification does,
//! but offers what it finds to the line, and goes on. When it ends, the next takes over.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use waybill_protocol::internal::watchers::{Purpose, WatcherRequest};

use super::request::Pop;
use super::{Notice, PopPoll};
use crate::core::ledger::Mode;
use crate::core::receive::Receiver;
use crate::core::receive::poll::{Attempt, Poll, Scan, Wait};
use crate::core::receive::waiter::{GroupWakeup, WaitRole, Wakeup};
use crate::core::state::group_topic::GroupTopic;
use crate::core::state::waiters::WaitKind;
use crate::error::BrokerError;

impl Receiver {
    /// Like [`Self::notice`], for a sidecar that watches all queues and takes part in the line.
    ///
    /// # Errors
    /// The request is invalid.
    pub(crate) async fn notice_in_line(
        &self,
        pop: &Pop,
        request: WatcherRequest,
        gone: &CancellationToken,
    ) -> Result<Notice, BrokerError> {
        // A plain notification reports the error, or waits for the topic's first send.
        let Ok(resolved) = self.resolve(pop).await else { return self.notice(pop, gone).await };
        let group_topic = Arc::clone(&resolved.group_topic);
        let watchers = &group_topic.waiters.watchers;
        let is_scaled = self.state.pools.is_scaled(resolved.group.id);
        let rank = match request.purpose {
            Purpose::Watch(rank) => rank.in_group(is_scaled),
            Purpose::Rerank(rank) => {
                watchers.rerank(request.watcher, rank.in_group(is_scaled));
                return Ok(Notice::Nothing);
            }
            Purpose::Pass => {
                watchers.pass(request.watcher);
                return Ok(Notice::Nothing);
            }
        };
        if self.misses_other_brokers(pop) {
            return self.notice(pop, gone).await;
        }
        let Ok(_counted) = self.count_poll(&group_topic.waiters, WaitKind::Notification) else {
            return self.notice(pop, gone).await;
        };
        let now_ms = self.state.now();
        let end_ms = pop.end_ms(now_ms);
        let wait = Duration::from_millis(u64::try_from(end_ms - now_ms).unwrap_or(0));
        let end = gone.child_token();
        let seat = watchers.join(request.watcher, rank, end.clone());
        let duty = tokio::select! {
            biased;
            () = end.cancelled() => None,
            () = self.stop.cancelled() => None,
            duty = watchers.lookout.lock() => Some(duty),
            () = sleep(wait) => None,
        };
        if duty.is_some() {
            let poll =
                PopPoll { resolved: Some(resolved), ..PopPoll::new(self, pop, Mode::Notify) };
            let mut lookout = Lookout { poll, group_topic: &group_topic };
            // Boxed, so that the other requests stay small as they wait.
            Box::pin(self.poll(&mut lookout, end_ms, &end)).await?;
        }
        Ok(if seat.leave() { Notice::Messages } else { Notice::Nothing })
    }
}

struct Lookout<'a> {
    poll: PopPoll<'a>,
    group_topic: &'a Arc<GroupTopic>,
}

impl Poll for Lookout<'_> {
    /// It ends when the line wakes it, like any other watch.
    type Found = Infallible;

    fn account(&self) -> Option<&str> {
        None
    }

    async fn attempt(&mut self, scan: Scan) -> Result<Attempt<Infallible>, BrokerError> {
        let attempt = self.poll.attempt(scan).await?;
        let watchers = &self.group_topic.waiters.watchers;
        let wakeup = Wakeup::Group(GroupWakeup {
            group_topic: Arc::clone(self.group_topic),
            role: WaitRole::Lookout,
            lite_member: None,
        });
        Ok(match attempt {
            Attempt::Found(pick) => {
                let now_ms = self.poll.receiver.state.now();
                Attempt::pause(wakeup, watchers.offer(now_ms, pick.batch.rest))
            }
            Attempt::Wait(wait) => {
                watchers.record_no_job();
                Attempt::Wait(Wait { wakeup, ..wait })
            }
            Attempt::Again => Attempt::Again,
            Attempt::Closed => Attempt::Closed,
        })
    }
}
