//! Moves the joins of a job, or of its dead letter, to the broker that is about to get it.

use std::collections::BTreeSet;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use waybill_protocol::internal::joins::JoinPart;
use waybill_protocol::message::peek_properties;
use waybill_store::{Admit, Batch, Commit, Keyspace};

use crate::core::ends::Job;
use crate::core::ledger::{DeliveryRef, Ledger};
use crate::core::manage::Manager;
use crate::core::state::group_topic::GroupTopic;
use crate::error::BrokerError;
use crate::rows::join::{JoinRow, ParentRow, Wait};

/// Stands for the place of a job on another broker.
const ELSEWHERE: Job = (u32::MAX, 0);

/// One join with at most one of its parts. A repeat changes nothing.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct JoinShipment {
    /// The job queue and the id of the parent.
    queue: String,
    parent: String,
    name: String,
    row: JoinRow,
    /// The condition of the parent's snooze, if that goes on at the other broker.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    wait: Option<Wait>,
    pub(super) part: Option<JoinPart>,
}

impl Manager {
    /// Returns the offsets of the jobs in a message queue that have joins.
    pub(super) fn jobs_with_joins(&self, of: &GroupTopic, queue: u32) -> BTreeSet<u64> {
        if !self.state.joins.is_used() {
            return BTreeSet::new();
        }
        let table = self.state.joins.lock();
        let jobs = table.within(of.jobs()).filter_map(|parent| parent.row.job);
        jobs.filter(|job| job.0 == queue).map(|job| job.1).collect()
    }

    /// Returns the joins of a message, each with the offsets of its parts.
    ///
    /// `job` is its place, unless it is a dead letter.
    pub(super) fn joins_to_transfer(
        &self,
        of: &GroupTopic,
        job: Option<Job>,
        payload: &Bytes,
    ) -> Vec<(JoinShipment, Vec<u64>)> {
        let Some(ledger) = of.open_ledger() else { return Vec::new() };
        let id = self.state.job_id(peek_properties(payload).unwrap_or_default(), 0);
        let table = self.state.joins.lock();
        let placed = job.and_then(|(queue, offset)| table.at(of.job(queue, offset)));
        let Some(number) = placed.or_else(|| table.displaced(of.group, &id, &ledger)) else {
            return Vec::new();
        };
        let now_ms = self.state.now();
        let wait = table.parents.get(&number).and_then(|parent| parent.wait(&ledger, now_ms));
        let mut shipments = Vec::new();
        for ((_, name), known) in table.joins_of(number).filter(|(_, known)| known.has_begun()) {
            // A job that only changes brokers has not been redriven.
            let failed_at =
                known.row.failed_at.filter(|place| Some(*place) != job).map(|_| ELSEWHERE);
            let first_call = known.parts.iter().find(|part| !part.calls.is_empty());
            let stored = first_call.map_or(known.row.count, |part| part.calls.start);
            let shipment = JoinShipment {
                queue: of.group_name.clone(),
                parent: id.clone(),
                name: name.clone(),
                row: JoinRow { failed_at, stored, ..known.row.clone() },
                wait: wait.cloned(),
                part: None,
            };
            shipments.push((shipment, known.parts.iter().map(|part| part.offset).collect()));
        }
        shipments
    }

    /// Submits the copies of resting jobs, given with their messages. Parents go on waiting.
    ///
    /// Snooze and condition are one write, or a crash could leave a parent that nothing wakes.
    pub(super) fn submit_with_conditions(
        &self,
        of: &GroupTopic,
        ledger: &Ledger,
        copies: &[(DeliveryRef, &[u8])],
        mut batch: Batch,
    ) -> Commit {
        if !self.state.joins.is_used() {
            return self.state.store.submit(batch);
        }
        let mut table = self.state.joins.lock();
        for (copy, payload) in copies {
            let id = self.state.job_id(peek_properties(payload).unwrap_or_default(), 0);
            let Some(number) = table.displaced(of.group, &id, ledger) else { continue };
            let row = table.parents.get(&number).map(|parent| &parent.row);
            if !row.is_some_and(|row| row.job.is_none() && row.wait.is_some()) {
                continue;
            }
            table.edit_parent(number, &mut batch, |arrived| {
                arrived.row.job = Some((copy.queue, copy.offset));
                if let Some(wait) = &mut arrived.row.wait {
                    wait.pop = copy.pop_time_ms;
                }
            });
            // The last child may have ended on the way.
            table.checks.insert((0, number));
            self.state.joins.signals.checks.notify_one();
        }
        self.state.store.submit(batch)
    }

    /// Durably stores a join of a job that has yet to arrive.
    pub(crate) async fn store_join(&self, shipment: JoinShipment) -> Result<(), BrokerError> {
        let JoinShipment { queue, parent, name, row, wait, part } = shipment;
        self.state.store.admit(Admit::Append)?;
        let of = self
            .state
            .open_group_topic(&*self.state.group(&queue)?, &*self.state.topic(&queue)?)?;
        let topic = self.join_topic().await?;
        let key = {
            let ledger = of.open_ledger().ok_or(BrokerError::TopicNotFound(queue))?;
            let mut table = self.state.joins.lock_for_use();
            let now_ms = self.state.now();
            let mut batch = Batch::new();
            let number = table.displaced(of.group, &parent, &ledger).unwrap_or_else(|| {
                let row = ParentRow { group: of.group, topic: of.topic, ..ParentRow::default() };
                table.add_parent(ParentRow { id: parent, ..row }, now_ms, &mut batch)
            });
            table.edit_parent(number, &mut batch, |arriving| {
                arriving.row.job = None;
                arriving.row.wait = wait;
                arriving.since_ms = now_ms;
            });
            let key = (number, name);
            // After an aborted transfer, the parent may have run on at its old broker.
            let earlier = table.joins.get_mut(&key);
            let earlier = earlier
                .filter(|known| known.row.queue == row.queue && known.row.count == row.count)
                .filter(|known| known.row.prefix == row.prefix);
            if let Some(known) = earlier {
                // These two describe the parts that have arrived here.
                let stored = row.stored.max(known.row.stored);
                let is_too_large = row.is_too_large || known.row.is_too_large;
                known.row = JoinRow { stored, is_too_large, ..row };
            } else {
                for replaced in table.remove_join(&key) {
                    batch.delete(Keyspace::Meta, &replaced);
                }
                table.insert_join(key.clone(), row);
            }
            table.save_join(&key, &mut batch);
            drop(self.state.store.submit(batch));
            if let Some(part) = part {
                drop(self.add_part(&mut table, (topic, &key), part)?);
            }
            key
        };
        self.doubt_join(&key);
        self.state.store.barrier().await?;
        Ok(())
    }
}
