//! Says why a group's messages wait, with the admission and the work sources of its pops.
//!
//! It sees this broker alone. [`waybill_protocol::blocked::Backlog`] adds up the brokers, and
//! compares the messages that admission permits with the members' free slots.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use waybill_protocol::blocked::{Blocked, SharedLimit, Waiting};
use waybill_store::{Admit, QueueKey};

use super::Receiver;
use super::admission::ReadBan;
use super::lite::survey::LiteView;
use crate::core::ledger::{
    Allowance, Counts, Facts, GroupUsage, HolderLoad, Ledger, MessageRef, Projection, RateView,
    SparedJobs, Survey, WorkView, admit,
};
use crate::core::state::candidates::{LogCandidates, ResolvedPop};
use crate::core::state::fairness::fairness;
use crate::core::state::group_topic::{GroupTopic, max_attempts};
use crate::core::state::lite::is_bound;
use crate::core::state::queues::queues;
use crate::rows::group::GroupInfo;
use crate::rows::limits::PeerRow;
use crate::rows::topic::TopicInfo;

/// The waiting messages of a group.
#[derive(Debug, Default)]
pub struct GroupWaiting {
    /// Each topic that the group reads.
    pub topics: Vec<TopicWaiting>,
    /// This broker's use of the limits that span brokers.
    pub limits: Vec<SharedLimit>,
}

/// The messages of a group on one topic. The lag is the sum of those in flight and those waiting.
#[derive(Debug)]
pub struct TopicWaiting {
    /// The topic.
    pub topic: Arc<TopicInfo>,
    /// The messages by state.
    pub counts: Counts,
    /// Those that no consumer has. `deliverable` ones need only a free consumer.
    pub waiting: Waiting,
}

/// One look at a group. It takes no credit and does not lock the group's limits.
struct GroupView<'a> {
    receiver: &'a Receiver,
    group: &'a Arc<GroupInfo>,
    group_topics: &'a [Arc<GroupTopic>],
    /// The topic that admission is asked about.
    topic: Option<u32>,
    /// The leases of brokers that cannot report their own.
    silent: Vec<PeerRow>,
    holder: HolderLoad,
    /// The jobs that all free members leave to workers that are still away.
    spared: Option<Arc<dyn SparedJobs>>,
    projection: Projection,
}

impl Receiver {
    /// Counts a group's waiting messages by reason.
    ///
    /// `group_topics` are all of the group's, and `free_clients` its members with a free slot.
    pub(in crate::core) fn explain(
        &self,
        group: &Arc<GroupInfo>,
        group_topics: &[Arc<GroupTopic>],
        free_clients: &[Arc<str>],
    ) -> GroupWaiting {
        let mut view = GroupView::new(self, group, group_topics, free_clients);
        let topics: Vec<_> = group_topics.iter().filter_map(|it| view.explain_topic(it)).collect();
        let Some(first) = topics.first() else { return GroupWaiting::default() };
        view.topic = None;
        // The sum over the brokers would count them once for each.
        view.silent.clear();
        let allowance = admit(self.facts(group, &first.topic), &mut view);
        let waiting = topics.iter().map(|topic| topic.waiting.total()).sum();
        GroupWaiting { limits: view.projection.shared_limits(&allowance, waiting), topics }
    }

    /// Like [`Receiver::explain`], for one message. One that is leased or done is not counted.
    pub(in crate::core) fn explain_message(
        &self,
        group: &Arc<GroupInfo>,
        topic: u32,
        queue: u32,
        offset: u64,
        free_clients: &[Arc<str>],
    ) -> Waiting {
        let group_topics = self.state.group_topics_of(group.id);
        let mut view = GroupView::new(self, group, &group_topics, free_clients);
        let own = group_topics.iter().find(|group_topic| group_topic.topic == topic);
        own.and_then(|own| view.explain_message(own, MessageRef { queue, offset }))
            .unwrap_or_default()
    }

    /// Counts a group's messages on a topic by state.
    pub(in crate::core) fn count_states(
        &self,
        ledger: &mut Ledger,
        group: &GroupInfo,
        topic: &TopicInfo,
    ) -> Counts {
        let unread = self.unread_by_queue(ledger, group, topic);
        self.count_with(ledger, self.state.now(), group, topic, &unread)
    }

    fn count_with(
        &self,
        ledger: &mut Ledger,
        now_ms: i64,
        group: &GroupInfo,
        topic: &TopicInfo,
        unread: &BTreeMap<u32, Range<u64>>,
    ) -> Counts {
        self.state.find_skipped(ledger, group.id, topic.id);
        let bounds = |queue| unread.get(&queue).map_or((0, 0), |it| (it.start, it.end));
        ledger.counts(now_ms, queues(topic), &self.facts(group, topic), bounds)
    }

    /// Returns for each queue a range that begins at its progress and is as long as its backlog.
    fn unread_by_queue(
        &self,
        ledger: &Ledger,
        group: &GroupInfo,
        topic: &TopicInfo,
    ) -> BTreeMap<u32, Range<u64>> {
        let mut unread = BTreeMap::new();
        for queue in (0..queues(topic)).chain(ledger.progress().map(|(queue, _)| queue)) {
            unread.entry(queue).or_insert_with(|| {
                let next = ledger.next(queue).unwrap_or(0);
                let key = QueueKey { topic: topic.id, queue };
                next..next + self.state.unread_in(group.id, key, next)
            });
        }
        unread
    }
}

impl<'a> GroupView<'a> {
    fn new(
        receiver: &'a Receiver,
        group: &'a Arc<GroupInfo>,
        group_topics: &'a [Arc<GroupTopic>],
        free_clients: &[Arc<str>],
    ) -> Self {
        let state = &receiver.state;
        let mut holder = HolderLoad::ANY;
        if state.suspects.has(group.id) {
            let mut loads = BTreeMap::new();
            for ledger in group_topics.iter().filter_map(|it| it.open_ledger()) {
                ledger.add_loads(state.now(), max_attempts(group), &mut loads);
            }
            let load_of = |client: &Arc<str>| {
                loads.get(&state.holders.find(Some(client))).copied().unwrap_or(HolderLoad::ANY)
            };
            let burden = |load: &HolderLoad| (load.leased >= load.max, load.leased);
            holder = free_clients.iter().map(load_of).min_by_key(burden).unwrap_or(holder);
        }
        let projection = Projection::default();
        let silent = receiver.silent_leases(group.id);
        let spared = receiver.spared_by_all(free_clients);
        Self { receiver, group, group_topics, topic: None, silent, holder, spared, projection }
    }

    fn explain_topic(&mut self, group_topic: &Arc<GroupTopic>) -> Option<TopicWaiting> {
        let receiver = self.receiver;
        let (resolved, allowance) = self.admit(group_topic)?;
        let ResolvedPop { group, topic, .. } = &resolved;
        let mut ledger = group_topic.open_ledger()?;
        let unread = receiver.unread_by_queue(&ledger, group, topic);
        let mut counts = Counts::default();
        let mut waiting =
            self.survey(&resolved, &allowance, &mut ledger, |ledger, source, survey| {
                let now_ms = receiver.state.now();
                counts = receiver.count_with(ledger, now_ms, group, topic, &unread);
                let unread = |queue| unread.get(&queue).map_or(0, |it| it.end - it.start);
                ledger.explain(now_ms, source, survey, unread);
            });
        waiting.count_as_parents(receiver.state.waiting_parents(group_topic, &ledger).len() as u64);
        Some(TopicWaiting { topic: resolved.topic, counts, waiting })
    }

    fn explain_message(
        &mut self,
        group_topic: &Arc<GroupTopic>,
        message: MessageRef,
    ) -> Option<Waiting> {
        let now_ms = self.receiver.state.now();
        let (resolved, allowance) = self.admit(group_topic)?;
        let mut ledger = group_topic.open_ledger()?;
        let mut waiting =
            self.survey(&resolved, &allowance, &mut ledger, |ledger, source, survey| {
                ledger.explain_one(now_ms, source, survey, message);
            });
        if waiting.count("retry_delay") > 0 {
            let parents = self.receiver.state.waiting_parents(group_topic, &ledger);
            waiting.count_as_parents(parents.contains(&(message.queue, message.offset)).into());
        }
        Some(waiting)
    }

    /// Asks admission about a topic, unless it was deleted. No ledger may be locked.
    fn admit(&mut self, group_topic: &Arc<GroupTopic>) -> Option<(ResolvedPop, Allowance)> {
        let Self { receiver, group, .. } = *self;
        let topic = receiver.state.catalog.topic_by_id(group_topic.topic)?;
        // A pop fails with an error for these.
        let closed = if receiver.state.store.admit(Admit::State).is_err() {
            Some(Blocked::StoreUnavailable)
        } else if receiver.state.other_home(&topic.config.topic_name).is_some() {
            let obstacle = receiver.state.catalog.homes.obstacle(&topic.config.topic_name);
            Some(obstacle.map_or(Blocked::Moving, |cause| Blocked::MoveBlocked { cause }))
        } else {
            receiver.check_readable(Some(group), Some(&topic)).err().map(ReadBan::reason)
        };
        self.topic = Some(topic.id);
        let spared = self.spared.clone();
        let allowance = admit(Facts { closed, spared, ..receiver.facts(group, &topic) }, self);
        Some((ResolvedPop::unfiltered(group, &topic, group_topic), allowance))
    }

    /// Lets `walk` fill a survey from the group's work source.
    fn survey(
        &mut self,
        resolved: &ResolvedPop,
        allowance: &Allowance,
        ledger: &mut Ledger,
        walk: impl FnOnce(&mut Ledger, &dyn WorkView, &mut Survey<'_>),
    ) -> Waiting {
        let state = &*self.receiver.state;
        let ResolvedPop { group, topic, group_topic, .. } = resolved;
        let mut survey = Survey {
            allowance,
            reader: &mut LogCandidates::new(state, resolved, 0),
            projection: &mut self.projection,
            holder: self.holder,
            queues: resolved.queues.end,
            wall_offset_ms: state.date().saturating_sub(state.now()),
            waiting: Waiting::default(),
        };
        ledger.set_fairness(fairness(group, topic).as_ref());
        if is_bound(group, &topic.config.topic_name) && group_topic.lite.get().is_some() {
            let lite = state.open_lite(group, group_topic);
            walk(ledger, &LiteView { state, resolved, lite: &lite }, &mut survey);
        } else {
            walk(ledger, ledger.view(), &mut survey);
        }
        survey.waiting
    }
}

impl GroupUsage for GroupView<'_> {
    fn leases(&mut self) -> u32 {
        let here = self.receiver.state.leases_of(self.group_topics);
        self.silent.iter().fold(here, |sum, peer| sum.saturating_add(peer.leases))
    }

    /// While the consumers leave credit unused, more of them would get a second's worth.
    fn rate_credit(&mut self, per_s: u32) -> u32 {
        if self.receiver.has_rate_credit(self.group.id) { per_s } else { 0 }
    }

    fn rates(&mut self) -> RateView {
        self.receiver.rate_view(self.group.id)
    }

    fn key_leases(&mut self) -> BTreeMap<u64, u32> {
        let mut sums = self.receiver.state.key_leases_of(self.group_topics, self.topic);
        for (key, leases) in self.silent.iter().flat_map(|peer| &peer.key_leases) {
            let sum = sums.entry(*key).or_default();
            *sum = sum.saturating_add(*leases);
        }
        sums
    }
}
