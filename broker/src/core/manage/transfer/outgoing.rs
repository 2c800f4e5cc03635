//! Finds a draining broker's messages, sends them to other brokers and ends them here.

use std::collections::{BTreeMap, BTreeSet, HashMap};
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

use super::calls::{call, confirms, request_from};
use super::{
    Departure, Destination, JoinShipment, Shipment, TAKES_EXTRAS, TAKES_RESTS, TRANSFER_HOLDER,
};
use crate::core::append::delay::deliver::readable;
use crate::core::ends::Job;
use crate::core::ledger::{DeliveryRef, LITE_QUEUE, LeaseChange, TransferArgs};
use crate::core::manage::Manager;
use crate::core::manage::joins::PeerMessage;
use crate::core::settle::outcome::Outcome;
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
use crate::rows::topic::TopicInfo;
use waybill_store::{Admit, Batch, Keyspace, ParkedMessage, QueueKey, StoreError};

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
        // Leases for a target that rejects them would only keep the messages from consumers.
        let probes = targets.iter().map(async |target| {
            let probe = call(transport, target, Bytes::new(), limits::CLUSTER_CALL_TIMEOUT);
            (target.as_str(), probe.await)
        });
        let mut failures = BTreeMap::new();
        let mut taking_rests = BTreeSet::new();
        let mut taking_extras = BTreeSet::new();
        for (target, answer) in join_all(probes).await {
            match answer {
                Ok(answer) => {
                    if confirms(&answer, TAKES_RESTS) {
                        taking_rests.insert(target);
                    }
                    if confirms(&answer, TAKES_EXTRAS) {
                        taking_extras.insert(target);
                    }
                }
                Err(reason) => drop(failures.insert(target, reason)),
            }
        }
        let until = Instant::now() + limits::TRANSFER_TIME;
        let mut transfer = Transfer {
            manager: self,
            transport,
            targets,
            failures,
            taking_rests,
            taking_extras,
            until,
            moved: 0,
        };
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
            None => Ok(transfer.moved),
        }
    }

    /// Acknowledges the leases of a shipment that arrived, or releases those of one that did not.
    async fn end_transfer_leases(
        &self,
        group_topic: &GroupTopic,
        leases: &[DeliveryRef],
        has_arrived: bool,
    ) -> Result<(), StoreError> {
        let mut settlement = {
            let Some(mut ledger) = group_topic.open_ledger() else { return Ok(()) };
            ledger.set_leaving(&[]);
            let outcomes = leases.iter().map(|&lease| {
                if has_arrived {
                    Outcome::Transferred(lease)
                } else {
                    Outcome::Change(LeaseChange::undelivered(lease))
                }
            });
            self.settle.apply(group_topic, ledger, self.state.now(), outcomes)
        };
        self.settle.complete(group_topic, &mut settlement).await?;
        group_topic.waiters.wake_each_queue();
        Ok(())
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
    /// Returns the broker that gets this queue, unless it has failed or the time is up.
    pub(super) fn target(&self, topic: &TopicInfo, queue: u32) -> Option<&'a str> {
        let number = java_hash(&topic.config.topic_name).cast_unsigned().wrapping_add(queue);
        let target = self.targets.get((number as usize).checked_rem(self.targets.len())?)?;
        let is_open = Instant::now() < self.until && !self.manager.receive.stop.is_cancelled();
        Some(target.as_str()).filter(|target| is_open && !self.failures.contains_key(target))
    }

    /// Returns whether the target has committed the shipment, and before it the output of its jobs.
    async fn ship(&mut self, target: &'a str, shipment: Shipment) -> bool {
        let has_arrived = Box::pin(self.ship_output(target, &shipment)).await
            && self.deliver(target, &shipment).await;
        if has_arrived {
            self.moved += shipment.messages.len();
        }
        has_arrived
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
        let _departure = Departure(group_topic);
        let (leases, notes, commit) = {
            let Some(mut ledger) = group_topic.open_ledger() else { return Ok(false) };
            let (mut changes, mut batch) = (Vec::new(), Batch::new());
            // An older target would refuse their joins.
            let knows_joins = self.taking_rests.contains(target);
            let staying = if knows_joins {
                BTreeSet::new()
            } else {
                manager.jobs_with_joins(group_topic, queue)
            };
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
            ledger.set_leaving(&leases);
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
        let has_arrived = self.ship_joins(target, group_topic, jobs.collect(), &messages).await?
            && self.ship(target, Shipment { destination, messages }).await;
        manager.end_transfer_leases(group_topic, &leases, has_arrived).await?;
        Ok(has_arrived)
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
            let _departure = Departure(of);
            let (shipment, rows) = manager.resting_shipment((topic, &group), of, queue).await?;
            let jobs = rows.iter().map(|row| Some((queue, row.offset))).collect();
            if rows.is_empty()
                || !self.ship_joins(target, of, jobs, &shipment.messages).await?
                || !self.ship(target, shipment).await
            {
                break;
            }
            manager.end_transfer_leases(of, &rows, true).await?;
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
        let has_arrived = self.ship(target, Shipment { destination, messages }).await;
        manager.end_transfer_leases(group_topic, &share.leases, has_arrived).await?;
        Ok(has_arrived)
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
        if !self.ship(target, Shipment { destination, messages }).await {
            return Ok(false);
        }
        // A group that starts later, or after the drain is cancelled, must not read them twice.
        manager.state.store.trim(HashMap::from([(key, end)])).await?;
        Ok(true)
    }

    async fn move_delayed(
        &mut self,
        is_moving: &(dyn Fn(&str) -> bool + Sync),
    ) -> Result<(), BrokerError> {
        let manager = self.manager;
        for page in manager.state.store.pages(Keyspace::Timer, manager.shipment_messages_max()) {
            let mut by_queue: BTreeMap<QueueKey, Vec<ParkedMessage>> = BTreeMap::new();
            for row in readable(page?, &mut Vec::new()) {
                by_queue.entry(row.queue).or_default().push(row);
            }
            for (key, rows) in by_queue {
                let Some(topic) = manager.state.catalog.topic_by_id(key.topic) else { continue };
                if !is_moving(&topic.config.topic_name) {
                    continue;
                }
                let longest = rows.iter().map(|row| row.len as usize).max().unwrap_or(0);
                for rows in rows.chunks((manager.shipment_bytes_max() / longest.max(1)).max(1)) {
                    self.move_parked(&topic, key.queue, rows).await?;
                }
            }
            if Instant::now() >= self.until {
                break;
            }
            tokio::task::yield_now().await;
        }
        Ok(())
    }

    async fn move_parked(
        &mut self,
        topic: &TopicInfo,
        queue: u32,
        rows: &[ParkedMessage],
    ) -> Result<(), BrokerError> {
        let manager = self.manager;
        let Some(target) = self.target(topic, queue) else { return Ok(()) };
        manager.state.store.admit(Admit::State)?;
        let mut payloads = HashMap::new();
        for row in rows {
            payloads.insert(row.position, self.read(row.position).await?);
        }
        // From here on, neither the timer nor a recall touches these rows.
        let mut rows = manager.append.claim_delayed(rows);
        let cancelled = manager.state.cancellations_of(&rows);
        let is_cancelled = |row: &ParkedMessage| {
            cancelled.as_ref().map_or(true, |all| all.contains_key(&row.position))
        };
        // A copy would be for all groups. So if some still want it, it moves once it is due.
        let staying = rows.extract_if(.., |row| {
            is_cancelled(row) && !manager.state.is_cancelled_by_all(row).unwrap_or(false)
        });
        let staying: Vec<_> = staying.collect();
        manager.append.end_claim(staying, false).await?;
        let message =
            |row: &ParkedMessage| Some((Some(row.time_ms), payloads.remove(&row.position)??));
        let messages = rows.iter().filter(|row| !is_cancelled(row)).filter_map(message).collect();
        let destination = Destination::new(topic, queue, None);
        let has_arrived = self.ship(target, Shipment { destination, messages }).await;
        manager.append.end_claim(rows, has_arrived).await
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
