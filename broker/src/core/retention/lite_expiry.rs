//! Removes idle lite topics, silent members, and the rows of deleted topics and groups.

use std::collections::HashSet;
use std::sync::Arc;

use tracing::info;
use waybill_protocol::lite::{LiteGroup, expiration_minutes};

use super::Retainer;
use crate::core::ledger::LITE_QUEUE;
use crate::core::state::group_topic::{GroupTopic, max_attempts};
use crate::core::state::lite::heads::{lite_queue, set_count};
use crate::core::state::lite::is_bound;
use crate::core::state::lite::readers::{Client, Name};
use crate::error::BrokerError;
use crate::rows::group::GroupInfo;
use crate::rows::lite::{self as rows, Head};
use crate::rows::mark::Scope;
use crate::rows::meta::Uptime;
use crate::rows::topic::TopicInfo;
use waybill_store::{Admit, Batch, Keyspace};

/// A member that has neither polled nor listed its names for this long loses them.
const MEMBER_SILENCE_MS: i64 = 180_000;
/// Rows per step.
const PAGE: usize = 512;

impl Retainer {
    /// Removes all that has expired, and returns the number of lite topics among it.
    pub(crate) async fn expire_lite(&self, uptime: &Uptime) -> Result<u64, BrokerError> {
        let group_topics: Vec<_> = self.state.ledgers.read().values().cloned().collect();
        for at in group_topics.iter().filter(|at| at.lite.get().is_some()) {
            self.tidy_group(at).await?;
        }
        let mut expired = 0;
        let mut from = Vec::new();
        // Visits the first row of each kind, topic and group.
        while let Some((key, _)) = self.state.store.range(Keyspace::Lite, &from, &[], 1)?.pop() {
            let Some((kind, topic, group, rest)) = rows::split(&key) else { break };
            let prefix = key.get(..key.len() - rest.len()).unwrap_or_default();
            let has_group = |id| self.state.catalog.groups().iter().any(|group| group.id == id);
            match self.state.catalog.topic_by_id(topic).filter(|_| group.is_none_or(has_group)) {
                Some(topic) if kind == rows::HEAD => {
                    expired += self.expire_heads(&topic, uptime).await?;
                }
                Some(_) => {}
                None => self.delete_rows(prefix).await?,
            }
            from = rows::end_of(prefix);
        }
        Ok(expired)
    }

    /// Forgets silent members, and catches up on what polls do in a group that has some.
    async fn tidy_group(&self, at: &GroupTopic) -> Result<(), BrokerError> {
        let Some(group) = self.state.catalog.group(&at.group_name) else { return Ok(()) };
        self.state.store.admit(Admit::State)?;
        self.state.announce_lite(at.topic);
        let writes = {
            let Some(mut ledger) = at.open_ledger() else { return Ok(()) };
            let mut state = self.state.open_lite(&group, at);
            let now = state.refresh(&mut ledger, self.state.now(), max_attempts(&group));
            // A waiting poll holds the member's signal.
            let polls =
                |id| state.contacts.get(id).is_some_and(|it| Arc::strong_count(&it.wakeup) > 1);
            let members = state.readers.members.iter();
            let silent =
                members.filter(|(id, it)| now - it.seen_ms > MEMBER_SILENCE_MS && !polls(*id));
            for client in silent.map(|(id, _)| Client::clone(id)).collect::<Vec<_>>() {
                state.readers.forget(&client);
                state.contacts.remove(&client);
            }
            drop(self.state.submit_subscriptions(at, &mut state));
            state.wake(at);
            state.writes()
        };
        self.state.store.barrier().await?;
        at.lite_state().settle(writes);
        while self.sweep_step(at)? {
            tokio::task::yield_now().await;
        }
        Ok(())
    }

    /// Returns whether the current walk over all lite topics goes on.
    fn sweep_step(&self, at: &GroupTopic) -> Result<bool, BrokerError> {
        let Some(ledger) = at.open_ledger() else { return Ok(false) };
        let mut state = at.lite_state();
        self.state.sweep_lite(at, &mut state, &ledger)?;
        state.wake(at);
        Ok(state.readers.sweep_from().is_some_and(|after| !after.is_empty()))
    }

    async fn delete_rows(&self, prefix: &[u8]) -> Result<(), BrokerError> {
        let (mut from, to) = (prefix.to_vec(), rows::end_of(prefix));
        loop {
            let page = self.state.store.range(Keyspace::Lite, &from, &to, PAGE)?;
            let Some((last, _)) = page.last() else { return Ok(()) };
            from = [&last[..], &[0]].concat();
            self.state.store.clean_up(Keyspace::Lite, page.iter().map(|(key, _)| key));
            self.state.store.barrier().await?;
        }
    }

    async fn expire_heads(&self, topic: &TopicInfo, uptime: &Uptime) -> Result<u64, BrokerError> {
        let name = &topic.config.topic_name;
        let idle_ms = expiration_minutes(&topic.config.attributes).map(|minutes| minutes * 60_000);
        let queues = self.state.topic_queues(topic.id);
        let (min, _) = self.state.store.bounds(lite_queue(topic.id));
        if idle_ms.is_none() && min <= queues.lite.lock().swept_below {
            return Ok(0);
        }
        let mut groups = self.state.catalog.groups();
        groups.retain(|group| is_bound(group, name));
        let size = (self.state.rows_at_once() / (groups.len() + 1)).clamp(1, PAGE);
        let (mut after, mut expired, mut swept_below) = (Name::from(""), 0, min);
        loop {
            let page = self.state.heads_after(topic.id, &after, size)?;
            let Some((last, _)) = page.last() else { break };
            after = Name::clone(last);
            let mut ended = Vec::new();
            for (name, head) in page {
                let is_idle = idle_ms.is_some_and(|idle_ms| uptime.age_ms(head.last_ms) > idle_ms);
                let is_dropped = head.last < min;
                if !is_idle && !is_dropped {
                    continue;
                }
                if self.is_awaited(topic.id, &groups, &name, head, is_dropped)? {
                    swept_below = swept_below.min(head.last);
                } else {
                    self.skip_unread(topic, &groups, &name, head)?;
                    ended.push((name, head));
                }
            }
            expired += self.delete_heads(topic.id, &groups, ended).await?;
            tokio::task::yield_now().await;
        }
        queues.lite.lock().swept_below = swept_below;
        if expired > 0 {
            self.state.metrics.lite_expired(expired);
            info!(topic = name, lite_topics = expired, "lite topics expired");
        }
        Ok(expired)
    }

    /// Returns whether a group that reads this lite topic, or once did, has not finished it.
    ///
    /// Once its messages are dropped, only those with leases remain.
    fn is_awaited(
        &self,
        topic: u32,
        groups: &[Arc<GroupInfo>],
        name: &str,
        head: Head,
        is_dropped: bool,
    ) -> Result<bool, BrokerError> {
        for group in groups {
            let is_wildcard = LiteGroup::of(&group.config.attributes).is_wildcard;
            let at = self.state.find_group_topic(group.id, topic);
            let Some((at, ledger)) = at.as_deref().and_then(|at| Some((at, at.open_ledger()?)))
            else {
                if is_wildcard && !is_dropped {
                    return Ok(true);
                }
                continue;
            };
            let state = at.lite_state();
            let standing = self.state.standing_in(at, &state, name, head)?;
            let reads =
                is_wildcard || standing.has_position || !state.readers.subscribers(name).is_empty();
            let has_unread = standing.has_unread() && !is_dropped;
            if reads && (has_unread || !standing.open(&ledger).is_empty()) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Records the skip of an expiring lite topic's jobs, whose messages stay in the parent.
    fn skip_unread(
        &self,
        topic: &TopicInfo,
        groups: &[Arc<GroupInfo>],
        name: &str,
        head: Head,
    ) -> Result<(), BrokerError> {
        for group in groups {
            let Some(at) = self.state.find_group_topic(group.id, topic.id) else { continue };
            let Some(_ledger) = at.open_ledger() else { continue };
            self.state.store.admit(Admit::State)?;
            let next = self.state.standing_in(&at, &at.lite_state(), name, head)?.position.next;
            let scope = Scope::lite_topic(LITE_QUEUE, name);
            self.state.mark_skipped(&at, scope, next.parent..head.end().parent);
        }
        Ok(())
    }

    /// Deletes the lite topics that have had no message since they were read, with their positions.
    async fn delete_heads(
        &self,
        topic: u32,
        groups: &[Arc<GroupInfo>],
        ended: Vec<(Name, Head)>,
    ) -> Result<u64, BrokerError> {
        if ended.is_empty() {
            return Ok(0);
        }
        self.state.store.admit(Admit::State)?;
        let queues = self.state.topic_queues(topic);
        let counter = queues.next_offset(LITE_QUEUE, &self.state.store);
        let (deleted, commit) = {
            let _no_append = counter.lock();
            let mut heads = queues.lite.lock();
            let (count, mut deleted) = (self.state.count_in(topic, &mut heads)?, HashSet::new());
            for (name, head) in ended {
                if self.state.latest_head(topic, &name, &heads)? == Some(head) {
                    deleted.insert(name);
                }
            }
            let mut batch = Batch::new();
            for name in &deleted {
                batch.delete(Keyspace::Lite, &rows::head_key(topic, name));
                for group in groups {
                    batch.delete(Keyspace::Lite, &rows::position_key(topic, group.id, name));
                }
                heads.unwritten.insert(Name::clone(name), None);
            }
            set_count(topic, count.saturating_sub(deleted.len() as u64), &mut heads, &mut batch);
            (deleted, self.state.store.submit(batch))
        };
        commit.await?;
        queues.lite.lock().unwritten.retain(|name, head| head.is_some() || !deleted.contains(name));
        Ok(deleted.len() as u64)
    }
}
