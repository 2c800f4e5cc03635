//! Repeatedly changes the invisible duration of leased messages.

use std::sync::Arc;
use std::time::Duration;

use crate::bench::clients::Clients;
use crate::bench::fill::fill;
use crate::bench::load::{Plan, Record};
use crate::bench::measurement::{Measurement, conclude};
use crate::bench::options::Options;
use crate::client::{Client, Receipt, ReceiveOptions};
use crate::failure::Failure;
use crate::output::Format;

/// Long enough that no lease expires during a run.
const INVISIBLE: Duration = Duration::from_secs(3600);

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    options: Options,
    /// Fixed number of changes per second; by default, as fast as the server responds
    #[arg(long, value_parser = super::rate)]
    rate: Option<f64>,
}

impl Args {
    pub(crate) async fn run(self, format: Format) -> Result<(), Failure> {
        let options = &self.options;
        options.load.check()?;
        let consumers = Clients::consumers(options).await?;
        let receive_options = super::receive_options(&options.load, INVISIBLE, false);
        super::empty_topic(&consumers, &receive_options).await?;
        // Each worker gets a message of its own.
        let wanted = options.load.in_flight as usize;
        fill(options, u64::from(options.load.in_flight), format).await?;
        let leased = super::lease_messages(&consumers, &receive_options, wanted).await?;

        let mut run = Measurement::new(
            "change",
            Plan::new(options.load.warmup, options.load.duration, self.rate, None),
        );
        for (client, delivery) in consumers.for_workers(wanted).zip(leased) {
            run.workers.spawn(worker(run.plan.clone(), client, receive_options.clone(), delivery));
        }
        let (report, record) =
            run.finish(&options.load, &options.endpoint.endpoint, format).await?;
        consumers.close().await;
        conclude(format, &report, record)
    }
}

async fn worker(
    plan: Arc<Plan>,
    client: Client,
    receive_options: ReceiveOptions,
    mut delivery: Receipt,
) -> Record {
    let ReceiveOptions { topic, group, .. } = &receive_options;
    let mut record = Record::default();
    while let Some(due) = plan.next().await {
        match client.change(topic, group, delivery.clone(), INVISIBLE).await {
            Ok(handle) => {
                delivery.receipt_handle = handle;
                record.done(&plan, "change", due, 1);
            }
            Err(error) => record.failed(error).await,
        }
    }
    // If the ack fails, the message is redelivered and the next run clears it.
    let _answer = client.ack(topic, group, vec![delivery]).await;
    record
}
