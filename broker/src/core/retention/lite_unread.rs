//! Counts the unread messages of a lite group among those that retention drops.

use std::ops::Range;

use waybill_protocol::lite::LiteGroup;

use super::Retainer;
use crate::core::state::group_topic::GroupTopic;
use crate::core::state::lite::readers::Name;
use crate::error::BrokerError;
use crate::rows::group::GroupInfo;
use crate::rows::lite::Head;

/// Lite topics per step.
const PAGE: usize = 512;

impl Retainer {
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
