//! A group's leases and next messages on this broker, for sidecars and for the console.

use std::collections::BTreeMap;
use std::sync::Arc;

use waybill_protocol::group_settings as settings;
use waybill_protocol::remoting::{
    FairnessKeys, GroupLimits, GroupLoad, LoadQuery, Slots, parse_weight,
};

use crate::core::ledger::{Choice, Fairness, HolderLoad, PopArgs, PropertyName};
use crate::core::receive::Receiver;
use crate::core::receive::pop::{SCAN_MAX, attempt_hash};
use crate::core::state::candidates::{LogCandidates, ResolvedPop};
use crate::core::state::filter::Filter;
use crate::core::state::group_topic::GroupTopic;
use crate::core::state::lite::is_bound;
use crate::core::state::queues::{has_levels, queues};
use crate::core::state::record::record_changes;
use crate::error::BrokerError;
use crate::rows::group::GroupInfo;
use crate::rows::topic::TopicInfo;
use waybill_store::{Admit, Batch, KeyHash};

/// The time that a request may spend assigning a backlog to its keys.
const SORT_MS: i64 = 300;
/// The keys whose leases count on other brokers, and those that the console can list.
const REPORTED_KEYS_MAX: usize = 4_096;
const LISTED_KEYS_MAX: usize = 100;
/// The characters of a key that are listed.
const KEY_CHARS_MAX: usize = 256;

/// Returns a group's fair shares on a topic, if it has a fairness key.
pub(in crate::core) fn fairness(group: &GroupInfo, topic: &TopicInfo) -> Option<Fairness> {
    let attributes = &group.config.attributes;
    let property = PropertyName::new(settings::FAIRNESS_KEY.text(attributes)?)?;
    let weights = settings::FAIRNESS_WEIGHTS.list(attributes).into_iter().filter_map(parse_weight);
    let max_leases = settings::MAX_KEY_LEASES.number(attributes);
    Some(Fairness {
        property,
        weights: weights.map(|(value, weight)| (KeyHash::of(value).0, weight)).collect(),
        max_leases: max_leases.and_then(|max| u32::try_from(max).ok()),
        has_levels: has_levels(topic),
    })
}

impl Receiver {
    /// Returns a group's leases, and what it could get from a topic. What is missing has none.
    ///
    /// # Errors
    /// The store rejects writes.
    pub(crate) async fn load(&self, query: &LoadQuery) -> Result<GroupLoad, BrokerError> {
        let Ok(group) = self.state.group_for_pop(&query.group).await else {
            return Ok(GroupLoad::default());
        };
        let (mut load, mut own) = (GroupLoad::default(), None);
        if let Ok(topic) = self.state.topic(&query.topic) {
            let group_topic = self.state.open_group_topic(&group, &topic)?;
            let is_lite = is_bound(&group, &query.topic);
            if is_lite {
                let (group, topic) = (Arc::clone(&group), Arc::clone(&topic));
                let (filter, group_topic) = (Filter::All, Arc::clone(&group_topic));
                let resolved = ResolvedPop { group, topic, queues: 0..0, filter, group_topic };
                let client = query.client_id.as_deref().unwrap_or_default();
                load.level = self.offers_lite(&resolved, client).await?.then_some(0);
            } else {
                self.sort_backlog(&group, &topic, &group_topic).await?;
            }
            let holder = self.state.holders.find(query.client_id.as_deref());
            let attempt = query.attempt_id.as_deref().filter(|id| !id.is_empty() && holder != 0);
            if let Some(ledger) = group_topic.open_ledger() {
                load.is_repeated = attempt.is_some_and(|id| {
                    ledger.has_attempt(self.state.now(), holder, attempt_hash(id))
                });
                if !is_lite
                    && let Some((level, waiting)) =
                        ledger.offer(0..queues(&topic), self.in_flight_max())
                {
                    load.level = Some(if has_levels(&topic) { level } else { 0 });
                    load.waiting = waiting;
                }
            }
            own = Some(group_topic);
        }
        let limiter = self.limiter(group.id);
        limiter.turns.learn(self.state.now(), &query.known);
        let topics = self.topics_of(&limiter, group.id, own.as_ref());
        let mut key_leases = BTreeMap::new();
        self.add_key_leases(topics.iter(), &mut key_leases);
        load.key_leases = key_leases.into_iter().collect();
        load.key_leases.sort_by_key(|(_, leases)| std::cmp::Reverse(*leases));
        load.key_leases.truncate(REPORTED_KEYS_MAX);
        load.leases = self.leases_of(&topics);
        Ok(load)
    }

    /// Lists a group's busiest fairness keys on each topic, if it has fair shares.
    ///
    /// # Errors
    /// [`BrokerError::GroupNotFound`].
    pub async fn fairness_keys(&self, group: &str) -> Result<Option<FairnessKeys>, BrokerError> {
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
        for group_topic in self.state.group_topics_of(group.id) {
            let Some(topic) = self.state.catalog.topic_by_id(group_topic.topic) else { continue };
            // Sorting would start a group that only pulls. A store that rejects it can be read.
            if group_topic.open_ledger().is_some_and(|ledger| ledger.is_popped()) {
                let _unsorted = self.sort_backlog(&group, &topic, &group_topic).await;
            }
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
                list.keys.push(load);
            }
        }
        list.keys
            .sort_by_key(|key| std::cmp::Reverse(key.leases + key.waiting + key.waiting_retry));
        list.keys.truncate(LISTED_KEYS_MAX);
        Ok(Some(list))
    }

    /// Returns the attributes of a group that have no effect because consumers pull.
    pub(in crate::core) fn bypassed_settings(&self, group: &GroupInfo) -> Vec<String> {
        use settings::{FAIRNESS_KEY, MAX_LEASES, MAX_RATE, PRIORITY_FACTOR, SLOTS};
        let attributes = &group.config.attributes;
        let slots = matches!(Slots::of(attributes), Slots::Exact(_)).then_some(SLOTS.key);
        let others = [MAX_LEASES.key, MAX_RATE.key, PRIORITY_FACTOR.key, FAIRNESS_KEY.key];
        let set = slots.into_iter().chain(others).filter(|key| attributes.contains_key(*key));
        let set: Vec<_> = set.map(str::to_owned).collect();
        let is_pulled = |it: &Arc<GroupTopic>| {
            it.open_ledger().is_some_and(|it| it.is_pulled(self.state.now()))
        };
        match !set.is_empty() && self.state.group_topics_of(group.id).iter().any(is_pulled) {
            true => set,
            false => Vec::new(),
        }
    }

    /// Brings a ledger up to date with its topic, by pops that may lease nothing.
    async fn sort_backlog(
        &self,
        group: &GroupInfo,
        topic: &TopicInfo,
        group_topic: &Arc<GroupTopic>,
    ) -> Result<(), BrokerError> {
        let (settings, end_ms) = (fairness(group, topic), self.state.now() + SORT_MS);
        while self.sort_some(group_topic, topic, settings.as_ref())? && self.state.now() < end_ms {
            tokio::task::yield_now().await;
        }
        Ok(())
    }

    /// Returns whether more remains to be sorted.
    fn sort_some(
        &self,
        group_topic: &GroupTopic,
        topic: &TopicInfo,
        settings: Option<&Fairness>,
    ) -> Result<bool, BrokerError> {
        self.state.store.admit(Admit::State)?;
        let mut source = LogCandidates::of_topic(&self.state, topic.id, "", &Filter::All, 0);
        let Some(mut ledger) = group_topic.open_ledger() else { return Ok(false) };
        let args = PopArgs {
            now_ms: self.state.now(),
            queues: 0..queues(topic),
            max: 0,
            invisible_ms: 1,
            holder: 0,
            attempt: 0,
            max_attempts: 1,
            in_flight_max: self.in_flight_max(),
            scan_max: SCAN_MAX.min(self.state.rows_max()),
            dead_letter: false,
            named: false,
            elsewhere: HolderLoad::ANY,
        };
        let (mut changes, mut batch) = (Vec::new(), Batch::new());
        ledger.set_fairness(settings);
        let choice = Choice { is_fair: true, ..Choice::PLAIN };
        let sorted = ledger.pop_with(&args, &choice, &mut source, &mut changes);
        record_changes(&mut batch, group_topic.group, topic.id, &changes);
        // No need to wait: without this batch, the messages are merely unread again.
        drop(self.state.store.submit(batch));
        Ok(sorted.more && source.away().is_none())
    }
}
