//! Measures the latency from send to receive.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::time::Instant;
use waybill_protocol::grpc::v2;

use crate::bench::clients::Clients;
use crate::bench::fill::Messages;
use crate::bench::foreign::receive_own;
use crate::bench::load::{Plan, Record};
use crate::bench::measurement::{Measurement, conclude};
use crate::bench::options::Options;
use crate::client::{Client, ReceiveOptions};
use crate::failure::Failure;
use crate::output::Format;
use crate::quantity;

/// Property with the scheduled send time, in microseconds since the start of the run.
const DUE: &str = "waybill-bench-due";
/// How long to wait at the end for messages still in transit.
const LAST_MESSAGES: Duration = Duration::from_secs(10);

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    options: Options,
    /// Messages per second; by default, as fast as the server responds
    #[arg(long, value_parser = super::rate)]
    rate: Option<f64>,
    /// Concurrent receives across all connections
    #[arg(long, default_value_t = 8, value_parser = clap::value_parser!(u32).range(1..=4096))]
    receivers: u32,
    /// How long received messages stay invisible
    #[arg(long, value_name = "DURATION", default_value = "60s", value_parser = quantity::duration)]
    invisible: Duration,
}

/// State shared by producers and consumers.
struct SharedState {
    plan: Arc<Plan>,
    /// Due times count from here.
    epoch: Instant,
    sent: AtomicU64,
    received: AtomicU64,
    /// Those that have not ended. On a busy machine, one begins its last send after the run's end.
    senders: AtomicU64,
}

impl SharedState {
    fn has_all_messages(&self) -> bool {
        self.senders.load(Ordering::SeqCst) == 0
            && self.received.load(Ordering::Relaxed) >= self.sent.load(Ordering::Relaxed)
    }
}

impl Args {
    pub(crate) async fn run(self, format: Format) -> Result<(), Failure> {
        let options = &self.options;
        options.load.check()?;
        let consumers = Clients::consumers(options).await?;
        let receive_options = super::receive_options(&options.load, self.invisible, false);
        super::empty_topic(&consumers, &receive_options).await?;
        let producers = Clients::producers(options).await?;
        let messages = Arc::new(Messages::new(options));

        let mut run = Measurement::new(
            "e2e",
            Plan::new(options.load.warmup, options.load.duration, self.rate, None),
        );
        let shared = Arc::new(SharedState {
            plan: run.plan.clone(),
            epoch: Instant::now(),
            sent: AtomicU64::new(0),
            received: AtomicU64::new(0),
            senders: AtomicU64::new(0),
        });
        for client in consumers.for_workers(self.receivers as usize) {
            run.workers.spawn(receive(shared.clone(), client, receive_options.clone()));
        }
        for client in producers.for_workers(options.load.in_flight as usize) {
            shared.senders.fetch_add(1, Ordering::SeqCst);
            run.workers.spawn(send(shared.clone(), client, messages.clone()));
        }
        let (mut report, record) =
            run.finish(&options.load, &options.endpoint.endpoint, format).await?;
        producers.close().await;
        consumers.close().await;
        let (sent, received) =
            (shared.sent.load(Ordering::Relaxed), shared.received.load(Ordering::Relaxed));
        report.more.insert("sent", sent);
        report.more.insert("received", received);
        report.more.insert("missing", sent.saturating_sub(received));
        conclude(format, &report, record)
    }
}

async fn send(shared: Arc<SharedState>, client: Client, messages: Arc<Messages>) -> Record {
    let (plan, mut record) = (&shared.plan, Record::default());
    while let Some(due) = plan.next().await {
        let micros = due.saturating_duration_since(shared.epoch).as_micros();
        // Count first: the message may be received before the send returns.
        shared.sent.fetch_add(1, Ordering::Relaxed);
        match client.send(vec![messages.with_property(Some((DUE, micros.to_string())))]).await {
            Ok(_sent) => record.timed(plan, "send", due),
            Err(error) => {
                shared.sent.fetch_sub(1, Ordering::Relaxed);
                record.failed(error).await;
            }
        }
    }
    shared.senders.fetch_sub(1, Ordering::SeqCst);
    record
}

async fn receive(
    shared: Arc<SharedState>,
    client: Client,
    receive_options: ReceiveOptions,
) -> Record {
    let (plan, mut record) = (&shared.plan, Record::default());
    let mut end = None;
    loop {
        // After the end, wait a limited time for messages that were sent but have not arrived.
        if plan.is_over() {
            let end = *end.get_or_insert_with(|| Instant::now() + LAST_MESSAGES);
            if shared.has_all_messages() || Instant::now() >= end {
                return record;
            }
        }
        let received = tokio::select! {
            received = receive_own(&client, &receive_options) => received,
            () = all_received(&shared) => return record,
        };
        let Some(messages) = record.received(plan, received).await else { return record };
        for due in messages.iter().filter_map(due) {
            shared.received.fetch_add(1, Ordering::Relaxed);
            record.done(plan, "send-receive", shared.epoch + due, 1);
        }
        acknowledge(&client, &receive_options, messages, &mut record).await;
    }
}

/// Resolves once the run is over and every message that was sent is received.
async fn all_received(shared: &SharedState) {
    shared.plan.finished().await;
    while !shared.has_all_messages() {
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// Returns the scheduled send time, or `None` for a foreign or redelivered message.
fn due(message: &v2::Message) -> Option<Duration> {
    let first = message
        .system_properties
        .as_ref()
        .is_none_or(|system| system.delivery_attempt.unwrap_or(1) <= 1);
    let micros = message.user_properties.get(DUE)?.parse().ok()?;
    first.then(|| Duration::from_micros(micros))
}

async fn acknowledge(
    client: &Client,
    receive_options: &ReceiveOptions,
    messages: Vec<v2::Message>,
    record: &mut Record,
) {
    let deliveries = super::deliveries(messages);
    if deliveries.is_empty() {
        return;
    }
    match client.ack(&receive_options.topic, &receive_options.group, deliveries).await {
        Ok(results) => {
            results.into_iter().filter_map(Result::err).for_each(|error| record.error(error))
        }
        Err(error) => record.error(error),
    }
}
