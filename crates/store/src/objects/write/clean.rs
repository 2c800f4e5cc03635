//! Removes obsolete objects by the rules of `epochs.rs`.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use futures::TryStreamExt;
use tokio::sync::mpsc;
use tokio::time::Instant;
use tracing::warn;

use super::gentle;
use crate::bucket::interface::ObjectInfo;
use crate::bucket::prefixes;
use crate::error::StoreError;
use crate::objects::client::Client;
use crate::objects::epochs::{self, Removal};
use crate::objects::format::Checkpoint;
use crate::objects::link::Link;
use crate::objects::names;
use crate::objects::tasks::concurrently;

/// The most checkpoints whose removals wait.
pub(crate) const BACKLOG: usize = 32;
/// The least time between two searches for leftovers.
const SWEEP_INTERVAL: Duration = Duration::from_secs(3600);
/// The checkpoints whose chunks an interrupted removal may have left.
const SWEEP_CHECKPOINTS: u64 = 10;

/// Cleans up after each shipped checkpoint.
pub(crate) async fn run(link: Arc<Link>, mut shipped: mpsc::Receiver<(Removal, Arc<Checkpoint>)>) {
    let client = link.client.without_deadline();
    let mut next_sweep = Instant::now();
    while let Some((removal, checkpoint)) = shipped.recv().await {
        link.wait_until(|progress| removal.is_safe(progress.confirmed)).await;
        let mut result = Ok(());
        // First, because the old checkpoint tells this sweep, or a successor's, where to begin.
        if Instant::now() >= next_sweep {
            result = sweep(&link, &checkpoint, &removal).await;
            next_sweep = Instant::now() + SWEEP_INTERVAL;
        }
        if let Err(error) = result.and(remove(&client, &removal.names).await) {
            warn!(%error, "cannot clean up the object store, retrying");
        }
    }
}

pub(super) async fn remove(client: &Client, names: &[String]) -> Result<(), StoreError> {
    let tuning = client.tuning();
    let step = if tuning.bulk_delays_chunks { tuning.removals } else { usize::MAX };
    for names in names.chunks(step) {
        let (began, removals) = (Instant::now(), names.iter().map(|name| client.remove(name)));
        concurrently(tuning.removals, removals).try_collect::<()>().await?;
        if names.len() == step {
            gentle::pause(began).await;
        }
    }
    Ok(())
}

/// Removes what neither `checkpoint` nor its `removal` names. Gives up if the object store fails.
async fn sweep(link: &Link, checkpoint: &Checkpoint, removal: &Removal) -> Result<(), StoreError> {
    let (client, count) = (&link.client, checkpoint.parts.len());
    let checkpoints = client.list(prefixes::CHECKPOINTS).await?;
    let after = last_swept_chunk(client, &checkpoints).await?;
    let mut listing =
        client.list_after(prefixes::CHUNKS, &after, sweep_margin(client) as usize).await?;
    for prefix in [prefixes::INDEX, prefixes::PARTS] {
        listing.extend(client.list_after(prefix, "", count).await?);
    }
    listing.extend(checkpoints);
    let mut leftovers = epochs::leftovers(checkpoint, &listing, link.options.clock.now_ms());
    let planned = HashSet::<_>::from_iter(&removal.names);
    leftovers.retain(|name| !planned.contains(name));
    remove(client, &leftovers).await
}

fn sweep_margin(client: &Client) -> u64 {
    SWEEP_CHECKPOINTS * client.tuning().checkpoint_chunks
}

/// Returns the name before which no chunk is left. With versioning, each has left a delete marker.
async fn last_swept_chunk(
    client: &Client,
    checkpoints: &[ObjectInfo],
) -> Result<String, StoreError> {
    let Some(oldest) = checkpoints.iter().min_by_key(|object| &object.name) else {
        return Ok(String::new());
    };
    match client.load::<Checkpoint>(oldest.name.clone(), oldest.size).await {
        Ok(oldest) => {
            Ok(names::chunk(oldest.epoch, oldest.next_chunk.saturating_sub(sweep_margin(client))))
        }
        Err(StoreError::BadObject { .. }) => {
            Ok(names::chunk(names::epoch_of(&oldest.name).unwrap_or(0), 0))
        }
        Err(error) => Err(error),
    }
}
