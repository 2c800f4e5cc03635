//! Finds a draining broker's messages, sends them to other brokers and ends them here.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures::StreamExt as _;
use futures::future::join_all;
use tokio::time::Instant;
use tracing::{error, info, warn};
use waybill_net::remoting::Transport;
use waybill_protocol::internal::job_queue::is_queue_group;
use waybill_protocol::internal::transient::is_transient;
use waybill_protocol::message::{StoredMessage, java_hash, properties, sys_flag};
use waybill_protocol::names::{DLQ_PREFIX, is_system_topic};

use super::calls::{call, close, confirms, probe, request_from};
use super::departure::Departure;
use super::{
    Destination, JoinShipment, Receipt, Shipment, TAKES_EXTRAS, TAKES_RESTS, TRANSFER_HOLDER,
};
use crate::core::ends::Job;
use crate::core::ledger::{DeliveryRef, LITE_QUEUE, TransferArgs};
use crate::core::manage::Manager;
use crate::core::manage::joins::PeerMessage;
use crate::core::state::candidates::LogCandidates;
use crate::core::state::filter::Filter;
use crate::core::state::group_topic::{GroupTopic, max_attempts};
use crate::core::state::job_message::with_facts;
use crate::core::state::lite::is_bound;
use crate::core::state::queues;
use crate::core::state::record::record_changes;
use crate::error::BrokerError;
use crate::limits;
use crate::rows::group::GroupInfo;
use crate::rows::note::JobNote;
use crate::rows::shipment::{Cargo, Originals};
use crate::rows::topic::TopicInfo;
use waybill_store::{Admit, Batch, QueueKey, StoreError};

/// Time limit for the other broker's commit.
const SHIPMENT_TIMEOUT: Duration = Duration::from_secs(15);
/// Duration of a transfer's leases, after which consumers get the messages again.
const INVISIBLE_MS: i64 = 30_000;
/// Open rows per queue up to which a transfer reads on behind blocked message groups.
const ROWS_MAX: usize = 10_000;
/// The joins that are sent side by side, so that the target commits them together.
const JOINS_AT_ONCE: usize = 8;

/// The work of one request.
pub(super) struct Transfer<'a> {
    pub(super) manager: &'a Manager,
    transport: &'a dyn Transport,
    targets: &'a [String],
    /// The error of each target that gets no further shipment in this request.
    pub(super) failures: BTreeMap<&'a str, String>,
    /// The targets that let a job's delay go on. Only those know joins.
    taking_rests: BTreeSet<&'a str>,
    pub(super) taking_extras: BTreeSet<&'a str>,
    /// Those of the targets that keep receipts.
    receipts: BTreeMap<&'a str, Receipt>,
    pub(super) until: Instant,
    pub(super) moved: usize,
}

impl Manager {
    /// Transfers the messages of the topics that `is_moving` selects by name, for about
    /// [`limits::TRANSFER_TIME`], and returns their number. The caller has locked `transferring`.
    pub(super) async fn transfer_topics(
        &self,
        targets: &[String],
        transport: &dyn Transport,
        is_moving: &(dyn Fn(&str) -> bool + Sync),
    ) -> Result<usize, BrokerError> {
        let mut transfer = Transfer {
            manager: self,
            transport,
            targets,
            failures: BTreeMap::new(),
            taking_rests: BTreeSet::new(),
            taking_extras: BTreeSet::new(),
            receipts: BTreeMap::new(),
            until: Instant::now(),
            moved: 0,
        };
        transfer.probe_targets().await?;
        transfer.until = Instant::now() + limits::TRANSFER_TIME;
        let mut has_delayed = false;
        for topic in self.state.catalog.topics() {
            if is_moving(&topic.config.topic_name) {
                transfer.move_topic(&topic).await?;
                has_delayed |= self.append.delayed(&topic) > 0;
            }
        }
        if has_delayed {
            transfer.move_delayed(is_moving).await?;
        }
        if transfer.moved > 0 {
            info!(messages = transfer.moved, "transferred messages to other brokers");
        }
        match transfer.failures.pop_first() {
            Some((target, reason)) => Err(BrokerError::Internal(format!("{target}: {reason}"))),
            None if transfer.moved == 0 => self.check_no_doubt(is_moving).map(|()| 0),
            None => Ok(transfer.moved),
        }
    }

    /// Returns the errors and attempts of a shipment's jobs. A checkpoint goes in its message.
    fn notes_to_transfer(
        &self,
        of: &GroupTopic,
        leases: &[DeliveryRef],
    ) -> BTreeMap<usize, JobNote> {
        let group = self.state.catalog.group(&of.group_name);
        let is_job_queue = group.is_some_and(|group| is_queue_group(&group.config.attributes));
        let note = |(index, &DeliveryRef { queue, offset, .. })| {
            let row = *of.open_ledger()?.get(queue, offset)?;
            let note = of.notes.get(&self.state.store, (queue, offset));
            Some((index, note.for_transfer(&row, is_job_queue)?))
        };
        leases.iter().enumerate().filter_map(note).collect()
    }

    /// Sends a join, and then each of its parts.
    async fn ship_join(
        &self,
        transport: &dyn Transport,
        target: &str,
        join: JoinShipment,
        offsets: Vec<u64>,
    ) -> Result<(), String> {
        for offset in [None].into_iter().chain(offsets.into_iter().map(Some)) {
            let mut shipment = Box::new(join.clone());
            if let Some(offset) = offset {
                shipment.part = self.read_part(offset).await.map_err(|error| error.to_string())?;
            }
            let request = PeerMessage::Transfer(shipment).request();
            request_from(transport, target, request, SHIPMENT_TIMEOUT).await?;
        }
        Ok(())
    }

    pub(super) fn shipment_bytes_max(&self) -> usize {
        // Half, because the copies grow by the name of their group.
        (self.state.payload_bytes_max() / 2).min(limits::TRANSFER_BYTES_MAX)
    }

    pub(super) fn shipment_messages_max(&self) -> usize {
        limits::TRANSFER_MESSAGES_MAX.min(self.state.rows_at_once())
    }
}

impl<'a> Transfer<'a> {
    /// Learns what each target takes, and what has become of its last shipment.
    async fn probe_targets(&mut self) -> Result<(), BrokerError> {
        let transport = self.transport;
        let sender = self.manager.append.recall_key.log_id();
        // Leases for a target that rejects them would only keep the messages from consumers.
        let answers = join_all(self.targets.iter().map(|at| probe(transport, at, &sender))).await;
        for (target, answer) in self.targets.iter().zip(answers) {
            let answer = match answer {
                Ok(answer) => answer,
                Err(reason) => {
                    self.failures.insert(target, reason);
                    continue;
                }
            };
            if confirms(&answer, TAKES_RESTS) {
                self.taking_rests.insert(target);
            }
            if confirms(&answer, TAKES_EXTRAS) {
                self.taking_extras.insert(target);
            }
            let Some(mut receipt) = Receipt::of(&answer) else { continue };
            if let Some(ticket) = self.manager.doubt_about(&receipt.log) {
                receipt.closed = receipt.closed.max(ticket.number);
                match close(transport, target, &ticket).await {
                    Ok(has_arrived) => self.manager.end_doubt(&ticket, has_arrived).await?,
                    Err(reason) => drop(self.failures.insert(target, reason)),
                }
            }
            self.receipts.insert(target, receipt);
        }
        Ok(())
    }

    /// Returns the broker that gets this queue, unless it has failed or the time is up.
    pub(super) fn target(&self, topic: &TopicInfo, queue: u32) -> Option<&'a str> {
        let number = java_hash(&topic.config.topic_name).cast_unsigned().wrapping_add(queue);
        let target = self.targets.get((number as usize).checked_rem(self.targets.len())?)?;
        let is_open = Instant::now() < self.until
            && !self.manager.receive.stop.is_cancelled()
            && self.manager.check_front(QueueKey { topic: topic.id, queue }).is_ok();
        Some(target.as_str()).filter(|target| is_open && !self.failures.contains_key(target))
    }

    /// Sends the output of a shipment's jobs, and the shipment. Returns whether that has arrived.
    pub(super) async fn ship(
        &mut self,
        target: &'a str,
        mut shipment: Shipment,
        mut departure: Departure<'a>,
    ) -> Result<bool, BrokerError> {
        if !Box::pin(self.ship_output(target, &shipment)).await {
            return departure.end(false).await.map(|()| false);
        }
        if !shipment.messages.is_empty()
            && let Some(receipt) = self.receipts.get_mut(target)
        {
            shipment.destination.ticket = Some(departure.record(receipt).await?);
        }
        let mut has_arrived = self.deliver(target, &shipment).await;
        if !has_arrived && let Some(ticket) = &shipment.destination.ticket {
            match close(self.transport, target, ticket).await {
                Ok(is_stored) => has_arrived = is_stored,
                // The drop of the departure leaves the shipment in doubt.
                Err(reason) => {
                    self.failures.entry(target).or_insert(reason);
                    return Ok(false);
                }
            }
        }
        departure.end(has_arrived).await?;
        if has_arrived {
            self.moved += shipment.messages.len();
        }
        Ok(has_arrived)
    }

    /// Returns whether the target has committed the shipment.
    pub(super) async fn deliver(&mut self, target: &'a str, shipment: &Shipment) -> bool {
        let result = match shipment.encode() {
            _ if shipment.messages.is_empty() => return true,
            Some(body) => call(self.transport, target, body, SHIPMENT_TIMEOUT).await,
            None => Err("the messages cannot be encoded".to_owned()),
        };
        match result {
            Ok(answer) => confirms(&answer, TAKES_RESTS) || shipment.destination.rests.is_empty(),
            Err(reason) => {
                self.failures.insert(target, reason);
                false
            }
        }
    }

    /// Sends the joins of messages ahead of them. Returns whether the target has committed all.
    ///
    /// `jobs` has the place of each message, unless it is a dead letter.
    async fn ship_joins(
        &mut self,
        target: &'a str,
        of: &GroupTopic,
        jobs: Vec<Option<Job>>,
        messages: &[(Option<u64>, Bytes)],
    ) -> Result<bool, BrokerError> {
        let manager = self.manager;
        let mut joins = Vec::new();
        if manager.state.joins.is_used() {
            for (job, (_, payload)) in jobs.into_iter().zip(messages) {
                joins.extend(manager.joins_to_transfer(of, job, payload));
            }
        }
        if joins.is_empty() {
            return Ok(true);
        }
        if !self.taking_rests.contains(target) {
            // A dead letter or a redriven job. A refusal would keep all other queues from the target.
            warn!(
                broker = target,
                "cannot transfer a job with joins; upgrade the receiving broker"
            );
            return Ok(false);
        }
        manager.state.store.barrier().await?;
        // A shipment without messages creates the job queue, if the target lacks it.
        let topic = manager.state.topic(&of.group_name)?;
        let destination = Destination::new(&topic, 0, Some(&*manager.state.group(&of.group_name)?));
        let body = Shipment { destination, messages: Vec::new() }.encode().unwrap_or_default();
        let mut result = call(self.transport, target, body, SHIPMENT_TIMEOUT).await.map(drop);
        let transport = self.transport;
        let mut shipments = Vec::with_capacity(joins.len());
        for (shipment, offsets) in joins {
            shipments.push(manager.ship_join(transport, target, shipment, offsets));
        }
        let mut shipments = futures::stream::iter(shipments).buffer_unordered(JOINS_AT_ONCE);
        while result.is_ok()
            && let Some(next) = shipments.next().await
        {
            result = next;
        }
        if let Err(reason) = &result {
            self.failures.insert(target, reason.clone());
        }
        Ok(result.is_ok())
    }

    async fn move_topic(&mut self, topic: &TopicInfo) -> Result<(), BrokerError> {
        let queues = self.manager.state.topic_queues(topic.id);
        let name = &topic.config.topic_name;
        let is_counted = !is_system_topic(name) && !is_transient(name);
        for queue in 0..queues::queues(topic) {
            while is_counted
                && queues.group_topics().is_empty()
                && self.move_front(topic, queue, None).await?
            {}
            for group_topic in queues.group_topics() {
                // Resting jobs go before the backlog, which could keep the target from taking them.
                // In an ordered queue, some must wait until the scan has leased their successors.
                self.move_resting(topic, queue, &group_topic).await?;
                loop {
                    while self.move_unfinished(topic, queue, &group_topic).await? {
                        tokio::task::yield_now().await;
                    }
                    if !self.move_resting(topic, queue, &group_topic).await? {
                        break;
                    }
                }
            }
            if self.manager.state.is_result_topic(topic) {
                let finished = |of: &Arc<GroupTopic>| of.open_ledger()?.committed(queue);
                let finished = queues.group_topics().iter().map(finished).min().flatten();
                while finished.is_some() && self.move_front(topic, queue, finished).await? {}
                while self.move_ids(topic).await? {}
            }
        }
        tokio::task::yield_now().await;
        Ok(())
    }

    /// Moves the next messages of one group. Returns whether more may follow.
    async fn move_unfinished(
        &mut self,
        topic: &TopicInfo,
        queue: u32,
        group_topic: &GroupTopic,
    ) -> Result<bool, BrokerError> {
        let (manager, name) = (self.manager, &group_topic.group_name);
        let group = manager.state.catalog.group(name).filter(|group| group.id == group_topic.group);
        let (Some(target), Some(group)) = (self.target(topic, queue), group) else {
            return Ok(false);
        };
        manager.state.store.admit(Admit::State)?;
        if is_bound(&group, &topic.config.topic_name) {
            return Ok(
                queue == LITE_QUEUE && self.move_lite(topic, &group, group_topic, target).await?
            );
        }
        let (all, bytes_max) = (Filter::All, manager.shipment_bytes_max());
        let mut source = LogCandidates::of_topic(&manager.state, topic.id, name, &all, bytes_max);
        let (leases, notes, commit) = {
            let Some(mut ledger) = group_topic.open_ledger() else { return Ok(false) };
            let (mut changes, mut batch) = (Vec::new(), Batch::new());
            // An older target would refuse their joins.
            let knows_joins = self.taking_rests.contains(target);
            let mut staying = if knows_joins {
                BTreeSet::new()
            } else {
                manager.jobs_with_joins(group_topic, queue)
            };
            let in_doubt = ledger.leaving().iter().filter(|row| row.queue == queue);
            staying.extend(in_doubt.map(|row| row.offset));
            let args = TransferArgs {
                now_ms: manager.state.now(),
                queue,
                holder: manager.state.holders.number(TRANSFER_HOLDER, &mut batch),
                invisible_ms: INVISIBLE_MS,
                scan_max: manager.shipment_messages_max(),
                rows_max: manager.receive.in_flight_max().min(ROWS_MAX),
                max_attempts: max_attempts(&group),
                staying: &staying,
            };
            let leases = ledger.lease_for_transfer(args, &mut source, &mut changes);
            ledger.add_leaving(&leases);
            if leases.is_empty() && changes.is_empty() {
                ledger.reserve_for_transfer(args, &mut source, &mut changes, |offset, pop_ms| {
                    let note = group_topic.notes.get(&manager.state.store, (queue, offset));
                    note.snoozed_at(pop_ms).is_some()
                });
            }
            record_changes(&mut batch, group.id, topic.id, &changes);
            // A job that ends during the commit loses its note.
            let read = |offset| group_topic.notes.read(&manager.state.store, (queue, offset));
            let notes: Vec<_> = leases.iter().map(|lease| read(lease.offset)).collect();
            (leases, notes, (!batch.is_empty()).then(|| manager.state.store.submit(batch)))
        };
        let departure = Departure::new(manager, Cargo::leases(group_topic, queue, &leases));
        let has_changed = commit.is_some();
        if let Some(commit) = commit {
            commit.await?;
        }
        if leases.is_empty() {
            let Some(position) = source.away() else { return Ok(has_changed) };
            manager.state.fetch_body(position).await?;
            return Ok(true);
        }
        let mut messages = Vec::with_capacity(leases.len());
        for (&DeliveryRef { offset, .. }, note) in leases.iter().zip(notes) {
            let (_, payload) = source.take(queue, offset).ok_or_else(|| {
                BrokerError::Internal("a message was leased for a transfer without its body".into())
            })?;
            messages.push((None, with_facts(payload, note?.checkpoint.as_deref(), None)));
        }
        let mut destination = Destination::new(topic, queue, Some(&group));
        destination.notes = manager.notes_to_transfer(group_topic, &leases);
        let jobs = leases.iter().map(|lease| Some((lease.queue, lease.offset)));
        if !self.ship_joins(target, group_topic, jobs.collect(), &messages).await? {
            return departure.end(false).await.map(|()| false);
        }
        self.ship(target, Shipment { destination, messages }, departure).await
    }

    /// Moves a job queue's jobs that have a long delay. Returns whether any has moved.
    async fn move_resting(
        &mut self,
        topic: &TopicInfo,
        queue: u32,
        of: &GroupTopic,
    ) -> Result<bool, BrokerError> {
        let manager = self.manager;
        let group = manager.state.catalog.group(&of.group_name);
        let group =
            group.filter(|group| group.id == of.group && is_queue_group(&group.config.attributes));
        let Some(group) = group else { return Ok(false) };
        let mut has_moved = false;
        while let Some(target) = self.target(topic, queue)
            && self.taking_rests.contains(target)
        {
            manager.state.store.admit(Admit::State)?;
            let (shipment, rows) = manager.resting_shipment((topic, &group), of, queue).await?;
            let departure = Departure::new(manager, Cargo::rests(of, queue, &rows));
            let jobs = rows.iter().map(|row| Some((queue, row.offset))).collect();
            if rows.is_empty()
                || !self.ship_joins(target, of, jobs, &shipment.messages).await?
                || !self.ship(target, shipment, departure).await?
            {
                break;
            }
            has_moved = true;
        }
        Ok(has_moved)
    }

    /// Like [`Self::move_unfinished`], for a lite group.
    async fn move_lite(
        &mut self,
        topic: &TopicInfo,
        group: &Arc<GroupInfo>,
        group_topic: &GroupTopic,
        target: &'a str,
    ) -> Result<bool, BrokerError> {
        let manager = self.manager;
        let share = manager
            .lease_lite_share(group, topic, INVISIBLE_MS, manager.shipment_bytes_max())
            .await?;
        if share.leases.is_empty() {
            return Ok(share.scans_on);
        }
        let mut destination = Destination::new(topic, LITE_QUEUE, Some(group));
        destination.notes = manager.notes_to_transfer(group_topic, &share.leases);
        let messages = share.payloads.into_iter().map(|payload| (None, payload)).collect();
        let cargo = Cargo::leases(group_topic, LITE_QUEUE, &share.leases);
        manager.hold_originals(&cargo)?;
        self.ship(target, Shipment { destination, messages }, Departure::new(manager, cargo)).await
    }

    /// Moves the first messages of a queue that no group reads. Returns whether more may follow.
    ///
    /// With `finished`, it instead moves the results below that offset, as records.
    async fn move_front(
        &mut self,
        topic: &TopicInfo,
        queue: u32,
        finished: Option<u64>,
    ) -> Result<bool, BrokerError> {
        let (manager, key) = (self.manager, QueueKey { topic: topic.id, queue });
        let Some(target) = self.target(topic, queue) else { return Ok(false) };
        manager.state.store.admit(Admit::State)?;
        let (mut messages, mut bytes, mut end) = (Vec::new(), 0, None);
        let (first, _) = manager.state.store.bounds(key);
        for entry in manager.state.store.entries(key, first, limits::TRANSFER_MESSAGES_MAX)? {
            bytes += entry.len as usize;
            if (end.is_some() && bytes > manager.shipment_bytes_max())
                || finished.is_some_and(|finished| entry.offset >= finished)
            {
                break;
            }
            end = Some(entry.offset + 1);
            if !manager.state.redrive_marks.has(key, entry.offset) {
                let payload = self.read(entry.position).await?;
                let payload =
                    if finished.is_some() { payload.and_then(for_no_group) } else { payload };
                messages.extend(payload.map(|payload| (None, payload)));
            }
        }
        let Some(end) = end else { return Ok(false) };
        let mut destination = Destination::new(topic, queue, None);
        destination.are_records = finished.is_some();
        if let Some(queue) = topic.config.topic_name.strip_prefix(DLQ_PREFIX)
            && let Ok(Some(of)) = manager.state.group_topic_by_name(queue, queue)
            && !self.ship_joins(target, &of, vec![None; messages.len()], &messages).await?
        {
            return Ok(false);
        }
        let cargo = Cargo { topic: topic.id, queue, originals: Originals::Front { end } };
        self.ship(target, Shipment { destination, messages }, Departure::new(manager, cargo)).await
    }

    /// Returns a message, or `None` if it can never be delivered.
    pub(super) async fn read(&self, position: u64) -> Result<Option<Bytes>, StoreError> {
        match self.manager.state.read_body(position).await {
            Err(StoreError::NotFound(_)) => Ok(None),
            Err(damage @ StoreError::Corrupt { .. }) => {
                error!(position, error = %damage, "skipping a damaged stored message");
                Ok(None)
            }
            read => read.map(Some),
        }
    }
}

/// Restricts a message to one group and names none, so that brokers of any version skip it.
fn for_no_group(mut payload: Bytes) -> Option<Bytes> {
    let mut message = StoredMessage::decode(&mut payload).ok()?;
    message.sys_flag |= sys_flag::FOR_ONE_GROUP;
    properties::remove(&mut message.properties, properties::ORIGIN_GROUP);
    let mut copy = BytesMut::new();
    message.encode(&mut copy).ok().map(|_| copy.freeze())
}
