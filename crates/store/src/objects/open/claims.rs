//! Finds the newest claim. A lost claim must not make a log look older than it is, or absent.

use futures::future::{join, try_join};

use crate::bucket::interface::ObjectInfo;
use crate::bucket::prefixes;
use crate::error::StoreError;
use crate::objects::client::Client;
use crate::objects::format::{Checkpoint, Claim, Origin};
use crate::objects::journal::Notes;
use crate::objects::{epochs, names};

/// Returns the newest claim, or `None` if there is no log.
///
/// Fails with [`StoreError::BadObject`] if the newest epoch has objects, but no intact claim.
pub(crate) async fn newest_claim(client: &Client) -> Result<Option<Claim>, StoreError> {
    claim_from(client, survey(client).await?.0).await
}

/// Returns the newest epoch with a claim or a checkpoint, or 0, and the checkpoints.
pub(super) async fn survey(client: &Client) -> Result<(u64, Vec<ObjectInfo>), StoreError> {
    let listings = try_join(client.list(prefixes::CLAIMS), client.list(prefixes::CHECKPOINTS));
    let (claims, checkpoints) = listings.await?;
    let newest = epochs::newest_epoch(&claims).max(epochs::newest_epoch(&checkpoints));
    Ok((newest.unwrap_or(0), checkpoints))
}

/// Returns the claim of `epoch`, or of a later one that has chunks.
pub(super) async fn claim_from(
    client: &Client,
    mut epoch: u64,
) -> Result<Option<Claim>, StoreError> {
    loop {
        let claim = async {
            match epoch {
                0 => Ok(None),
                _ => client.load(names::claim(epoch), 0).await.map(Some),
            }
        };
        let (claim, later) = join(claim, client.list(&names::chunks_of(epoch + 1))).await;
        if later?.is_empty() {
            return claim;
        }
        epoch += 1;
    }
}

/// Returns the epoch whose claim `error` reports as damaged or missing.
pub(crate) fn lost_claim(error: &StoreError) -> Option<u64> {
    match error {
        StoreError::BadObject { name, .. } if name.starts_with(prefixes::CLAIMS) => {
            names::epoch_of(name)
        }
        _ => None,
    }
}

/// Derives a lost claim from the other objects. The caller must know that the log is `cluster`'s.
///
/// Returns `None` if the epoch had no owner: its claim may have moved the log out.
pub(crate) async fn derive_claim(
    client: &Client,
    epoch: u64,
    cluster: &str,
    notes: &Notes,
) -> Result<Option<Claim>, StoreError> {
    let mut listing = client.list(prefixes::CHECKPOINTS).await?;
    listing.retain(|object| names::number_of(&object.name).is_some());
    let Some(newest) = listing.iter().max_by_key(|object| &object.name) else { return Ok(None) };
    let checkpoint: Checkpoint = client.load(newest.name.clone(), newest.size).await?;
    // An owner's first chunk precedes its checkpoints.
    let is_origin = checkpoint.next_chunk == 1;
    let rivals = listing.iter().filter(|it| names::epoch_of(&it.name) == Some(checkpoint.epoch));
    let had_owner = (checkpoint.epoch == epoch && !is_origin)
        || !client.list(&names::chunks_of(epoch)).await?.is_empty();
    let origin = match is_origin {
        true if rivals.count() > 1 => return Ok(None),
        true => Origin { epoch: checkpoint.epoch, number: checkpoint.number },
        // Once an owner has shipped a checkpoint, any earlier origin serves.
        false => Origin { epoch: 0, number: checkpoint.log_id },
    };
    Ok(had_owner.then(|| Claim {
        epoch,
        log_id: checkpoint.log_id,
        writer: notes.writer_of(epoch).unwrap_or(0),
        time_ms: 0,
        moved_out: false,
        origin,
        cluster: cluster.to_owned(),
        owner: String::new(),
        address: String::new(),
    }))
}
