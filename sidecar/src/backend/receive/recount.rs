//! Compares a consumer's occupied slots with the leases that brokers list for it.

use std::time::Duration;

use futures::future::join_all;
use waybill_protocol::internal::members::{LONG_OUTAGE_END, REVOKED_JOBS};
use waybill_protocol::remoting::admin::{LeaseList, LeaseView};
use waybill_protocol::remoting::codes::{own, response};
use waybill_protocol::remoting::{CLIENT_SLOTS, ChangedBy, Command, SLOT_EPOCH};

use super::silence::ANSWER_TIMEOUT;
use crate::backend::service::MessageService;
use crate::backend::types::PopRequest;
use crate::slots::{Intake, LeaseKey, PendingRecount, SlotTable, hash};

/// The time that a broker has to list a consumer's leases. Clients allow 3 s beyond a poll.
const RECOUNT_TIMEOUT: Duration = Duration::from_secs(2);

impl MessageService {
    /// Returns the slots of this sidecar's consumers.
    pub(crate) fn slots(&self) -> &SlotTable {
        &self.inner.slots
    }

    /// Asks all brokers for the leases of the consumer that makes `request`.
    pub(crate) fn spawn_recount(&self, request: &PopRequest, due: PendingRecount) {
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
        tokio::spawn(async move {
            let brokers = service.watching_brokers().await;
            let lists =
                brokers.iter().map(|broker| service.list_leases(broker, command.clone(), &due));
            let (mut live, mut answered) = (Vec::new(), Vec::new());
            let mut highest = 0;
            for (broker, list) in brokers.iter().zip(join_all(lists).await) {
                let Some((list, epoch)) = list else { continue };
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

    /// Returns the leases that may occupy a slot, and the highest epoch that the broker knew.
    async fn list_leases(
        &self,
        broker: &str,
        command: Command,
        due: &PendingRecount,
    ) -> Option<(LeaseList, u64)> {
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
                // A handler that is not told of a cancellation or a timeout keeps its thread.
                let revoked = answer.ext.get(REVOKED_JOBS).filter(|_| due.sees_acks());
                let revoked = revoked.and_then(|it| serde_json::from_str::<Vec<_>>(it).ok());
                for (topic, queue_id, offset, pop_time) in revoked.unwrap_or_default() {
                    let deadline = i64::MAX;
                    list.leases.push(LeaseView {
                        topic,
                        queue_id,
                        offset,
                        pop_time,
                        deadline,
                        ..LeaseView::default()
                    });
                }
                Some((list, epoch))
            }
            response::SUBSCRIPTION_GROUP_NOT_EXIST => Some((LeaseList::default(), epoch)),
            _ => None,
        }
    }
}

/// Returns whether a lease has neither expired nor been released.
fn is_leased(lease: &LeaseView, now: i64) -> bool {
    let releases = [ChangedBy::Client, ChangedBy::Return, ChangedBy::Broker].map(ChangedBy::word);
    lease.deadline > now && !releases.contains(&lease.changed_by.as_deref())
}
