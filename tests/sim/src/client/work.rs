//! A consumer's work on a message, which it acknowledges, extends, releases or abandons at random.

use std::sync::Arc;

use waybill_protocol::grpc::v2::{self, Code};

use super::consumer::{Consumer, ConsumerKind};
use super::{CALL_TIMEOUT, code, duration, resource};
use crate::audit::client::ClientDelivery;
use crate::known_bugs::Bug;
use crate::plan::{RENEW_MAX_MS, Scenario, TOPIC};

/// Maximum tries per ack.
const ACK_TRIES: usize = 4;

/// The end of the work on a message.
enum Outcome {
    Ack,
    ExtendAndAck,
    Nack,
    /// The consumer never responds.
    Abandon,
    DeadLetter,
}

impl Consumer {
    pub(super) async fn work(self: Arc<Self>, mut delivery: ClientDelivery, name: String) {
        let sim = &self.client.sim;
        let received = sim.now();
        let _worker = self.workers.acquire().await;
        if sim.now() - received > RENEW_MAX_MS {
            sim.audit().note("buffered_beyond_limit");
        }
        if self.kind == ConsumerKind::Simple && sim.rng().chance(200) {
            // Extend at once by the same duration. If no time has passed, the deadline stays equal.
            let same = delivery.handle.invisible_time;
            self.change(&mut delivery, same).await;
        }
        sim.sleep_within(0..=if sim.is_healed() { 500 } else { sim.plan.work_ms }).await;
        if sim.plan.culprit == Some(name) {
            return self.crash.notify_one();
        }
        match self.draw_outcome() {
            Outcome::Ack => self.ack(delivery).await,
            Outcome::ExtendAndAck => {
                let more = sim.rng().within(sim.plan.invisible_ms.clone());
                self.change(&mut delivery, more).await;
                sim.sleep_within(0..=2_000).await;
                self.ack(delivery).await;
            }
            Outcome::Nack => {
                sim.audit().stops_working(&self.client.id, &delivery);
                if self.kind == ConsumerKind::Push {
                    sim.audit().fails(&self.client.id, &delivery);
                }
                let wait = sim.rng().within(0..=3_000);
                self.change(&mut delivery, wait).await;
            }
            Outcome::Abandon if self.kind == ConsumerKind::Push => {
                sim.audit().note("hangs");
                sim.audit().extends(&delivery, received + RENEW_MAX_MS, false);
            }
            Outcome::Abandon => {}
            Outcome::DeadLetter => self.dead_letter(delivery).await,
        }
    }

    fn draw_outcome(&self) -> Outcome {
        let (sim, simple) = (&self.client.sim, self.kind == ConsumerKind::Simple);
        let draw = sim.rng().within(0..=99);
        match (sim.plan.scenario, draw) {
            (_, 0..8) if simple => Outcome::ExtendAndAck,
            // Failures end with the faults, so that every message is finished eventually.
            _ if sim.is_healed() || sim.plan.culprit.is_some() => Outcome::Ack,
            (Scenario::Outages, _) if !simple => Outcome::Ack,
            (_, 8..20) | (Scenario::Failures, 30..75) => Outcome::Nack,
            (Scenario::Mixed | Scenario::Failures, 20..26) if simple => Outcome::Abandon,
            (Scenario::Failures, 20..22) => Outcome::Abandon,
            (Scenario::Failures, 26..30) => Outcome::DeadLetter,
            _ => Outcome::Ack,
        }
    }

    async fn dead_letter(&self, delivery: ClientDelivery) {
        let sim = &self.client.sim;
        sim.audit().stops_working(&self.client.id, &delivery);
        sim.audit().note("forwards");
        let request = self.client.request(v2::ForwardMessageToDeadLetterQueueRequest {
            group: Some(resource(self.group)),
            topic: Some(resource(TOPIC)),
            receipt_handle: delivery.handle.to_string(),
            ..Default::default()
        });
        let mut rpc = self.client.rpc();
        let call = rpc.forward_message_to_dead_letter_queue(request);
        // The auditor sees the result at the broker.
        let _ = tokio::time::timeout(CALL_TIMEOUT, call).await;
    }

    /// Acknowledges the messages of several receives in one call. Some leases may have expired.
    pub(super) async fn ack_together(self: Arc<Self>, deliveries: Vec<ClientDelivery>) {
        let sim = &self.client.sim;
        sim.sleep_within(0..=2_000).await;
        for delivery in &deliveries {
            sim.audit().stops_working(&self.client.id, delivery);
        }
        let entries = deliveries.iter().map(|delivery| v2::AckMessageEntry {
            receipt_handle: delivery.handle.to_string(),
            ..Default::default()
        });
        let request = self.client.request(v2::AckMessageRequest {
            group: Some(resource(self.group)),
            topic: Some(resource(TOPIC)),
            entries: entries.collect(),
        });
        let mut rpc = self.client.rpc();
        let Ok(Ok(answer)) = tokio::time::timeout(CALL_TIMEOUT, rpc.ack_message(request)).await
        else {
            return;
        };
        let entries = answer.into_inner().entries;
        if !entries.is_empty() && entries.len() != deliveries.len() {
            sim.audit().violation(format!(
                "{} results for {} entries of an ack",
                entries.len(),
                deliveries.len()
            ));
        }
        for (delivery, entry) in deliveries.iter().zip(entries) {
            let code = code(entry.status.as_ref());
            sim.log(
                &self.client.id,
                format_args!("acked {}@{}: {code}", delivery.location, delivery.handle.pop_time),
            );
            if entry.receipt_handle != delivery.handle.to_string() {
                sim.audit().violation(format!(
                    "the result for {} is one for {}",
                    delivery.handle, entry.receipt_handle
                ));
            }
            if code == i32::from(Code::Ok) {
                sim.audit().check_ack(&self.client.id, delivery);
            }
        }
    }

    async fn change(&self, delivery: &mut ClientDelivery, invisible: i64) {
        let sim = &self.client.sim;
        let request = v2::ChangeInvisibleDurationRequest {
            group: Some(resource(self.group)),
            topic: Some(resource(TOPIC)),
            receipt_handle: delivery.handle.to_string(),
            invisible_duration: Some(duration(invisible)),
            ..Default::default()
        };
        let _awake = self.awake.read().await;
        let (sidecar, until) = (self.client.sidecar(), sim.now() + invisible);
        sim.audit().extends(delivery, until, false);
        let before = sim.audit().step();
        let mut rpc = self.client.rpc();
        let call = rpc.change_invisible_duration(self.client.request(request));
        let Ok(Ok(answer)) = tokio::time::timeout(CALL_TIMEOUT, call).await else { return };
        let mut answer = answer.into_inner();
        let code = code(answer.status.as_ref());
        sim.log(
            &self.client.id,
            format_args!("changed {} by {invisible}: {code}", delivery.location),
        );
        let ok = code == i32::from(Code::Ok);
        if self.kind == ConsumerKind::Push {
            sim.audit().nacked(&sidecar, delivery, invisible, ok);
        }
        if !ok {
            if sim.has_bug(Bug::FailedChangeDropsHandle) {
                answer.receipt_handle.clear();
            }
            return sim.audit().change_failed(delivery, &answer.receipt_handle);
        }
        sim.audit().check_change(&self.client.id, delivery, before);
        sim.audit().extends(delivery, until, true);
        if let Ok(handle) = answer.receipt_handle.parse() {
            delivery.handle = handle;
        }
    }

    async fn ack(&self, delivery: ClientDelivery) {
        let sim = &self.client.sim;
        let _awake = self.awake.read().await;
        let calm = sim.audit().stops_working(&self.client.id, &delivery);
        sim.audit().finished(&delivery);
        for _ in 0..ACK_TRIES {
            let began = sim.now();
            let sidecar = self.client.sidecar();
            let draining = sim.audit().is_draining(&sidecar);
            let entry = v2::AckMessageEntry {
                receipt_handle: delivery.handle.to_string(),
                ..Default::default()
            };
            let request = v2::AckMessageRequest {
                group: Some(resource(self.group)),
                topic: Some(resource(TOPIC)),
                entries: vec![entry],
            };
            let mut rpc = self.client.rpc();
            let call = rpc.ack_message(self.client.request(request));
            let code = match tokio::time::timeout(CALL_TIMEOUT, call).await {
                Ok(Ok(answer)) => {
                    code(answer.get_ref().entries.first().and_then(|entry| entry.status.as_ref()))
                }
                Ok(Err(_)) | Err(_) => 0,
            };
            sim.log(
                &self.client.id,
                format_args!("acked {}@{}: {code}", delivery.location, delivery.handle.pop_time),
            );
            let calm = calm
                && !sim.audit().disturbed(
                    began,
                    &self.client.id,
                    &self.client.sidecar(),
                    &delivery,
                );
            if code == i32::from(Code::Ok) {
                sim.audit().settled(&sidecar, &delivery);
                if draining {
                    sim.audit().note("acks_in_drain");
                }
                if calm {
                    sim.audit().acked_in_calm(&self.client.id, &sidecar, &delivery);
                }
                return sim.audit().check_ack(&self.client.id, &delivery);
            }
            // An ack behind two slow syncs outlasts the sidecar's timeout, draining or not.
            let late = code == i32::from(Code::ProxyTimeout) && sim.audit().disk_was_slow(began);
            if draining && calm && !late && sim.audit().is_draining(&sidecar) {
                sim.audit().violation(format!(
                    "{sidecar} did not take the ack of {} while it drains: {code}",
                    delivery.location
                ));
            } else if draining {
                sim.audit().note("acks_failed_in_drain");
            }
            if code == i32::from(Code::InvalidReceiptHandle) {
                if calm {
                    sim.audit().refused_in_calm(&self.client.id, &delivery, code);
                }
                return;
            }
            sim.sleep(300).await;
        }
    }
}
