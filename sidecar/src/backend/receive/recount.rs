//! Compares a consumer's occupied slots with the leases that brokers list for it.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use serde::de::DeserializeOwned;
use waybill_protocol::handle::{ReceiptHandle, TopicType};
use waybill_protocol::internal::members::{LONG_OUTAGE_END, REVOKED_JOBS, REVOKED_MEMBERS};
use waybill_protocol::remoting::admin::{LeaseList, LeaseView};
use waybill_protocol::remoting::codes::{own, response};
use waybill_protocol::remoting::{CLIENT_SLOTS, ChangedBy, Command, SLOT_EPOCH};

use super::silence::ANSWER_TIMEOUT;
use crate::backend::service::MessageService;
use crate::backend::types::PopRequest;
use crate::receipts::{InheritedLease, Receipts};
use crate::slots::{Intake, LeaseKey, PendingRecount, SlotTable, hash};

/// The time that a broker has to list a consumer's leases. Clients allow 3 s beyond a poll.
const RECOUNT_TIMEOUT: Duration = Duration::from_secs(2);
/// A broker shortens an invisible time by as much as its pop time runs ahead of the clock.
const POP_AHEAD_MS: i64 = 1_000;

/// What one broker knows about a consumer's slots.
#[derive(Default)]
struct BrokerCount {
    /// The leases that may occupy a slot.
    list: LeaseList,
    /// The highest epoch that the broker knew.
    epoch: u64,
    /// See [`REVOKED_JOBS`].
    revoked_jobs: Vec<(String, i32, i64, i64)>,
    /// See [`REVOKED_MEMBERS`].
    revoked_members: (usize, Vec<u64>),
}

impl MessageService {
    /// Returns the slots of this sidecar's consumers.
    pub(crate) fn slots(&self) -> &SlotTable {
        &self.inner.slots
    }

    /// Asks all brokers for the leases of the consumer that makes `request`.
    ///
    /// `heir` gets the leases that were delivered on the terms of that request.
    pub(crate) fn spawn_recount(
        &self,
        request: &Arc<PopRequest>,
        due: PendingRecount,
        heir: Option<Receipts>,
    ) {
        let mut command = Command::request(own::LIST_LEASES);
        command.ext.set("consumerGroup", request.group.as_str());
        command.ext.set("clientId", request.client_id.as_str());
        command.ext.set_number(CLIENT_SLOTS, due.slots);
        // By the clock, a consumer's next sidecar outbids its last one at the first try.
        let bid = due.least_bid.map(|least| least.max(self.inner.clock.now_ms().unsigned_abs()));
        bid.inspect(|bid| command.ext.set_number(SLOT_EPOCH, *bid));
        // Another sidecar may have given the answer that this receive repeats.
        if let (Intake::OnDemand, Some(id)) = (due.intake, &request.attempt_id) {
            command.ext.set("attemptId", id.as_str());
        }
        self.add_uptime(&mut command);
        let service = self.clone();
        let request = Arc::clone(request);
        tokio::spawn(async move {
            let brokers = service.watching_brokers().await;
            let lists =
                brokers.iter().map(|broker| service.list_leases(broker, command.clone(), &due));
            let (mut live, mut answered) = (Vec::new(), Vec::new());
            let mut highest = 0;
            let counts = join_all(lists).await;
            // A handler that is not told of a cancellation or a timeout keeps its thread.
            let keeps_revoked = due.sees_acks() && !have_all_revoked_jobs(&counts);
            for (broker, count) in brokers.iter().zip(counts) {
                let Some(BrokerCount { list, epoch, revoked_jobs, .. }) = count else { continue };
                for (topic, queue, offset, pop) in revoked_jobs.iter().filter(|_| keeps_revoked) {
                    live.push((LeaseKey::new(broker, topic, (*queue, *offset, *pop)), i64::MAX));
                }
                if let Some(heir) = &heir {
                    let leases = inherited_leases(broker, &list, request.invisible_ms);
                    heir.inherit_leases(&request.client_id, &request.group, &leases);
                }
                highest = highest.max(epoch);
                answered.extend((!list.truncated).then(|| hash(broker)));
                for lease in list.leases.iter().filter(|lease| is_leased(lease, list.now)) {
                    let delivery =
                        (lease.queue_id.cast_signed(), lease.offset.cast_signed(), lease.pop_time);
                    let left_ms = lease.deadline.saturating_sub(list.now);
                    live.push((LeaseKey::new(broker, &lease.topic, delivery), left_ms));
                }
            }
            due.end(&live, |broker| answered.contains(&broker), bid.map(|bid| (bid, highest)));
        });
    }

    async fn list_leases(
        &self,
        broker: &str,
        command: Command,
        due: &PendingRecount,
    ) -> Option<BrokerCount> {
        let answer = self.ask(broker, command, RECOUNT_TIMEOUT - ANSWER_TIMEOUT).await.ok()?;
        let epoch = answer.ext.get(SLOT_EPOCH).and_then(|epoch| epoch.parse().ok()).unwrap_or(0);
        match answer.code {
            response::SUCCESS => {
                let mut list: LeaseList = answer.json().ok()?;
                // These jobs may have ended, and would then block their slots until the job timeout.
                if due.intake == Intake::PoolWithLossyAcks
                    && let Some(Ok(end_ms)) = answer.ext.get(LONG_OUTAGE_END).map(str::parse::<i64>)
                {
                    list.leases.retain(|lease| lease.pop_time >= end_ms);
                }
                let revoked_jobs = json_field(&answer, REVOKED_JOBS);
                let revoked_members = json_field(&answer, REVOKED_MEMBERS);
                Some(BrokerCount { list, epoch, revoked_jobs, revoked_members })
            }
            response::SUBSCRIPTION_GROUP_NOT_EXIST => {
                Some(BrokerCount { epoch, ..BrokerCount::default() })
            }
            _ => None,
        }
    }
}

fn json_field<T: DeserializeOwned + Default>(answer: &Command, name: &str) -> T {
    answer.ext.get(name).and_then(|text| serde_json::from_str(text).ok()).unwrap_or_default()
}

/// Returns whether every member has had a job revoked, at any of the brokers.
///
/// Their acks may have been lost, and then idle members would all wait for each other.
fn have_all_revoked_jobs(counts: &[Option<BrokerCount>]) -> bool {
    let views = counts.iter().flatten().map(|count| &count.revoked_members);
    let members = views.clone().map(|(members, _)| *members).max().unwrap_or(0);
    let affected: BTreeSet<_> = views.flat_map(|(_, hashes)| hashes).collect();
    members > 1 && affected.len() >= members
}

/// Returns the live leases that began with at least `length_ms`, or were extended for a buffer.
fn inherited_leases(broker: &str, list: &LeaseList, length_ms: i64) -> Vec<InheritedLease> {
    let is_inherited = |lease: &&LeaseView| {
        let is_unchanged =
            lease.changes == 0 && lease.invisible_time >= length_ms.saturating_sub(POP_AHEAD_MS);
        // Every other change of a push consumer's lease names its initiator.
        let is_extended = lease.changes > 0 && lease.changed_by.is_none();
        lease.deadline > list.now && (is_unchanged || is_extended)
    };
    let inherited = |lease: &LeaseView| InheritedLease {
        topic: lease.topic.clone(),
        handle: ReceiptHandle {
            start_offset: lease.offset.cast_signed(),
            pop_time: lease.pop_time,
            invisible_time: length_ms,
            revive_queue_id: 0,
            topic_type: TopicType::Normal,
            broker_name: broker.to_owned(),
            queue_id: lease.queue_id.cast_signed(),
            offset: lease.offset.cast_signed(),
            commit_log_offset: None,
        },
        reconsume_times: lease.attempts.saturating_sub(1).cast_signed(),
        left_ms: lease.deadline.saturating_sub(list.now),
    };
    list.leases.iter().filter(is_inherited).map(inherited).collect()
}

/// Returns whether a lease has neither expired nor been released.
fn is_leased(lease: &LeaseView, now: i64) -> bool {
    let releases = [ChangedBy::Client, ChangedBy::Return, ChangedBy::Broker].map(ChangedBy::word);
    lease.deadline > now && !releases.contains(&lease.changed_by.as_deref())
}
