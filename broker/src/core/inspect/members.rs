//! Reports on a group's members: their number, and whether their subscriptions differ.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use waybill_protocol::internal::members::MemberState;
use waybill_protocol::remoting::Slots;

use super::Inspector;
use crate::core::state::members::{Member, MemberSource, PollEvidence};
use crate::rows::group::GroupInfo;

/// The broker's knowledge of clients, which the core lacks.
pub(crate) trait ClientDirectory {
    /// Returns the remoting consumers that send heartbeats for a group, whether they pop or pull.
    fn registered(&self, group: &str) -> Vec<String>;
}

impl Inspector {
    /// Returns (topic, group, number of filters) wherever members use different filters.
    pub fn differing_filters(&self) -> Vec<(String, String, usize)> {
        let now = self.state.now();
        let group_topics: Vec<_> = self.state.ledgers.read().values().cloned().collect();
        let differing = group_topics.into_iter().filter_map(|group_topic| {
            match group_topic.differing_filters(now).len() {
                0 => None,
                filters => Some((group_topic, filters)),
            }
        });
        let named = differing.filter_map(|(group_topic, filters)| {
            let topic = self
                .state
                .catalog
                .topics()
                .into_iter()
                .find(|topic| topic.id == group_topic.topic)?;
            let group = self
                .state
                .catalog
                .groups()
                .into_iter()
                .find(|group| group.id == group_topic.group)?;
            Some((topic.config.topic_name.clone(), group.config.group_name.clone(), filters))
        });
        named.collect()
    }

    /// Reads a group from the table of members, and applies its slots and drains.
    pub(super) fn members_of(&self, group: &GroupInfo) -> BTreeMap<String, Member> {
        let (now_ms, name) = (self.state.now(), &group.config.group_name);
        let mut awaited_topics = self.state.members.lock().inferred.polled_topics(now_ms, name);
        awaited_topics.retain(|topic| self.receive.polling(name, topic).is_ok_and(|it| it > 0));
        let is_alive = |id: &str| self.state.workers.lock().is_connected(id);
        let evidence = PollEvidence { is_alive: &is_alive, awaited_topics };
        let mut members = self.state.members.lock().of_group(now_ms, name, &evidence);
        let most_slots = group_slots(group);
        for (id, member) in &mut members {
            // A sidecar learns the group's setting only at a receive, which a busy member lacks.
            if let MemberSource::Report { .. } = member.source {
                member.slots = member.slots.into_iter().chain(most_slots).min();
            }
            // A drain cannot stop pops that carry no client id.
            if !is_remoting(member) && self.state.drains.find(group.id, Some(id)).is_some() {
                member.state = MemberState::Draining;
            }
        }
        members
    }

    /// Counts a group's members, including the remoting consumers that only send heartbeats.
    pub(crate) fn count_members(&self, name: &str, clients: &dyn ClientDirectory) -> usize {
        let group = self.state.catalog.group(name);
        let members = group.map(|group| self.members_of(&group)).unwrap_or_default();
        let registered = clients.registered(name);
        members.len() + registered.iter().filter(|id| !members.contains_key(*id)).count()
    }

    /// Returns the ids of the members that are no remoting consumers, and so send no heartbeat.
    pub(crate) fn grpc_members(
        &self,
        name: &str,
        clients: &dyn ClientDirectory,
    ) -> BTreeSet<String> {
        let Some(group) = self.state.catalog.group(name) else { return BTreeSet::new() };
        let mut members = self.members_of(&group);
        members.retain(|_, member| !is_remoting(member));
        for id in clients.registered(name) {
            members.remove(&id);
        }
        members.into_keys().collect()
    }

    /// Returns (group, number of topic lists) wherever members subscribe to different topics.
    pub fn differing_topics(&self) -> Vec<(String, usize)> {
        let now = self.state.now();
        let subscribed: Vec<_> = self
            .state
            .subscribed
            .lock()
            .iter()
            .map(|(group, of)| (*group, Arc::clone(of)))
            .collect();
        let differing: Vec<_> = subscribed
            .iter()
            .map(|(group, of)| (*group, of.differing(now).len()))
            .filter(|(_, lists)| *lists > 0)
            .collect();
        let named = |(id, lists)| {
            let group = self.state.catalog.groups().into_iter().find(|group| group.id == id)?;
            Some((group.config.group_name.clone(), lists))
        };
        differing.into_iter().filter_map(named).collect()
    }
}

fn is_remoting(member: &Member) -> bool {
    matches!(member.source, MemberSource::Report { is_remoting: true, .. })
}

/// Returns the group's slots if they are a number.
pub(super) fn group_slots(group: &GroupInfo) -> Option<u32> {
    match Slots::of(&group.config.attributes) {
        Slots::Exact(slots) => slots.try_into().ok(),
        Slots::Auto | Slots::Unlimited => None,
    }
}
