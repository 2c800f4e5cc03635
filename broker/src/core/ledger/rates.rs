//! The time until which deliveries take up a group's slow rate, and the rate of each of its keys.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

pub(crate) use waybill_protocol::remoting::Pace as RateReport;
use waybill_protocol::remoting::Rate;
use waybill_protocol::remoting::turns::GroupLimits;
use waybill_schedule::{RateLimit, Throttle};

pub(in crate::core) use crate::rows::limits::RateRow;

/// A throttle is kept this long after its end, or a late report of it would count as news.
const KEPT_US: i64 = 10_000_000;
/// With this many throttles, further keys wait.
const KEYS_MAX: usize = 1 << 20;
/// The latest changes, which are reported to other brokers.
pub(in crate::core) const RECENT_RATES_MAX: usize = 1_024;

/// The throttles of one group, by key. `None` is the whole group.
#[derive(Debug, Default)]
pub(in crate::core) struct RateTable {
    rows: Arc<BTreeMap<Option<u64>, RateRow>>,
    recent: VecDeque<Option<u64>>,
}

/// The throttles of a group at one moment. The default allows each key its first deliveries.
#[derive(Clone, Debug, Default)]
pub struct RateView {
    rows: Arc<BTreeMap<Option<u64>, RateRow>>,
    now_ms: i64,
}

/// Returns the rate that a throttle follows.
pub(in crate::core) fn rate_of(limits: &GroupLimits, key: Option<u64>) -> Option<Rate> {
    if key.is_some() { limits.key_rate } else { limits.slow_rate }
}

pub(super) fn limit_of(rate: Rate) -> RateLimit {
    RateLimit::every_us(rate.interval_us())
}

/// Returns the deliveries of a second, rounded up.
pub(super) fn per_second(rate: Rate) -> u64 {
    1_000_000_u64.div_ceil(rate.interval_us().unsigned_abs())
}

fn micros(ms: i64) -> i64 {
    ms.saturating_mul(1_000)
}

/// Shortens a wait to the longest that a rate can cause. Without a rate, it ends now.
fn capped_us(until_us: i64, now_ms: i64, rate: Option<Rate>) -> i64 {
    let Some(rate) = rate else { return micros(now_ms) };
    let mut throttle = Throttle::from_us(until_us);
    throttle.cap(now_ms, limit_of(rate));
    throttle.until_us()
}

impl RateView {
    /// Returns the deliveries that a key, or the group, may have now.
    pub(super) fn credit(&self, key: Option<u64>, rate: Rate) -> u32 {
        match self.rows.get(&key) {
            Some(row) => Throttle::from_us(row.until_us).credit(self.now_ms, limit_of(rate)),
            None if self.rows.len() >= KEYS_MAX => 0,
            None => limit_of(rate).burst(),
        }
    }
}

impl RateTable {
    /// Drop the view before the next change, which would copy all throttles otherwise.
    pub(in crate::core) fn view(&self, now_ms: i64) -> RateView {
        RateView { rows: Arc::clone(&self.rows), now_ms }
    }

    pub(in crate::core) fn get(&self, key: Option<u64>) -> Option<RateRow> {
        self.rows.get(&key).copied()
    }

    pub(in crate::core) fn set(&mut self, key: Option<u64>, row: RateRow) {
        Arc::make_mut(&mut self.rows).insert(key, row);
        self.recent.push_front(key);
        self.recent.truncate(RECENT_RATES_MAX);
    }

    /// Returns the time from which the group's slow rate allows a delivery.
    pub(in crate::core) fn group_credit_ms(&self) -> i64 {
        self.get(None).map_or(0, |row| Throttle::from_us(row.until_us).next_ms())
    }

    /// Counts one delivery.
    pub(in crate::core) fn charge(&mut self, now_ms: i64, key: Option<u64>, rate: Rate) {
        let old = self.get(key).unwrap_or_default();
        let mut throttle = Throttle::from_us(old.until_us);
        throttle.charge(now_ms, limit_of(rate), 1);
        let until_us = throttle.until_us();
        self.set(key, RateRow { version: old.version.saturating_add(1).max(now_ms), until_us });
    }

    /// Takes over another broker's throttle. Returns whether it was news.
    pub(in crate::core) fn learn(
        &mut self,
        now_ms: i64,
        report: RateReport,
        limits: &GroupLimits,
    ) -> bool {
        let until_us = micros(now_ms).saturating_add(report.wait_us);
        let until_us = capped_us(until_us, now_ms, rate_of(limits, report.key));
        let is_news = match self.get(report.key) {
            Some(known) => known.version < report.version,
            None => self.rows.len() < KEYS_MAX,
        };
        if !is_news || until_us <= micros(now_ms) {
            return false;
        }
        self.set(report.key, RateRow { version: report.version, until_us });
        true
    }

    /// Returns the throttles of the latest `changes` that still take up a rate.
    pub(in crate::core) fn latest(&self, now_ms: i64, changes: usize) -> Vec<RateReport> {
        let keys: BTreeSet<_> = self.recent.iter().take(changes).copied().collect();
        let report = |key| {
            let RateRow { version, until_us } = self.get(key)?;
            let wait_us = until_us.saturating_sub(micros(now_ms));
            (wait_us > 0).then_some(RateReport { key, version, wait_us })
        };
        keys.into_iter().filter_map(report).collect()
    }

    /// Shortens the throttles of rates that were raised. Forgets the old ones, and returns their keys.
    pub(in crate::core) fn trim(&mut self, now_ms: i64, limits: &GroupLimits) -> Vec<Option<u64>> {
        let now_us = micros(now_ms);
        let mut ended = Vec::new();
        Arc::make_mut(&mut self.rows).retain(|key, row| {
            row.until_us = capped_us(row.until_us, now_ms, rate_of(limits, *key));
            let is_kept = row.until_us > now_us - KEPT_US && rate_of(limits, *key).is_some();
            if !is_kept {
                ended.push(*key);
            }
            is_kept
        });
        ended
    }
}
