//! Why jobs wait: the verdict of admission, and then the members with their slots.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use waybill_protocol::blocked::{
    Backlog, Blocked, BlockedKey, BlockedMessage, DrainingLoad, MemberInterest, MemberLoad,
};
use waybill_protocol::remoting::Slots;
use waybill_protocol::remoting::admin::MessageDescription;
use waybill_store::KeyHash;

use super::Inspector;
use crate::core::ledger::census::RecountBudget;
use crate::core::ledger::{Counts, MessageRef};
use crate::core::receive::load::KeyExample;
use crate::core::state::group_topic::{GroupTopic, max_attempts};
use crate::core::state::member::Member;
use crate::core::state::subscriptions::REMEMBERED_MS;
use crate::rows::group::GroupInfo;

/// A consumer with a free thread begins its next receive within this time.
const RECEIVING_MS: i64 = 5_000;

/// The broker's knowledge of clients, which the core lacks.
pub(crate) trait ClientDirectory {
    /// Returns whether a client is known to live, even if it is too busy to poll.
    fn is_alive(&self, client: &str) -> bool;

    /// Returns the remoting consumers that send heartbeats for a group, whether they pop or pull.
    fn registered(&self, group: &str) -> Vec<String>;
}

/// The unfinished messages of one group.
pub(crate) struct GroupBacklog {
    /// By topic. They are of the same moment as `backlog`, so that both add up.
    pub(crate) counts: BTreeMap<String, Counts>,
    pub(crate) backlog: Backlog,
}

/// The members and lease holders of one group, by client id.
pub(super) struct Members {
    loads: BTreeMap<Arc<str>, MemberLoad>,
    interests: BTreeMap<u64, MemberInterest>,
    missing_topics: BTreeSet<String>,
    /// The time since the last poll of each member that has polled.
    silent_ms: BTreeMap<Arc<str>, i64>,
}

impl Members {
    /// Returns the free members that have polled of late, or else the last of them to do so.
    ///
    /// One that hangs would have room for every job, and hide that suspects keep the others from it.
    fn with_free_slot(&self) -> Vec<Arc<str>> {
        let is_free = |member: &MemberLoad| {
            member.is_connected && member.slots.is_none_or(|slots| member.leases < slots.into())
        };
        let free = || self.loads.iter().filter(|(_, member)| is_free(member)).map(|(id, _)| id);
        let least_ms = free().filter_map(|id| self.silent_ms.get(id)).min();
        let most_ms = least_ms.max(Some(&RECEIVING_MS));
        free().filter(|id| self.silent_ms.get(*id) <= most_ms).cloned().collect()
    }

    fn empty_backlog(&self) -> Backlog {
        let mut backlog = Backlog::default();
        backlog.members =
            self.loads.iter().map(|(id, member)| (KeyHash::of(id).0, *member)).collect();
        backlog.interests.clone_from(&self.interests);
        backlog.missing_topics.clone_from(&self.missing_topics);
        backlog
    }
}

impl Inspector {
    /// Explains one group or all, by name. A group without topics and members is absent.
    pub(crate) fn backlogs(
        &self,
        only: Option<&str>,
        clients: &dyn ClientDirectory,
    ) -> BTreeMap<String, GroupBacklog> {
        let groups = match only {
            Some(name) => Vec::from_iter(self.state.catalog.group(name)),
            None => self.state.catalog.groups(),
        };
        let mut all = BTreeMap::new();
        for group in &groups {
            let part = self.backlog(group, &self.state.group_topics_of(group.id), clients);
            if !part.counts.is_empty() || part.backlog.has_members() {
                all.insert(group.config.group_name.clone(), part);
            }
        }
        all
    }

    /// Returns the reasons why a described message waits.
    pub(crate) fn explain_message(
        &self,
        message: &MessageDescription,
        clients: &dyn ClientDirectory,
    ) -> Vec<BlockedMessage> {
        let position = message.position;
        let Some(offset) = message.offset else {
            let Some(at_ms) = message.due else { return Vec::new() };
            return vec![BlockedMessage {
                position,
                group: None,
                reason: Blocked::NotDue { at_ms },
            }];
        };
        let job = MessageRef { queue: message.queue_id, offset };
        let mut reasons = Vec::new();
        for state in &message.groups {
            if !matches!(state.state.as_str(), "Ready" | "WaitingRetry") {
                continue;
            }
            let Some(group) = self.state.catalog.group(&state.group) else { continue };
            let members = self.member_loads(&group, &self.state.group_topics_of(group.id), clients);
            if let Some(reason) = self.reason_of(&group, &members, &message.topic, job) {
                reasons.push(BlockedMessage { position, group: Some(state.group.clone()), reason });
            }
        }
        reasons
    }

    /// Returns the reasons why the jobs of some fairness keys wait.
    pub(crate) fn explain_keys(
        &self,
        group: &str,
        examples: Vec<KeyExample>,
        clients: &dyn ClientDirectory,
    ) -> Vec<BlockedKey> {
        let mut reasons = Vec::new();
        let Some(group) = self.state.catalog.group(group).filter(|_| !examples.is_empty()) else {
            return reasons;
        };
        let members = self.member_loads(&group, &self.state.group_topics_of(group.id), clients);
        for KeyExample { load, message } in examples {
            if load.waiting + load.waiting_retry > 0
                && let Some(reason) = self.reason_of(&group, &members, &load.topic, message)
            {
                reasons.push(BlockedKey { topic: load.topic, key: load.key, reason });
            }
        }
        reasons
    }

    fn backlog(
        &self,
        group: &Arc<GroupInfo>,
        group_topics: &[Arc<GroupTopic>],
        clients: &dyn ClientDirectory,
    ) -> GroupBacklog {
        let members = self.member_loads(group, group_topics, clients);
        let admitted = self.receive.explain(group, group_topics, &members.with_free_slot());
        let mut counts = BTreeMap::new();
        let mut backlog = members.empty_backlog();
        backlog.limits = admitted.limits;
        backlog.draining = self.draining_loads(group, group_topics, &members);
        for part in admitted.topics {
            let name = &part.topic.config.topic_name;
            counts.insert(name.clone(), part.counts);
            backlog.topics.insert(name.clone(), part.waiting);
        }
        backlog.apply_members();
        GroupBacklog { counts, backlog }
    }

    fn draining_loads(
        &self,
        group: &GroupInfo,
        group_topics: &[Arc<GroupTopic>],
        members: &Members,
    ) -> BTreeMap<u64, DrainingLoad> {
        let drains = &self.state.drains;
        let mut loads: BTreeMap<u64, DrainingLoad> = BTreeMap::new();
        for drain in drains.replicas(group.id) {
            loads.entry(drain.replica).or_default().is_terminating = drain.is_terminating;
        }
        if loads.is_empty() {
            return loads;
        }
        for id in members.loads.keys() {
            if let Some(drain) = drains.find(group.id, Some(id)) {
                loads.entry(drain.replica).or_default().members.insert(KeyHash::of(id).0);
            }
        }
        for group_topic in group_topics {
            let Some(topic) = self.state.catalog.topic_by_id(group_topic.topic) else { continue };
            for (holder, leases) in self.leases_by_holder(group, std::slice::from_ref(group_topic))
            {
                if let Some(drain) =
                    drains.find(group.id, self.state.holders.name(holder).as_deref())
                {
                    let load = loads.entry(drain.replica).or_default();
                    *load.leases.entry(topic.config.topic_name.clone()).or_default() += leases;
                }
            }
        }
        loads
    }

    pub(super) fn reason_of(
        &self,
        group: &Arc<GroupInfo>,
        members: &Members,
        topic: &str,
        MessageRef { queue, offset }: MessageRef,
    ) -> Option<Blocked> {
        let id = self.state.catalog.topic(topic)?.id;
        let waiting =
            self.receive.explain_message(group, id, queue, offset, &members.with_free_slot());
        let mut backlog = members.empty_backlog();
        backlog.topics.insert(topic.to_owned(), waiting);
        backlog.apply_members();
        backlog.waiting().reasons().first().map(|jobs| jobs.reason.clone())
    }

    pub(super) fn member_loads(
        &self,
        group: &GroupInfo,
        group_topics: &[Arc<GroupTopic>],
        clients: &dyn ClientDirectory,
    ) -> Members {
        // A busy worker has not reported its slots if the broker has started since its last poll.
        let group_slots = match Slots::of(&group.config.attributes) {
            Slots::Exact(slots) => u32::try_from(slots).ok(),
            Slots::Auto | Slots::Unlimited => None,
        };
        let mut members = BTreeMap::new();
        let mut interests = BTreeMap::new();
        let mut missing_topics = BTreeSet::new();
        let mut silent_ms = BTreeMap::new();
        // Remoting consumers pop without their ids, so they count together, as one member.
        let mut unnamed = MemberLoad::default();
        for (holder, leases) in self.leases_by_holder(group, group_topics) {
            if let Some(id) = self.state.holders.name(holder) {
                let is_connected = clients.is_alive(&id);
                interests.insert(KeyHash::of(&id).0, MemberInterest::default());
                members.insert(id, MemberLoad { is_connected, slots: group_slots, leases });
            } else {
                unnamed.leases += leases;
            }
        }
        let subscribed = self.state.subscribed.lock().get(&group.id).cloned();
        if let Some(subscribed) = subscribed {
            let polls = subscribed.last_polls(self.state.now(), &|id| clients.is_alive(id));
            for (id, known) in polls {
                let mut interest = self.interest(group, &known);
                interest.is_receiving &= self.state.drains.find(group.id, Some(&id)).is_none();
                interests.insert(KeyHash::of(&id).0, interest);
                let polled = known.polled_since(self.state.now() - REMEMBERED_MS);
                let missing = polled.filter(|name| self.state.catalog.topic(name).is_none());
                missing_topics.extend(missing.map(str::to_owned));
                let id: Arc<str> = id.into();
                silent_ms.insert(Arc::clone(&id), self.state.now() - known.seen_ms);
                let member = members.entry(id).or_default();
                member.is_connected = true;
                member.slots = known.slots.and_then(|slots| u32::try_from(slots).ok());
            }
        }
        let mut unnamed_slots: u32 = 0;
        for id in clients.registered(&group.config.group_name) {
            if let Some(member) = members.get_mut(id.as_str()) {
                member.is_connected = true;
            } else {
                unnamed.is_connected = true;
                unnamed_slots = unnamed_slots.saturating_add(group_slots.unwrap_or(0));
            }
        }
        // Without leases they may pull, and with more than their slots they bypass the sidecar.
        if (1..=u64::from(unnamed_slots)).contains(&unnamed.leases) {
            unnamed.slots = Some(unnamed_slots);
        }
        if unnamed != MemberLoad::default() {
            members.insert("".into(), unnamed);
        }
        Members { loads: members, interests, missing_topics, silent_ms }
    }

    fn interest(&self, group: &GroupInfo, member: &Member) -> MemberInterest {
        let now_ms = self.state.now();
        let has_polls = |topic| {
            self.receive.polling(&group.config.group_name, topic).is_ok_and(|polls| polls > 0)
        };
        let mut interest = MemberInterest::default();
        interest.topics = member.topics();
        interest.is_receiving = member.polled_since(now_ms - RECEIVING_MS).next().is_some()
            || member.polled_since(now_ms - REMEMBERED_MS).any(has_polls);
        interest
    }

    fn leases_by_holder(
        &self,
        group: &GroupInfo,
        group_topics: &[Arc<GroupTopic>],
    ) -> BTreeMap<u32, u64> {
        let mut leases = BTreeMap::new();
        let mut budget = RecountBudget::PAGE;
        for mut ledger in group_topics.iter().filter_map(|it| it.open_ledger()) {
            for (_, census) in ledger.censuses(self.state.now(), max_attempts(group), &mut budget) {
                for (holder, tally) in &census.by_holder {
                    if tally.live > tally.waiting {
                        *leases.entry(*holder).or_default() += tally.live - tally.waiting;
                    }
                }
            }
        }
        leases
    }
}
