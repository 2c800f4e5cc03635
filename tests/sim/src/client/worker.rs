//! The push consumer of a mix, with one receive for each of its topics.

use std::sync::Arc;
use std::time::Duration;

use futures::future::select_all;
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::time::timeout;
use waybill_protocol::grpc::v2::{self, Code, receive_message_response::Content};

use super::{CALL_TIMEOUT, Client};
use crate::cluster::TOPICS;
use crate::mixes::mix::RETRY_MS;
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
        let threads = Arc::new(Semaphore::new(self.mix.threads));
        let topics = &TOPICS[self.mix.topics_of(self.number)];
        let keep_receiving = async |topic| {
            while let Ok(Some(())) = timeout(patience, self.receive(topic, &threads)).await {}
        };
        loop {
            if let Some(_telemetry) = self.client.subscribe(topics, self.mix.is_lite).await {
                let receives: Vec<_> =
                    topics.iter().map(|it| Box::pin(keep_receiving(*it))).collect();
                select_all(receives).await;
            }
            self.client.sim.sleep(PAUSE_MS).await;
        }
    }

    /// Returns `None` if the connection has failed.
    async fn receive(&self, topic: &str, threads: &Arc<Semaphore>) -> Option<()> {
        let mut stream = self.client.poll(topic, 32, POLL_MS).await?;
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
            let settle = self.client.settle(TOPICS[job.topic], &system, fails.then_some(RETRY_MS));
            if timeout(CALL_TIMEOUT, settle).await == Ok(Some(Code::Ok)) {
                return;
            }
            sim.sleep(PAUSE_MS).await;
        }
    }
}
