//! Sorted pages of leases, without a scan of all leases.
//!
//! Counts come from each queue's census. Rows come from the deadline index that delivery needs
//! anyway or, for other orders and for one holder, from the census's most promising blocks.

use std::cmp;
use std::cmp::Reverse;
use std::collections::{BinaryHeap, HashSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use waybill_protocol::group_settings::RENEW_MAX_TIME;
use waybill_protocol::job::JobState;
use waybill_protocol::remoting::ChangedBy;
use waybill_protocol::remoting::inspect::{LeaseCursor, LeasePage, LeaseRow, LeasesQuery};

use super::{Inspector, PAGE_MAX};
use crate::core::ends::{self, JobFacts};
use crate::core::ledger::Lease;
use crate::core::ledger::census::{LeaseOrder, RecountBudget, RowKind, Tally};
use crate::core::state::group_topic::GroupTopic;
use crate::error::BrokerError;
use waybill_store::QueueKey;

/// Rows of blocks read per page.
const SCAN_MAX: usize = 262_144;

/// A block to read, sorted by the first cursor in it.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct BlockRef {
    first: LeaseCursor,
    /// Index among the selected ledgers.
    ledger: usize,
    queue: u32,
    kind: RowKind,
    offsets: (u64, u64),
}

/// The search for one page.
struct LeaseSearch<'a> {
    query: &'a LeasesQuery,
    now: i64,
    order: LeaseOrder,
    holder: Option<u32>,
    max: usize,
    budget: RecountBudget,
    tally: Tally,
    blocks: BinaryHeap<Reverse<BlockRef>>,
    /// The lowest cursors so far.
    found: BinaryHeap<LeaseCursor>,
}

impl<'a> LeaseSearch<'a> {
    fn new(query: &'a LeasesQuery, now: i64, holder: Option<u32>, max: usize) -> Self {
        Self {
            query,
            now,
            order: match query.order.as_str() {
                "age" => LeaseOrder::Age,
                "attempts" => LeaseOrder::Attempts,
                _ => LeaseOrder::Deadline,
            },
            holder,
            max,
            budget: RecountBudget::PAGE,
            tally: Tally::default(),
            blocks: BinaryHeap::new(),
            found: BinaryHeap::new(),
        }
    }

    fn cursor(&self, of: &GroupTopic, queue: u32, (rank, offset): (i64, u64)) -> LeaseCursor {
        let [source, group, topic, queue] =
            [self.query.source, of.group, of.topic, queue].map(i64::from);
        [rank, source, group, topic, queue, offset.cast_signed()]
    }

    fn wants(&self, lease: &Lease) -> bool {
        !lease.is_deferred()
            && (!self.query.running
                || ends::state(&JobFacts::unfinished(Some(lease)), self.now) == JobState::Running)
            && self.holder.is_none_or(|holder| holder == lease.holder)
    }

    fn is_full(&self) -> bool {
        self.found.len() >= self.max
    }

    fn fits(&self, cursor: LeaseCursor) -> bool {
        !self.is_full() || self.found.peek().is_some_and(|last| cursor < *last)
    }

    /// Adds a lease if it belongs on the page. Returns `false` if it lies beyond the page.
    fn offer(&mut self, cursor: LeaseCursor) -> bool {
        let fits = self.fits(cursor);
        if fits && self.query.after.is_none_or(|after| cursor > after) {
            if self.is_full() {
                self.found.pop();
            }
            self.found.push(cursor);
        }
        fits
    }

    /// Returns the (rank, offset) at which the previous page ended in this queue.
    fn resume_at(&self, of: &GroupTopic, queue: u32) -> (i64, u64) {
        let Some(after @ [rank, .., offset]) = self.query.after else { return (i64::MIN, 0) };
        match self.cursor(of, queue, (rank, offset.cast_unsigned())).cmp(&after) {
            cmp::Ordering::Less => (rank, u64::MAX),
            cmp::Ordering::Equal => (rank, offset.cast_unsigned()),
            cmp::Ordering::Greater => (rank, 0),
        }
    }

    /// Counts a ledger's leases, and offers them or notes their blocks.
    fn add_ledger(&mut self, index: usize, of: &GroupTopic) {
        let Some(mut ledger) = of.open_ledger() else { return };
        let (now, max_attempts) = (self.now, of.max_attempts.load(Ordering::Relaxed));
        if let Some((queue, offset)) = self.query.message {
            if let Some(lease) = ledger.get(queue, offset).filter(|lease| self.wants(lease)) {
                self.tally.add(&Tally::of(lease, now, max_attempts));
                self.offer(self.cursor(of, queue, (self.order.rank(lease, now), offset)));
            }
            return;
        }
        let kinds: &[RowKind] =
            if self.query.running { &[RowKind::Unreleased] } else { &RowKind::ALL };
        let mut censuses = Vec::new();
        for &kind in kinds {
            let of_kind = ledger.censuses(kind, now, max_attempts, &mut self.budget);
            censuses.extend(of_kind.into_iter().map(|(queue, census)| (queue, kind, census)));
        }
        censuses.sort_by_key(|(queue, ..)| *queue);
        let mut walked = None;
        for (queue, kind, census) in censuses {
            let tally = self.holder.map_or(Some(&census.all), |holder| {
                census.by_holder.iter().find(|(one, _)| *one == holder).map(|(_, tally)| tally)
            });
            let Some(tally) = tally else { continue };
            self.tally.add(tally);
            if self.order == LeaseOrder::Deadline && self.holder.is_none() && !self.query.running {
                // One walk has the rows of both kinds.
                if walked.replace(queue) != Some(queue) {
                    let from = self.resume_at(of, queue);
                    ledger.walk_deadlines(queue, now, from, |row| {
                        self.offer(self.cursor(of, queue, row))
                    });
                }
                continue;
            }
            for block in &census.blocks {
                if self.holder.is_none_or(|holder| block.holders.contains(&holder)) {
                    let first = self.cursor(of, queue, block.first[self.order as usize]);
                    let offsets = (block.offsets.start, block.offsets.end);
                    let block = BlockRef { first, ledger: index, queue, kind, offsets };
                    self.blocks.push(Reverse(block));
                }
            }
        }
    }

    /// Reads blocks until no other can improve the page. Returns `false` at the scan limit.
    fn run(&mut self, ledgers: &[Arc<GroupTopic>]) -> bool {
        for (index, group_topic) in ledgers.iter().enumerate() {
            self.add_ledger(index, group_topic);
        }
        let mut rows = 0;
        while let Some(Reverse(BlockRef { first, ledger, queue, kind, offsets })) =
            self.blocks.pop()
            && self.fits(first)
            && let Some(of) = ledgers.get(ledger)
        {
            let Some(ledger) = of.open_ledger() else { continue };
            let Some(of_queue) = ledger.queue(queue) else { continue };
            for (offset, lease) in of_queue.rows_of(kind, offsets.0..offsets.1) {
                rows += 1;
                if rows > SCAN_MAX {
                    return false;
                }
                if self.wants(lease) {
                    self.offer(self.cursor(of, queue, (self.order.rank(lease, self.now), offset)));
                }
            }
        }
        true
    }
}

fn by_age() -> LeasesQuery {
    LeasesQuery { order: "age".to_owned(), ..LeasesQuery::default() }
}

impl Inspector {
    pub(crate) fn lease_page(&self, query: &LeasesQuery) -> Result<LeasePage, BrokerError> {
        let (ledgers, now) = (self.selected_ledgers(query)?, self.state.now());
        let holder = self.state.holders.numbers(&[query.client.as_str().into()]).into_iter().next();
        if holder.is_none() && !query.client.is_empty() {
            return Ok(LeasePage { now, ..LeasePage::default() });
        }
        let mut search = LeaseSearch::new(query, now, holder, query.max.min(PAGE_MAX));
        let truncated = !search.run(&ledgers);
        let row = |cursor: LeaseCursor| {
            let [_, _, group, topic, queue, offset] = cursor;
            let key = QueueKey { topic: topic as u32, queue: queue as u32 };
            Some(LeaseRow { cursor, ..self.lease_row(group as u32, key, offset.cast_unsigned())? })
        };
        let mut leases: Vec<_> =
            search.found.into_sorted_vec().into_iter().filter_map(row).collect();
        self.name_jobs(&mut leases);
        let Tally { total, live, waiting, last_attempts, .. } = search.tally;
        let counted_at = search.budget.outdated_ms;
        Ok(LeasePage { now, total, live, waiting, last_attempts, counted_at, truncated, leases })
    }

    /// Returns a group's running jobs that were delivered first.
    pub(crate) fn oldest_jobs(&self, group: &str, max: usize) -> Vec<LeaseRow> {
        let query = LeasesQuery { group: group.to_owned(), max, running: true, ..by_age() };
        self.lease_page(&query).map(|page| page.leases).unwrap_or_default()
    }

    fn selected_ledgers(&self, query: &LeasesQuery) -> Result<Vec<Arc<GroupTopic>>, BrokerError> {
        let group =
            (!query.group.is_empty()).then(|| self.state.group(&query.group)).transpose()?;
        let topic =
            (!query.topic.is_empty()).then(|| self.state.topic(&query.topic)).transpose()?;
        let ids = |(group, topic): &(String, String)| {
            Some((self.state.catalog.group(group)?.id, self.state.catalog.topic(topic)?.id))
        };
        let only: Option<HashSet<_>> =
            query.only.as_ref().map(|pairs| pairs.iter().filter_map(ids).collect());
        let ledgers = self.state.ledgers.read();
        let selected = ledgers.values().filter(|ledger| {
            group.as_ref().is_none_or(|group| group.id == ledger.group)
                && topic.as_ref().is_none_or(|topic| topic.id == ledger.topic)
                && only.as_ref().is_none_or(|only| only.contains(&(ledger.group, ledger.topic)))
        });
        Ok(selected.cloned().collect())
    }

    /// Returns a group's latest delivery of a message, unless the message is finished.
    pub(super) fn lease_row(&self, group: u32, key: QueueKey, offset: u64) -> Option<LeaseRow> {
        let group_topic = self.state.find_group_topic(group, key.topic)?;
        let lease = *group_topic.open_ledger()?.get(key.queue, offset)?;
        let topic = self.state.catalog.topic_by_id(key.topic)?;
        let entry = self.state.entry_at(key, offset).ok().flatten();
        let settings = self.state.catalog.group(&group_topic.group_name)?;
        let own = group_topic.notes.get(&self.state.store, (key.queue, offset)).own;
        let of_group = RENEW_MAX_TIME.number(&settings.config.attributes);
        (!lease.is_deferred()).then(|| LeaseRow {
            // A sidecar goes on renewing a lease that an administrator has extended.
            renewed: lease.is_adoptable()
                || (lease.changed_by == ChangedBy::Operator && !lease.client_chose_duration),
            work_limit: own.job_timeout_ms.into_iter().chain(of_group).min(),
            lease: self.lease_view(
                &group_topic.group_name,
                &topic.config.topic_name,
                key.queue,
                offset,
                &lease,
            ),
            first_pop_time: lease.first_pop_ms,
            deaths: lease.deaths,
            max_attempts: lease.max_attempts(group_topic.max_attempts.load(Ordering::Relaxed)),
            position: entry.map(|entry| entry.position),
            ..LeaseRow::default()
        })
    }
}
