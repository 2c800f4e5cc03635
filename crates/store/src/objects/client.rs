//! Requests to the object store, with retries, hedging and timeouts.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};
use tracing::warn;

use super::format::{self, Chunk, Extent, Format, IndexObject};
use super::names;
use super::stats::ObjectStats;
use crate::bucket::interface::{Creation, ObjectError, ObjectFuture, ObjectInfo, Objects, Tuning};
use crate::bucket::prefixes;
use crate::error::StoreError;
use crate::rows::version::FormatVersion;

const FIRST_PAUSE: Duration = Duration::from_millis(20);
/// The longest pause between attempts. After an outage, an owner must resume before its peers,
/// whose puts succeed again, take it for dead.
const LONGEST_PAUSE: Duration = Duration::from_millis(500);
/// The default time after which a request is sent a second time.
pub(crate) const HEDGE_AFTER: Duration = Duration::from_secs(1);
/// The timeout of a request, which suits a slow object store.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(60);
/// The timeout of its duplicate, which suits a dead connection.
const HEDGE_TIMEOUT: Duration = Duration::from_secs(2);
/// The transfer rate that all time limits allow for.
const BYTES_PER_MS: u64 = 1024;
/// A rejection or a missing object counts at this attempt. A gateway may lack its route briefly.
const ATTEMPTS: u32 = 4;
const WARN_INTERVAL: Duration = Duration::from_secs(10);

/// Sends requests until they succeed. Clones share their statistics.
#[derive(Debug, Clone)]
pub(crate) struct Client {
    objects: Arc<dyn Objects>,
    /// The time after which a request fails. Without it, even rejected requests are retried.
    deadline: Option<Duration>,
    stats: Arc<Mutex<ObjectStats>>,
    /// The last failure that was logged, and when.
    reported: Arc<Mutex<Option<(ObjectError, Instant)>>>,
    chunk_rejected: Arc<Notify>,
    /// The last lasting rejection of a put.
    put_rejection: Arc<Mutex<Option<ObjectError>>>,
}

/// A request that can be repeated.
struct Request<'a, T> {
    verb: &'static str,
    name: &'a str,
    /// The expected size of the request or its response.
    bytes: u64,
    attempt: &'a (dyn Fn() -> ObjectFuture<'a, T> + Sync),
}

impl Client {
    pub(crate) fn new(objects: Arc<dyn Objects>, deadline: Duration) -> Self {
        let (stats, reported, chunk_rejected, put_rejection) = Default::default();
        Self { objects, deadline: Some(deadline), stats, reported, chunk_rejected, put_rejection }
    }

    /// Returns a client that retries until its task is stopped.
    pub(crate) fn without_deadline(&self) -> Self {
        Self { deadline: None, ..self.clone() }
    }

    pub(crate) fn tuning(&self) -> Tuning {
        self.objects.tuning()
    }

    pub(crate) fn stats(&self) -> MutexGuard<'_, ObjectStats> {
        self.stats.lock()
    }

    /// Completes when the object store keeps rejecting the put of a chunk.
    pub(super) async fn chunk_rejected(&self) {
        self.chunk_rejected.notified().await;
    }

    /// Returns the error for a problem with this log that a person must solve.
    pub(crate) fn unusable(&self, reason: &str) -> StoreError {
        StoreError::Unusable(format!("object store {}: {reason}", self.objects.location()).into())
    }

    /// Returns the error for an object store that makes no progress.
    pub(crate) fn unavailable(&self) -> StoreError {
        let cause = match &*self.reported.lock() {
            Some((error, at)) if at.elapsed() < 2 * WARN_INTERVAL => error.to_string(),
            _ => self.stall_cause(),
        };
        StoreError::ObjectStore(format!("{}: {cause}", self.objects.location()).into())
    }

    fn stall_cause(&self) -> String {
        self.objects.stall_cause().unwrap_or_else(|| "no response".to_owned())
    }

    /// Returns the error for a send while the object store rejects puts.
    pub(crate) fn puts_rejected(&self) -> StoreError {
        let cause = self.put_rejection.lock().as_ref().map(ToString::to_string);
        StoreError::PutsRejected(cause.as_deref().unwrap_or("no response").into())
    }

    /// Returns whether this put is rejected like the last one. Other failures, such as a limit on
    /// bodies, do not count. The object may exist afterwards.
    pub(crate) async fn is_still_rejected(&self, name: &str, bytes: &Bytes) -> bool {
        let limit = HEDGE_TIMEOUT + Duration::from_millis(bytes.len() as u64 / BYTES_PER_MS);
        for _ in 0..ATTEMPTS {
            match timeout(limit, self.create_once(name, bytes)).await {
                Ok(Ok(_)) => return false,
                Ok(Err(error)) if self.put_rejection.lock().as_ref() == Some(&error) => {
                    return true;
                }
                // A server that rejects a put early may close the connection during the body.
                _ => sleep(FIRST_PAUSE).await,
            }
        }
        false
    }

    /// Creates an object. `Exists` may be the result of an earlier attempt of the same call.
    pub(crate) async fn try_create(
        &self,
        name: &str,
        bytes: Bytes,
    ) -> Result<Creation, StoreError> {
        let attempt = &|| self.create_once(name, &bytes);
        self.send(Request { verb: "put", name, bytes: bytes.len() as u64, attempt }, None).await
    }

    /// Creates an object. Returns the existing contents if they differ from `bytes`.
    pub(crate) async fn create(
        &self,
        name: &str,
        bytes: Bytes,
        hedge_after: Option<Duration>,
    ) -> Result<Option<Bytes>, StoreError> {
        let exists = AtomicBool::new(false);
        let attempt = &|| self.create_or_compare(name, &bytes, &exists).boxed();
        let request = Request { verb: "put", name, bytes: bytes.len() as u64, attempt };
        self.send(request, hedge_after).await
    }

    /// Creates an object whose name nobody uses for other contents.
    pub(crate) async fn store(&self, name: &str, bytes: Bytes) -> Result<(), StoreError> {
        match self.create(name, bytes, None).await? {
            None => Ok(()),
            Some(_) => Err(StoreError::damaged_object(name)),
        }
    }

    /// Keeps older releases out of the log.
    pub(crate) async fn store_guard(&self, version: FormatVersion) -> Result<(), StoreError> {
        self.try_create(&names::claim(version.guard_epoch()), format::guard(version))
            .await
            .map(drop)
    }

    /// Reads an object of about `bytes` bytes.
    pub(crate) async fn read(&self, name: &str, bytes: u64) -> Result<Option<Bytes>, StoreError> {
        let attempt = &|| self.read_once(name).boxed();
        self.send(Request { verb: "read", name, bytes, attempt }, None).await
    }

    /// Reads an object that should exist, so one response does not prove it missing.
    pub(crate) async fn find(&self, name: &str, bytes: u64) -> Result<Option<Bytes>, StoreError> {
        for attempt in 1..ATTEMPTS {
            if let Some(found) = self.read(name, bytes).await? {
                return Ok(Some(found));
            }
            sleep(FIRST_PAUSE * attempt).await;
        }
        self.read(name, bytes).await
    }

    /// Reads an object that must exist.
    pub(crate) async fn require(&self, name: &str, bytes: u64) -> Result<Bytes, StoreError> {
        self.find(name, bytes).await?.ok_or_else(|| StoreError::missing_object(name))
    }

    /// Reads and decodes an object that must exist.
    pub(crate) async fn load<T: Format>(&self, name: String, bytes: u64) -> Result<T, StoreError> {
        T::decode(&name, &self.require(&name, bytes).await?)
    }

    /// Reads and verifies the records of an extent.
    pub(crate) async fn records(&self, extent: Extent) -> Result<Bytes, StoreError> {
        let name = extent.name();
        let mut bytes = self.require(&name, extent.len.into()).await?;
        if extent.chunk.is_some() {
            bytes = Chunk::decode(&name, &bytes)?.records;
        }
        if extent.matches(&bytes) { Ok(bytes) } else { Err(StoreError::damaged_object(&name)) }
    }

    /// Reads and verifies a file of the index.
    pub(crate) async fn index_file(&self, file: &IndexObject) -> Result<Bytes, StoreError> {
        let bytes = self.require(&file.name(), file.len).await?;
        if file.matches(&bytes) { Ok(bytes) } else { Err(StoreError::damaged_object(&file.name())) }
    }

    /// Lists the objects under `prefix`, of which there are at most a few thousand.
    pub(crate) async fn list(&self, prefix: &str) -> Result<Vec<ObjectInfo>, StoreError> {
        self.list_after(prefix, "", 0).await
    }

    /// Lists about `count` objects under `prefix` whose names sort after `after`.
    pub(crate) async fn list_after(
        &self,
        prefix: &str,
        after: &str,
        count: usize,
    ) -> Result<Vec<ObjectInfo>, StoreError> {
        let attempt = &|| {
            self.stats().lists += 1;
            self.objects.list(prefix, after)
        };
        let bytes = count as u64 * BYTES_PER_MS;
        self.send(Request { verb: "list", name: prefix, bytes, attempt }, None).await
    }

    pub(crate) async fn remove(&self, name: &str) -> Result<(), StoreError> {
        let attempt = &|| {
            self.stats().removals += 1;
            self.objects.remove(name)
        };
        self.send(Request { verb: "remove", name, bytes: 0, attempt }, None).await
    }

    fn create_once<'a>(&'a self, name: &'a str, bytes: &Bytes) -> ObjectFuture<'a, Creation> {
        self.stats().puts += 1;
        self.stats().put_bytes += bytes.len() as u64;
        self.objects.create(name, bytes.clone())
    }

    async fn read_once(&self, name: &str) -> Result<Option<Bytes>, ObjectError> {
        self.stats().reads += 1;
        let found = self.objects.read(name).await?;
        self.stats().read_bytes += found.as_ref().map_or(0, |bytes| bytes.len() as u64);
        Ok(found)
    }

    /// Once the object `exists`, only the read is repeated. MinIO closes the connection after a
    /// conflict, so a read that directly follows the put may fail every time.
    async fn create_or_compare(
        &self,
        name: &str,
        bytes: &Bytes,
        exists: &AtomicBool,
    ) -> Result<Option<Bytes>, ObjectError> {
        if !exists.load(Ordering::Relaxed)
            && self.create_once(name, bytes).await? == Creation::Created
        {
            return Ok(None);
        }
        exists.store(true, Ordering::Relaxed);
        let Some(found) = self.read_once(name).await? else {
            exists.store(false, Ordering::Relaxed);
            return Err(ObjectError::Unavailable("another put of this name is pending".into()));
        };
        // The object may be from an earlier attempt whose response was lost.
        Ok((found != *bytes).then_some(found))
    }

    /// Retries a request, and a duplicate if it is slow. Returns the first response.
    async fn send<T>(
        &self,
        request: Request<'_, T>,
        hedge_after: Option<Duration>,
    ) -> Result<T, StoreError> {
        let transfer = Duration::from_millis(request.bytes / BYTES_PER_MS);
        let hedge = async {
            sleep(hedge_after.unwrap_or(HEDGE_AFTER + transfer)).await;
            self.stats().hedges += 1;
            self.retry(&request, HEDGE_TIMEOUT + transfer).await
        };
        let deadline = self.deadline.unwrap_or_default().saturating_add(transfer);
        // Boxing keeps the futures of callers small, which may queue many.
        tokio::select! {
            biased;
            result = Box::pin(self.retry(&request, ATTEMPT_TIMEOUT + transfer)) => result,
            result = Box::pin(hedge) => result,
            () = sleep(deadline), if self.deadline.is_some() => Err(self.unavailable()),
        }
    }

    async fn retry<T>(
        &self,
        request: &Request<'_, T>,
        mut limit: Duration,
    ) -> Result<T, StoreError> {
        let (mut pause, mut rejections) = (FIRST_PAUSE, 0_u32);
        loop {
            let error = match timeout(limit, (request.attempt)()).await {
                Ok(Ok(response)) => return Ok(response),
                Ok(Err(error)) => error,
                Err(_) => {
                    // A slow listing is heavy work for the server, which repeats would multiply.
                    if request.verb == "list" {
                        limit = limit.max(ATTEMPT_TIMEOUT.min(2 * limit));
                    }
                    ObjectError::Unavailable(self.stall_cause())
                }
            };
            let is_rejection = !matches!(error, ObjectError::Unavailable(_));
            rejections = if is_rejection { rejections.saturating_add(1) } else { 0 };
            // The probe provokes conflicts, after which MinIO closes connections unannounced.
            let is_expected = request.name.starts_with(prefixes::PROBES)
                && pause <= 4 * FIRST_PAUSE
                && matches!(error, ObjectError::Unavailable(_));
            if !is_expected {
                self.on_failure(request.verb, request.name, error, rejections)?;
            }
            sleep(pause).await;
            pause = LONGEST_PAUSE.min(2 * pause);
        }
    }

    /// Counts and logs a failure. Returns an error if the request is not to be retried.
    fn on_failure(
        &self,
        verb: &str,
        name: &str,
        error: ObjectError,
        rejections: u32,
    ) -> Result<(), StoreError> {
        self.stats().failures += 1;
        if verb == "put" && rejections >= ATTEMPTS {
            *self.put_rejection.lock() = Some(error.clone());
        }
        match rejections {
            ATTEMPTS.. if self.deadline.is_some() => {
                return Err(self.unusable(&format!("cannot {verb} {name}: {error}")));
            }
            ATTEMPTS.. if verb == "put" && name.starts_with(prefixes::CHUNKS) => {
                self.chunk_rejected.notify_waiters();
            }
            1..ATTEMPTS => return Ok(()),
            _ => {}
        }
        let mut reported = self.reported.lock();
        if reported.as_ref().is_none_or(|(_, at)| at.elapsed() >= WARN_INTERVAL) {
            let store = self.objects.location();
            warn!(store, verb, name, %error, "a request to the object store failed, retrying");
            *reported = Some((error, Instant::now()));
        }
        Ok(())
    }
}
