//! The unread messages of lite topics: the oldest that a parent keeps, and those that it drops.
//!
//! A lite group's ledger knows only how far its foremost lite topic was read, so both need a walk
//! over the lite topics.

use std::ops::Range;
use std::sync::Arc;

use waybill_protocol::lite::LiteGroup;

use super::Retainer;
use crate::core::state::group_topic::GroupTopic;
use crate::core::state::lite::heads::{FirstUnread, lite_queue};
use crate::core::state::lite::readers::Name;
use crate::core::state::lite::{is_bound, is_parent};
use crate::error::BrokerError;
use crate::rows::group::GroupInfo;
use crate::rows::lite::Head;
use crate::rows::topic::TopicInfo;

/// Lite topics per step.
const PAGE: usize = 512;

impl Retainer {
    /// Finds the oldest unread message of each parent that keeps such messages.
    pub(super) async fn find_unread_names(&self) -> Result<(), BrokerError> {
        for topic in self.state.catalog.topics() {
            self.find_unread_name(&topic).await?;
        }
        Ok(())
    }

    /// Like [`Self::find_unread_names`], for one topic.
    pub(super) async fn find_unread_name(&self, topic: &TopicInfo) -> Result<(), BrokerError> {
        if !is_parent(topic) || !topic.config.keeps_unfinished() {
            return Ok(());
        }
        let queues = self.state.topic_queues(topic.id);
        let mut groups = self.state.catalog.groups();
        groups.retain(|group| is_bound(group, &topic.config.topic_name));
        // If only ordinary groups read a parent, their ledgers say what is finished.
        let is_ordinary = groups.is_empty() && !queues.group_topics().is_empty();
        let (min, end) = self.state.store.bounds(lite_queue(topic.id));
        let mut first = FirstUnread { offset: end, group: String::new() };
        let mut after = if is_ordinary { None } else { Some(Name::from("")) };
        while let Some(from) = after {
            let page = self.state.heads_after(topic.id, &from, PAGE)?;
            for (name, head) in page.iter().filter(|(_, head)| head.last >= min) {
                if head.first < first.offset
                    && let Some(unread) = self.first_unread_in(topic.id, &groups, name, *head)?
                    && unread.offset < first.offset
                {
                    first = unread;
                }
            }
            after = page.last().map(|(name, _)| Name::clone(name));
            tokio::task::yield_now().await;
        }
        queues.lite.lock().first_unread = first;
        Ok(())
    }

    /// Returns the oldest unread message of a lite topic. Without a reader, that is its first.
    fn first_unread_in(
        &self,
        topic: u32,
        groups: &[Arc<GroupInfo>],
        name: &Name,
        head: Head,
    ) -> Result<Option<FirstUnread>, BrokerError> {
        let mut positions = Vec::new();
        for group in groups {
            let mut reads = LiteGroup::of(&group.config.attributes).is_wildcard;
            let mut next = head.first;
            if let Some(at) = self.state.find_group_topic(group.id, topic) {
                let state = at.lite_state();
                let standing = self.state.standing_in(&at, &state, name, head)?;
                reads |= standing.has_position || !state.readers.subscribers(name).is_empty();
                next = standing.position.next.parent;
            }
            if reads {
                positions.push((next, group.config.group_name.as_str()));
            }
        }
        let (offset, group) = positions.into_iter().min().unwrap_or((head.first, ""));
        if offset > head.last {
            return Ok(None);
        }
        Ok(Some(FirstUnread { offset, group: group.to_owned() }))
    }

    /// Counts the messages at these offsets of the parent that the group has yet to receive.
    ///
    /// The group's lite topics are those that it subscribes to or has read from.
    pub(super) async fn unread_of_names(
        &self,
        group: &GroupInfo,
        at: &GroupTopic,
        offsets: Range<u64>,
    ) -> Result<u64, BrokerError> {
        if offsets.is_empty() {
            return Ok(0);
        }
        let is_wildcard = LiteGroup::of(&group.config.attributes).is_wildcard;
        let (mut after, mut unread) = (Name::from(""), 0);
        loop {
            let page = self.state.heads_after(at.topic, &after, PAGE)?;
            let Some((last, _)) = page.last() else { return Ok(unread) };
            after = Name::clone(last);
            for (name, head) in &page {
                if head.first < offsets.end && head.last >= offsets.start {
                    unread += self.unread_of_name(at, (name, *head), is_wildcard, &offsets)?;
                }
            }
            tokio::task::yield_now().await;
        }
    }

    fn unread_of_name(
        &self,
        at: &GroupTopic,
        (name, head): (&Name, Head),
        is_wildcard: bool,
        offsets: &Range<u64>,
    ) -> Result<u64, BrokerError> {
        let state = at.lite_state();
        let standing = self.state.standing_in(at, &state, name, head)?;
        let reads =
            is_wildcard || standing.has_position || !state.readers.subscribers(name).is_empty();
        drop(state);
        let next = standing.position.next;
        if !reads || !standing.has_unread() {
            return Ok(0);
        }
        if next.parent >= offsets.start && head.last < offsets.end {
            return Ok(head.count.saturating_sub(next.offset));
        }
        Ok(self.state.count_of_name(at.topic, name, next.parent.max(offsets.start)..offsets.end)?)
    }
}
