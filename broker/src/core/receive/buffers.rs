//! Judges what a consumer's buffer would cost its group under `auto`.

use std::collections::BTreeMap;

use waybill_protocol::group_settings::TOPICS;
use waybill_protocol::internal::job_queue::is_queue_group;
use waybill_protocol::remoting::inspect::GroupClient;
use waybill_protocol::remoting::{BufferHarm, Opening, Slots};

use super::Receiver;
use super::pop::request::Pop;
use crate::core::state::members::{Member, MemberSource};
use crate::core::state::queues::has_levels;
use crate::rows::group::GroupInfo;

impl Receiver {
    /// Records that an autoscaler watches a group.
    pub(crate) fn note_scaler(&self, group: &str) {
        if let Some(group) = self.state.catalog.group(group) {
            self.state.subscribed_by(group.id).note_scaler(self.state.now());
        }
    }

    /// Returns how far the slots of a pop's consumer may open.
    ///
    /// Remoting consumers pop without an id, and are among the `registered` members instead.
    pub(crate) fn opening(&self, pop: &Pop, registered: usize) -> Opening {
        let catalog = &self.state.catalog;
        let Some(group) = catalog.group(&pop.group) else { return Opening::Cautious };
        let has_priorities = catalog.topic(&pop.topic).is_some_and(|topic| has_levels(&topic));
        if has_priorities || self.harm_on_any_topic(&group).is_some() {
            return Opening::Cautious;
        }
        let client = pop.client_id.as_deref().unwrap_or_default();
        if registered > usize::from(client.is_empty())
            || self.state.members.lock().has_other(self.state.now(), &pop.group, client)
        {
            Opening::Shared
        } else {
            Opening::Alone
        }
    }

    /// Says why a group needs a number of slots, unless none of its members is left to the guess.
    pub(in crate::core) fn slots_advice(
        &self,
        group: &GroupInfo,
        clients: &BTreeMap<String, GroupClient>,
        members: &BTreeMap<String, Member>,
    ) -> Option<String> {
        if Slots::of(&group.config.attributes) != Slots::Auto {
            return None;
        }
        let name = &group.config.group_name;
        let is_guessed = |id: &String| match members.get(id) {
            Some(Member { source: MemberSource::Report { is_auto, .. }, .. }) => *is_auto,
            // Only a consumer with a number has an epoch, and one without slots has no buffer.
            Some(member) => member.slots.is_some() && !self.limits.epochs.knows(name, id),
            None => id.is_empty(),
        };
        // A job queue's workers state their concurrency, unless one turns out to be RocketMQ's.
        let expects_guess = clients.is_empty() && !is_queue_group(&group.config.attributes);
        if !expects_guess && !clients.keys().any(is_guessed) {
            return None;
        }
        let priorities = || self.reads_priorities(group).then_some(BufferHarm::Priorities);
        Some(self.harm_on_any_topic(group).or_else(priorities)?.advice(name))
    }

    fn harm_on_any_topic(&self, group: &GroupInfo) -> Option<BufferHarm> {
        let is_scaled = self.state.subscribed_by(group.id).is_scaled(self.state.now());
        BufferHarm::of(&group.config.attributes).or(is_scaled.then_some(BufferHarm::Scaling))
    }

    fn reads_priorities(&self, group: &GroupInfo) -> bool {
        let catalog = &self.state.catalog;
        let group_topics = self.state.group_topics_of(group.id);
        let read = group_topics.iter().filter_map(|it| catalog.topic_by_id(it.topic));
        let named = TOPICS.list(&group.config.attributes).into_iter();
        read.chain(named.filter_map(|name| catalog.topic(name))).any(|topic| has_levels(&topic))
    }
}
