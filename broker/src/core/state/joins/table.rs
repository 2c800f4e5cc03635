//! The parents of one broker with their joins, and the work that is due for them.

use std::collections::{BTreeMap, BTreeSet};

use waybill_protocol::internal::joins::{Condition, split_child_id};
use waybill_protocol::job::{JobJoins, JoinOutline};
use waybill_store::{Batch, Keyspace, QueueKey};

use super::join::Join;
use crate::core::ledger::Ledger;
use crate::rows::join::{self, JoinRow, ParentRow, PartRow, Wait};
use crate::rows::lease_state::{LeaseState, ReleaseCause};
use crate::rows::note::JobKey;

/// The most cancelled parents of one round. As many may repeat their cancels at one time.
const ROUND_PARENTS: usize = 256;
/// The joins that a status or a result names. They share the space for a result's properties.
const OUTLINES_MAX: usize = 16;

/// The number of a parent, and the name of one of its joins.
pub(crate) type JoinKey = (u64, String);

#[derive(Debug)]
pub(in crate::core) struct Parent {
    pub(in crate::core) row: ParentRow,
    /// The lease time at which this entry was made or loaded, or the parent was cancelled.
    pub(in crate::core) since_ms: i64,
}

impl Parent {
    pub(in crate::core) fn place(&self) -> Option<JobKey> {
        let ParentRow { group, topic, job, .. } = self.row;
        job.map(|(queue, offset)| JobKey { group, queue: QueueKey { topic, queue }, offset })
    }

    /// Returns the condition of the parent's snooze, while that lasts.
    pub(in crate::core) fn wait(&self, ledger: &Ledger, now_ms: i64) -> Option<&Wait> {
        let (queue, offset) = self.row.job?;
        let lease = ledger.get(queue, offset)?;
        let is_snoozed = lease.state == LeaseState::Released(ReleaseCause::Snoozed);
        let wait = self.row.wait.as_ref()?;
        let lasts = is_snoozed && lease.pop_time_ms == wait.pop && lease.is_live(now_ms);
        if lasts { Some(wait) } else { None }
    }
}

/// How far one try to cancel all children of a parent has come. It takes turns with the others.
#[derive(Debug, Clone, Default)]
pub(in crate::core) struct CancelPass {
    pub(in crate::core) began_ms: i64,
    /// The name of the join and the index of the child at which it goes on.
    pub(in crate::core) join: String,
    pub(in crate::core) from: u32,
    /// Whether some broker has not confirmed some of the cancels.
    pub(in crate::core) has_failed: bool,
}

/// Each change adds its rows to a batch, which the caller submits under the table's lock.
#[derive(Debug, Default)]
pub(in crate::core) struct JoinTable {
    pub(in crate::core) parents: BTreeMap<u64, Parent>,
    pub(in crate::core) joins: BTreeMap<JoinKey, Join>,
    pub(super) next_number: u64,
    /// These three leave out the cancelled parents.
    by_place: BTreeMap<JobKey, u64>,
    by_id: BTreeSet<(u32, String, u64)>,
    by_prefix: BTreeSet<(String, JoinKey)>,
    /// The size of the parts, by the topic of their parents.
    bytes: BTreeMap<u32, u64>,
    /// The children that are said to have ended.
    pub(in crate::core) hinted: BTreeMap<JoinKey, BTreeSet<u32>>,
    /// The joins that may have missed a hint.
    pub(in crate::core) unread: BTreeSet<JoinKey>,
    /// Whether joins that were taken from `unread` are being read.
    pub(in crate::core) is_reading: bool,
    /// The parents whose condition may hold, each from a lease time.
    pub(in crate::core) checks: BTreeSet<(i64, u64)>,
    /// The cancelled parents, each with the lease time of the next try to cancel its children.
    pub(in crate::core) cancels: BTreeMap<u64, i64>,
    /// The tries that wait for their next turn, by parent.
    pub(in crate::core) cancel_passes: BTreeMap<u64, CancelPass>,
    /// The keys of the rows that removed parents have left.
    pub(in crate::core) void: Vec<Vec<u8>>,
}

impl JoinTable {
    pub(in crate::core) fn at(&self, place: JobKey) -> Option<u64> {
        self.by_place.get(&place).copied()
    }

    /// Returns the parents among the jobs of one group on one topic.
    pub(in crate::core) fn within(
        &self,
        jobs: std::ops::Range<JobKey>,
    ) -> impl Iterator<Item = &Parent> {
        self.by_place.range(jobs).filter_map(|(_, number)| self.parents.get(number))
    }

    /// Returns a parent with this id that has left its place, as a job does when it fails.
    pub(in crate::core) fn displaced(&self, group: u32, id: &str, ledger: &Ledger) -> Option<u64> {
        let named = (group, id.to_owned(), 0)..=(group, id.to_owned(), u64::MAX);
        self.by_id.range(named).map(|(.., number)| *number).rfind(|number| {
            let job = self.parents.get(number).and_then(|parent| parent.row.job);
            job.is_none_or(|(queue, offset)| ledger.get(queue, offset).is_none())
        })
    }

    pub(in crate::core) fn joins_of(&self, number: u64) -> impl Iterator<Item = (&JoinKey, &Join)> {
        self.joins.range((number, String::new())..).take_while(move |(key, _)| key.0 == number)
    }

    /// Returns the latest parent with this id that is not cancelled.
    pub(super) fn newest(&self, group: u32, id: &str) -> Option<u64> {
        let named = (group, id.to_owned(), 0)..=(group, id.to_owned(), u64::MAX);
        self.by_id.range(named).next_back().map(|(.., number)| *number)
    }

    /// Says where the children of a parent are. Returns `None` if it has none.
    pub(super) fn outline(&self, number: u64) -> Option<JobJoins> {
        let mut joins = JobJoins::default();
        for ((_, name), join) in self.joins_of(number) {
            // Until its claim, the ids of a join may be those of other jobs.
            if !join.has_begun() || join.row.is_unclaimed {
                continue;
            }
            joins.count += 1;
            if joins.first.len() < OUTLINES_MAX {
                let mut outline = JoinOutline::default();
                outline.name.clone_from(name);
                outline.queue.clone_from(&join.row.queue);
                outline.prefix.clone_from(&join.row.prefix);
                outline.count = join.row.count;
                joins.first.push(outline);
            }
        }
        if joins.count == 0 { None } else { Some(joins) }
    }

    pub(in crate::core) fn add_parent(
        &mut self,
        row: ParentRow,
        now_ms: i64,
        batch: &mut Batch,
    ) -> u64 {
        let number = self.next_number;
        self.next_number += 1;
        batch.put(Keyspace::Meta, &join::key(number, ""), &join::encode(&row));
        self.insert_parent(number, Parent { row, since_ms: now_ms });
        number
    }

    pub(super) fn insert_parent(&mut self, number: u64, parent: Parent) {
        if parent.row.cancelled_as.is_some() {
            self.cancels.insert(number, 0);
        } else {
            self.by_place.extend(parent.place().map(|place| (place, number)));
            self.by_id.insert((parent.row.group, parent.row.id.clone(), number));
        }
        self.parents.insert(number, parent);
    }

    fn take_parent(&mut self, number: u64) -> Option<Parent> {
        let parent = self.parents.remove(&number)?;
        if let Some(place) = parent.place().filter(|place| self.at(*place) == Some(number)) {
            self.by_place.remove(&place);
        }
        self.by_id.remove(&(parent.row.group, parent.row.id.clone(), number));
        self.cancels.remove(&number);
        self.cancel_passes.remove(&number);
        Some(parent)
    }

    pub(in crate::core) fn edit_parent(
        &mut self,
        number: u64,
        batch: &mut Batch,
        edit: impl FnOnce(&mut Parent),
    ) {
        let Some(mut parent) = self.take_parent(number) else { return };
        edit(&mut parent);
        batch.put(Keyspace::Meta, &join::key(number, ""), &join::encode(&parent.row));
        self.insert_parent(number, parent);
    }

    /// Removes a parent with its joins. Their rows may be too many for one batch, so they follow.
    pub(in crate::core) fn remove_parent(&mut self, number: u64, batch: &mut Batch) {
        for key in Vec::from_iter(self.joins_of(number).map(|(key, _)| key.clone())) {
            let rows = self.remove_join(&key);
            self.void.extend(rows);
        }
        self.take_parent(number);
        batch.delete(Keyspace::Meta, &join::key(number, ""));
    }

    /// Returns the keys of its rows.
    pub(in crate::core) fn remove_join(&mut self, key: &JoinKey) -> Vec<Vec<u8>> {
        let Some(removed) = self.joins.remove(key) else { return Vec::new() };
        self.count_bytes(key.0, |bytes| bytes.saturating_sub(removed.bytes));
        self.by_prefix.remove(&(removed.row.prefix, key.clone()));
        self.hinted.remove(key);
        self.unread.remove(key);
        let parts = removed.parts.iter().map(|part| join::part_key(key.0, &key.1, part.offset));
        parts.chain([join::key(key.0, &key.1)]).collect()
    }

    pub(in crate::core) fn insert_join(&mut self, key: JoinKey, row: JoinRow) {
        self.by_prefix.insert((row.prefix.clone(), key.clone()));
        self.joins.insert(key, Join { row, ..Join::default() });
    }

    /// Gives the children of a join other ids.
    pub(in crate::core) fn set_prefix(&mut self, key: &JoinKey, prefix: String) {
        let Some(renamed) = self.joins.get_mut(key) else { return };
        let earlier = std::mem::replace(&mut renamed.row.prefix, prefix.clone());
        self.by_prefix.remove(&(earlier, key.clone()));
        self.by_prefix.insert((prefix, key.clone()));
    }

    /// Returns whether a join other than `own` has or claims the ids with a prefix in a queue.
    pub(in crate::core) fn has_rival(
        &self,
        queue: &str,
        prefix: &str,
        own: Option<&JoinKey>,
    ) -> bool {
        let from = (prefix.to_owned(), (0, String::new()));
        for (_, key) in self.by_prefix.range(from..).take_while(|(other, _)| other == prefix) {
            let Some(rival) = self.joins.get(key) else { continue };
            // One that is about to arrive claims its ids when it runs, and may be the asker's copy.
            let is_here = self.parents.get(&key.0).is_some_and(|parent| parent.row.job.is_some());
            let is_claiming = rival.has_begun() && is_here;
            if own != Some(key)
                && rival.row.queue == queue
                && (is_claiming || !rival.row.is_unclaimed)
            {
                return true;
            }
        }
        false
    }

    pub(in crate::core) fn save_join(&self, key: &JoinKey, batch: &mut Batch) {
        if let Some(saved) = self.joins.get(key) {
            batch.put(Keyspace::Meta, &join::key(key.0, &key.1), &join::encode(&saved.row));
        }
    }

    pub(in crate::core) fn insert_part(&mut self, key: &JoinKey, offset: u64, part: &PartRow) {
        let Some(grown) = self.joins.get_mut(key) else { return };
        grown.add_part(offset, part);
        self.count_bytes(key.0, |bytes| bytes + u64::from(part.bytes));
    }

    fn count_bytes(&mut self, number: u64, change: impl FnOnce(u64) -> u64) {
        let Some(topic) = self.parents.get(&number).map(|parent| parent.row.topic) else { return };
        let bytes = change(self.bytes.remove(&topic).unwrap_or(0));
        if bytes > 0 {
            self.bytes.insert(topic, bytes);
        }
    }

    /// Returns the size of the parts that the jobs of a topic keep.
    pub(in crate::core) fn bytes_of(&self, topic: u32) -> u64 {
        self.bytes.get(&topic).copied().unwrap_or(0)
    }

    /// Notes that a job is said to have ended. Returns whether it is a child that matters here.
    pub(super) fn hint(&mut self, queue: &str, id: &str) -> bool {
        let Some((prefix, index)) = split_child_id(id) else { return false };
        let from = (prefix.to_owned(), (0, String::new()));
        let mut matters = false;
        for (_, key) in self.by_prefix.range(from..).take_while(|(other, _)| other == prefix) {
            let Some(waiting) = self.joins.get(key) else { continue };
            if waiting.row.queue == queue
                && !waiting.row.is_unclaimed
                && index < waiting.row.count
                && !waiting.has_succeeded(index)
                && !self.cancels.contains_key(&key.0)
            {
                self.hinted.entry(key.clone()).or_default().insert(index);
                matters = true;
            }
        }
        matters
    }

    /// Returns the joins that lack the end of some child.
    pub(in crate::core) fn open_joins(&self) -> impl Iterator<Item = (&JoinKey, &Join)> {
        self.joins.iter().filter(|(key, open)| {
            open.has_begun() && !open.is_over() && !self.cancels.contains_key(&key.0)
        })
    }

    /// Has all joins read again. An ended one counts too, if a redrive can still change an end.
    pub(super) fn doubt_all(&mut self) {
        let changeable = self.joins.iter().filter(|(key, known)| {
            known.has_begun()
                && !known.row.is_too_large
                && !known.have_all_succeeded()
                && !self.cancels.contains_key(&key.0)
        });
        self.unread = changeable.map(|(key, _)| key.clone()).collect();
    }

    /// Returns the cancelled parents of a round that may begin beside the `busy` ones.
    ///
    /// The newly cancelled come first. They have room of their own, because the repeats for a
    /// broker that hangs can take all of theirs.
    pub(in crate::core) fn next_cancels(&self, now_ms: i64, busy: &BTreeSet<u64>) -> Vec<u64> {
        let turns = self.cancels.iter().map(|(number, next_ms)| (*next_ms, *number));
        let mut due = Vec::from_iter(
            turns.filter(|(next_ms, number)| *next_ms <= now_ms && !busy.contains(number)),
        );
        due.sort_unstable();
        let mut round = Vec::new();
        for (next_ms, number) in due.into_iter().take(ROUND_PARENTS) {
            let room = if next_ms == 0 { 2 * ROUND_PARENTS } else { ROUND_PARENTS };
            if busy.len() + round.len() >= room {
                break;
            }
            round.push(number);
        }
        round
    }

    /// Returns the lease time from which a condition holds, if that is known yet.
    pub(in crate::core) fn wake_ms(&self, number: u64, condition: &Condition) -> Option<i64> {
        let Condition::Children(names) = condition;
        let of =
            |name: &String| self.joins.get(&(number, name.clone())).map_or(Some(0), Join::wake_ms);
        names.iter().filter_map(of).min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_cancel_begins_while_repeats_wait_for_a_broker_that_hangs() {
        let mut table = JoinTable::default();
        table.cancels.extend((0..1_000).map(|number| (number, 5)));
        let mut busy = BTreeSet::from_iter(table.next_cancels(9, &BTreeSet::new()));
        assert_eq!(busy.len(), ROUND_PARENTS);
        assert!(table.next_cancels(9, &busy).is_empty());
        table.cancels.insert(2_000, 0);
        assert_eq!(table.next_cancels(9, &busy), [2_000]);
        busy.insert(2_000);
        table.cancels.insert(2_001, 0);
        assert_eq!(table.next_cancels(9, &busy), [2_001]);
    }
}
