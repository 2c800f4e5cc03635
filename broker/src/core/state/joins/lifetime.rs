//! Loads the joins, says what their parents wait for, and follows the end of a parent.

use std::sync::atomic::Ordering;

use bytes::Bytes;
use waybill_protocol::blocked::Blocked;
use waybill_protocol::internal::joins::{CheckpointJoin, Condition, parent_name, split_namespace};
use waybill_protocol::job::{AwaitedJoin, CHECKPOINT, JobJoins, JobRecord, Progress};
use waybill_protocol::message::{peek_properties, properties};
use waybill_protocol::names::in_namespace;
use waybill_store::{Batch, Keyspace, Pins, QueueKey, StoreError};

use super::table::Parent;
use super::{JoinTable, Joins, prefix_of};
use crate::core::ends::Job;
use crate::core::ledger::Ledger;
use crate::core::state::State;
use crate::core::state::group_topic::GroupTopic;
use crate::core::state::positions::Match;
use crate::rows::join::{self, JOINS, JOINS_END, JoinRow, ParentRow};

/// Rows that are read at a time.
const PAGE: usize = 1_024;

impl State {
    /// Returns the joins of this broker's jobs.
    pub(crate) fn joins(&self) -> &Joins {
        &self.joins
    }

    /// Loads the joins. Each may have missed hints, and each wait may be over.
    pub(in crate::core) fn restore_joins(&self) -> Result<(), StoreError> {
        self.joins.outbox.lock().epoch = self.date();
        self.for_each_page(JOINS..JOINS_END, PAGE, |page| {
            let mut table = self.joins.lock_for_use();
            let void = page
                .iter()
                .filter(|(key, value)| self.restore_row(&mut table, key, value).is_none());
            self.store.clean_up(Keyspace::Meta, void.map(|(key, _)| key));
        })?;
        self.joins.lock().doubt_all();
        Ok(())
    }

    /// Returns `None` for a row that is void.
    fn restore_row(&self, table: &mut JoinTable, key: &Bytes, value: &Bytes) -> Option<()> {
        let (number, name, offset) = join::decode_key(key)?;
        table.next_number = number.saturating_add(1);
        if name.is_empty() {
            let row = serde_json::from_slice(value).ok()?;
            table.insert_parent(number, Parent { row, since_ms: self.now() });
            table.checks.insert((0, number));
            return Some(());
        }
        let key = (number, name.to_owned());
        if let Some(offset) = offset {
            table.joins.get(&key)?;
            table.insert_part(&key, offset, &serde_json::from_slice(value).ok()?);
        } else {
            table.parents.get(&number)?;
            table.insert_join(key, serde_json::from_slice(value).ok()?);
        }
        Some(())
    }

    /// Returns the joins of a job, for its result. The table forgets them when the job ends.
    pub(in crate::core) fn joins_at(
        &self,
        of: &GroupTopic,
        (queue, offset): Job,
    ) -> Option<JobJoins> {
        if !self.joins.is_used() {
            return None;
        }
        let table = self.joins.lock();
        table.outline(table.at(of.job(queue, offset))?)
    }

    /// Returns the joins of the newest job with an id, while it is unfinished or can be redriven.
    pub(in crate::core) fn joins_of_id(&self, group: u32, id: &str) -> Option<JobJoins> {
        if !self.joins.is_used() {
            return None;
        }
        let table = self.joins.lock();
        table.outline(table.newest(group, id)?)
    }

    /// Removes the joins of a job that has succeeded or has moved to another broker.
    #[cold]
    pub(in crate::core) fn end_joins(
        &self,
        of: &GroupTopic,
        (queue, offset): Job,
        rows: &mut Batch,
    ) {
        let mut table = self.joins.lock();
        if let Some(number) = table.at(of.job(queue, offset)) {
            table.remove_parent(number, rows);
        }
    }

    /// Marks a job that is being cancelled, so that the cancel reaches its children.
    #[cold]
    pub(in crate::core) fn cancel_joins(
        &self,
        (of, ledger): (&GroupTopic, &Ledger),
        message: &Match,
        checkpoint: Option<&str>,
        rows: &mut Batch,
    ) {
        let raw = peek_properties(&message.payload).unwrap_or_default();
        let checkpoint = checkpoint.or_else(|| properties::get(raw, CHECKPOINT));
        let earlier = checkpoint.map(CheckpointJoin::all_in).unwrap_or_default();
        if earlier.is_empty() && !self.joins.is_used() {
            return;
        }
        // The group of a job queue may also read other topics. Their workers need no right on that
        // queue, so their jobs must not pass for the parents that have the same ids there.
        if self.catalog.topic(&of.group_name).is_none_or(|queue| queue.id != of.topic) {
            return;
        }
        let id = self.job_id(raw, message.entry.position);
        let mut table = self.joins.lock_for_use();
        let known = table.at(of.job(message.queue, message.entry.offset));
        let number = match known.or_else(|| table.displaced(of.group, &id, ledger)) {
            Some(number) => number,
            None if earlier.is_empty() => return,
            None => {
                let row = ParentRow { group: of.group, topic: of.topic, ..ParentRow::default() };
                table.add_parent(ParentRow { id: id.clone(), ..row }, self.now(), rows)
            }
        };
        for (name, CheckpointJoin { queue, count, sent, .. }) in earlier {
            let queue = in_namespace(split_namespace(&of.group_name).0, &queue);
            let prefix = prefix_of(&id, &name);
            let key = (number, name);
            if !table.joins.contains_key(&key) {
                let row =
                    JoinRow { queue, prefix, count, stored: count, sent, ..JoinRow::default() };
                table.insert_join(key.clone(), row);
                table.save_join(&key, rows);
            }
        }
        table.edit_parent(number, rows, |parent| {
            parent.row.cancelled_as = Some(parent_name(&of.group_name, &id));
            parent.since_ms = self.now();
        });
        self.joins.cancelled.fetch_add(1, Ordering::Relaxed);
        self.joins.signals.cancels.notify_one();
    }

    /// Returns the jobs that are snoozed with a condition, in order.
    pub(in crate::core) fn waiting_parents(&self, of: &GroupTopic, ledger: &Ledger) -> Vec<Job> {
        if !self.joins.is_used() {
            return Vec::new();
        }
        let now_ms = self.now();
        let table = self.joins.lock();
        let waiting =
            table.within(of.jobs()).filter(|parent| parent.wait(ledger, now_ms).is_some());
        waiting.filter_map(|parent| parent.row.job).collect()
    }

    /// Adds to the status of a snoozed job what it waits for, and how far its children are.
    pub(in crate::core) fn describe_wait(&self, group: u32, record: &mut JobRecord) -> Option<()> {
        if !record.snoozed || !self.joins.is_used() {
            return None;
        }
        let status = &mut record.status;
        let of = self.find_group_topic(group, self.catalog.topic(&status.topic)?.id)?;
        let ledger = of.open_ledger()?;
        let table = self.joins.lock();
        let number = table.at(of.job(status.queue_id?, status.offset?))?;
        let wait = table.parents.get(&number)?.wait(&ledger, self.now())?;
        let Condition::Children(names) = &wait.until;
        let mut obstacle = String::new();
        for name in names {
            let Some(awaited) = table.joins.get(&(number, name.clone())) else { continue };
            if let Some(stall) = &awaited.stall {
                obstacle = format!("; {}", stall.obstacle.text);
            }
            record.waits_for.push(AwaitedJoin {
                name: name.clone(),
                queue: split_namespace(&awaited.row.queue).1.to_owned(),
                count: awaited.row.count,
                ended: awaited.ended(),
            });
        }
        let ended: u32 = record.waits_for.iter().map(|awaited| awaited.ended).sum();
        let count: u32 = record.waits_for.iter().map(|awaited| awaited.count).sum();
        let fraction = Some(f64::from(ended) / f64::from(count.max(1)));
        status.progress =
            Some(Progress { fraction, text: format!("{ended} of {count}{obstacle}") });
        status.reason = Some(Blocked::Children);
        if !wait.has_timeout {
            status.next_at = None;
        }
        Some(())
    }

    /// Returns the pins of the topic with the parts of all joins.
    pub(in crate::core) fn join_pins(&self, topic: u32) -> Pins {
        let mut pins = Pins::new();
        let offsets = &mut pins.entry(QueueKey { topic, queue: 0 }).or_default().offsets;
        let table = self.joins.lock();
        offsets.extend(table.joins.values().flat_map(|kept| &kept.parts).map(|part| part.offset));
        offsets.sort_unstable();
        pins
    }
}
