//! Measures how soon the messages of a departed client reach another client.

use std::collections::HashSet;
use std::time::Duration;

use futures::future::join_all;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::bench::clients::Clients;
use crate::bench::fill::fill;
use crate::bench::foreign::receive_own;
use crate::bench::load::{Plan, Record};
use crate::bench::measurement::conclude;
use crate::bench::options::Options;
use crate::bench::report::Report;
use crate::bench::usage::Baseline;
use crate::failure::Failure;
use crate::output::{self, Format};

/// Longer than any run, so that no lease expires.
const INVISIBLE: Duration = Duration::from_secs(600);
/// How long the other client waits for all messages.
const REDELIVERY_TIMEOUT: Duration = Duration::from_secs(60);
/// Messages per ack call during cleanup.
const ACK_BATCH_SIZE: usize = 32;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    options: Options,
    /// How many messages the client holds
    #[arg(long, default_value_t = 10_000)]
    #[arg(value_parser = clap::value_parser!(u64).range(1..=1_000_000))]
    messages: u64,
}

impl Args {
    pub(crate) async fn run(self, format: Format) -> Result<(), Failure> {
        let mut options = self.options;
        options.load.check()?;
        let others = Clients::consumers(&options).await?;
        options.load.connections = 1;
        let leaving = Clients::consumers(&options).await?;
        let receive_options = super::receive_options(&options.load, INVISIBLE, true);
        super::empty_topic(&leaving, &receive_options).await?;
        fill(&options, self.messages, format).await?;
        let leased =
            super::lease_messages(&leaving, &receive_options, self.messages as usize).await?;
        let leased: HashSet<String> = leased.into_iter().map(|one| one.message_id).collect();

        output::progress(format, &format!("leaving with {} messages …", leased.len()));
        let before = Baseline::sample(&options.load).await?;
        let plan = Plan::new(Duration::ZERO, REDELIVERY_TIMEOUT, None, None);
        // The server registers the departure between this instant and its response.
        let decided = Instant::now();
        leaving.close().await;
        let (missing, deliveries) = (Mutex::new(leased), Mutex::new(Vec::new()));
        let receivers = others.for_workers(options.load.in_flight as usize).map(|client| {
            let (receive_options, missing, deliveries, plan) =
                (&receive_options, &missing, &deliveries, &plan);
            async move {
                let mut record = Record::default();
                loop {
                    let received = tokio::select! {
                        received = receive_own(&client, receive_options) => received,
                        () = plan.finished() => break,
                    };
                    let Some(messages) = record.received(plan, received).await else { break };
                    let got = super::deliveries(messages);
                    let found =
                        got.iter().filter(|one| missing.lock().remove(&one.message_id)).count();
                    (0..found).for_each(|_| record.done(plan, "visible", decided, 1));
                    deliveries.lock().extend(got);
                    if missing.lock().is_empty() {
                        plan.stop.cancel();
                    }
                }
                record
            }
        });
        let mut record = Record::default();
        join_all(receivers).await.into_iter().for_each(|seen| record.merge(seen));
        let seconds = decided.elapsed().as_secs_f64();
        let usage = before.usage().await?;
        let mut report =
            Report::new("disconnect", &options.endpoint.endpoint, &record, seconds, &usage);
        report.more.insert("missing", missing.into_inner().len() as u64);
        let acks = deliveries.into_inner();
        let acks = acks.chunks(ACK_BATCH_SIZE).zip(others.for_workers(usize::MAX));
        for (chunk, client) in acks {
            // If an ack fails, the message is redelivered and the next run clears it.
            let _answer =
                client.ack(&receive_options.topic, &receive_options.group, chunk.to_vec()).await;
        }
        others.close().await;
        conclude(format, &report, record)
    }
}
