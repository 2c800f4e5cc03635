//! The requests of a parent's worker: it begins a join, sends its children, waits, and reads them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use parking_lot::MutexGuard;
use waybill_protocol::internal::job_queue::is_queue_topic;
use waybill_protocol::internal::joins::{
    AWAITED_MAX, CHILDREN_MAX, CheckpointJoin, Condition, JOINS_MAX, JoinPart, JoinStage, JoinStep,
    JoinView, check_name, child_id,
};
use waybill_protocol::job::CHECKPOINT;
use waybill_protocol::message::{peek_properties, properties};
use waybill_store::{Admit, Batch, Commit, Keyspace};

use super::parts::JOIN_BYTES_MAX;
use crate::core::ends::Job;
use crate::core::ledger::DeliveryRef;
use crate::core::manage::Manager;
use crate::core::state::group_topic::GroupTopic;
use crate::core::state::joins::{Join, JoinKey, JoinTable, prefix_of};
use crate::error::BrokerError;
use crate::rows::join::{EndKind, JoinRow, ParentRow, Wait};

/// The size and the number of children at which a page of an ended join is full.
pub(super) const PAGE_BYTES: u64 = 2 << 20;
const PAGE_CHILDREN: usize = 1_024;

/// A delivery of a job that has joins, or is about to.
pub(crate) struct ParentDelivery {
    of: Arc<GroupTopic>,
    delivery: DeliveryRef,
    id: String,
    properties: String,
}

impl ParentDelivery {
    pub(super) fn pop_time_ms(&self) -> i64 {
        self.delivery.pop_time_ms
    }

    fn job(&self) -> Job {
        (self.delivery.queue, self.delivery.offset)
    }

    /// Returns whether this is the parent that has left its place, and not a new job with its id.
    ///
    /// Only a transfer, whose row has no place yet, and a redrive give a job another place.
    fn continues(&self, earlier: &ParentRow) -> bool {
        earlier.job.is_none()
            || properties::get(&self.properties, properties::ORIGIN_GROUP).is_some()
    }
}

/// What a view has to read from the log.
enum Contents {
    Nothing(JoinStage),
    /// The part with the next calls, and the indexes of those that are due.
    Calls {
        offset: u64,
        due: BTreeSet<u32>,
        once: bool,
    },
    /// The part of each child on a page.
    Ends(BTreeMap<u32, u64>),
}

fn invalid(reason: impl Into<String>) -> BrokerError {
    BrokerError::InvalidParameter(reason.into())
}

fn ended() -> BrokerError {
    BrokerError::StaleHandle("its delivery has ended".into())
}

impl Manager {
    /// Finds the job of a delivery, which must be that of a job queue.
    pub(crate) async fn parent_delivery(
        &self,
        (group, topic): (&str, &str),
        delivery: DeliveryRef,
    ) -> Result<ParentDelivery, BrokerError> {
        if group != topic || !is_queue_topic(&self.state.topic(topic)?.config.attributes) {
            return Err(invalid(
                "only the job of a job queue can have children; create one with waybill queue create",
            ));
        }
        let of = self.state.group_topic_by_name(group, topic)?.ok_or_else(ended)?;
        let message = self.state.job_message(of.topic, (delivery.queue, delivery.offset)).await?;
        let message = message.ok_or_else(ended)?;
        let properties = peek_properties(&message.payload).unwrap_or_default().to_owned();
        let id = self.state.job_id(&properties, message.entry.position);
        Ok(ParentDelivery { of, delivery, id, properties })
    }

    /// Locks the table for a delivery that still has its job. Also returns the job's number there.
    ///
    /// A cancel takes the same two locks, so it sees every join that was begun before it.
    pub(super) fn lock_parent(
        &self,
        parent: &ParentDelivery,
    ) -> Result<(MutexGuard<'_, JoinTable>, Option<u64>), BrokerError> {
        let ParentDelivery { of, delivery, id, .. } = parent;
        let ledger = of.open_ledger().ok_or_else(ended)?;
        let lease = ledger.get(delivery.queue, delivery.offset);
        if !lease.is_some_and(|lease| {
            lease.pop_time_ms == delivery.pop_time_ms && lease.may_still_succeed()
        }) {
            return Err(ended());
        }
        let mut table = self.state.joins.lock_for_use();
        let mut number = table.at(of.job(delivery.queue, delivery.offset));
        if number.is_none()
            && let Some(earlier) = table.displaced(of.group, id, &ledger)
            && table.parents.get(&earlier).is_some_and(|known| parent.continues(&known.row))
        {
            self.state.store.admit(Admit::State)?;
            let mut batch = Batch::new();
            table.edit_parent(earlier, &mut batch, |moved| {
                moved.row.job = Some(parent.job());
                moved.row.wait = None;
            });
            self.state.store.submit_lazily(batch);
            number = Some(earlier);
        }
        Ok((table, number))
    }

    /// Applies a step to a join. Returns the join's key, unless its job has no joins.
    ///
    /// It also returns the write that replaces a join, or a crash could mix old and new calls.
    pub(crate) fn step_join(
        &self,
        parent: &ParentDelivery,
        (topic, name): (u32, &str),
        step: JoinStep,
    ) -> Result<(Option<JoinKey>, Option<Commit>), BrokerError> {
        check_name(name).map_err(invalid)?;
        let (mut table, number) = self.lock_parent(parent)?;
        let key = number.map(|number| (number, name.to_owned()));
        let has_begun =
            key.as_ref().and_then(|key| table.joins.get(key)).is_some_and(Join::has_begun);
        let mut batch = Batch::new();
        match (step, key.as_ref()) {
            (JoinStep::Begin { queue, count, sent }, _) if !has_begun => {
                let prefix = prefix_of(&parent.id, name);
                // A library of 0.4.0 notes a join before it sends children under the plain ids.
                let checkpoint = self.checkpoint_of(parent)?.unwrap_or_default();
                let is_unclaimed = count > 0
                    && sent == 0
                    && !CheckpointJoin::all_in(&checkpoint).contains_key(name);
                let row =
                    JoinRow { queue, prefix, count, sent, is_unclaimed, ..JoinRow::default() };
                let replaces = key.as_ref().is_some_and(|key| table.joins.contains_key(key));
                let key = self.begin_join(&mut table, (parent, number), name, row)?;
                let durable = if replaces { Some(self.state.store.barrier()) } else { None };
                return Ok((Some(key), durable));
            }
            (JoinStep::Store(part), Some(key)) if !has_begun => {
                // The view that follows waits for this write.
                drop(self.add_part(&mut table, (topic, key), part)?);
                let is_adopted = table.joins.get(key).is_some_and(|begun| begun.row.sent > 0);
                if is_adopted {
                    table.unread.insert(key.clone());
                    self.state.joins.signals.unread.notify_one();
                }
            }
            (JoinStep::Sent { sent, obstacle }, Some(key)) if has_begun => {
                self.state.store.admit(Admit::State)?;
                let now_ms = self.state.now();
                let mut is_doubted = false;
                if let Some(open) = table.joins.get_mut(key) {
                    is_doubted = sent > open.row.sent && std::mem::take(&mut open.is_partly_read);
                    open.advance(sent, obstacle, now_ms);
                }
                if is_doubted {
                    table.unread.insert(key.clone());
                    self.state.joins.signals.unread.notify_one();
                }
                table.save_join(key, &mut batch);
                // If this write is lost, the sends are repeated, which stores nothing twice.
                self.state.store.submit_lazily(batch);
            }
            _ => {}
        }
        Ok((key, None))
    }

    fn checkpoint_of(&self, parent: &ParentDelivery) -> Result<Option<String>, BrokerError> {
        let noted = parent.of.notes.read(&self.state.store, parent.job())?.checkpoint;
        Ok(noted.or_else(|| properties::get(&parent.properties, CHECKPOINT).map(str::to_owned)))
    }

    fn begin_join(
        &self,
        table: &mut JoinTable,
        (parent, number): (&ParentDelivery, Option<u64>),
        name: &str,
        row: JoinRow,
    ) -> Result<JoinKey, BrokerError> {
        if row.count > CHILDREN_MAX || row.sent > row.count {
            return Err(invalid(format!(
                "a join has up to {CHILDREN_MAX} children; nest joins for more"
            )));
        }
        if number.is_some_and(|number| table.joins_of(number).count() >= JOINS_MAX) {
            return Err(invalid(format!("a job has up to {JOINS_MAX} joins; go on in a new job")));
        }
        self.state.store.admit(Admit::Append)?;
        let mut batch = Batch::new();
        let number = number.unwrap_or_else(|| {
            let ParentDelivery { of, id, .. } = parent;
            let row = ParentRow { group: of.group, topic: of.topic, ..ParentRow::default() };
            let row = ParentRow { id: id.clone(), job: Some(parent.job()), ..row };
            table.add_parent(row, self.state.now(), &mut batch)
        });
        let key = (number, name.to_owned());
        for replaced in table.remove_join(&key) {
            batch.delete(Keyspace::Meta, &replaced);
        }
        table.insert_join(key.clone(), row);
        table.save_join(&key, &mut batch);
        self.state.store.submit_lazily(batch);
        self.state.metrics.join_begun(&parent.of.group_name);
        Ok(key)
    }

    /// Returns what a join needs next. An ended one lists its children from the index `from`.
    pub(super) async fn view_join(
        &self,
        parent: &ParentDelivery,
        name: &str,
        from: u32,
    ) -> Result<JoinView, BrokerError> {
        let mut view = JoinView { prefix: prefix_of(&parent.id, name), ..JoinView::default() };
        let (key, contents) = {
            let (mut table, number) = self.lock_parent(parent)?;
            let key = (number.unwrap_or(u64::MAX), name.to_owned());
            let contents = self.plan_view(&mut table, (parent, &key), from)?;
            if let Some(known) = table.joins.get(&key) {
                view.queue.clone_from(&known.row.queue);
                view.prefix.clone_from(&known.row.prefix);
                if known.row.is_unclaimed {
                    view.obstacle = known.stall.as_ref().map(|stall| stall.obstacle.clone());
                }
                view.count = known.row.count;
                view.ended = known.ended();
            }
            (key, contents)
        };
        view.stage = match contents {
            Contents::Nothing(stage) => stage,
            Contents::Calls { offset, due, once } => {
                self.state.store.barrier().await?;
                match self.read_part(offset).await? {
                    Some(JoinPart::Calls { first, end, calls })
                        if !calls.is_empty() || due.is_empty() =>
                    {
                        let calls =
                            (first..end).zip(calls).filter(|(index, _)| due.contains(index));
                        JoinStage::Sends { calls: calls.collect(), end, once }
                    }
                    _ => JoinStage::Failed(no_calls(name)),
                }
            }
            Contents::Ends(page) => self.read_page(&key, &page, view.count).await?,
        };
        Ok(view)
    }

    fn plan_view(
        &self,
        table: &mut JoinTable,
        (parent, key): (&ParentDelivery, &JoinKey),
        from: u32,
    ) -> Result<Contents, BrokerError> {
        let name = &key.1;
        let Some(known) = table.joins.get_mut(key).filter(|known| known.has_begun()) else {
            let stored = table.joins.get(key).map_or(0, |known| known.row.stored);
            return Ok(Contents::Nothing(JoinStage::Calls {
                stored,
                id: parent.id.clone(),
                properties: parent.properties.clone(),
                checkpoint: self.checkpoint_of(parent)?,
            }));
        };
        if known.row.is_unclaimed {
            // The step that follows these sends goes on with the claim of a wide join.
            let no_sends = JoinStage::Sends { calls: Vec::new(), end: 0, once: true };
            let stage = if known.stall.is_some() { JoinStage::Ends } else { no_sends };
            return Ok(Contents::Nothing(stage));
        }
        if known.row.is_too_large {
            return Ok(Contents::Nothing(JoinStage::Failed(format!(
                "the results of join {name} are too large to keep: a join has up to {} MiB; store \
                 large data elsewhere, and return its address",
                JOIN_BYTES_MAX >> 20
            ))));
        }
        let first_lost = known.lost().next();
        if let Some(first) = first_lost
            && known.is_over()
        {
            // Only a person knows whether these children have run, or may run.
            let is_redriven = known.row.failed_at.is_some_and(|job| job != parent.job());
            let failure = format!(
                "the ends of {} children such as {} are purged or past their retention; redrive \
                 this job to send those children again",
                known.lost().count(),
                child_id(&known.row.prefix, first)
            );
            self.state.store.admit(Admit::State)?;
            known.row.failed_at = if is_redriven { None } else { Some(parent.job()) };
            if is_redriven {
                known.row.sent = first;
                known.row.is_resending = true;
            }
            let contents = if is_redriven {
                next_calls(known, name)
            } else {
                Contents::Nothing(JoinStage::Failed(failure))
            };
            let mut batch = Batch::new();
            table.save_join(key, &mut batch);
            self.state.store.submit_lazily(batch);
            return Ok(contents);
        }
        if known.row.sent < known.row.count {
            return Ok(next_calls(known, name));
        }
        if !known.is_over() {
            return Ok(Contents::Nothing(JoinStage::Ends));
        }
        let mut bytes = 0;
        let page = known.ends.range(from..).take(PAGE_CHILDREN).take_while(|(_, end)| {
            let has_room = bytes < PAGE_BYTES;
            bytes += u64::from(end.bytes);
            has_room
        });
        Ok(Contents::Ends(page.map(|(index, end)| (*index, end.offset)).collect()))
    }

    async fn read_page(
        &self,
        key: &JoinKey,
        page: &BTreeMap<u32, u64>,
        count: u32,
    ) -> Result<JoinStage, BrokerError> {
        self.state.store.barrier().await?;
        let mut children = BTreeMap::new();
        for &offset in BTreeSet::from_iter(page.values()) {
            if let Some(JoinPart::Ends(ends)) = self.read_part(offset).await? {
                children
                    .extend(ends.into_iter().filter(|(index, _)| page.get(index) == Some(&offset)));
            }
            tokio::task::coop::consume_budget().await;
        }
        if children.len() == page.len() {
            let next = page.last_key_value().map(|(last, _)| last + 1).filter(|next| *next < count);
            return Ok(JoinStage::Over { children: children.into_values().collect(), next });
        }
        // A repair of the store has dropped copies, but the children's brokers may have the ends.
        let mut table = self.state.joins.lock();
        if let Some(damaged) = table.joins.get_mut(key) {
            damaged
                .ends
                .retain(|index, _| children.contains_key(index) || !page.contains_key(index));
            table.unread.insert(key.clone());
            self.state.joins.signals.unread.notify_one();
        }
        Ok(JoinStage::Ends)
    }

    /// Gives the snooze that a delivery is about to report a condition, or with `None` removes it.
    ///
    /// The snooze follows in the log. So it is never stored without its condition.
    pub(crate) fn set_condition(
        &self,
        parent: &ParentDelivery,
        until: Option<Condition>,
        has_timeout: bool,
    ) -> Result<(), BrokerError> {
        let (mut table, number) = self.lock_parent(parent)?;
        if let Some(Condition::Children(names)) = &until {
            if !(1..=AWAITED_MAX).contains(&names.len()) {
                return Err(invalid(format!("until.children must name 1 to {AWAITED_MAX} joins")));
            }
            let find = |name: &String| table.joins.get(&(number?, name.clone()));
            if let Some(name) = names.iter().find(|name| !find(name).is_some_and(Join::has_begun)) {
                return Err(invalid(format!(
                    "the job has no join {name}, so it would wait for ever; send the children first"
                )));
            }
        }
        let Some(number) = number else { return Ok(()) };
        self.state.store.admit(Admit::State)?;
        let pop = parent.delivery.pop_time_ms;
        let mut batch = Batch::new();
        table.edit_parent(number, &mut batch, |waiting| {
            waiting.row.wait = until.map(|until| Wait { pop, until, has_timeout });
        });
        self.state.store.submit_lazily(batch);
        // This check repeats until the snooze has come, even if its request is abandoned.
        table.checks.insert((0, number));
        self.state.joins.signals.checks.notify_one();
        Ok(())
    }

    /// Checks the condition of a parent that has just snoozed.
    pub(crate) fn check_condition(&self, parent: &ParentDelivery) {
        let mut table = self.state.joins.lock();
        if let Some(number) = table.at(parent.of.job(parent.delivery.queue, parent.delivery.offset))
        {
            table.checks.insert((0, number));
            self.state.joins.signals.checks.notify_one();
        }
    }
}

fn next_calls(open: &Join, name: &str) -> Contents {
    let JoinRow { sent, is_resending, .. } = open.row;
    let Some(part) = open.parts.iter().find(|part| part.calls.contains(&sent)) else {
        return Contents::Nothing(JoinStage::Failed(no_calls(name)));
    };
    let is_due = |index: &u32| match open.ends.get(index) {
        Some(end) => end.kind == EndKind::Lost,
        None => !is_resending,
    };
    // A broker may know the id of a lost child without its result, so that is sent without `once`.
    let due = (sent..part.calls.end).filter(is_due).collect();
    Contents::Calls { offset: part.offset, due, once: !is_resending }
}

pub(super) fn no_calls(name: &str) -> String {
    format!("the calls of join {name} are no longer stored; send this job again under a new id")
}
