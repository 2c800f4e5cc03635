//! The push consumer of a mix, with as many threads as slots.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::time::timeout;
use waybill_protocol::grpc::v2::{self, Code, receive_message_response::Content};

use super::{CALL_TIMEOUT, Client, duration, resource, settings};
use crate::mixes::mix::{GROUP, RETRY_MS, TOPICS};
use crate::mixes::{History, Mix};

const POLL_MS: i64 = 20_000;
const PAUSE_MS: i64 = 500;
/// Enough tries of an ack or nack to outlast every fault.
const TRIES: usize = 100;

#[derive(Clone)]
pub(crate) struct Worker {
    pub(crate) client: Client,
    pub(crate) number: usize,
    pub(crate) mix: Arc<Mix>,
    pub(crate) history: Arc<Mutex<History>>,
}

impl Worker {
    pub(crate) async fn run(self) {
        let patience = Duration::from_millis(POLL_MS.unsigned_abs()) + CALL_TIMEOUT;
        let threads = Arc::new(Semaphore::new(self.mix.slots));
        loop {
            let settings = settings(GROUP, self.topic(), v2::ClientType::PushConsumer);
            if let Some(_telemetry) = self.client.open(settings).await {
                while let Ok(Some(())) = timeout(patience, self.receive(&threads)).await {}
            }
            self.client.sim.sleep(PAUSE_MS).await;
        }
    }

    fn topic(&self) -> &'static str {
        TOPICS[self.mix.topic_of(self.number)]
    }

    /// Returns `None` if the connection has failed.
    async fn receive(&self, threads: &Arc<Semaphore>) -> Option<()> {
        let topic = Some(resource(self.topic()));
        let request = self.client.request(v2::ReceiveMessageRequest {
            group: Some(resource(GROUP)),
            message_queue: Some(v2::MessageQueue { topic, ..Default::default() }),
            batch_size: 32,
            auto_renew: true,
            long_polling_timeout: Some(duration(POLL_MS)),
            ..Default::default()
        });
        let mut stream = self.client.rpc().receive_message(request).await.ok()?.into_inner();
        while let Some(element) = stream.message().await.ok()? {
            match element.content {
                Some(Content::Message(message)) => {
                    tokio::spawn(self.clone().work(message, threads.clone()));
                }
                Some(Content::Status(status))
                    if !matches!(status.code(), Code::Ok | Code::MessageNotFound) =>
                {
                    self.client.sim.sleep(PAUSE_MS).await;
                }
                _ => {}
            }
        }
        Some(())
    }

    async fn work(self, message: v2::Message, threads: Arc<Semaphore>) {
        let sim = &self.client.sim;
        let number: usize = String::from_utf8_lossy(&message.body).parse().expect("a number");
        let note = |event| {
            sim.log(&self.client.id, format_args!("{event} {number}"));
            self.history.lock().note(sim.now(), event, number, self.number);
        };
        let job = self.mix.jobs[number];
        let system = message.system_properties.unwrap_or_default();
        let fails = job.fails_once && system.delivery_attempt() == 1;
        note("received");
        let thread = threads.acquire().await;
        note("begin");
        sim.sleep(job.work_ms).await;
        note(if fails { "failed" } else { "done" });
        drop(thread);
        for _ in 0..TRIES {
            if timeout(CALL_TIMEOUT, self.settle(&system, fails)).await == Ok(Some(Code::Ok)) {
                return;
            }
            sim.sleep(PAUSE_MS).await;
        }
    }

    async fn settle(&self, system: &v2::SystemProperties, fails: bool) -> Option<Code> {
        let group = Some(resource(GROUP));
        let topic = Some(resource(self.topic()));
        let receipt_handle = system.receipt_handle().to_owned();
        let mut rpc = self.client.rpc();
        let status = if fails {
            let invisible_duration = Some(duration(RETRY_MS));
            let nack = v2::ChangeInvisibleDurationRequest {
                group,
                topic,
                receipt_handle,
                invisible_duration,
                ..Default::default()
            };
            rpc.change_invisible_duration(self.client.request(nack)).await.ok()?.into_inner().status
        } else {
            let entries = vec![v2::AckMessageEntry { receipt_handle, ..Default::default() }];
            let ack = v2::AckMessageRequest { group, topic, entries };
            rpc.ack_message(self.client.request(ack)).await.ok()?.into_inner().status
        };
        Some(status?.code())
    }
}
