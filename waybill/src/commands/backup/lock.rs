//! Admits one writer to a repository, so that none removes parts that another relies on.
//!
//! A writer creates a file and then lists the others, so of two writers at least one sees the
//! other. It replaces its file while it works. The file of a killed writer becomes stale, judged by
//! the repository's clock, and the next writer removes it.

use std::time::{Duration, Instant};

use bytes::Bytes;
use waybill_store::ObjectInfo;

use super::repository::Repository;
use crate::failure::Failure;
use crate::output::{self, Format};

const LOCKS: &str = "locks/";
const EXTENSION: &str = ".lock";
const RENEW_INTERVAL: Duration = Duration::from_secs(10);
const STALE_MS: u64 = 60_000;
/// Long enough for the file of a writer that was just killed to become stale.
const WAIT_MAX: Duration = Duration::from_secs(90);

pub(super) struct Lock<'a> {
    repository: &'a Repository,
    /// The file that may exist.
    file: Option<String>,
    renewed: Instant,
}

impl<'a> Lock<'a> {
    pub(super) fn new(repository: &'a Repository) -> Self {
        Self { repository, file: None, renewed: Instant::now() }
    }

    /// Waits for other writers. Call [`Lock::release`] however this ends.
    pub(super) async fn acquire(&mut self, format: Format) -> Result<(), Failure> {
        let (repository, began, mut is_reported) = (self.repository, Instant::now(), false);
        let busy = format!("another backup is writing to {}", repository.location);
        loop {
            let file = self.file.insert(new_name()).clone();
            repository.create(&file, Bytes::new()).await?;
            self.renewed = Instant::now();
            // A listing that lacks this file may lack another writer's, too.
            let own_in =
                |files: &[ObjectInfo]| Some(files.iter().find(|it| it.name == file)?.modified_ms);
            let mut files = repository.list_current(LOCKS, |files| own_in(files).is_some()).await?;
            let Some(own) = own_in(&files) else {
                let message = format!("the listing of {} omits a new file", repository.location);
                let hint = "a store with consistent listings, and no cache before it";
                return Err(Failure::failed(message).hint(hint));
            };
            files.retain(|it| it.name != file && it.name.ends_with(EXTENSION));
            if files.is_empty() {
                return Ok(());
            }
            let is_stale = |ms: i64| own.abs_diff(ms) > STALE_MS;
            let (stale, live): (Vec<_>, _) = files.iter().partition(|it| is_stale(it.modified_ms));
            for file in stale {
                repository.remove(&file.name).await?;
            }
            // Look again even if all were stale: one may have been replaced meanwhile.
            self.release().await;
            if began.elapsed() >= WAIT_MAX {
                return Err(Failure::failed(busy).hint("again when it has finished"));
            }
            if !live.is_empty() {
                if !std::mem::replace(&mut is_reported, true) {
                    output::progress(format, &format!("{busy} or was just killed, waiting"));
                }
                tokio::time::sleep(Duration::from_millis(rand::random_range(500..2_000))).await;
            }
        }
    }

    /// Renews the lock if that is due. Call it between steps.
    pub(super) async fn keep(&mut self) -> Result<(), Failure> {
        if self.renewed.elapsed() < RENEW_INTERVAL { Ok(()) } else { self.renew().await }
    }

    /// Proves that no other writer has worked since the lock was acquired.
    pub(super) async fn renew(&mut self) -> Result<(), Failure> {
        let (renewed, file) = (Instant::now(), new_name());
        self.repository.create(&file, Bytes::new()).await?;
        let old = self.file.replace(file).unwrap_or_default();
        if self.repository.read(&old).await?.is_none() {
            let message = "this backup stalled for a minute, and another one took the repository";
            return Err(Failure::failed(message).hint("again when it has finished"));
        }
        self.renewed = renewed;
        self.repository.remove(&old).await
    }

    pub(super) async fn release(&mut self) {
        if let Some(file) = &self.file {
            // A file that stays only delays the next writer.
            let _ = self.repository.remove(file).await;
        }
        self.file = None;
    }
}

fn new_name() -> String {
    format!("{LOCKS}{:032x}{EXTENSION}", rand::random::<u128>())
}
