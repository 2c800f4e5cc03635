//! A consumer that acknowledges, extends, releases or abandons its messages at random.

use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinSet;
use waybill_protocol::grpc::v2::{self, ClientType, Code, receive_message_response::Content};
use waybill_protocol::handle::ReceiptHandle;

use super::{CALL_TIMEOUT, Client, code, duration, resource, settings};
use crate::audit::MessageLocation;
use crate::audit::client::ClientDelivery;
use crate::broker::TOPIC;

/// The kinds of consumer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ConsumerKind {
    /// The sidecar manages the leases.
    Push,
    /// The consumer manages its own leases.
    Simple,
}

/// Maximum tries per ack.
const ACK_TRIES: usize = 4;

/// Consumes until it is dropped, which is how a client is killed.
pub async fn consume(client: Client, kind: ConsumerKind, group: &'static str) {
    let consumer = Arc::new(Consumer { client, kind, group });
    let mut works = JoinSet::new();
    loop {
        if !consumer.serve(&mut works).await {
            consumer.client.sim.sleep(500).await;
        }
        consumer.client.move_on();
    }
}

struct Consumer {
    client: Client,
    kind: ConsumerKind,
    group: &'static str,
}

impl Consumer {
    /// Consumes through one sidecar. Returns false on failure, true when it chooses to move on.
    async fn serve(self: &Arc<Self>, works: &mut JoinSet<()>) -> bool {
        let sim = &self.client.sim;
        let kind = match self.kind {
            ConsumerKind::Push => ClientType::PushConsumer,
            ConsumerKind::Simple => ClientType::SimpleConsumer,
        };
        let Some(_telemetry) = self.client.open(settings(self.group, TOPIC, kind)).await else {
            return false;
        };
        let mut beats = JoinSet::new();
        beats.spawn(self.clone().heartbeats());
        let mut together: Vec<ClientDelivery> = Vec::new();
        loop {
            let Some(messages) = self.receive().await else { return false };
            for (delivery, body) in &messages {
                sim.log(
                    &self.client.id,
                    format_args!(
                        "received {body} {}@{}",
                        delivery.location, delivery.handle.pop_time
                    ),
                );
                if self.kind == ConsumerKind::Push {
                    sim.audit().holds(&self.client.id, &self.client.sidecar(), delivery);
                }
            }
            let deliveries = messages.into_iter().map(|(delivery, _)| delivery);
            if self.kind == ConsumerKind::Simple && sim.rng().chance(300) {
                together.extend(deliveries);
                if together.len() > 2 {
                    works.spawn(self.clone().ack_together(std::mem::take(&mut together)));
                }
            } else {
                for delivery in deliveries {
                    works.spawn(self.clone().work(delivery));
                }
            }
            while works.try_join_next().is_some() {}
            if !sim.is_healed() && sim.rng().chance(60) {
                return true;
            }
        }
    }

    async fn heartbeats(self: Arc<Self>) {
        loop {
            self.client.sim.sleep(3_000).await;
            let request =
                v2::HeartbeatRequest { group: Some(resource(self.group)), client_type: 0 };
            let mut rpc = self.client.rpc();
            let _ = tokio::time::timeout(CALL_TIMEOUT, rpc.heartbeat(self.client.request(request)))
                .await;
        }
    }

    /// One receive; `None` if it failed.
    async fn receive(&self) -> Option<Vec<(ClientDelivery, String)>> {
        let sim = &self.client.sim;
        let (batch, poll, invisible) = {
            let mut rng = sim.rng();
            (*rng.pick(&[1, 4, 16]), rng.within(1_000..=6_000), rng.within(2_000..=12_000))
        };
        let request = v2::ReceiveMessageRequest {
            group: Some(resource(self.group)),
            message_queue: Some(v2::MessageQueue {
                topic: Some(resource(TOPIC)),
                ..Default::default()
            }),
            batch_size: batch,
            invisible_duration: (self.kind == ConsumerKind::Simple).then(|| duration(invisible)),
            auto_renew: self.kind == ConsumerKind::Push,
            long_polling_timeout: Some(duration(poll)),
            ..Default::default()
        };
        let sidecar = self.client.sidecar();
        let (began, draining) = (sim.now(), sim.audit().is_draining(&sidecar));
        let mut rpc = self.client.rpc();
        let reading = async {
            let mut stream =
                rpc.receive_message(self.client.request(request)).await.ok()?.into_inner();
            let (mut messages, mut status_code) = (Vec::new(), Code::Ok);
            while let Some(element) = stream.message().await.ok()? {
                match element.content {
                    Some(Content::Message(message)) => messages.push(message),
                    Some(Content::Status(status)) => status_code = status.code(),
                    _ => {}
                }
            }
            (matches!(status_code, Code::Ok | Code::MessageNotFound | Code::TooManyRequests))
                .then_some(messages)
        };
        let patience = Duration::from_millis(poll.cast_unsigned()) + CALL_TIMEOUT;
        let messages = tokio::time::timeout(patience, reading).await.ok()??;
        let messages: Vec<_> =
            messages.into_iter().filter_map(|message| self.read(message)).collect();
        for (delivery, _) in messages.iter().filter(|_| self.kind == ConsumerKind::Push) {
            sim.audit().promised(&self.client.id, &sidecar, began, delivery);
        }
        if draining && !messages.is_empty() {
            sim.audit().violation(format!(
                "{sidecar} gave messages to {} although it drains",
                self.client.id
            ));
        }
        Some(messages)
    }

    fn read(&self, message: v2::Message) -> Option<(ClientDelivery, String)> {
        let system = message.system_properties?;
        let handle: ReceiptHandle = system.receipt_handle().parse().ok()?;
        let location = MessageLocation {
            broker: handle.broker_name.clone(),
            topic: TOPIC.to_owned(),
            queue: handle.queue_id,
            offset: handle.offset,
        };
        let body = String::from_utf8_lossy(&message.body).into_owned();
        Some((ClientDelivery { group: self.group.to_owned(), location, handle }, body))
    }

    async fn work(self: Arc<Self>, mut delivery: ClientDelivery) {
        let sim = &self.client.sim;
        let (work, action) = {
            let mut rng = sim.rng();
            let most = if sim.is_healed() { 500 } else { sim.plan.work_ms };
            (rng.within(0..=most), rng.within(0..=99))
        };
        if self.kind == ConsumerKind::Simple && action < 20 {
            // Extend at once by the same duration. If no time has passed, the deadline stays equal.
            let same = delivery.handle.invisible_time;
            self.change(&mut delivery, same).await;
        }
        sim.sleep(work).await;
        match action {
            // Only while faults last, so that every message is finished eventually.
            0..12 if !sim.is_healed() => {
                sim.audit().stops_working(&self.client.id, &delivery);
                let wait = sim.rng().within(0..=3_000);
                self.change(&mut delivery, wait).await;
            }
            12..18 if !sim.is_healed() && self.kind == ConsumerKind::Simple => {}
            18..26 if self.kind == ConsumerKind::Simple => {
                let more = sim.rng().within(2_000..=9_000);
                self.change(&mut delivery, more).await;
                sim.sleep_within(0..=2_000).await;
                self.ack(delivery).await;
            }
            _ => self.ack(delivery).await,
        }
    }

    /// Acknowledges the messages of several receives in one call. Some leases may have expired.
    async fn ack_together(self: Arc<Self>, deliveries: Vec<ClientDelivery>) {
        let sim = &self.client.sim;
        sim.sleep_within(0..=2_000).await;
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
        let before = sim.audit().step();
        let mut rpc = self.client.rpc();
        let call = rpc.change_invisible_duration(self.client.request(request));
        let Ok(Ok(answer)) = tokio::time::timeout(CALL_TIMEOUT, call).await else { return };
        let answer = answer.into_inner();
        let code = code(answer.status.as_ref());
        sim.log(
            &self.client.id,
            format_args!("changed {} by {invisible}: {code}", delivery.location),
        );
        if code == i32::from(Code::Ok) {
            sim.audit().check_change(&self.client.id, delivery, before);
            if let Ok(handle) = answer.receipt_handle.parse() {
                delivery.handle = handle;
            }
        }
    }

    async fn ack(&self, delivery: ClientDelivery) {
        let sim = &self.client.sim;
        let calm = sim.audit().stops_working(&self.client.id, &delivery);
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
                if draining {
                    sim.audit().note("acks_in_drain");
                }
                if calm {
                    sim.audit().acked_in_calm(&self.client.id, &sidecar, &delivery);
                }
                return sim.audit().check_ack(&self.client.id, &delivery);
            }
            if draining && calm && sim.audit().is_draining(&sidecar) {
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
