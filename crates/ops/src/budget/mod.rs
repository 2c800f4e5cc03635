//! The memory and the connections of a process, shared among accounts such as users or topics.
//!
//! The budgets are static, because all parts of a process draw on one limit. Memory is unlimited
//! until a program calls [`limit_process`], so tests and the simulation do not depend on their host.

mod connection;
mod container;
mod displacement;
mod metrics;
mod rule;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};

pub use self::connection::ConnectionShare;
pub use self::container::{client_files, limit_process};
pub use self::displacement::DisplaceableWait;
use self::displacement::Waits;
pub(crate) use self::metrics::BudgetMetrics;
use self::metrics::Rejections;
pub use self::rule::Purpose;
use self::rule::{Balance, Usage, Verdict};

/// The bytes for requests, responses and waiting callers.
pub static MEMORY: Budget = Budget::new("memory");
/// The lasting connections of a sidecar's port for gRPC and HTTP.
pub static CONNECTIONS: Budget = Budget::new("connections");
/// The lasting connections of a sidecar's remoting port.
pub static REMOTING_CONNECTIONS: Budget = Budget::new("remoting_connections");
/// The connections on which RocketMQ's clients poll a broker.
pub static BROKER_CONNECTIONS: Budget = Budget::new("broker_connections");
/// The calls that wait on a sidecar's connections to its brokers.
pub static WAITS: Budget = Budget::new("waits");

/// A body up to this size is part of its call, and no [`Purpose::Payload`].
pub const SMALL_BYTES: usize = 16 * 1024;

const UNLIMITED: usize = usize::MAX / 4;
/// The most that is charged to no account.
const UNNAMED_MAX: usize = 16 << 20;
/// Only the end of a body wakes a waiting charge, which finds other changes at this interval.
const RECHECK: Duration = Duration::from_millis(100);

/// An amount of one resource.
#[derive(Debug)]
pub struct Budget {
    resource: &'static str,
    capacity: AtomicUsize,
    used: AtomicUsize,
    table: LazyLock<Mutex<Table>>,
    freed: Notify,
}

#[derive(Debug, Default)]
struct Table {
    /// The accounts that have charges.
    accounts: BTreeMap<Arc<str>, Usage>,
    all: Usage,
    rejections: Rejections,
    waits: Waits,
}

/// A part of a budget, until it is dropped.
#[derive(Debug)]
#[must_use]
pub struct Charge {
    budget: &'static Budget,
    amount: usize,
    account: Option<Box<(Arc<str>, Purpose)>>,
}

/// An account has used its share of a budget.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("this user or topic has used its share of the server's {resource}; retry later")]
pub struct Exhausted {
    resource: &'static str,
    verdict: Verdict,
}

impl Budget {
    const fn new(resource: &'static str) -> Self {
        Self {
            resource,
            capacity: AtomicUsize::new(UNLIMITED),
            used: AtomicUsize::new(0),
            table: LazyLock::new(Mutex::default),
            freed: Notify::const_new(),
        }
    }

    /// Sets the capacity so that one account alone can use `amount` for [`Purpose::Wait`].
    pub fn allow_waits(&self, amount: usize) {
        self.capacity.store(amount.saturating_add(amount / 16).min(UNLIMITED), Relaxed);
    }

    /// Returns whether less than an eighth is free.
    pub fn is_short(&self) -> bool {
        let capacity = self.capacity.load(Relaxed);
        self.used.load(Relaxed) >= capacity - capacity / 8
    }

    #[inline]
    fn stays_idle(&self, amount: usize) -> bool {
        self.used.load(Relaxed).saturating_add(amount)
            <= UNNAMED_MAX.min(self.capacity.load(Relaxed) / 16)
    }

    /// Charges no account and takes no lock, which is fair while nearly all of the budget is free.
    #[inline]
    pub fn charge_if_idle(&'static self, amount: usize) -> Option<Charge> {
        self.stays_idle(amount).then(|| {
            self.used.fetch_add(amount, Relaxed);
            Charge { budget: self, amount, account: None }
        })
    }

    /// Charges an account at once.
    ///
    /// # Errors
    /// The account has used its share.
    #[inline]
    pub fn charge(
        &'static self,
        account: &str,
        purpose: Purpose,
        amount: usize,
    ) -> Result<Charge, Exhausted> {
        match self.charge_if_idle(amount) {
            Some(charge) => Ok(charge),
            None => self.attempt(account, purpose, amount).inspect_err(|_| self.report(account)),
        }
    }

    /// Charges a payload, unless it would have to wait. That counts as no rejection.
    #[inline]
    pub fn try_payload(&'static self, account: &str, bytes: usize) -> Option<Charge> {
        self.try_body(account, Purpose::Payload, bytes)
    }

    /// Like [`Self::try_payload`], for any purpose.
    #[inline]
    pub fn try_body(
        &'static self,
        account: &str,
        purpose: Purpose,
        bytes: usize,
    ) -> Option<Charge> {
        self.charge_if_idle(bytes).or_else(|| self.attempt(account, purpose, bytes).ok())
    }

    /// Returns whether an account may begin a payload whose size is not known yet.
    #[inline]
    pub fn admits_payload(&'static self, account: &str) -> bool {
        self.stays_idle(0) || {
            let balance = self.balance(&self.table.lock(), account, Purpose::Payload);
            balance.judge(Purpose::Payload, SMALL_BYTES) == Verdict::Admit
        }
    }

    /// Charges a payload as soon as it fits. To rule out deadlocks, the caller must have no other.
    ///
    /// # Errors
    /// It has not fitted within `patience`.
    pub async fn await_payload(
        &'static self,
        account: &str,
        bytes: usize,
        patience: Duration,
    ) -> Result<Charge, Exhausted> {
        self.await_body(account, Purpose::Payload, bytes, patience).await
    }

    /// Like [`Self::await_payload`], for any purpose of a body. The caller may have an upload.
    ///
    /// # Errors
    /// It has not fitted within `patience`.
    pub async fn await_body(
        &'static self,
        account: &str,
        purpose: Purpose,
        bytes: usize,
        patience: Duration,
    ) -> Result<Charge, Exhausted> {
        if let Some(charge) = self.charge_if_idle(bytes) {
            return Ok(charge);
        }
        let end = Instant::now() + patience;
        loop {
            let (freed, now) = (self.freed.notified(), Instant::now());
            match self.attempt(account, purpose, bytes) {
                Err(Exhausted { verdict: Verdict::Wait, .. }) if now < end => {}
                result => return result.inspect_err(|_| self.report(account)),
            }
            let _recheck = timeout_at(end.min(now + RECHECK), freed).await;
        }
    }

    /// Charges a payload that exists already, even beyond the account's share.
    pub fn record_payload(&'static self, account: &str, bytes: usize) -> Charge {
        self.charge_if_idle(bytes)
            .unwrap_or_else(|| self.book(&mut self.table.lock(), account, Purpose::Payload, bytes))
    }

    fn balance(&self, table: &Table, account: &str, purpose: Purpose) -> Balance {
        let mut all = table.all;
        Balance {
            capacity: self.capacity.load(Relaxed),
            used: self.used.load(Relaxed),
            own: *table.accounts.get(account).copied().unwrap_or_default().of(purpose),
            all: *all.of(purpose),
        }
    }

    fn attempt(
        &'static self,
        account: &str,
        purpose: Purpose,
        amount: usize,
    ) -> Result<Charge, Exhausted> {
        let mut table = self.table.lock();
        let balance = self.balance(&table, account, purpose);
        let amount = balance.reduce(purpose, amount);
        match balance.judge(purpose, amount) {
            Verdict::Admit => Ok(self.book(&mut table, account, purpose, amount)),
            verdict => Err(Exhausted { resource: self.resource, verdict }),
        }
    }

    fn book(
        &'static self,
        table: &mut Table,
        account: &str,
        purpose: Purpose,
        amount: usize,
    ) -> Charge {
        let known = table.accounts.get_key_value(account);
        let name = known.map_or_else(|| account.into(), |(name, _)| Arc::clone(name));
        *table.accounts.entry(Arc::clone(&name)).or_default().of(purpose) += amount;
        *table.all.of(purpose) += amount;
        self.used.fetch_add(amount, Relaxed);
        Charge { budget: self, amount, account: Some(Box::new((name, purpose))) }
    }

    fn refund(&self, account: &str, purpose: Purpose, amount: usize) {
        let mut table = self.table.lock();
        *table.all.of(purpose) -= amount;
        if let Some(usage) = table.accounts.get_mut(account) {
            *usage.of(purpose) -= amount;
            if *usage == Usage::default() {
                table.accounts.remove(account);
            }
        }
        drop(table);
        if purpose.is_body() {
            self.freed.notify_waiters();
        }
    }
}

impl Charge {
    /// Returns the amount that was charged.
    #[must_use]
    pub fn amount(&self) -> usize {
        self.amount
    }

    /// Returns the same bytes, which keep this charge until their last slice is dropped.
    #[must_use]
    pub fn attach(self, bytes: Bytes) -> Bytes {
        Bytes::from_owner(ChargedBytes { bytes, _charge: self })
    }
}

impl Drop for Charge {
    #[inline]
    fn drop(&mut self) {
        self.budget.used.fetch_sub(self.amount, Relaxed);
        if let Some((account, purpose)) = self.account.as_deref() {
            self.budget.refund(account, *purpose, self.amount);
        }
    }
}

struct ChargedBytes {
    bytes: Bytes,
    _charge: Charge,
}

impl AsRef<[u8]> for ChargedBytes {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}
