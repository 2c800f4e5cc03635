//! Looks for the objects that the log needs, and replaces those that are missing or cut.
//!
//! A successor without this cache could not open the log, so the owner must notice first.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, sleep, timeout};
use tracing::{error, warn};

use crate::bucket::prefixes;
use crate::engine::Shared;
use crate::error::StoreError;
use crate::objects::client::Client;
use crate::objects::format::{Checkpoint, Claim, Extent, Format, IndexObject, SEAL_BYTES, Seal};
use crate::objects::journal::Notes;
use crate::objects::link::Link;
use crate::objects::names;
use crate::objects::open::reader::cached_index_file;
use crate::objects::tasks::blocking;

/// The interval between reads of the claim and the last seal, which lifecycle rules expire first.
const READ_INTERVAL: Duration = Duration::from_secs(10);
/// The interval between listings, for each page of parts. Listings are billed by the page.
const LISTING_INTERVAL: Duration = Duration::from_secs(60);
const LISTING_INTERVAL_MAX: Duration = Duration::from_secs(3600);
const PAGE: usize = 1000;

/// An object that the log needs.
enum Needed {
    /// A checkpoint or a chunk, which the next checkpoint replaces.
    Recent,
    Part(Extent),
    Index(IndexObject),
}

struct Audit {
    shared: Arc<Shared>,
    link: Arc<Link>,
    client: Client,
}

/// Audits the log until its epoch ends.
pub(crate) async fn run(shared: Arc<Shared>, link: Arc<Link>) {
    let audit = Audit { client: link.client.without_deadline(), shared, link };
    let mut next_listing = Instant::now();
    loop {
        sleep(READ_INTERVAL).await;
        let Some(checkpoint) = audit.link.journal.checkpoint() else { continue };
        let mut result = audit.read_claim().await.and(audit.read_seal(&checkpoint).await);
        // A failover that was not safe has lost the newest objects.
        let has_failed_over = audit.measure_table().await;
        if has_failed_over || Instant::now() >= next_listing {
            result = result.and(audit.list(checkpoint.parts.len()).await);
            let pages = u32::try_from(1 + checkpoint.parts.len() / PAGE).unwrap_or(u32::MAX);
            next_listing =
                Instant::now() + LISTING_INTERVAL.saturating_mul(pages).min(LISTING_INTERVAL_MAX);
        }
        if let Err(error) = result {
            warn!(%error, "cannot check the objects of the log, retrying");
        }
    }
}

impl Audit {
    /// Returns whether the database has had a failover since the last measurement.
    async fn measure_table(&self) -> bool {
        let Some(measuring) = self.link.options.objects.table_stats() else { return false };
        // Other requests report an outage.
        let Ok(Ok(table)) = timeout(READ_INTERVAL, measuring).await else { return false };
        let before = self.client.stats().table.replace(table);
        before.is_some_and(|before| before.failovers != table.failovers)
    }

    async fn read_claim(&self) -> Result<(), StoreError> {
        let (claim, name) = (&self.link.claim, names::claim(self.link.claim.epoch));
        let found = self.client.read(&name, 0).await?;
        if found.as_ref().is_some_and(|bytes| Claim::decode(&name, bytes).is_ok()) {
            return Ok(());
        }
        self.replace(&name, claim.encode(), found.is_some()).await
    }

    /// A damaged seal stays: it still fences, which it would not between a removal and a put.
    async fn read_seal(&self, checkpoint: &Checkpoint) -> Result<(), StoreError> {
        let Some(name) = checkpoint.previous_seal_name() else { return Ok(()) };
        if self.client.read(&name, SEAL_BYTES).await?.is_some() {
            return Ok(());
        }
        let seal = Seal { writer: self.link.claim.writer, by_epoch: self.link.claim.epoch };
        self.replace(&name, seal.encode(), false).await
    }

    async fn list(&self, parts: usize) -> Result<(), StoreError> {
        let mut suspects = self.needed(&self.link.journal.notes());
        for prefix in [prefixes::CHECKPOINTS, prefixes::CHUNKS, prefixes::INDEX, prefixes::PARTS] {
            let in_prefix = suspects.keys().filter(|name| name.starts_with(prefix));
            // Removed objects sort earlier, and their delete markers would slow the listing down.
            let Some(after) = in_prefix.min().map(|first| names::just_before(first)) else {
                continue;
            };
            for object in self.client.list_after(prefix, &after, parts).await? {
                if suspects.get(&object.name).is_some_and(|(size, _)| *size == object.size) {
                    suspects.remove(&object.name);
                }
            }
        }
        if suspects.is_empty() {
            return Ok(());
        }
        // Another chunk proves that no successor had begun to remove objects.
        let begun = self.link.progress().begun;
        self.link.wait_until(|progress| progress.confirmed > begun).await;
        // A checkpoint during the listing has made some obsolete.
        let mut needed = Vec::from_iter(self.needed(&self.link.journal.notes()));
        needed.retain(|(name, _)| suspects.contains_key(name));
        needed.sort_by(|one, other| one.0.cmp(&other.0));
        for (name, (size, object)) in needed {
            self.mend(&name, size, object).await?;
        }
        Ok(())
    }

    /// Returns the sizes of the objects that a successor would read, by name.
    fn needed(&self, notes: &Notes) -> HashMap<String, (u64, Needed)> {
        let Some(checkpoint) = notes.checkpoint.as_deref() else { return HashMap::new() };
        let own = [(checkpoint.name(), (checkpoint.encode().len() as u64, Needed::Recent))];
        let chunks =
            notes.all().map(|it| (names::chunk(it.epoch, it.number), (it.size(), Needed::Recent)));
        let index =
            checkpoint.index.iter().map(|it| (it.name(), (it.len, Needed::Index(it.clone()))));
        // A full bucket loses truncated parts before its checkpoint does.
        let parts = checkpoint.parts.iter().filter(|it| it.position >= self.shared.log_start());
        let parts = parts.map(|it| (it.name(), (it.len.into(), Needed::Part(*it))));
        own.into_iter().chain(chunks).chain(index).chain(parts).collect()
    }

    async fn mend(&self, name: &str, size: u64, object: Needed) -> Result<(), StoreError> {
        let copy = blocking(|| match &object {
            Needed::Recent => None,
            Needed::Part(part) => {
                let entry = self.link.cache.lock().find(part.position)?;
                self.link.files.read(entry.segment, *part)
            }
            Needed::Index(file) => {
                cached_index_file(&self.shared.options.dir, file).map(Bytes::from)
            }
        });
        let found = self.client.read(name, size).await?;
        if found.as_ref().is_some_and(|bytes| bytes.len() as u64 == size) {
            return Ok(());
        }
        if let Some(bytes) = copy {
            return self.replace(name, bytes, found.is_some()).await;
        }
        self.client.stats().damaged_objects += 1;
        if matches!(object, Needed::Part(_)) {
            let error = StoreError::bad_object(name, "is damaged or missing");
            error!(%error, "the cache has no copy of an object of the log");
        } else {
            warn!(name, "an object of the log is damaged or missing, shipping a new checkpoint");
            self.link.request_checkpoint();
        }
        Ok(())
    }

    async fn replace(&self, name: &str, bytes: Bytes, exists: bool) -> Result<(), StoreError> {
        self.client.stats().damaged_objects += 1;
        warn!(
            name,
            "an object of the log is damaged or missing, writing it again; \
             remove any lifecycle rule from the bucket"
        );
        if exists {
            self.client.remove(name).await?;
        }
        self.client.store(name, bytes).await
    }
}
