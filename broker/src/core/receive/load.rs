//! A group's leases and next messages on this broker, for sidecars and for the console.

use std::sync::Arc;

use waybill_protocol::group_settings as settings;
use waybill_protocol::internal::inherited::{FIRST_TOPIC, is_private, may_have_results};
use waybill_protocol::internal::job_queue::is_queue_group;
use waybill_protocol::internal::sessions::attempt_hash;
use waybill_protocol::internal::turns::{CountedDeliveries, DeliveryMark, EndedLeases};
use waybill_protocol::job::results;
use waybill_protocol::names::RETRY_PREFIX;
use waybill_protocol::remoting::turns::{BrokerLeases, GroupLimits, LoadQuery};
use waybill_protocol::remoting::{FairnessKeys, KeyLoad, Slots};
use waybill_schedule::{Head, Offer};

use super::Receiver;
use super::cluster::{BrokerLoad, ClusterView};
use super::limits::memory::LimitMemory;
use super::limits::{Limiter, REPORTED_KEYS_MAX};
use super::pick::Demand;
use crate::core::ledger::{Allowance, MessageReader, MessageRef};
use crate::core::state::candidates::{LogCandidates, ResolvedPop};
use crate::core::state::fairness::fairness;
use crate::core::state::filter::Filter;
use crate::core::state::group_topic::GroupTopic;
use crate::core::state::lite::is_bound;
use crate::core::state::queues::has_levels;
use crate::core::state::record::record_changes;
use crate::error::BrokerError;
use crate::rows::group::GroupInfo;
use waybill_store::{Admit, Batch};

/// The time that a request may spend assigning a backlog to its keys.
const SORT_MS: i64 = 300;
/// The steps in which one list of keys reads those of snoozed jobs, some hundred a queue in each.
const LEARNING_STEPS_MAX: usize = 1_024;
/// The most throttles that one pop changes: for each message, that of its key and the group's.
const POP_RATES_MAX: usize = 2 * crate::limits::POP_MAX_MESSAGES;
/// The keys that the console can list.
const LISTED_KEYS_MAX: usize = 100;
/// The characters of a key that are listed.
const KEY_CHARS_MAX: usize = 256;

/// A listed fairness key with one of its messages, which waits if any does.
#[derive(Debug)]
pub struct KeyExample {
    pub(in crate::core) load: KeyLoad,
    pub(in crate::core) message: MessageRef,
}

impl Receiver {
    /// Returns a group's leases, and what it could get from a topic. What is missing has none.
    ///
    /// # Errors
    /// The store rejects writes.
    pub(crate) async fn group_load(
        &self,
        query: &LoadQuery,
        cluster: Option<&ClusterView>,
    ) -> Result<BrokerLoad, BrokerError> {
        let mut load = BrokerLoad::default();
        let Ok(group) = self.state.group_to_read(&query.group, &query.topic).await else {
            return Ok(load);
        };
        let mut own = None;
        if let Ok(topic) = self.state.topic(&query.topic) {
            let group_topic = self.state.open_group_topic(&group, &topic)?;
            let resolved = ResolvedPop::unfiltered(&group, &topic, &group_topic);
            self.catch_up(&resolved).await?;
            let holder = self.state.holders.find(query.client_id.as_deref());
            let attempt = attempt_hash(query.attempt_id.as_deref());
            load.is_repeated = holder != 0
                && resolved.open_ledger()?.has_attempt(self.state.now(), holder, attempt);
            own = Some(resolved);
        }
        let limits = GroupLimits::of(&group.config.attributes);
        load.limits = limits;
        // Such a turn only compares ages, and a limiter would cost each ack a lock.
        if !limits.has_limit() && !limits.is_fair && !query.asked.is_empty() {
            let offer = own.map_or(Ok(None), |own| self.next_jobs(&own, query, None, cluster))?;
            return Ok(BrokerLoad { offer, ..load });
        }
        let limiter = self.limiter(group.id);
        let mut memory = limiter.memory.lock();
        let topics = self.topics_of(&limiter, group.id, own.as_ref().map(|it| &it.group_topic));
        // Counted first: the offers lack the keys that are full, even if a lease ends meanwhile.
        let client = query.client_id.as_deref();
        (load.count, load.ended) =
            self.count_leases((group.id, client), (&limiter, &mut memory), &limits, limits.is_fair);
        if let Some(own) = &own {
            load.offer = self.next_jobs(own, query, Some(&memory), cluster)?;
        }
        if limits.has_limit() {
            let own = own.map(|own| own.topic.id);
            load.other_topics =
                self.other_offers(&group, own, &topics, &memory, &query.waiting_topics);
            load.counted_ms = Some(self.state.steady_ms());
            memory.record_turn(self.state.now(), query, &limits, &mut load);
        }
        Ok(load)
    }

    /// Returns what a group uses of its limits after a pop, for the other brokers to remember.
    pub(crate) fn usage_after_pop(
        &self,
        group: &str,
        client: Option<&str>,
    ) -> Option<(BrokerLeases, EndedLeases)> {
        let group = self.state.catalog.group(group)?;
        let limits = GroupLimits::of(&group.config.attributes);
        let limiter = limits.has_limit().then(|| self.limiter(group.id))?;
        let mut memory = limiter.memory.lock();
        let by_key = limits.max_key_leases.is_some();
        let (count, ended) =
            self.count_leases((group.id, client), (&limiter, &mut memory), &limits, by_key);
        let paces = memory.rates.latest(self.state.now(), POP_RATES_MAX);
        Some((BrokerLeases { paces, ..count }, ended))
    }

    /// Counts a group's leases as one client must see them.
    fn count_leases(
        &self,
        (group, client): (u32, Option<&str>),
        (limiter, memory): (&Limiter, &mut LimitMemory),
        limits: &GroupLimits,
        by_key: bool,
    ) -> (BrokerLeases, EndedLeases) {
        let topics = Arc::clone(&limiter.waiters.topics.lock());
        let _no_returns = limiter.waiters.counts.lock();
        let mut ended =
            self.ended_leases(group, limits, self.state.workers.spared_by(client).as_deref());
        let mut key_leases = Vec::new();
        if by_key {
            let mut sums = self.state.key_leases_of(&topics, None);
            ended.reserved.add_keys_to(&mut sums);
            key_leases.extend(sums);
            key_leases.sort_by_key(|(_, leases)| std::cmp::Reverse(*leases));
            key_leases.truncate(REPORTED_KEYS_MAX);
        }
        let (leases, counted) = self.live_leases(&topics);
        ended.counted = counted;
        let leases = leases.saturating_add(ended.reserved.leases);
        let version = memory.next_version(self.state.now());
        (BrokerLeases { leases, key_leases, version, ..BrokerLeases::default() }, ended)
    }

    /// Counts the leases, and names some under the same lock, so that the count has each of those.
    fn live_leases(&self, topics: &[Arc<GroupTopic>]) -> (u32, CountedDeliveries) {
        let mut leases = 0;
        let mut counted = CountedDeliveries::default();
        for of in topics {
            let topic = self.state.catalog.topic_by_id(of.topic);
            let Some(mut ledger) = of.open_ledger() else { continue };
            leases += ledger.leases(self.state.now());
            let Some(topic) = topic else { continue };
            let name = &topic.config.topic_name;
            for (queue, offset, lease) in ledger.leased_rows().take(counted.room()) {
                counted.add(DeliveryMark::of(name, queue, offset, lease.pop_time_ms));
            }
        }
        (u32::try_from(leases).unwrap_or(u32::MAX), counted)
    }

    /// Asks the picker for the best level and its keys. The sidecar applies the group's limits.
    pub(super) fn next_jobs(
        &self,
        resolved: &ResolvedPop,
        query: &LoadQuery,
        memory: Option<&LimitMemory>,
        cluster: Option<&ClusterView>,
    ) -> Result<Option<Offer<String>>, BrokerError> {
        let ResolvedPop { group, topic, .. } = resolved;
        let client = query.client_id.as_deref();
        let mut demand = Demand::question();
        demand.precedence.priority_factor = has_levels(topic).then_some(100);
        if is_bound(group, &query.topic) {
            demand.client = client;
        }
        demand.precedence.levels = cluster.and_then(|cluster| cluster.levels);
        demand.precedence.new_first = query.new_first;
        let mut facts = self.facts(group, topic);
        if let Some(spared) = self.state.workers.spared_by(client) {
            self.spare(&resolved.group_topic, spared, &mut facts);
        }
        let mut allowance = Allowance::from(facts);
        allowance.usage.keys = cluster.map(|it| it.usage.keys.clone()).unwrap_or_default();
        allowance.rates = memory.map(|memory| memory.rates.view(self.state.now()));
        let pick = self.pick(resolved, &demand, &allowance)?;
        let may_find_more = pick.batch.more || pick.away.is_some();
        let Some(level) = pick.batch.available_level.or(may_find_more.then_some(0)) else {
            return Ok(None);
        };
        let mut reader = LogCandidates::new(&self.state, resolved, 0);
        let mut heads = resolved.open_ledger()?.waiting_keys(level, &allowance, &mut reader);
        heads.extend(pick.batch.oldest.map(Head::without_key));
        Ok(Some(Offer { source: topic.config.topic_name.clone(), level, heads }))
    }

    /// Lists a group's busiest fairness keys on each topic, if it has fair shares.
    ///
    /// It leaves out a key that results have inherited from a topic that `may_read` denies.
    ///
    /// # Errors
    /// [`BrokerError::GroupNotFound`].
    pub async fn fairness_keys(
        &self,
        group: &str,
        may_read: impl Fn(&str) -> bool,
    ) -> Result<Option<(FairnessKeys, Vec<KeyExample>)>, BrokerError> {
        let group = self.state.group(group)?;
        let attributes = &group.config.attributes;
        let Some(property) = settings::FAIRNESS_KEY.text(attributes) else { return Ok(None) };
        let GroupLimits { max_key_leases, max_leases, max_rate, .. } = GroupLimits::of(attributes);
        let mut list = FairnessKeys {
            property: property.to_owned(),
            max_key_leases,
            max_leases,
            max_rate,
            ..FairnessKeys::default()
        };
        let mut examples = Vec::new();
        for group_topic in self.state.group_topics_of(group.id) {
            let Some(topic) = self.state.catalog.topic_by_id(group_topic.topic) else { continue };
            let resolved = ResolvedPop::unfiltered(&group, &topic, &group_topic);
            // Sorting would start a group that only pulls. A store that rejects it can be read.
            if group_topic.open_ledger().is_some_and(|ledger| ledger.is_popped()) {
                let _unsorted = self.catch_up(&resolved).await;
            }
            self.learn_keys(&resolved).await;
            let Some(ledger) = group_topic.open_ledger() else { continue };
            let (total, keys) = ledger.busiest_keys(LISTED_KEYS_MAX);
            drop(ledger);
            list.total += total as u64;
            let mut source = LogCandidates::of_topic(&self.state, topic.id, "", &Filter::All, 0);
            for (mut load, (queue, offset)) in keys {
                // The value is in no table, so that a key costs the same whatever its length.
                let Some(key) = source.property(queue, offset, property) else { continue };
                load.key = key.chars().take(KEY_CHARS_MAX).collect();
                load.topic.clone_from(&topic.config.topic_name);
                if may_have_results(&load.topic) && is_private(property) {
                    for name in [results::JOB_TOPIC, FIRST_TOPIC] {
                        let topic = source.property(queue, offset, name);
                        load.sources.extend(topic.filter(|topic| !topic.is_empty()));
                    }
                }
                if load.sources.iter().all(|topic| may_read(topic)) {
                    examples.push(KeyExample { load, message: MessageRef { queue, offset } });
                }
            }
        }
        examples.sort_by_key(|KeyExample { load, .. }| {
            std::cmp::Reverse(load.leases + load.waiting + load.waiting_retry)
        });
        examples.truncate(LISTED_KEYS_MAX);
        list.keys = examples.iter().map(|example| example.load.clone()).collect();
        Ok(Some((list, examples)))
    }

    /// Returns the attributes of a group that have no effect because consumers pull.
    pub(in crate::core) fn bypassed_settings(&self, group: &GroupInfo) -> Vec<String> {
        use settings::{FAIRNESS_KEY, MAX_LEASES, MAX_RATE, PRIORITY_FACTOR, SLOTS};
        let attributes = &group.config.attributes;
        let slots = matches!(Slots::of(attributes), Slots::Exact(_)).then_some(SLOTS.key);
        let others = [MAX_LEASES.key, MAX_RATE.key, PRIORITY_FACTOR.key, FAIRNESS_KEY.key];
        let set = slots.into_iter().chain(others).filter(|key| attributes.contains_key(*key));
        let switches = [settings::RESULTS, settings::DELIVERY_TOKEN].into_iter();
        let on = switches.filter(|it| it.switch(attributes) == Some(true));
        let set = set.chain(on.map(|it| it.key));
        let set: Vec<_> = set.map(str::to_owned).collect();
        // Even a consumer that pops pulls its group's retry topic, which then stays empty. A job
        // queue's group may also read other topics, such as its results.
        let has_jobs = |topic: &str| {
            if is_queue_group(attributes) {
                topic == group.config.group_name
            } else {
                !topic.starts_with(RETRY_PREFIX)
            }
        };
        let is_pulled = |of: &Arc<GroupTopic>| {
            let topic = self.state.catalog.topic_by_id(of.topic);
            topic.is_some_and(|topic| has_jobs(&topic.config.topic_name))
                && of.open_ledger().is_some_and(|ledger| ledger.is_pulled(self.state.now()))
        };
        match !set.is_empty() && self.state.group_topics_of(group.id).iter().any(is_pulled) {
            true => set,
            false => Vec::new(),
        }
    }

    /// Reads the keys of snoozed and retrying jobs for a while. Pops need them only once due.
    async fn learn_keys(&self, resolved: &ResolvedPop) {
        let end_ms = self.state.now() + SORT_MS;
        for _ in 0..LEARNING_STEPS_MAX {
            let mut reader = LogCandidates::new(&self.state, resolved, 0);
            let has_more = resolved.open_ledger().is_ok_and(|mut it| it.learn_keys(&mut reader));
            if !has_more || self.state.now() >= end_ms {
                return;
            }
            if let Some(position) = reader.away()
                && self.state.fetch_body(position).await.is_err()
            {
                return;
            }
            tokio::task::yield_now().await;
        }
    }

    /// Does the bookkeeping of the next pop, without which a backlog's keys are unknown.
    async fn catch_up(&self, resolved: &ResolvedPop) -> Result<(), BrokerError> {
        let end_ms = self.state.now() + SORT_MS;
        while self.catch_up_once(resolved)? && self.state.now() < end_ms {
            tokio::task::yield_now().await;
        }
        Ok(())
    }

    /// Returns whether more remains to be sorted.
    pub(super) fn catch_up_once(&self, resolved: &ResolvedPop) -> Result<bool, BrokerError> {
        let ResolvedPop { group, topic, group_topic, .. } = resolved;
        self.state.store.admit(Admit::State)?;
        let mut reader = LogCandidates::new(&self.state, resolved, 0);
        let allowance = self.facts(group, topic).into();
        let fairness = fairness(group, topic);
        let Some(mut ledger) = group_topic.open_ledger() else { return Ok(false) };
        let request = self.pick_request(resolved, &Demand::question(), fairness.is_some());
        let mut changes = Vec::new();
        ledger.set_fairness(fairness.as_ref());
        let has_more = ledger.catch_up(&request, &allowance, &mut reader, &mut changes);
        let mut batch = Batch::new();
        record_changes(&mut batch, group.id, topic.id, &changes);
        // No need to wait: without this batch, the messages are merely unread again.
        drop(self.state.submit_if_changed(batch));
        Ok(has_more && reader.away().is_none())
    }
}
