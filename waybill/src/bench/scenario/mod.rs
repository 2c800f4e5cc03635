//! The scenarios, one per file.

pub(crate) mod age;
pub(crate) mod batches;
pub(crate) mod change;
pub(crate) mod delay;
pub(crate) mod disconnect;
pub(crate) mod e2e;
pub(crate) mod fifo;
pub(crate) mod idle;
pub(crate) mod jobs;
pub(crate) mod latency;
pub(crate) mod leases;
pub(crate) mod receive_ack;
pub(crate) mod redeliver;
pub(crate) mod send;

use std::time::Duration;

use futures::future::join_all;
use parking_lot::Mutex;

use super::clients::Clients;
use super::foreign::{deliveries, receive_own};
use super::options::Load;
use crate::client::{Receipt, ReceiveOptions};
use crate::failure::Failure;

/// Concurrent receives during setup.
const CONCURRENT_RECEIVES: usize = 8;
/// Number of empty receives after which the topic counts as empty.
const EMPTY_RECEIVES_MAX: usize = 5;

/// Parses a number of calls per second.
fn rate(text: &str) -> Result<f64, String> {
    match text.parse::<f64>() {
        Ok(rate) if rate.is_finite() && (0.001..=1_000_000.0).contains(&rate) => Ok(rate),
        _other => Err(format!("\"{text}\" is not a rate: use messages per second, such as 300")),
    }
}

/// Returns options for an unfiltered receive of a full batch.
fn receive_options(load: &Load, invisible: Duration, renew: bool) -> ReceiveOptions {
    ReceiveOptions {
        topic: load.topic.clone(),
        group: load.group.clone(),
        tags: "*".to_owned(),
        max: 32,
        invisible,
        wait: Duration::from_secs(5),
        renew,
    }
}

/// Receives concurrently until `count` messages are leased.
async fn lease_messages(
    consumers: &Clients,
    receive_options: &ReceiveOptions,
    count: usize,
) -> Result<Vec<Receipt>, Failure> {
    let (leased, mut empty) = (Mutex::new(Vec::new()), 0);
    while leased.lock().len() < count && empty < EMPTY_RECEIVES_MAX {
        let before = leased.lock().len();
        let receives =
            (count - before).div_ceil(receive_options.max.max(1) as usize).min(CONCURRENT_RECEIVES);
        // A receive that is cancelled could not release a foreign message.
        let results = join_all(consumers.for_workers(receives).map(async |client| {
            let received = deliveries(receive_own(&client, receive_options).await?);
            leased.lock().extend(received);
            Ok::<(), Failure>(())
        }));
        results.await.into_iter().collect::<Result<(), _>>()?;
        empty = if leased.lock().len() == before { empty + 1 } else { 0 };
    }
    let leased = leased.into_inner();
    if leased.len() < count {
        return Err(Failure::failed(format!(
            "sent {count} messages, but could receive only {}",
            leased.len()
        )));
    }
    Ok(leased)
}

/// Receives and acknowledges until the topic is empty, which also creates the group.
///
/// Fails after a bounded number of receives if the topic has a large backlog.
async fn empty_topic(consumers: &Clients, receive_options: &ReceiveOptions) -> Result<(), Failure> {
    const RECEIVES_MAX: usize = 10_000;
    let Some(client) = consumers.for_worker(0) else { return Ok(()) };
    for _receive in 0..RECEIVES_MAX {
        let entries = deliveries(receive_own(&client, receive_options).await?);
        if entries.is_empty() {
            return Ok(());
        }
        client.ack(&receive_options.topic, &receive_options.group, entries).await?;
    }
    Err(crowded(&receive_options.topic))
}

fn crowded(topic: &str) -> Failure {
    Failure::failed(format!("the topic {topic} contains too many other messages"))
        .hint("--topic with a name that nobody else uses")
}
