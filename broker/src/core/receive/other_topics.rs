//! Keeps the last of a group's limits for the topics whose jobs go first.

use std::sync::Arc;

use waybill_protocol::remoting::turns::LoadQuery;
use waybill_schedule::Offer;

use super::Receiver;
use super::cluster::ClusterView;
use super::limits::memory::LimitMemory;
use crate::core::ledger::Allowance;
use crate::core::state::candidates::ResolvedPop;
use crate::core::state::group_topic::GroupTopic;
use crate::core::state::lite::is_bound;
use crate::rows::group::GroupInfo;

impl Receiver {
    /// Returns the work of the other topics on which a receive waits, here or for a turn.
    pub(super) fn other_offers(
        &self,
        group: &Arc<GroupInfo>,
        own: Option<u32>,
        topics: &[Arc<GroupTopic>],
        memory: &LimitMemory,
        waiting_topics: &[String],
    ) -> Vec<Offer<String>> {
        let mut offers = Vec::new();
        for group_topic in topics.iter().filter(|it| Some(it.topic) != own) {
            let Some(topic) = self.state.catalog.topic_by_id(group_topic.topic) else { continue };
            let name = &topic.config.topic_name;
            if group_topic.waiters.waiting() > 0
                || waiting_topics.contains(name)
                || memory.topic_order.expects_pop(self.state.now(), name)
            {
                let resolved = ResolvedPop::unfiltered(group, &topic, group_topic);
                offers.extend(self.offer(&resolved, memory, None));
            }
        }
        offers
    }

    /// A topic that cannot be read offers nothing, and its own pops report why.
    fn offer(
        &self,
        resolved: &ResolvedPop,
        memory: &LimitMemory,
        new_first: Option<bool>,
    ) -> Option<Offer<String>> {
        let topic = &resolved.topic.config.topic_name;
        self.check_readable(None, Some(&resolved.topic)).ok()?;
        // The next job of a lite group depends on the member.
        if is_bound(&resolved.group, topic) {
            return None;
        }
        // Sorting would start a group that has only been notified.
        let is_popped = resolved.group_topic.open_ledger()?.is_popped();
        if is_popped {
            self.catch_up_once(resolved).ok()?;
        }
        let query = LoadQuery { new_first, ..LoadQuery::default() };
        self.next_jobs(resolved, &query, Some(memory), None).ok()?
    }

    /// Takes one delivery out of the allowance for each topic that goes first, and wakes it.
    pub(super) fn reserve_for_other_topics(
        &self,
        own: &ResolvedPop,
        topics: &[Arc<GroupTopic>],
        memory: &mut LimitMemory,
        cluster: Option<&ClusterView>,
        allowance: &mut Allowance,
    ) {
        // Counted first: the offers lack the keys that are full, even if a lease ends meanwhile.
        let mut usage = allowance.usage.clone();
        usage
            .add_key_leases(self.state.key_leases_of(std::slice::from_ref(&own.group_topic), None));
        let waiting_topics = cluster.map_or(&[][..], |it| &it.waiting_topics);
        let mut offers =
            self.other_offers(&own.group, Some(own.topic.id), topics, memory, waiting_topics);
        offers.extend(cluster.iter().flat_map(|it| &it.other_topics).cloned());
        if offers.is_empty() {
            return;
        }
        allowance.usage.close(usage.blocked_keys());
        let new_first = cluster.and_then(|it| it.new_first);
        let Some(mut own_offer) = self.offer(own, memory, new_first) else { return };
        allowance.before.reorder(&mut own_offer);
        let keys = offers.iter().chain([&own_offer]).flat_map(|it| &it.heads).map(|it| it.key);
        usage.close(keys.filter(|key| allowance.key_credit(*key) == 0));
        let (now_ms, in_turn) = (self.state.now(), cluster.is_some());
        for (topic, key) in
            memory.topic_order.predecessors(now_ms, &own_offer, &offers, &usage, in_turn)
        {
            allowance.reserve(key);
            let id = self.state.catalog.topic(topic).map(|topic| topic.id);
            if let Some(group_topic) = topics.iter().find(|it| Some(it.topic) == id) {
                group_topic.waiters.wake_each_queue();
            }
        }
    }
}
