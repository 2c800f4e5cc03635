//! Open transactions, their check schedule and their decisions. Pure: time is an argument.
//!
//! The first decision is final. It is remembered for a while, so that a second decision learns the
//! outcome. Even after that, the half message is no longer open and no decision can affect it.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};

use crate::rows::decision::{Decision, DecisionRow, PAST_CHECKS};
use waybill_store::ParkedMessage;

/// The number of times per interval that a check is offered to a producer's full connection.
const RETRIES_PER_INTERVAL: i64 = 8;

/// The check schedule and memory limits. Times are in milliseconds.
#[derive(Debug, Clone, Copy)]
pub struct CheckPolicy {
    /// Age of a half message at its first check, unless the message overrides it.
    pub timeout_ms: i64,
    /// Interval between checks.
    pub interval_ms: i64,
    /// Number of unanswered checks after which a transaction is given up.
    pub checks_max: u32,
    /// Age at which a transaction is given up even if no producer was reachable.
    pub give_up_ms: i64,
    /// Maximum number of open transactions.
    pub open_max: usize,
    /// Number of most recent decisions to remember.
    pub decisions_max: usize,
    /// Time for which a decision is remembered.
    pub remember_ms: i64,
}

impl CheckPolicy {
    /// Returns the first check time of a new half message. `immunity_s` is its override in seconds.
    #[must_use]
    pub fn first_check_ms(&self, now_ms: i64, immunity_s: Option<i64>) -> i64 {
        let wait = match immunity_s {
            Some(seconds @ 0..) => seconds.saturating_mul(1_000).min(self.give_up_ms),
            _ => self.timeout_ms,
        };
        now_ms.saturating_add(wait)
    }
}

/// One row to write. The changes of one call share a batch, along with the link of a commit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TransactionChange {
    /// Delete the half message's row.
    Release(ParkedMessage),
    /// Write the decision row for this position.
    Put(u64, DecisionRow),
    /// Delete the decision row for this position.
    Forget(u64),
}

/// The outcome of applying a decision.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EndOutcome {
    /// This is the first decision, and it takes effect.
    Now(ParkedMessage),
    /// An earlier decision, made at this time, stands.
    Before(Decision, i64),
    /// The transaction never existed, or its decision is no longer remembered.
    Unknown,
}

/// The action that is due for a half message, with its number of checks so far.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DueAction {
    /// Send a transaction check.
    Check(ParkedMessage, u32),
    /// Give up: the checks are used up, or the message is too old.
    GiveUp(ParkedMessage, u32),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Half {
    row: ParkedMessage,
    checks: u32,
    next_check_ms: i64,
}

/// All transactions of a broker.
#[derive(Debug)]
pub struct Transactions {
    rules: CheckPolicy,
    /// Open half messages by position.
    open: BTreeMap<u64, Half>,
    /// Next check time and position of each open half message.
    due: BTreeSet<(i64, u64)>,
    decided: HashMap<u64, (Decision, i64)>,
    /// Positions of `decided`, the oldest decision first.
    in_order: VecDeque<u64>,
    /// The number of checks of those in `decided` that had any.
    past_checks: HashMap<u64, u32>,
}

impl Transactions {
    /// Rebuilds the state from the stored half messages and decision rows.
    #[must_use]
    pub fn restore(
        rules: CheckPolicy,
        halves: impl IntoIterator<Item = ParkedMessage>,
        rows: impl IntoIterator<Item = (u64, DecisionRow)>,
    ) -> Self {
        let (open, due, decided) = (BTreeMap::new(), BTreeSet::new(), HashMap::new());
        let past_checks = HashMap::new();
        let mut this = Self { rules, open, due, decided, in_order: VecDeque::new(), past_checks };
        for row in halves {
            this.accept(row);
        }
        let mut in_order = Vec::new();
        for (position, row) in rows {
            match row {
                DecisionRow::Checked { checks, .. } if position & PAST_CHECKS != 0 => {
                    this.past_checks.insert(position & !PAST_CHECKS, checks);
                }
                DecisionRow::Checked { checks, next_check_ms } => {
                    this.set(position, checks, next_check_ms)
                }
                DecisionRow::Decided { decision, at_ms } => {
                    this.decided.insert(position, (decision, at_ms));
                    in_order.push((at_ms, position));
                }
            }
        }
        in_order.sort_unstable();
        this.in_order = in_order.into_iter().map(|(_, position)| position).collect();
        this
    }

    /// Returns the check policy.
    #[must_use]
    pub fn rules(&self) -> &CheckPolicy {
        &self.rules
    }

    /// Returns whether another transaction may be opened.
    #[must_use]
    pub fn has_capacity(&self) -> bool {
        self.open.len() < self.rules.open_max
    }

    /// Adds a committed half message. The time in its row is that of the first check.
    pub fn accept(&mut self, row: ParkedMessage) {
        let next_check_ms = i64::try_from(row.time_ms).unwrap_or(i64::MAX);
        self.open.insert(row.position, Half { row, checks: 0, next_check_ms });
        self.due.insert((next_check_ms, row.position));
    }

    /// Returns the open half message at this position.
    #[must_use]
    pub fn open(&self, position: u64) -> Option<ParkedMessage> {
        self.open.get(&position).map(|half| half.row)
    }

    /// Returns all open half messages, by position.
    pub fn iter(&self) -> impl Iterator<Item = &ParkedMessage> {
        self.open.values().map(|half| &half.row)
    }

    /// Returns the decision for this position and its time, if still remembered.
    #[must_use]
    pub fn decided(&self, position: u64) -> Option<(Decision, i64)> {
        self.decided.get(&position).copied()
    }

    /// Returns the number of checks before a decision, or 0 if it is no longer remembered.
    #[must_use]
    pub fn checks_before_decision(&self, position: u64) -> u32 {
        self.past_checks.get(&position).copied().unwrap_or(0)
    }

    /// Applies a decision to the half message at this position.
    pub fn end(
        &mut self,
        now_ms: i64,
        position: u64,
        decision: Decision,
        changes: &mut Vec<TransactionChange>,
    ) -> EndOutcome {
        let Some(half) = self.open.remove(&position) else {
            let before = self.decided(position);
            return before.map_or(EndOutcome::Unknown, |(decision, at_ms)| {
                EndOutcome::Before(decision, at_ms)
            });
        };
        self.due.remove(&(half.next_check_ms, position));
        self.decided.insert(position, (decision, now_ms));
        self.in_order.push_back(position);
        changes.push(TransactionChange::Release(half.row));
        changes.push(TransactionChange::Put(
            position,
            DecisionRow::Decided { decision, at_ms: now_ms },
        ));
        // Nobody sees a message that was rolled back.
        if half.checks > 0 && decision != Decision::Rollback {
            self.past_checks.insert(position, half.checks);
            let row = DecisionRow::Checked { checks: half.checks, next_check_ms: 0 };
            changes.push(TransactionChange::Put(position | PAST_CHECKS, row));
        }
        self.forget(now_ms, changes);
        EndOutcome::Now(half.row)
    }

    /// Returns up to `max` due actions, most overdue first.
    #[must_use]
    pub fn due(&self, now_ms: i64, max: usize) -> Vec<DueAction> {
        let due = self.due.range(..=(now_ms, u64::MAX)).take(max);
        let halves = due.filter_map(|(_, position)| self.open.get(position));
        halves
            .map(|half| {
                let age_ms = now_ms.saturating_sub(half.row.store_time_ms);
                if half.checks >= self.rules.checks_max || age_ms >= self.rules.give_up_ms {
                    DueAction::GiveUp(half.row, half.checks)
                } else {
                    DueAction::Check(half.row, half.checks)
                }
            })
            .collect()
    }

    /// Counts a check and schedules the next. Returns `false` if the transaction is no longer open.
    pub fn record_check(
        &mut self,
        now_ms: i64,
        position: u64,
        changes: &mut Vec<TransactionChange>,
    ) -> bool {
        let Some(half) = self.open.get(&position) else { return false };
        let (checks, next_check_ms) =
            (half.checks.saturating_add(1), now_ms.saturating_add(self.rules.interval_ms));
        self.set(position, checks, next_check_ms);
        changes
            .push(TransactionChange::Put(position, DecisionRow::Checked { checks, next_check_ms }));
        true
    }

    /// Postpones a check by one interval without counting it, because no producer is reachable.
    pub fn postpone(&mut self, now_ms: i64, position: u64) {
        let Some(half) = self.open.get(&position) else { return };
        self.set(position, half.checks, now_ms.saturating_add(self.rules.interval_ms));
    }

    /// Retries a check soon without counting it, because its producers' connections are full.
    ///
    /// After a whole interval, the checks that have filled them would go first again.
    pub fn retry(&mut self, now_ms: i64, position: u64) {
        let Some(half) = self.open.get(&position) else { return };
        let delay_ms = (self.rules.interval_ms / RETRIES_PER_INTERVAL).max(1);
        self.set(position, half.checks, now_ms.saturating_add(delay_ms));
    }

    fn set(&mut self, position: u64, checks: u32, next_check_ms: i64) {
        let Some(half) = self.open.get_mut(&position) else { return };
        self.due.remove(&(half.next_check_ms, position));
        (half.checks, half.next_check_ms) = (checks, next_check_ms);
        self.due.insert((next_check_ms, position));
    }

    fn forget(&mut self, now_ms: i64, changes: &mut Vec<TransactionChange>) {
        let oldest_ms = now_ms.saturating_sub(self.rules.remember_ms);
        while let Some(position) = self.in_order.front().copied() {
            let old = self.decided.get(&position).is_none_or(|(_, at_ms)| *at_ms < oldest_ms);
            if !old && self.in_order.len() <= self.rules.decisions_max {
                return;
            }
            self.in_order.pop_front();
            self.decided.remove(&position);
            changes.push(TransactionChange::Forget(position));
            if self.past_checks.remove(&position).is_some() {
                changes.push(TransactionChange::Forget(position | PAST_CHECKS));
            }
        }
    }
}
