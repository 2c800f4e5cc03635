//! Records what pops reveal about a group's members and their subscriptions.

use tracing::{info, warn};

use super::Receiver;
use super::pop::request::Pop;
use crate::core::state::candidates::ResolvedPop;
use crate::core::state::lite::check_plain;
use crate::core::state::members::MemberPoll;
use crate::error::BrokerError;

impl Receiver {
    /// Records a client and its topics, and logs when members start or stop differing.
    pub(in crate::core) fn note_subscription(&self, pop: &Pop, resolved: &ResolvedPop) {
        let Some(client) = pop.client_id.as_deref().filter(|client| !client.is_empty()) else {
            return;
        };
        let group = &resolved.group.config.group_name;
        self.note_member(group, member_poll(client, pop));
        if let Some(topics) = &pop.subscribed_topics
            && let Some((differ, topics)) =
                resolved.group_topic.topics.record(self.state.now(), client, topics)
        {
            if differ {
                warn!(
                    group,
                    ?topics,
                    "members of a group subscribe to different topics: not all of them work on each"
                );
            } else {
                info!(group, "all members of the group subscribe to the same topics again");
            }
        }
    }

    /// Records a pop's filter, so that the group's other members leave its messages to it.
    pub(super) fn note_filter(&self, pop: &Pop, resolved: &ResolvedPop) -> Result<(), BrokerError> {
        let ResolvedPop { filter, group_topic, .. } = resolved;
        let client = pop.client_id.as_deref().unwrap_or_default();
        let text = filter.text(pop.expression.as_deref());
        if group_topic.filters.record(self.state.now(), client, filter, &text)?
            && let Some(_ledger) = group_topic.open_ledger()
        {
            self.state.save_filters(group_topic);
        }
        Ok(())
    }

    /// Records a member whose group is paused, or whose topic does not exist.
    #[cold]
    pub(super) fn note_unserved_member(&self, pop: &Pop) {
        let Some(group) = self.state.catalog.group(&pop.group) else { return };
        if let Some(topic) = self.state.catalog.topic(&pop.topic)
            && !pop.is_lite
            && check_plain(&group, &pop.topic).is_ok()
        {
            // The topic's jobs now wait for this group. An error recurs once it is resumed.
            let _opened = self.state.open_group_topic(&group, &topic);
        }
        if let Some(client) = pop.client_id.as_deref().filter(|client| !client.is_empty()) {
            self.note_member(&pop.group, member_poll(client, pop));
        }
    }

    /// Records a member that does not poll because all its slots are occupied.
    pub(crate) fn note_full_member(&self, group: &str, client: &str, slots: usize) {
        if self.state.catalog.group(group).is_some() {
            self.note_member(
                group,
                MemberPoll { client, slots: Some(slots), ..Default::default() },
            );
        }
    }

    fn note_member(&self, group: &str, poll: MemberPoll<'_>) {
        let now_ms = self.state.now();
        self.state.members.lock().inferred.record(now_ms, group, poll);
    }
}

fn member_poll<'a>(client: &'a str, pop: &'a Pop) -> MemberPoll<'a> {
    MemberPoll {
        client,
        slots: pop.client_slots,
        topic: Some(&pop.topic),
        subscribed: pop.subscribed_topics.as_deref().unwrap_or_default(),
    }
}
