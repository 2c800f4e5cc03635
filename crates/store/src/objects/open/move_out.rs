//! Moves a log out of an object store, onto a volume. `move_in.rs` says why a crash is harmless.

use tracing::info;

use super::acquire::{AcquiredLog, acquire};
use super::claims::{lost_claim, newest_claim};
use super::marker::{self, Directory, Marker};
use super::move_in::check_continues;
use super::restore;
use crate::disk::parents::sync_parents;
use crate::engine::directory;
use crate::error::{StoreError, io_error};
use crate::index::files;
use crate::log::segment;
use crate::objects::client::Client;
use crate::objects::format::{Claim, Format};
use crate::objects::names;
use crate::objects::tasks::blocking;
use crate::options::Options;
use crate::options::objects::ObjectOptions;

/// The name that released versions log under, and that users have in their filters.
const LOG_TARGET: &str = "waybill_store::objects::open::moving";

/// Turns the directory into a volume with the whole log, and ends the log in the object store.
pub(crate) async fn move_out(store: Options, options: ObjectOptions) -> Result<(), StoreError> {
    let client = Client::new(options.objects.clone(), options.request_timeout);
    let (newest, is_lost) = match newest_claim(&client).await {
        Err(error) if lost_claim(&error).is_some() => (None, true),
        newest => (newest?, false),
    };
    if !is_lost && newest.as_ref().is_none_or(|claim| claim.moved_out) {
        let _lock = directory::lock(&store)?;
        let interrupted = newest
            .as_ref()
            .map(|last| Marker { log_id: last.log_id, epoch: last.epoch.saturating_sub(1) });
        match marker::inspect(&store)? {
            Directory::Volume => {
                if let Some(claim) = &newest {
                    check_continues(&store, &client, claim).await?;
                }
                // A move in may have left its marker without the guard.
                return marker::remove(&store);
            }
            Directory::Cache(marker) if Some(marker) == interrupted => {
                return marker::remove(&store);
            }
            _ => {}
        }
    }
    let log = acquire(store.clone(), ObjectOptions { create: false, ..options }).await?;
    restore::fetch_all(&log.link, &log.segments).await?;
    blocking(|| sync_volume(&store, &log))?;
    let own = log.link.claim.clone();
    let last = Claim {
        epoch: own.epoch + 1,
        time_ms: log.link.options.clock.now_ms(),
        moved_out: true,
        ..own
    };
    if client.create(&names::claim(last.epoch), last.encode(), None).await?.is_some() {
        return Err(StoreError::Fenced);
    }
    blocking(|| marker::remove(&store))?;
    info!(target: LOG_TARGET, dir = %store.dir.display(), "moved the log out of the object store");
    Ok(())
}

fn sync_volume(store: &Options, log: &AcquiredLog) -> Result<(), StoreError> {
    for &segment in &log.segments {
        log.link.files.allocate(segment)?;
        log.link.files.sync(segment)?;
    }
    let sync_rest = || {
        if !log.checkpoint.index.is_empty() {
            files::open_all(&store.dir)?.iter().try_for_each(|index| index.file.sync_all())?;
            files::directories(&store.dir).iter().try_for_each(|dir| segment::sync_dir(dir))?;
        }
        segment::sync_dir(&store.log_dir())?;
        sync_parents(&store.log_dir())
    };
    sync_rest().map_err(|error| io_error("syncing", &store.dir, error))
}
