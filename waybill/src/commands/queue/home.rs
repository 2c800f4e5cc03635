//! `waybill queue move`.

use std::time::Duration;

use waybill_protocol::internal::job_queue::Placement;
use waybill_protocol::internal::shell::quote;
use waybill_sidecar::http::wire::{QueueHome, QueueMove};

use super::brokers::QueueBrokers;
use super::{MoveArgs, path, placement, reword};
use crate::endpoint::Endpoint;
use crate::failure::Failure;
use crate::output::{self, Format};

/// The time between two looks at a move.
const WAIT_INTERVAL: Duration = Duration::from_millis(250);
/// After so many looks, the command says where to find the reason.
const PATIENT_LOOKS: u64 = 40;

pub(super) async fn run(args: &MoveArgs, format: Format) -> Result<(), Failure> {
    let name = &args.queue.name;
    let placement = match Endpoint::chosen() {
        Some(endpoint) => through(endpoint, args).await.map_err(|failure| reword(failure, name))?,
        None => at_brokers(args).await?,
    };
    let printed =
        serde_json::json!({"queue": name, "home": placement.home, "movingFrom": placement.leaving});
    output::print(format, &printed, |_json| match placement.describe() {
        Some(home) => format!("job queue {name} has its home at {home}"),
        None => format!("job queue {name} is spread over all brokers"),
    })
}

async fn pause(name: &str, looks: &mut u64) {
    *looks += 1;
    if *looks == PATIENT_LOOKS {
        output::note(&format!(
            "{name} is still moving; `waybill queue describe {}` shows the jobs that run or wait",
            quote(name)
        ));
    }
    tokio::time::sleep(WAIT_INTERVAL).await;
}

async fn at_brokers(args: &MoveArgs) -> Result<Placement, Failure> {
    let name = &args.queue.name;
    let brokers = QueueBrokers::new(&args.queue.address);
    let failure = |error| brokers.failure(error, name);
    let (broker, mut placement) =
        brokers.queues().begin_move(name, &args.home).await.map_err(failure)?;
    let mut looks = 0;
    while args.wait && !placement.leaving.is_empty() {
        pause(name, &mut looks).await;
        placement = brokers.queues().placement_at(&broker, name).await.map_err(failure)?;
    }
    Ok(placement)
}

async fn through(endpoint: Endpoint<'_>, args: &MoveArgs) -> Result<Placement, Failure> {
    let name = &args.queue.name;
    let wanted = QueueMove { home: args.home.clone() };
    let mut place: QueueHome = endpoint.post(&path(name, "/move"), &wanted).await?;
    let mut looks = 0;
    while args.wait && place.moving_from.is_some() {
        pause(name, &mut looks).await;
        place = endpoint.get(&path(name, "")).await?;
    }
    Ok(placement(&place.home, &place.moving_from))
}
