//! [`Objects`] in a bucket of any supported object store, through the crate `object_store`.
//!
//! Each call is one attempt. A retry of the crate would report its own first put as a conflict, so
//! the store retries instead, and compares contents.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::TryStreamExt;
use object_store::path::Path;
use object_store::{ObjectMeta, ObjectStoreExt};
use parking_lot::Mutex;
use tracing::{error, info};
use waybill_ops::config::Invalid;

use super::connect::connect;
use super::connection::{Connection, PutStyle};
use super::dialect::{Dialect, Verb};
use super::errors::{Attempt, ErrorResponse, explain};
use super::interface::{Creation, ObjectError, ObjectFuture, ObjectInfo, Objects};
use super::options::{BucketCredentials, BucketOptions, MountedFiles, Target};

/// Interval between checks for new credentials and authorities.
const RELOAD_INTERVAL: Duration = Duration::from_secs(1);

/// The objects below one prefix of a bucket. Clones share their connections.
#[derive(Clone)]
pub struct Bucket {
    shared: Arc<Shared>,
    /// Empty, or ends with a slash.
    prefix: String,
    /// Whether a put must fail rather than risk overwriting an object.
    must_fence: bool,
    learnt: Arc<Mutex<BucketTraits>>,
}

struct Shared {
    options: BucketOptions,
    target: Target,
    loaded: Mutex<LoadedConnection>,
}

struct LoadedConnection {
    connection: Arc<Connection>,
    files: MountedFiles,
    checked: Instant,
    /// The failure of the last reload, which is logged only once.
    problem: Option<Invalid>,
}

/// What the responses to puts have shown about the bucket.
#[derive(Debug, Clone, Copy, Default)]
struct BucketTraits {
    style: PutStyle,
    is_versioned: bool,
}

impl Bucket {
    /// Checks the options and reads the files that they name, without sending a request.
    ///
    /// # Errors
    /// Names the configuration key whose value or file is unusable.
    pub fn new(options: &BucketOptions) -> Result<Self, Invalid> {
        let target = options.target()?;
        let files = options.read_files(target.dialect)?;
        let connection = Arc::new(connect(&target, &files)?);
        let loaded = LoadedConnection { connection, files, checked: Instant::now(), problem: None };
        let prefix = target.prefix.clone();
        let shared = Shared { options: options.clone(), target, loaded: Mutex::new(loaded) };
        Ok(Self { shared: Arc::new(shared), prefix, must_fence: true, learnt: Arc::default() })
    }

    /// Returns the objects below `name`.
    #[must_use]
    pub fn below(&self, name: &str) -> Self {
        Self { prefix: format!("{}{name}/", self.prefix), ..self.clone() }
    }

    /// Returns the same objects for a writer that has a lock of its own, as a backup has.
    ///
    /// Its puts also work in stores that reject or ignore conditions, and are not atomic there.
    #[must_use]
    pub fn without_fence(&self) -> Self {
        Self { must_fence: false, learnt: Arc::default(), ..self.clone() }
    }

    /// Returns what an operator should know about the bucket, as far as its puts have shown it.
    #[must_use]
    pub fn remarks(&self) -> Vec<&'static str> {
        let BucketTraits { style, is_versioned } = *self.learnt.lock();
        let remarks = [
            (
                is_versioned,
                "The bucket keeps versions. That works, but removed objects are still billed. Add \
                 a lifecycle rule that expires noncurrent versions and delete markers, for a log \
                 after a day.",
            ),
            (
                style.with_checksum,
                "The bucket demands checksums, as with Object Lock. That suits backups, but a log \
                 would pay for every object until its retention ends.",
            ),
            (
                self.dialect() == Dialect::Cos,
                "COS is reported to let two simultaneous puts of one name succeed, which a short \
                 test can miss. A takeover from a running broker could then lose messages.",
            ),
        ];
        remarks.into_iter().filter_map(|(holds, text)| holds.then_some(text)).collect()
    }

    fn dialect(&self) -> Dialect {
        self.shared.target.dialect
    }

    fn path(&self, name: &str) -> Result<Path, ObjectError> {
        Path::parse(format!("{}{name}", self.prefix))
            .map_err(|error| ObjectError::Rejected(format!("{error}; check brokerName")))
    }

    fn info(&self, object: &ObjectMeta) -> Option<ObjectInfo> {
        Some(ObjectInfo {
            name: object.location.as_ref().strip_prefix(&self.prefix)?.to_owned(),
            size: object.size,
            modified_ms: object.last_modified.timestamp_millis(),
        })
    }

    /// Puts an object, and again in another style if the store rejects this one.
    async fn put(&self, name: &str, bytes: Bytes) -> Result<Creation, ObjectError> {
        let (path, connection) = (self.path(name)?, self.shared.connection());
        let mut style = self.learnt.lock().style;
        loop {
            if style.without_condition && self.read(name).await?.is_some() {
                return Ok(Creation::Exists);
            }
            let error = match connection.put(&path, bytes.clone(), style).await {
                Ok(put) => {
                    self.learn(style, put.version.as_deref());
                    return Ok(Creation::Created);
                }
                Err(error) => error,
            };
            let can_add_checksum = !style.with_checksum && connection.checksummed.is_some();
            let can_drop_condition = !style.without_condition && !self.must_fence;
            match ErrorResponse::of(&error) {
                // A log reads the object after a conflict. Other callers trust the answer.
                Some(it) if it.is_race() && !self.must_fence => {
                    return Err(self.explain(&error, Verb::Create));
                }
                Some(it) if it.is_conflict(self.dialect()) => return Ok(Creation::Exists),
                Some(it) if it.may_need_checksum() && can_add_checksum => {
                    style.with_checksum = true
                }
                Some(it) if it.rejects_conditions() && can_drop_condition => {
                    style.without_condition = true;
                }
                _ => return Err(self.explain(&error, Verb::Create)),
            }
        }
    }

    fn learn(&self, style: PutStyle, version: Option<&str>) {
        let mut learnt = self.learnt.lock();
        learnt.style = style;
        // Google numbers the generations of objects even without versioning.
        learnt.is_versioned |= self.dialect() != Dialect::Google
            && version.is_some_and(|version| !matches!(version, "" | "null"));
    }

    /// Versioning can be enabled while a log is open, and cannot be undone.
    fn check_fence(&self) -> Result<(), ObjectError> {
        let dialect = self.dialect();
        if self.must_fence && dialect.forbid_header().is_some() && self.learnt.lock().is_versioned {
            let remedy = dialect.fence_remedy();
            let reason = format!("the bucket has versioning and cannot fence a broker; {remedy}");
            return Err(ObjectError::Rejected(reason));
        }
        Ok(())
    }

    fn explain(&self, error: &object_store::Error, verb: Verb) -> ObjectError {
        let Shared { options, target, .. } = &*self.shared;
        let has_identity = options.credentials == BucketCredentials::Instance;
        let is_express = target.bucket.ends_with("--x-s3");
        explain(error, Attempt { dialect: target.dialect, verb, has_identity, is_express })
    }

    fn unless_missing<T>(
        &self,
        result: object_store::Result<T>,
        verb: Verb,
    ) -> Result<Option<T>, ObjectError> {
        match result {
            Ok(value) => Ok(Some(value)),
            Err(error) if ErrorResponse::of(&error).is_some_and(ErrorResponse::is_missing) => {
                Ok(None)
            }
            Err(error) => Err(self.explain(&error, verb)),
        }
    }
}

impl Shared {
    fn connection(&self) -> Arc<Connection> {
        let mut loaded = self.loaded.lock();
        if loaded.checked.elapsed() >= RELOAD_INTERVAL {
            loaded.checked = Instant::now();
            let problem = self.reload(&mut loaded).err();
            if problem != loaded.problem
                && let Some(Invalid { key, reason }) = &problem
            {
                error!(key, reason, "cannot load a changed file, keeping its old contents");
            }
            loaded.problem = problem;
        }
        loaded.connection.clone()
    }

    fn reload(&self, loaded: &mut LoadedConnection) -> Result<(), Invalid> {
        let read = || self.options.read_files(self.target.dialect);
        let files = read()?;
        // The second reading rules out a mix of two versions of a Secret.
        if files != loaded.files && files == read()? {
            loaded.connection = Arc::new(connect(&self.target, &files)?);
            loaded.files = files;
            info!("loaded new credentials or authorities for the object store");
        }
        Ok(())
    }
}

// Derived output would contain the client's keys.
impl std::fmt::Debug for Bucket {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.location())
    }
}

impl Objects for Bucket {
    fn location(&self) -> String {
        let url = format!("{}/{}", self.shared.target.root(), self.prefix.trim_end_matches('/'));
        match self.shared.options.endpoint.as_str() {
            "" => url,
            endpoint => format!("{url} at {endpoint}"),
        }
    }

    fn fence_remedy(&self) -> String {
        self.dialect().fence_remedy()
    }

    fn create<'a>(&'a self, name: &'a str, bytes: Bytes) -> ObjectFuture<'a, Creation> {
        Box::pin(async move {
            self.check_fence()?;
            let creation = self.put(name, bytes).await?;
            self.check_fence().map(|()| creation)
        })
    }

    fn read<'a>(&'a self, name: &'a str) -> ObjectFuture<'a, Option<Bytes>> {
        Box::pin(async move {
            let (path, connection) = (self.path(name)?, self.shared.connection());
            let read = async { connection.store.get(&path).await?.bytes().await };
            self.unless_missing(read.await, Verb::Read)
        })
    }

    fn list<'a>(&'a self, prefix: &'a str, after: &'a str) -> ObjectFuture<'a, Vec<ObjectInfo>> {
        Box::pin(async move {
            let (folder, connection) = (self.path(prefix)?, self.shared.connection());
            // Some servers reject a start outside the prefix.
            let pages = match after.strip_prefix(prefix) {
                None | Some("") => connection.store.list(Some(&folder)),
                Some(_) => connection.store.list_with_offset(Some(&folder), &self.path(after)?),
            };
            let listed: Vec<ObjectMeta> =
                pages.try_collect().await.map_err(|error| self.explain(&error, Verb::List))?;
            let is_wanted =
                |info: &ObjectInfo| info.name.starts_with(prefix) && *info.name > *after;
            Ok(listed.iter().filter_map(|object| self.info(object)).filter(is_wanted).collect())
        })
    }

    fn remove<'a>(&'a self, name: &'a str) -> ObjectFuture<'a, ()> {
        Box::pin(async move {
            let (path, connection) = (self.path(name)?, self.shared.connection());
            self.unless_missing(connection.remove(&path).await, Verb::Remove).map(drop)
        })
    }
}
