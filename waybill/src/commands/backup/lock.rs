//! Admits one writer to a repository, so that none removes parts that another relies on.
//!
//! A writer creates a file and then lists the others, so of two writers at least one sees the
//! other. It replaces its file while it works. The file of a killed writer becomes stale, judged by
//! the repository's clock, and the next writer removes it.

use std::time::{Duration, Instant};

use bytes::Bytes;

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
    file: String,
    renewed: Instant,
}

impl<'a> Lock<'a> {
    /// Waits for other writers to finish, or for `interruption`.
    pub(super) async fn acquire(
        repository: &'a Repository,
        mut interruption: impl Future<Output = Failure> + Unpin,
        format: Format,
    ) -> Result<Self, Failure> {
        let (began, mut is_reported) = (Instant::now(), false);
        let busy = format!("another backup is writing to {}", repository.location);
        loop {
            let lock =
                Self { repository, file: create(repository).await?, renewed: Instant::now() };
            let mut files = repository.list(LOCKS).await?;
            let own = files.iter().find(|it| it.name == lock.file).map(|it| it.modified_ms);
            files.retain(|it| it.name != lock.file && it.name.ends_with(EXTENSION));
            if files.is_empty() {
                return Ok(lock);
            }
            let is_stale = |ms: i64| own.is_some_and(|own| own.abs_diff(ms) > STALE_MS);
            let (stale, live): (Vec<_>, _) = files.iter().partition(|it| is_stale(it.modified_ms));
            for file in stale {
                repository.remove(&file.name).await?;
            }
            // Look again even if all were stale: one may have been replaced meanwhile.
            lock.release().await;
            if began.elapsed() >= WAIT_MAX {
                return Err(Failure::failed(busy).hint("again when it has finished"));
            }
            if !live.is_empty() {
                if !std::mem::replace(&mut is_reported, true) {
                    output::progress(format, &format!("{busy} or was just killed, waiting"));
                }
                let pause = Duration::from_millis(rand::random_range(500..2_000));
                if let Ok(failure) = tokio::time::timeout(pause, &mut interruption).await {
                    return Err(failure);
                }
            }
        }
    }

    /// Renews the lock if that is due. Call it between steps.
    pub(super) async fn keep(&mut self) -> Result<(), Failure> {
        if self.renewed.elapsed() < RENEW_INTERVAL { Ok(()) } else { self.renew().await }
    }

    /// Proves that no other writer has worked since the lock was acquired.
    pub(super) async fn renew(&mut self) -> Result<(), Failure> {
        let renewed = Instant::now();
        let old = std::mem::replace(&mut self.file, create(self.repository).await?);
        if self.repository.read(&old).await?.is_none() {
            let message = "this backup stalled for a minute, and another one took the repository";
            return Err(Failure::failed(message).hint("again when it has finished"));
        }
        self.renewed = renewed;
        self.repository.remove(&old).await
    }

    pub(super) async fn release(self) {
        // A file that stays only delays the next writer.
        let _ = self.repository.remove(&self.file).await;
    }
}

async fn create(repository: &Repository) -> Result<String, Failure> {
    let file = format!("{LOCKS}{:032x}{EXTENSION}", rand::random::<u128>());
    repository.create(&file, Bytes::new()).await?;
    Ok(file)
}
