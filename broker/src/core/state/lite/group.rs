//! A lite group's positions and open batches, and what they mean for one name.

use std::collections::HashSet;

use parking_lot::MutexGuard;
use waybill_protocol::lite::{LiteGroup, parent_of};

use super::group_state::LiteState;
use super::malformed;
use super::readers::{Client, Name, Subscription};
use crate::core::ledger::{LITE_QUEUE, Ledger};
use crate::core::state::State;
use crate::core::state::group_topic::GroupTopic;
use crate::error::BrokerError;
use crate::rows::group::GroupInfo;
use crate::rows::lite::{self as rows, Head, Position};
use waybill_store::{Batch, Commit, Keyspace, QueueKey};

/// Lite topics per step of a sweep.
const SWEEP_PAGE: usize = 256;
/// Lite topics whose unread messages are counted one by one. Each further one counts as one.
pub(in crate::core) const COUNTED_MAX: usize = 2_048;

/// A lite topic as one group sees it.
pub(in crate::core) struct LiteProgress {
    pub(in crate::core) head: Head,
    pub(in crate::core) position: Position,
    /// Whether the group has ever received from it or chosen a start.
    pub(in crate::core) has_position: bool,
}

impl LiteProgress {
    pub(in crate::core) fn has_unread(&self) -> bool {
        self.position.next.parent <= self.head.last
    }

    /// Returns the parent's offsets of the delivered messages that are unfinished.
    pub(in crate::core) fn open(&self, ledger: &Ledger) -> Vec<u64> {
        let offsets = self.position.batch.iter().map(|at| at.parent);
        offsets.filter(|offset| ledger.get(LITE_QUEUE, *offset).is_some()).collect()
    }

    /// Returns the offset in the lite topic below which all is finished.
    pub(in crate::core) fn finished(&self, ledger: &Ledger) -> u64 {
        let open =
            self.position.batch.iter().find(|at| ledger.get(LITE_QUEUE, at.parent).is_some());
        open.unwrap_or(&self.position.next).offset
    }
}

impl LiteState {
    /// If open batches are too many to look at, returns the number that further messages follow.
    pub(in crate::core) fn uncounted_successors(&self) -> Option<u64> {
        (self.batches > COUNTED_MAX).then_some(self.continued_batches as u64)
    }

    /// Wakes the polls for which names were offered.
    pub(in crate::core) fn wake(&mut self, group_topic: &GroupTopic) {
        for client in self.readers.woken.drain(..) {
            if let Some(contact) = self.contacts.get(&client) {
                contact.wakeup.notify_waiters();
            }
        }
        if std::mem::take(&mut self.readers.wakes_anyone) {
            group_topic.waiters.wake_queue(LITE_QUEUE);
        }
    }

    /// Adds a position to a batch, which must be submitted under this lock.
    pub(in crate::core) fn put(
        &mut self,
        at: &GroupTopic,
        name: &Name,
        position: Position,
        to: &mut Batch,
    ) {
        to.put(Keyspace::Lite, &rows::position_key(at.topic, at.group, name), &position.value());
        self.writes += 1;
        self.unwritten.insert(Name::clone(name), (self.writes, position));
    }
}

impl State {
    /// Locks a lite group's state, and adapts it to the group's settings and to a drain.
    pub(in crate::core) fn open_lite<'a>(
        &self,
        group: &GroupInfo,
        group_topic: &'a GroupTopic,
    ) -> MutexGuard<'a, LiteState> {
        let is_wildcard = LiteGroup::of(&group.config.attributes).is_wildcard;
        let mut state = group_topic.lite_state();
        state.readers.track_all(is_wildcard || self.may_send().is_err());
        state
    }

    /// Restores the subscriptions. Their members count as seen now.
    pub(in crate::core) fn restore_lite(&self) -> Result<(), BrokerError> {
        for group in self.catalog.groups() {
            let parent = parent_of(&group.config.attributes);
            let Some(topic) = parent.and_then(|name| self.catalog.topic(name)) else { continue };
            let prefix = rows::prefix(rows::SUBSCRIPTION, &[topic.id, group.id]);
            let subscriptions = self.store.scan(Keyspace::Lite, &prefix)?;
            if subscriptions.is_empty() && self.find_group_topic(group.id, topic.id).is_none() {
                continue;
            }
            let group_topic = self.open_group_topic(&group, &topic)?;
            let readers = &mut self.open_lite(&group, &group_topic).readers;
            for (key, value) in &subscriptions {
                let (name, client, is_evicted) =
                    rows::read_subscription(key, value).ok_or_else(malformed)?;
                let known = readers.members.get_key_value(client);
                let client = known.map_or_else(|| client.into(), |(id, _)| Client::clone(id));
                let state = if is_evicted { Subscription::Evicted } else { Subscription::Active };
                readers.touch(&client, self.now());
                readers.set(&client, &name.into(), state);
            }
            (readers.changed, readers.woken) = (Vec::new(), Vec::new());
        }
        Ok(())
    }

    /// Submits the changed subscriptions, in as many batches as needed.
    pub(in crate::core) fn submit_subscriptions(
        &self,
        at: &GroupTopic,
        state: &mut LiteState,
    ) -> Option<Commit> {
        let submit = |part: &[(Client, Name, Subscription)]| {
            let mut batch = Batch::new();
            for (client, name, subscription) in part {
                let key = rows::subscription_key(at.topic, at.group, name, client);
                let value = rows::subscription_value(*subscription == Subscription::Evicted);
                match subscription {
                    Subscription::Absent => batch.delete(Keyspace::Lite, &key),
                    _ => batch.put(Keyspace::Lite, &key, &value),
                }
            }
            self.store.submit(batch)
        };
        let changed = std::mem::take(&mut state.readers.changed);
        changed.chunks(self.rows_at_once()).map(submit).collect::<Vec<_>>().pop()
    }

    /// Returns a group's standing in a lite topic, or `None` if that does not exist.
    pub(in crate::core) fn standing(
        &self,
        at: &GroupTopic,
        state: &LiteState,
        name: &str,
    ) -> Result<Option<LiteProgress>, BrokerError> {
        let head = self.head(at.topic, name)?;
        head.map(|head| self.standing_in(at, state, name, head)).transpose()
    }

    pub(in crate::core) fn standing_in(
        &self,
        at: &GroupTopic,
        state: &LiteState,
        name: &str,
        head: Head,
    ) -> Result<LiteProgress, BrokerError> {
        let stored = match state.unwritten.get(name) {
            Some((_, position)) => Some(position.clone()),
            None => self
                .store
                .get(Keyspace::Lite, &rows::position_key(at.topic, at.group, name))?
                .map(|row| Position::read(&row).ok_or_else(malformed))
                .transpose()?,
        };
        let stored = stored.filter(|position| position.first == head.first);
        let has_position = stored.is_some();
        let position = stored.unwrap_or_else(|| Position::at(&head, head.start()));
        Ok(LiteProgress { head, position, has_position })
    }

    /// Returns the number of retained messages that the group has never received.
    pub(in crate::core) fn unread_in_lite(
        &self,
        topic: u32,
        name: &str,
        standing: &LiteProgress,
    ) -> u64 {
        let LiteProgress { head, position, .. } = standing;
        let next = self.retained_from(topic, name, head, position.next).unwrap_or(position.next);
        if next.parent > head.last { 0 } else { head.count.saturating_sub(next.offset).max(1) }
    }

    /// Queues the next lite topics with unfinished messages, if a sweep is due.
    pub(in crate::core) fn sweep_lite(
        &self,
        at: &GroupTopic,
        state: &mut LiteState,
        ledger: &Ledger,
    ) -> Result<(), BrokerError> {
        let Some(after) = state.readers.sweep_from() else { return Ok(()) };
        let page = self.heads_after(at.topic, after, SWEEP_PAGE)?;
        let mut found = Vec::new();
        for (name, head) in &page {
            let standing = self.standing_in(at, state, name, *head)?;
            let open = standing.open(ledger);
            let mut rows = open.iter().filter_map(|offset| ledger.get(LITE_QUEUE, *offset));
            if rows.any(|lease| lease.is_released() && lease.is_live(ledger.now_ms())) {
                // In the queue, such names would crowd out those with new messages.
                state.watch(name, open, standing.has_unread());
            } else if standing.has_unread() || !open.is_empty() {
                found.push(Name::clone(name));
            }
        }
        let last = page.last().filter(|_| page.len() == SWEEP_PAGE);
        state.readers.swept(&found, last.map(|(name, _)| &**name));
        Ok(())
    }

    /// Returns the names that the group reads and that may have unfinished messages.
    ///
    /// Those that wait for an open batch are left out if they are more than [`COUNTED_MAX`].
    pub(in crate::core) fn active_names(state: &LiteState) -> HashSet<&Name> {
        Self::some_active_names(state, if state.batches > COUNTED_MAX { 0 } else { usize::MAX })
    }

    /// Like [`State::active_names`], with the names of up to `open_max` open messages.
    pub(in crate::core) fn some_active_names(state: &LiteState, open_max: usize) -> HashSet<&Name> {
        let readers = &state.readers;
        let is_read =
            |name: &&Name| readers.everyone.is_some() || !readers.subscribers(name).is_empty();
        let queues = readers.members.values().map(|member| &member.ready).chain(&readers.everyone);
        let open = state.open.values().take(open_max).map(|batch| &batch.name).filter(is_read);
        queues.flat_map(|queue| queue.iter()).chain(open).collect()
    }

    /// Counts the undelivered messages of a lite group in a queue. Returns `None` for other groups.
    ///
    /// While a sweep may still find some, the count is at least 1.
    pub(in crate::core) fn unread_of_lite_group(&self, group: u32, key: QueueKey) -> Option<u64> {
        let at = self.find_group_topic(group, key.topic).filter(|at| at.lite.get().is_some())?;
        if key.queue != LITE_QUEUE {
            return Some(0);
        }
        self.announce_lite(key.topic);
        let state = self.open_lite(&*self.catalog.group(&at.group_name)?, &at);
        let names = Self::active_names(&state);
        let unread = |name: &&Name| match self.standing(&at, &state, name) {
            Ok(standing) => standing.map_or(0, |it| self.unread_in_lite(at.topic, name, &it)),
            // An unreadable index fails the store, which is reported elsewhere.
            Err(_) => 1,
        };
        let counted: u64 = names.iter().take(COUNTED_MAX).map(unread).sum();
        let others = names.len().saturating_sub(COUNTED_MAX) as u64
            + state.uncounted_successors().unwrap_or(0);
        Some((counted + others).max(state.readers.sweep.is_some().into()))
    }
}
