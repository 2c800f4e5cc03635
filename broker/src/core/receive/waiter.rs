//! Connects a waiting poll to the signals that may bring it work.
//!
//! In a lite group, new work wakes the members that subscribe to it. An ack or a deadline wakes any
//! one poll of the group, which finds the names that it frees and wakes their members.

use std::future::pending;
use std::pin::Pin;
use std::sync::Arc;

use tokio::sync::futures::Notified;
use tokio::sync::{MutexGuard, Notify};

use super::Receiver;
use crate::core::state::group_topic::GroupTopic;
use crate::core::state::line::{Load, RankedPoll};
use crate::core::state::queues::TopicQueues;
use crate::core::state::waiters::{WaitGuard, WaitKind, Waiters};
use crate::error::BrokerError;

/// The signals that a poll needs, besides its timers.
pub(super) enum Wakeup {
    /// None, for a pull. Pulls do not count against the limits on polls.
    Timer,
    /// None, for a poll whose topic a first send may still create, or whose worker gets no job.
    NewTopic,
    /// A new message in this queue, for a pull.
    Arrival(Arc<TopicQueues>, u32),
    /// Any change that may give a group a message.
    Group(GroupWakeup),
}

/// The position of a poll among those of its group.
pub(super) struct GroupWakeup {
    pub(super) group_topic: Arc<GroupTopic>,
    pub(super) role: WaitRole,
    /// The signal of new work in the lite topics that the client subscribes to.
    pub(super) lite_member: Option<Arc<Notify>>,
}

/// Decides which of a group's polls a change wakes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum WaitRole {
    /// All observers are woken, as they lease nothing.
    Observer,
    /// It observes for the line of watchers, in which it is already counted.
    Lookout,
    /// The oldest poll on this queue, or on all queues, is woken.
    Oldest { queue: Option<u32> },
    /// The leases of the polls' holders decide.
    Ranked { holder: u32, load: Load },
}

/// The duty to look again when a limit of the group may allow more.
pub(super) struct LimitTimer<'a> {
    pub(super) at_ms: i64,
    _sole: Option<MutexGuard<'a, ()>>,
}

impl Wakeup {
    /// Returns a timer, unless another poll has one. That poll wakes the next when it leaves.
    pub(super) fn limit_timer(&self, at_ms: i64) -> Option<LimitTimer<'_>> {
        match self {
            Self::Group(GroupWakeup { group_topic, role, lite_member: None })
                if !matches!(role, WaitRole::Observer | WaitRole::Lookout) =>
            {
                let sole = group_topic.limit_timer.try_lock().ok()?;
                Some(LimitTimer { at_ms, _sole: Some(sole) })
            }
            // An observer wakes nobody, and each lite member has work of its own.
            _ => Some(LimitTimer { at_ms, _sole: None }),
        }
    }
}

/// A registered poll. It leaves the line before its guard passes the wake-up on.
pub(super) struct Waiter {
    wakeup: Wakeup,
    signal: Option<Arc<Notify>>,
    ranked: Option<RankedPoll>,
    guard: Option<WaitGuard>,
}

/// The signals of a waiter, from one attempt to the end of the sleep after it.
#[derive(Default)]
pub(super) struct Listener<'a> {
    waiter: Option<&'a Waiter>,
    /// It may wake just one poll, so the caller pins and enables it.
    pub(super) signal: Option<Notified<'a>>,
    lite_member: Option<Notified<'a>>,
    /// A lite member that a limit keeps waiting needs every ack, not only those that wake it.
    lite_change: Option<Notified<'a>>,
}

impl Receiver {
    /// Registers a poll, within the limits on polls.
    pub(super) fn register(&self, wakeup: Wakeup) -> Result<Waiter, BrokerError> {
        let mut waiter = Waiter { wakeup, signal: None, ranked: None, guard: None };
        match &waiter.wakeup {
            Wakeup::Timer | Wakeup::Arrival(..) => {}
            Wakeup::Group(GroupWakeup { role: WaitRole::Lookout, .. }) => {}
            Wakeup::NewTopic => waiter.guard = Some(self.count_waiting_request()?),
            Wakeup::Group(GroupWakeup { group_topic, role, .. }) => {
                let waiters = &group_topic.waiters;
                let is_observer = *role == WaitRole::Observer;
                let kind = if is_observer { WaitKind::Notification } else { WaitKind::Pop };
                waiter.guard = Some(self.count_poll(waiters, kind)?);
                match *role {
                    WaitRole::Observer | WaitRole::Lookout => {}
                    WaitRole::Oldest { queue } => waiter.signal = Some(waiters.signal(queue)),
                    WaitRole::Ranked { holder, load } => {
                        waiter.ranked = Some(waiters.line.join(holder, load));
                    }
                }
            }
        }
        Ok(waiter)
    }

    /// Counts a request against the limits on polls, until the guard is dropped.
    pub(super) fn count_poll(
        &self,
        waiters: &Arc<Waiters>,
        kind: WaitKind,
    ) -> Result<WaitGuard, BrokerError> {
        let config = self.state.config.load();
        waiters
            .enter(kind, &self.polls, config.pop_polling_size, config.max_pop_polling_size)
            .map_err(BrokerError::PollingFull)
    }

    /// Counts a request that waits on no topic against the broker's limit on polls.
    pub(super) fn count_waiting_request(&self) -> Result<WaitGuard, BrokerError> {
        let max = self.state.config.load().max_pop_polling_size;
        Arc::new(Waiters::default())
            .enter(WaitKind::Notification, &self.polls, max, max)
            .map_err(BrokerError::PollingFull)
    }

    /// Returns the number of waiting pops and notifications of a group on a topic.
    ///
    /// # Errors
    /// [`BrokerError::GroupNotFound`], [`BrokerError::TopicNotFound`].
    pub fn polling(&self, group: &str, topic: &str) -> Result<usize, BrokerError> {
        let group = self.state.group(group)?;
        let group_topic = self.state.find_group_topic(group.id, self.state.topic(topic)?.id);
        Ok(group_topic.map_or(0, |group_topic| group_topic.waiters.waiting()))
    }
}

impl Waiter {
    /// Begins to listen. Call it before each attempt.
    pub(super) fn listen(&mut self) -> Listener<'_> {
        if let Some(ranked) = &mut self.ranked {
            ranked.rise();
        }
        let mut listener = Listener { waiter: Some(self), ..Listener::default() };
        match &self.wakeup {
            Wakeup::Timer | Wakeup::NewTopic => {}
            Wakeup::Arrival(queues, queue) => {
                listener.signal = Some(queues.pull_signal(*queue).notified());
            }
            Wakeup::Group(GroupWakeup { group_topic, role: WaitRole::Observer, .. }) => {
                listener.signal = Some(group_topic.waiters.notification());
            }
            Wakeup::Group(GroupWakeup { group_topic, role: WaitRole::Lookout, .. }) => {
                listener.signal = Some(group_topic.waiters.watchers.changed.notified());
            }
            Wakeup::Group(GroupWakeup { group_topic, lite_member, .. }) => {
                listener.signal = self.signal.as_deref().map(Notify::notified);
                if let Some(member) = lite_member {
                    listener.lite_member = Some(member.notified());
                    listener.lite_change = Some(group_topic.waiters.notification());
                }
            }
        }
        listener
    }
}

impl Listener<'_> {
    /// Returns whether it has listened for these signals.
    pub(super) fn is_for(&self, wanted: &Wakeup) -> bool {
        match (self.waiter.map(|waiter| &waiter.wakeup), wanted) {
            (_, Wakeup::Timer) | (Some(Wakeup::NewTopic), Wakeup::NewTopic) => true,
            (Some(Wakeup::Arrival(own, _)), Wakeup::Arrival(wanted, _)) => Arc::ptr_eq(own, wanted),
            (Some(Wakeup::Group(own)), Wakeup::Group(wanted)) => {
                let member = |wakeup: &GroupWakeup| wakeup.lite_member.as_ref().map(Arc::as_ptr);
                own.role == wanted.role && member(own) == member(wanted)
            }
            _ => false,
        }
    }

    /// Resolves at the first signal. `is_blocked` says that a limit keeps a message back.
    pub(super) async fn woken(self, signal: Pin<&mut Option<Notified<'_>>>, is_blocked: bool) {
        let ranked = self.waiter.and_then(|waiter| waiter.ranked.as_ref());
        tokio::select! {
            biased;
            () = or_never(signal.as_pin_mut()) => {}
            () = or_never(ranked.map(RankedPoll::sleep)) => {}
            () = or_never(self.lite_member) => {}
            () = or_never(self.lite_change), if is_blocked => {}
        }
    }
}

async fn or_never(signal: Option<impl Future<Output = ()>>) {
    match signal {
        Some(signal) => signal.await,
        None => pending().await,
    }
}
