//! Reads the state of a log without changing it.

use std::sync::Arc;
use std::time::Duration;

use futures::future::try_join;

use super::claims::{claim_from, survey};
use crate::bucket::interface::{ObjectInfo, Objects};
use crate::bucket::prefixes;
use crate::error::StoreError;
use crate::objects::client::Client;
use crate::objects::epochs::EpochTail;
use crate::objects::format::{Checkpoint, Format};
use crate::objects::names;

const RELISTINGS: u32 = 3;

/// The newest epoch of a log. Its owner is alive while `epoch` or `chunk` keeps changing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogStatus {
    /// The number of the epoch.
    pub epoch: u64,
    /// The number of its last chunk, or 0.
    pub chunk: u64,
    /// True if the epoch has ended.
    pub sealed: bool,
    /// True if the log has moved to a volume, and cannot be taken over.
    pub moved_out: bool,
    /// The cluster that the log belongs to.
    pub cluster: String,
    /// The broker that claimed the epoch.
    pub owner: String,
    /// The address of that broker.
    pub address: String,
    /// The time of the claim by that broker's clock, in Unix milliseconds.
    pub claimed_ms: i64,
}

/// Returns the state of the log in `objects`, or `None` if there is no log.
///
/// # Errors
/// [`StoreError::ObjectStore`] if a request takes over `timeout`, [`StoreError::Unusable`],
/// [`StoreError::BadObject`] if there is a log, but its claim is lost.
pub async fn observe(
    objects: Arc<dyn Objects>,
    timeout: Duration,
) -> Result<Option<LogStatus>, StoreError> {
    let client = Client::new(objects, timeout);
    let (epoch, checkpoints) = survey(&client).await?;
    let covered = last_covered_chunk(&client, epoch, checkpoints);
    let (claim, covered) = try_join(claim_from(&client, epoch), covered).await?;
    let Some(claim) = claim else { return Ok(None) };
    // With versioning, a listing from the start would pass a delete marker for each removed chunk.
    let covered = if claim.epoch == epoch { covered } else { 0 };
    let (mut tail, after) = (EpochTail::new(claim.epoch, 1), names::chunk(claim.epoch, covered));
    tail.record(&client.list_after(&names::chunks_of(claim.epoch), &after, 0).await?);
    Ok(Some(LogStatus {
        epoch: claim.epoch,
        chunk: tail.last_chunk().map_or(covered, |(number, _)| number),
        sealed: tail.first_seal().is_some(),
        moved_out: claim.moved_out,
        cluster: claim.cluster,
        owner: claim.owner,
        address: claim.address,
        claimed_ms: claim.time_ms,
    }))
}

/// Returns the last chunk of `epoch` that a checkpoint covers, or 0 if that is unknown.
async fn last_covered_chunk(
    client: &Client,
    epoch: u64,
    mut checkpoints: Vec<ObjectInfo>,
) -> Result<u64, StoreError> {
    // An owner may replace its checkpoint between the listing and the read.
    for _ in 0..RELISTINGS {
        let of_epoch = checkpoints.iter().filter(|it| names::epoch_of(&it.name) == Some(epoch));
        let Some(newest) = of_epoch.max_by_key(|object| &object.name) else { break };
        if let Some(bytes) = client.read(&newest.name, newest.size).await? {
            return Ok(Checkpoint::decode(&newest.name, &bytes).map_or(0, |it| it.next_chunk - 1));
        }
        checkpoints = client.list(prefixes::CHECKPOINTS).await?;
    }
    Ok(0)
}
