//! Derives a lost checkpoint from the parts, whose records tell their order and their segments.
//!
//! The result has no index, so the next owner rebuilds that.

use std::collections::BTreeMap;

use crate::bucket::prefixes;
use crate::error::StoreError;
use crate::log::record::{HEADER, Header};
use crate::log::segment::SEGMENT_HEADER;
use crate::objects::client::Client;
use crate::objects::format::{Checkpoint, Chunk, Claim, Extent, SEAL_BYTES, SegmentId};
use crate::objects::names;
use crate::options::Options;
use crate::tools::volume::layout::seed_of;

/// The size of the listing of parts is unknown. This allows a minute for it.
const PARTS_EXPECTED: usize = 60_000;

/// Returns a checkpoint to replace the one named `lost`, which is a pattern if there is none.
pub(super) async fn derive_checkpoint(
    client: &Client,
    store: &Options,
    claim: &Claim,
    lost: &str,
) -> Result<Checkpoint, StoreError> {
    let (epoch, number) = match names::epoch_of(lost).zip(names::number_of(lost)) {
        Some(key) => key,
        None => last_checkpointed(client, claim).await?,
    };
    let (parts, mut segments) = chain(client, epoch).await?;
    let position = parts.last().map_or(SEGMENT_HEADER, Extent::end);
    let (next_chunk, mut following) = first_uncovered(client, epoch, position).await?;
    for later in epoch + 1..=claim.epoch {
        if following.is_none() {
            following = first_uncovered(client, later, position).await?.1;
        }
    }
    let size = store.segment_bytes;
    match (segments.last_mut(), following) {
        (None, _) => segments.push(following.unwrap_or(SegmentId { base: 0, size, seed: 1 })),
        (Some(last), Some(next)) if next.base == last.base => last.size = next.size,
        (Some(last), Some(next)) => last.size = next.base.saturating_sub(last.base),
        (Some(last), None) => last.size = size.max((position - last.base).next_multiple_of(size)),
    }
    let (log_id, index) = (claim.log_id, Vec::new());
    Ok(Checkpoint {
        epoch,
        number,
        log_id,
        time_ms: 0,
        position,
        next_chunk,
        previous_seal: 0,
        segments,
        parts,
        index,
    })
}

/// Returns an epoch and a number for a missing checkpoint, which had removed the first chunk.
async fn last_checkpointed(client: &Client, claim: &Claim) -> Result<(u64, u64), StoreError> {
    for epoch in (claim.origin.epoch + 1..=claim.epoch).rev() {
        let listing = client.list(&names::chunks_of(epoch)).await?;
        if !listing.is_empty() && listing.iter().all(|it| names::number_of(&it.name) != Some(1)) {
            return Ok((epoch, 1));
        }
    }
    Ok((claim.origin.epoch, claim.origin.number))
}

/// Follows the parts up to `epoch` backwards from the last. The last segment gets no size.
async fn chain(client: &Client, epoch: u64) -> Result<(Vec<Extent>, Vec<SegmentId>), StoreError> {
    let listing = client.list_after(prefixes::PARTS, "", PARTS_EXPECTED).await?;
    let listed = listing.iter().filter_map(|object| Extent::of_part(&object.name, object.size));
    let mut listed: Vec<_> = listed.filter(|part| part.epoch <= epoch).collect();
    // Of two with one end, the newer was in use.
    listed.sort_by_key(|part| part.epoch);
    let mut by_end: BTreeMap<_, _> = listed.into_iter().map(|part| (part.end(), part)).collect();
    let (mut parts, mut segments) = (Vec::new(), Vec::<SegmentId>::new());
    let mut next = by_end.pop_last().map(|(_, part)| part);
    while let Some(part) = next {
        let records = client.records(part).await?;
        let seed = records.get(..HEADER).and_then(seed_of).unwrap_or(0);
        let first = Header::decode(&records, seed).filter(|it| it.position == part.position);
        let first = first.ok_or_else(|| StoreError::damaged_object(&part.name()))?;
        if first.gap > 0 || part.position == SEGMENT_HEADER {
            let base = part.position.saturating_sub(SEGMENT_HEADER);
            let size = segments.last().map_or(0, |later| later.base - base);
            segments.push(SegmentId { base, size, seed });
        }
        parts.push(part);
        next = first.previous_end().and_then(|end| by_end.remove(&end));
    }
    // A truncation may have removed only some parts of a segment so far.
    let start = segments.last().map_or(u64::MAX, |first| first.base);
    parts.retain(|part| part.position >= start);
    parts.reverse();
    segments.reverse();
    Ok((parts, segments))
}

/// Returns the first chunk with records from `position` on and its segment, or the epoch's end.
async fn first_uncovered(
    client: &Client,
    epoch: u64,
    position: u64,
) -> Result<(u64, Option<SegmentId>), StoreError> {
    let mut listing = client.list(&names::chunks_of(epoch)).await?;
    listing.sort_by(|one, other| one.name.cmp(&other.name));
    let mut end = listing.first().and_then(|first| names::number_of(&first.name)).unwrap_or(1);
    for object in listing.into_iter().filter(|object| object.size != SEAL_BYTES) {
        let chunk: Chunk = client.load(object.name, object.size).await?;
        if chunk.position >= position {
            return Ok((chunk.number, Some(chunk.segment)));
        }
        end = chunk.number + 1;
    }
    Ok((end, None))
}
