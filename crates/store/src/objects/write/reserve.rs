//! Keeps a full bucket from stopping the log: deleting messages needs puts, too.
//!
//! The owner keeps some objects of zeros. When the object store rejects a chunk, it removes them
//! and accepts no new messages, so that acks and deletions have the room. It accepts messages again
//! once the reserve fits, with room to spare.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, sleep};
use tracing::{info, warn};

use crate::bucket::prefixes;
use crate::error::StoreError;
use crate::objects::client::Client;
use crate::objects::link::Link;
use crate::objects::names;

const PIECE_BYTES: u64 = 1024 * 1024;
/// The pieces beyond the reserve that must fit before the bucket counts as having room.
const SPARE_PIECES: u64 = 2;
/// The interval between checks whether objects were removed.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The interval between attempts otherwise, which find a raised quota.
const RETRY_INTERVAL: Duration = Duration::from_secs(15);

/// Keeps the reserve until the epoch ends.
pub(crate) async fn run(link: Arc<Link>) {
    let (client, pieces) = (&link.client, link.options.reserve_bytes.div_ceil(PIECE_BYTES));
    let settle = || link.update(|progress| progress.reserve_settled = true);
    if pieces == 0 {
        settle();
        return;
    }
    // The last owner may have left the bucket full.
    let mut is_rejected = matches!(fill(client, pieces).await, Err(StoreError::Unusable(_)));
    loop {
        if !std::mem::take(&mut is_rejected) {
            settle();
            client.chunk_rejected().await;
        }
        // Wrong keys fail here too, and say nothing about room.
        if remove(client, 0..1).await.is_err() {
            continue;
        }
        // This stops a large checkpoint, whose parts would take the room of each further piece.
        link.update(|progress| progress.full = true);
        warn!(
            cause = %client.puts_rejected(),
            "the object store rejects puts, rejecting new messages; if the cause is that it is \
             full, raise its quota, delete topics or lower logBytesMax"
        );
        // Like the chunks that wait for this room, it is retried until the epoch ends.
        let _ = remove(&client.without_deadline(), 1..pieces).await;
        wait_for_room(&link, pieces).await;
        link.update(|progress| progress.full = false);
        link.request_checkpoint();
        info!("the object store has room again, accepting new messages");
    }
}

async fn wait_for_room(link: &Link, pieces: u64) {
    let client = &link.client;
    // The chunks that are waiting get the room first.
    let begun = link.progress().begun;
    link.wait_until(|progress| progress.confirmed >= begun).await;
    loop {
        let all = pieces + SPARE_PIECES;
        let fits = fits_at_once(client, all).await && fill(client, all).await.is_ok();
        if remove(client, if fits { pieces..all } else { 0..all }).await.is_ok() && fits {
            return;
        }
        let (removals, retry_at) = (client.stats().removals, Instant::now() + RETRY_INTERVAL);
        while client.stats().removals == removals && Instant::now() < retry_at {
            sleep(CHECK_INTERVAL).await;
        }
    }
}

/// A store that counts its usage late, as MinIO does, accepts any number of pieces while one fits.
/// Their total in one object is judged right.
async fn fits_at_once(client: &Client, pieces: u64) -> bool {
    let name = names::reserve(pieces);
    let zeros = Bytes::from(vec![0; (pieces * PIECE_BYTES) as usize]);
    // A crash may have left the object.
    client.remove(&name).await.is_ok()
        && !client.is_still_rejected(&name, &zeros).await
        && client.remove(&name).await.is_ok()
}

async fn fill(client: &Client, pieces: u64) -> Result<(), StoreError> {
    let listing = client.list(prefixes::RESERVE).await?;
    let zeros = Bytes::from(vec![0; PIECE_BYTES as usize]);
    for name in (0..pieces).map(names::reserve) {
        if listing.iter().all(|object| object.name != name) {
            client.try_create(&name, zeros.clone()).await?;
        }
    }
    Ok(())
}

async fn remove(client: &Client, pieces: std::ops::Range<u64>) -> Result<(), StoreError> {
    for name in pieces.map(names::reserve) {
        client.remove(&name).await?;
    }
    Ok(())
}
