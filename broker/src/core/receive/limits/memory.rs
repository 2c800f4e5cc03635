//! The state of one group's limits, and the part of it that outlasts a restart.

use std::collections::{BTreeSet, HashMap};

use waybill_ops::config::sidecar::addresses;
use waybill_protocol::internal::turns::EndedLeases;
use waybill_protocol::remoting::turns::{BrokerLeases, GroupLimits, LoadQuery};
use waybill_schedule::{RateLimit, Throttle, TopicOrder};
use waybill_store::{Admit, Batch, Keyspace, StoreError};

use super::peers::Peers;
use crate::core::ledger::LeasedBatch;
use crate::core::ledger::rates::{RECENT_RATES_MAX, RateReport, RateRow, RateTable, rate_of};
use crate::core::receive::Receiver;
use crate::core::receive::cluster::BrokerLoad;
use crate::rows::group::GroupInfo;
use crate::rows::limits::{LIMITS, LimitKey, group_prefix};

/// A restart takes longer than the interval of a faster rate, whose throttles need no rows.
const STORED_INTERVAL_US: i64 = 1_000_000;
const WARN_EVERY_MS: i64 = 600_000;
const TRIM_EVERY_MS: i64 = 10_000;

#[derive(Debug)]
pub(in crate::core::receive) struct LimitMemory {
    /// For a whole number of deliveries a second, which needs no rows.
    pub(in crate::core::receive) throttle: Throttle,
    pub(in crate::core::receive) rates: RateTable,
    pub(in crate::core::receive) topic_order: TopicOrder,
    pub(super) peers: Peers,
    /// The settings under which the throttles have last changed.
    limits: GroupLimits,
    version: i64,
    unsaved: BTreeSet<LimitKey>,
    trimmed_ms: i64,
    next_warning_ms: i64,
}

fn is_stored(limits: &GroupLimits, key: Option<u64>) -> bool {
    rate_of(limits, key).is_some_and(|rate| rate.interval_us() > STORED_INTERVAL_US)
}

impl LimitMemory {
    pub(super) fn new(now_ms: i64) -> Self {
        Self {
            throttle: Throttle::new(now_ms),
            rates: RateTable::default(),
            topic_order: TopicOrder::default(),
            peers: Peers::default(),
            limits: GroupLimits::default(),
            version: 0,
            unsaved: BTreeSet::new(),
            trimmed_ms: now_ms,
            next_warning_ms: now_ms,
        }
    }

    /// Numbers a count of this broker's leases.
    pub(in crate::core::receive) fn next_version(&mut self, now_ms: i64) -> i64 {
        self.version = self.version.saturating_add(1).max(now_ms.saturating_mul(1_000));
        self.version
    }

    /// Counts deliveries against the throttles. Returns the rows that must be durable with them.
    pub(in crate::core::receive) fn charge(
        &mut self,
        now_ms: i64,
        group: u32,
        limits: &GroupLimits,
        leased: &LeasedBatch,
    ) -> Batch {
        self.limits = *limits;
        let mut rows = Batch::new();
        let of_group = leased.messages.iter().map(|_| None);
        for key in leased.keys.iter().copied().map(Some).chain(of_group) {
            let Some(rate) = rate_of(limits, key) else { continue };
            self.rates.charge(now_ms, key, rate);
            if is_stored(limits, key) {
                self.write(group, &LimitKey::Rate(key), 0, &mut rows);
            }
        }
        rows
    }

    pub(in crate::core::receive) fn learn_rates(
        &mut self,
        now_ms: i64,
        rates: &[RateReport],
        limits: &GroupLimits,
    ) {
        self.limits = *limits;
        for report in rates {
            if self.rates.learn(now_ms, *report, limits) && is_stored(limits, report.key) {
                self.unsaved.insert(LimitKey::Rate(report.key));
            }
        }
    }

    pub(super) fn learn<'a>(
        &mut self,
        now_ms: i64,
        known: impl Iterator<Item = (&'a BrokerLeases, EndedLeases)>,
        limits: &GroupLimits,
    ) {
        let limits_leases = limits.max_leases.is_some() || limits.max_key_leases.is_some();
        for (count, ended) in known {
            self.learn_rates(now_ms, &count.paces, limits);
            if self.peers.learn(now_ms, count, ended) && limits_leases {
                self.unsaved.insert(LimitKey::Peer(count.broker.clone()));
            }
        }
    }

    /// Records the turn of a query, and adds to the load what the turn could miss.
    pub(in crate::core::receive) fn record_turn(
        &mut self,
        now_ms: i64,
        query: &LoadQuery,
        limits: &GroupLimits,
        load: &mut BrokerLoad,
    ) {
        // An older sidecar passes counts on only in its queries.
        let Some(claim) = query.claim else {
            return self.learn(
                now_ms,
                query.known.iter().map(|it| (it, EndedLeases::default())),
                limits,
            );
        };
        load.claimed = self.peers.open(now_ms, claim);
        load.rates = self.rates.latest(now_ms, RECENT_RATES_MAX);
        let had_leases = self.peers.with_leases();
        load.silent = self.peers.silent(now_ms, &query.asked);
        if self.peers.with_leases() < had_leases {
            self.unsaved.extend(load.silent.iter().map(|it| LimitKey::Peer(it.broker.clone())));
        }
    }

    /// Applies new settings to the throttles, and forgets those that have ended.
    pub(super) fn trim(&mut self, now_ms: i64, limits: GroupLimits) {
        // Whole and slow rates have a throttle each, and a change between them keeps the wait.
        if let Some((per_s, row)) = limits.max_rate.zip(self.rates.get(None)) {
            self.throttle = Throttle::from_us(row.until_us);
            self.throttle.cap(now_ms, RateLimit::per_second(per_s));
        } else if limits.slow_rate.is_some() && self.throttle.next_ms() > now_ms {
            self.rates.set(None, RateRow { version: now_ms, until_us: self.throttle.until_us() });
            self.throttle = Throttle::new(now_ms);
        }
        for key in self.rates.trim(now_ms, &limits) {
            if is_stored(&self.limits, key) {
                self.unsaved.insert(LimitKey::Rate(key));
            }
        }
        self.limits = limits;
        self.trimmed_ms = now_ms;
    }

    fn write(&self, group: u32, key: &LimitKey, keys_max: usize, rows: &mut Batch) {
        let value = match key {
            LimitKey::Rate(key) => self.rates.get(*key).map(|row| serde_json::to_vec(&row)),
            LimitKey::Peer(broker) => self.peers.row(broker).cloned().map(|mut row| {
                row.key_leases.truncate(keys_max);
                for count in [&mut row.ended.reserved, &mut row.ended.others] {
                    count.keys =
                        std::mem::take(&mut count.keys).into_iter().take(keys_max).collect();
                }
                serde_json::to_vec(&row)
            }),
        };
        match value {
            Some(Ok(value)) => rows.put(Keyspace::Meta, &key.encode(group), &value),
            _ => rows.delete(Keyspace::Meta, &key.encode(group)),
        }
    }
}

impl Receiver {
    /// Logs a delivery under a slow or a key's rate of which the other brokers will not hear.
    pub(in crate::core::receive) fn warn_of_split_rate(
        &self,
        group: &GroupInfo,
        memory: &mut LimitMemory,
    ) {
        let now_ms = self.state.now();
        if now_ms < memory.next_warning_ms || self.state.is_only_broker(&group.config.group_name) {
            return;
        }
        memory.next_warning_ms = now_ms + WARN_EVERY_MS;
        let config = self.state.config.load();
        let listed = addresses(&config.cluster_brokers).len().max(config.peers().len());
        if listed > 1 || memory.peers.recent(now_ms).len() > 1 {
            tracing::warn!(
                group = group.config.group_name,
                "a consumer gets the group's rate from each broker separately; connect it through \
                 a sidecar that is newer than 0.2.0 and knows all brokers"
            );
        }
    }

    /// Reads the rows of all limits, and deletes those that no setting needs.
    pub(in crate::core::receive) fn restore_limits(&self) -> Result<(), StoreError> {
        let groups = self.state.catalog.groups();
        let settings: HashMap<_, _> =
            groups.iter().map(|it| (it.id, GroupLimits::of(&it.config.attributes))).collect();
        let mut rates = Vec::new();
        let mut obsolete = Vec::new();
        for (raw, value) in self.state.store.scan(Keyspace::Meta, LIMITS)? {
            let Some((group, key)) = LimitKey::decode(&raw) else { continue };
            let limits = settings.get(&group).copied().unwrap_or_default();
            match key {
                LimitKey::Rate(key) if is_stored(&limits, key) => {
                    let row = serde_json::from_slice::<RateRow>(&value);
                    rates.extend(row.map(|row| (group, key, row)));
                }
                LimitKey::Peer(broker) if limits.has_limit() => {
                    if let Ok(row) = serde_json::from_slice(&value) {
                        self.limiter(group).memory.lock().peers.restore(broker, row);
                    }
                }
                _ => obsolete.push(raw),
            }
        }
        rates.sort_by_key(|(.., row)| row.version);
        for (group, key, row) in rates {
            self.limiter(group).memory.lock().rates.set(key, row);
        }
        for (group, limiter) in self.limits.all() {
            let limits = settings.get(&group).copied().unwrap_or_default();
            let mut memory = limiter.memory.lock();
            memory.limits = limits;
            limiter.waiters.counts.lock().update(memory.peers.rows());
            memory.trim(self.state.now(), limits);
        }
        if !obsolete.is_empty() {
            self.state.store.clean_up(Keyspace::Meta, obsolete);
        }
        Ok(())
    }

    /// Stores what was learnt of other brokers. Nothing waits for it, as the others know it too.
    pub fn save_limits(&self) {
        let state = &self.state;
        for (group, limiter) in self.limits.all() {
            let mut memory = limiter.memory.lock();
            if state.now() - memory.trimmed_ms >= TRIM_EVERY_MS {
                let limits = memory.limits;
                memory.trim(state.now(), limits);
            }
            if memory.unsaved.is_empty() || state.store.admit(Admit::State).is_err() {
                continue;
            }
            let mut rows = Batch::new();
            for _ in 0..state.rows_at_once() {
                let Some(key) = memory.unsaved.pop_first() else { break };
                memory.write(group, &key, state.rows_at_once(), &mut rows);
            }
            drop(state.submit_if_changed(rows));
        }
    }

    /// Deletes the rows of a group that has no limits any more. A start deletes what this misses.
    pub(super) fn delete_limit_rows(&self, group: u32) {
        let rows = self.state.store.scan(Keyspace::Meta, &group_prefix(group)).unwrap_or_default();
        if !rows.is_empty() {
            self.state.store.clean_up(Keyspace::Meta, rows.into_iter().map(|(key, _)| key));
        }
    }
}
