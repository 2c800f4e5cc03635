//! A consumer that polls, sends heartbeats, changes sidecars, freezes and crashes.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Notify, RwLock, Semaphore};
use tokio::task::JoinSet;
use waybill_protocol::grpc::v2::{self, ClientType, Code, receive_message_response::Content};
use waybill_protocol::handle::ReceiptHandle;
use waybill_protocol::remoting::Slots;

use super::{CALL_TIMEOUT, Client, duration, resource, settings};
use crate::audit::client::ClientDelivery;
use crate::audit::{MessageLocation, message_name};
use crate::plan::{Scenario, TOPIC};

/// The kinds of consumer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ConsumerKind {
    /// The sidecar manages the leases.
    Push,
    /// The consumer manages its own leases.
    Simple,
}

/// Consumes until it is dropped, which is how a client is killed. A crashed client is replaced.
pub async fn consume(mut client: Client, kind: ConsumerKind, group: &'static str) {
    let (sim, name) = (client.sim.clone(), client.id.clone());
    for crashes in 1.. {
        let workers = match (sim.plan.scenario, kind) {
            (Scenario::Buffers, ConsumerKind::Push) => 1,
            (Scenario::Lethal, _) => *sim.rng().pick(&[1, 4, 20]),
            _ => Semaphore::MAX_PERMITS,
        };
        let (workers, awake, crash) = (Semaphore::new(workers), RwLock::new(()), Notify::new());
        let consumer = Arc::new(Consumer { client, kind, group, workers, awake, crash });
        tokio::select! {
            () = consumer.run() => {}
            () = consumer.crash.notified() => {}
        }
        let Client { id, net, sidecars, .. } = &consumer.client;
        sim.log(id, format_args!("CRASHED"));
        sim.audit().died(id);
        client = Client::new(&sim, net, sidecars, &format!("{name}.{crashes}"), crashes);
        drop(consumer);
        sim.sleep_within(100..=3_000).await;
    }
}

/// One process of a consumer.
pub(super) struct Consumer {
    pub(super) client: Client,
    pub(super) kind: ConsumerKind,
    pub(super) group: &'static str,
    /// Messages wait for a worker in the order of their delivery.
    pub(super) workers: Semaphore,
    /// Calls share this lock, and a freeze takes it exclusively.
    pub(super) awake: RwLock<()>,
    /// Ends the process.
    pub(super) crash: Notify,
}

impl Consumer {
    async fn run(self: &Arc<Self>) {
        let mut works = JoinSet::new();
        loop {
            if !self.serve(&mut works).await {
                self.client.sim.sleep(500).await;
            }
            self.client.move_on();
        }
    }

    /// Consumes through one sidecar. Returns false on failure, true when it chooses to move on.
    async fn serve(self: &Arc<Self>, works: &mut JoinSet<()>) -> bool {
        let sim = &self.client.sim;
        let kind = match self.kind {
            ConsumerKind::Push => ClientType::PushConsumer,
            ConsumerKind::Simple => ClientType::SimpleConsumer,
        };
        let open = || self.client.open(settings(self.group, &[TOPIC], kind));
        let Some(mut telemetry) = open().await else { return false };
        let arrived = sim.now();
        let mut beats = JoinSet::new();
        beats.spawn(self.clone().heartbeats());
        let mut together: Vec<ClientDelivery> = Vec::new();
        loop {
            let messages = match self.receive().await {
                Some(messages) => messages,
                // The published clients keep their telemetry stream while a broker is away.
                None if sim.plan.scenario == Scenario::Outages => {
                    sim.sleep(1_000).await;
                    continue;
                }
                None => return false,
            };
            for (delivery, body) in &messages {
                sim.log(
                    &self.client.id,
                    format_args!(
                        "received {body} {}@{}",
                        delivery.location, delivery.handle.pop_time
                    ),
                );
            }
            let (mixed, simple) =
                (sim.plan.scenario == Scenario::Mixed, self.kind == ConsumerKind::Simple);
            // Collecting messages for one ack would keep a consumer's few slots until they expire.
            let has_few = matches!(sim.plan.slots, Slots::Exact(_)) || sim.plan.limits.has_limit();
            let may_collect = !(sim.is_healed() && has_few);
            if mixed && simple && may_collect && sim.rng().chance(300) {
                together.extend(messages.into_iter().map(|(delivery, _)| delivery));
                if together.len() > 2 {
                    works.spawn(self.clone().ack_together(std::mem::take(&mut together)));
                }
            } else {
                for (delivery, name) in messages {
                    works.spawn(self.clone().work(delivery, name));
                }
            }
            while works.try_join_next().is_some() {}
            let draw = sim.rng().within(0..=99);
            match (sim.plan.scenario, draw) {
                _ if sim.is_healed() => {}
                (Scenario::Mixed, 0..6) => return true,
                (Scenario::Freezes, 0..15) if !simple => return true,
                (Scenario::Reports, 0..15) if !simple => return true,
                // By then, the previous sidecar has reported its own loss of the client.
                (Scenario::Reports, 15..50) if !simple && sim.now() > arrived + 3_000 => {
                    let _absent = self.awake.write().await;
                    drop(telemetry);
                    self.departure_reported().await;
                    let Some(again) = open().await else { return false };
                    telemetry = again;
                }
                (Scenario::Failures, 0..25) => sim.sleep_within(3_000..=12_000).await,
                (Scenario::Freezes, 0..25) if simple && !works.is_empty() => self.freeze().await,
                _ => {}
            }
        }
    }

    /// Waits until the sidecar's grace is over and it reports this client as gone.
    async fn departure_reported(&self) {
        let Client { sim, id, .. } = &self.client;
        let (own, mut departures) =
            ((self.client.sidecar(), id.clone()), sim.departures.subscribe());
        let reported = async { while departures.recv().await.is_ok_and(|it| it != own) {} };
        if tokio::time::timeout(Duration::from_millis(6_500), reported).await.is_ok() {
            sim.audit().note("returns_after_grace");
        }
        sim.log(id, format_args!("RETURNS"));
    }

    /// Stops like a paused machine: the connection stays open, but not even pings are answered.
    async fn freeze(&self) {
        let Client { sim, net, id, .. } = &self.client;
        let _frozen = self.awake.write().await;
        let (sidecar, long) = (self.client.sidecar(), sim.rng().within(35_000..=120_000));
        sim.audit().note("freezes");
        sim.audit().record_interruption(&[id, &sidecar], long + 1_000);
        net.freeze(id, true);
        sim.sleep(long).await;
        net.freeze(id, false);
    }

    async fn heartbeats(self: Arc<Self>) {
        loop {
            self.client.sim.sleep(3_000).await;
            let _awake = self.awake.read().await;
            let (sidecar, began) = (self.client.sidecar(), self.client.sim.now());
            let request =
                v2::HeartbeatRequest { group: Some(resource(self.group)), client_type: 0 };
            let mut rpc = self.client.rpc();
            let _ = tokio::time::timeout(CALL_TIMEOUT, rpc.heartbeat(self.client.request(request)))
                .await;
            self.client.sim.audit().heartbeat_ended(&self.client.id, &sidecar, began);
        }
    }

    /// One receive; `None` if it failed.
    async fn receive(&self) -> Option<Vec<(ClientDelivery, String)>> {
        let sim = &self.client.sim;
        let (batch, poll, invisible) = {
            let mut rng = sim.rng();
            (
                *rng.pick(&[1, 4, 16]),
                rng.within(1_000..=6_000),
                rng.within(sim.plan.invisible_ms.clone()),
            )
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
            loop {
                let element = match stream.message().await {
                    Ok(Some(element)) => element,
                    Ok(None) => break,
                    // A message exceeds the limit. Clients drop the response and poll again.
                    Err(status) if status.code() == tonic::Code::OutOfRange => {
                        return Some(Vec::new());
                    }
                    Err(_) => return None,
                };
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
        sim.audit().receive_began(&self.client.id, self.group, &sidecar);
        let messages = tokio::time::timeout(patience, reading).await;
        sim.audit().receive_ended(&self.client.id);
        let messages: Vec<_> =
            messages.ok()??.into_iter().filter_map(|message| self.read(message)).collect();
        for (delivery, _) in &messages {
            let mut until = began + invisible;
            if self.kind == ConsumerKind::Push {
                sim.audit().promised(&self.client.id, &sidecar, began, delivery);
                until = i64::MAX;
            }
            sim.audit().holds(&self.client.id, &sidecar, delivery, until);
        }
        if !messages.is_empty() {
            sim.audit().check_slots(&self.client.id);
            sim.audit().check_limits(self.group);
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
        let body = message_name(&message.body);
        Some((ClientDelivery { group: self.group.to_owned(), location, handle }, body))
    }
}
