//! Measures receiving and acknowledging a backlog.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use tokio::time::Instant;
use waybill_protocol::grpc::v2;

use crate::bench::clients::Clients;
use crate::bench::fill::fill;
use crate::bench::foreign::receive_own;
use crate::bench::load::{Plan, Record};
use crate::bench::measurement::{Measurement, conclude};
use crate::bench::options::{Lite, Options};
use crate::bench::report::Report;
use crate::client::{Client, ReceiveOptions};
use crate::failure::Failure;
use crate::output::Format;
use crate::quantity;

/// The warm-up round is smaller than the measured round by this factor.
const WARMUP_SHARE: u64 = 5;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    options: Options,
    #[command(flatten)]
    lite: Lite,
    /// Size of the backlog to send first. The measurement ends when it is consumed, or after
    /// --duration. A round with a fifth as many messages replaces --warmup
    #[arg(long, default_value_t = 50_000)]
    #[arg(value_parser = clap::value_parser!(u64).range(1..=10_000_000))]
    messages: u64,
    /// Maximum messages per receive
    #[arg(long, default_value_t = 32, value_parser = clap::value_parser!(i32).range(1..=32))]
    batch: i32,
    /// How to acknowledge the messages of a receive
    #[arg(long, value_enum, default_value_t)]
    ack: Ack,
    /// How long received messages stay invisible
    #[arg(long, value_name = "DURATION", default_value = "60s", value_parser = quantity::duration)]
    invisible: Duration,
    /// Do not empty the topic first, which takes 5 s; for a group that has already consumed it
    #[arg(long)]
    no_drain: bool,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, clap::ValueEnum)]
enum Ack {
    /// One concurrent call per message, as the official clients do
    #[default]
    Each,
    /// One call per receive
    Batch,
}

impl Args {
    pub(crate) async fn run(mut self, format: Format) -> Result<(), Failure> {
        self.options.load.lite_topics = self.lite.lite_topics;
        let options = &self.options;
        options.load.check()?;
        // Create the group before sending, because a new group may start at the end of the topic.
        let consumers = Clients::consumers(options).await?;
        let receive_options = ReceiveOptions {
            topic: options.load.topic.clone(),
            group: options.load.group.clone(),
            tags: "*".to_owned(),
            max: self.batch,
            invisible: self.invisible,
            wait: Duration::from_secs(5),
            renew: false,
        };
        if !self.no_drain {
            super::empty_topic(&consumers, &receive_options).await?;
        }
        let mut results = Vec::new();
        // The first round warms up: connections, code, caches.
        for messages in [self.messages.div_ceil(WARMUP_SHARE), self.messages] {
            fill(options, messages, format).await?;
            results.push(self.round(&consumers, &receive_options, messages, format).await?);
        }
        consumers.close().await;
        match results.pop() {
            Some((report, record)) => conclude(format, &report, record),
            None => Ok(()),
        }
    }

    /// Receives and acknowledges a backlog of `messages`.
    async fn round(
        &self,
        consumers: &Clients,
        receive_options: &ReceiveOptions,
        messages: u64,
        format: Format,
    ) -> Result<(Report, Record), Failure> {
        let left = Arc::new(AtomicI64::new(i64::try_from(messages).unwrap_or(i64::MAX)));
        let mut run = Measurement::new(
            "receive-ack",
            Plan::new(Duration::ZERO, self.options.load.duration, None, None),
        );
        for client in consumers.for_workers(self.options.load.in_flight as usize) {
            let (plan, receive_options, left) =
                (run.plan.clone(), receive_options.clone(), left.clone());
            run.workers
                .spawn(Consumer { plan, client, receive_options, left, ack: self.ack }.run());
        }
        run.finish(&self.options.load, &self.options.endpoint.endpoint, format).await
    }
}

struct Consumer {
    plan: Arc<Plan>,
    client: Client,
    receive_options: ReceiveOptions,
    /// Messages not yet received.
    left: Arc<AtomicI64>,
    ack: Ack,
}

impl Consumer {
    async fn run(self) -> Record {
        let mut record = Record::default();
        while self.left.load(Ordering::Relaxed) > 0 && self.plan.next().await.is_some() {
            let from = Instant::now();
            let received = tokio::select! {
                received = receive_own(&self.client, &self.receive_options) => received,
                // Other workers may have received the last messages.
                () = self.plan.stop.cancelled() => break,
            };
            let is_answered = received.is_ok();
            let Some(messages) = record.received(&self.plan, received).await else { break };
            let deliveries = super::deliveries(messages);
            let count = i64::try_from(deliveries.len()).unwrap_or(i64::MAX);
            if is_answered {
                record.timed(&self.plan, "receive", from);
            }
            self.acknowledge(&mut record, deliveries).await;
            if self.left.fetch_sub(count, Ordering::Relaxed) <= count {
                self.plan.stop.cancel();
            }
        }
        record
    }

    async fn acknowledge(&self, record: &mut Record, deliveries: Vec<v2::AckMessageEntry>) {
        let (ReceiveOptions { topic, group, .. }, from) = (&self.receive_options, Instant::now());
        let results = match self.ack {
            Ack::Each => self.client.ack_each(topic, group, deliveries).await,
            Ack::Batch if deliveries.is_empty() => Vec::new(),
            Ack::Batch => vec![self.client.ack(topic, group, deliveries).await],
        };
        for result in results {
            match result {
                Ok(entries) => {
                    let acked = entries.iter().filter(|entry| entry.is_ok()).count();
                    record.done(&self.plan, "ack", from, acked as u64);
                    entries
                        .into_iter()
                        .filter_map(Result::err)
                        .for_each(|error| record.error(error));
                }
                Err(error) => record.error(error),
            }
        }
    }
}
