//! The directory or bucket that has the backups. A file appears whole or not at all.

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, File, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use waybill_store::{
    BucketOptions, Creation, LISTING_DELAY_MAX, LISTING_PAUSE, ObjectError, ObjectFolder,
    ObjectFuture, ObjectInfo,
};

use crate::bucket::{BucketArgs, URL_FORMS, unknown_url, with_options};
use crate::failure::Failure;
use crate::quantity;

/// The pause before a request is repeated.
pub(super) const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// A rejection counts at this attempt, because a gateway may lack its route briefly.
const REJECTIONS: u32 = 4;
/// The suffix of a file that is being written.
pub(super) const UNFINISHED: &str = ".tmp";

/// Options for reaching a repository.
#[derive(Debug, clap::Args)]
pub(super) struct Access {
    #[command(flatten)]
    bucket: BucketArgs,
    /// How long to repeat a request to an unreachable bucket or broker
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = quantity::duration)]
    pub(super) retry_for: Duration,
}

pub(super) struct Repository {
    /// The path or URL, for messages.
    pub(super) location: String,
    storage: Storage,
    /// The permissions of new files in a directory, if others are to read them.
    file_mode: Option<u32>,
    retry_for: Duration,
}

enum Storage {
    Directory(PathBuf),
    Bucket(Arc<dyn ObjectFolder>),
}

impl Repository {
    /// Checks the options, without sending a request.
    pub(super) fn open(location: &str, access: &Access) -> Result<Self, Failure> {
        let storage = if BucketOptions::has_scheme(location) {
            Storage::Bucket(access.bucket.open(location)?.for_locked_writer())
        } else if is_directory_name(location) && !access.bucket.are_given() {
            Storage::Directory(location.into())
        } else {
            // A mistyped URL must not become a directory on this machine.
            let failure = unknown_url(location);
            return Err(failure.hint(format!("{URL_FORMS}; a directory takes no bucket options")));
        };
        let location = location.trim_end_matches('/').to_owned();
        Ok(Self { location, storage, file_mode: None, retry_for: access.retry_for })
    }

    pub(super) fn with_file_mode(self, file_mode: Option<u32>) -> Result<Self, Failure> {
        if file_mode.is_some() && !matches!(self.storage, Storage::Directory(_)) {
            let failure = Failure::usage("--file-mode applies only to a directory");
            return Err(failure.hint("the bucket's policy instead"));
        }
        Ok(Self { file_mode, ..self })
    }

    /// Fails for a missing directory, which would look like a repository without backups.
    pub(super) fn check_exists(&self) -> Result<(), Failure> {
        match &self.storage {
            Storage::Directory(dir) if !dir.is_dir() => {
                let failure = Failure::failed(format!("{} is not a directory", self.location));
                Err(failure.hint("--from with the value that backup create had in --to"))
            }
            _ => Ok(()),
        }
    }

    /// Writes a file durably, unless it exists.
    pub(super) async fn create(&self, name: &str, bytes: Bytes) -> Result<Creation, Failure> {
        match &self.storage {
            Storage::Bucket(bucket) => self.retry(|| bucket.create(name, bytes.clone())).await,
            Storage::Directory(dir) => {
                let mode = self.file_mode;
                on_disk("write", dir.join(name), move |path| create(path, &bytes, mode)).await
            }
        }
    }

    /// Returns `None` if the file does not exist.
    pub(super) async fn read(&self, name: &str) -> Result<Option<Bytes>, Failure> {
        match &self.storage {
            Storage::Bucket(bucket) => self.retry(|| bucket.read(name)).await,
            Storage::Directory(dir) => {
                let read = |path: &Path| unless_missing(fs::read(path).map(Bytes::from));
                on_disk("read", dir.join(name), read).await
            }
        }
    }

    /// Lists a folder, whose name ends with a slash.
    pub(super) async fn list(&self, folder: &'static str) -> Result<Vec<ObjectInfo>, Failure> {
        match &self.storage {
            Storage::Bucket(bucket) => self.retry(|| bucket.list(folder, "")).await,
            Storage::Directory(dir) => {
                on_disk("list", dir.join(folder), move |path| list(path, folder)).await
            }
        }
    }

    /// Lists a folder until `is_current` accepts it, or a bucket has had its time to catch up.
    pub(super) async fn list_current(
        &self,
        folder: &'static str,
        is_current: impl Fn(&[ObjectInfo]) -> bool,
    ) -> Result<Vec<ObjectInfo>, Failure> {
        let (began, is_bucket) = (Instant::now(), matches!(self.storage, Storage::Bucket(_)));
        loop {
            let files = self.list(folder).await?;
            if is_current(&files) || !is_bucket || began.elapsed() >= LISTING_DELAY_MAX {
                return Ok(files);
            }
            tokio::time::sleep(LISTING_PAUSE).await;
        }
    }

    /// Returns the sizes of a folder's files, by name.
    pub(super) async fn sizes(
        &self,
        folder: &'static str,
    ) -> Result<BTreeMap<String, u64>, Failure> {
        Ok(self.list(folder).await?.into_iter().map(|file| (file.name, file.size)).collect())
    }

    /// A missing file is not an error.
    pub(super) async fn remove(&self, name: &str) -> Result<(), Failure> {
        match &self.storage {
            Storage::Bucket(bucket) => self.retry(|| bucket.remove(name)).await,
            Storage::Directory(dir) => {
                let remove = |path: &Path| unless_missing(fs::remove_file(path)).map(drop);
                on_disk("remove", dir.join(name), remove).await
            }
        }
    }

    async fn retry<'a, T>(&self, request: impl Fn() -> ObjectFuture<'a, T>) -> Result<T, Failure> {
        let (mut failing_since, mut rejections) = (None, 0);
        loop {
            let error = match request().await {
                Ok(value) => return Ok(value),
                Err(error) => error,
            };
            let message = with_options(&self.location, &format!("{}: {error}", self.location));
            if matches!(error, ObjectError::Rejected(_)) {
                rejections += 1;
                if rejections == REJECTIONS {
                    return Err(Failure::failed(message));
                }
                tokio::time::sleep(RETRY_PAUSE / 10).await;
                continue;
            }
            if failing_since.get_or_insert_with(Instant::now).elapsed() >= self.retry_for {
                return Err(Failure::unavailable(message));
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }
}

async fn on_disk<T: Send + 'static>(
    verb: &str,
    path: PathBuf,
    work: impl FnOnce(&Path) -> io::Result<T> + Send + 'static,
) -> Result<T, Failure> {
    let shown = path.display().to_string();
    let done = tokio::task::spawn_blocking(move || work(&path)).await;
    done.unwrap_or_else(|error| Err(io::Error::other(error)))
        .map_err(|error| Failure::failed(format!("cannot {verb} {shown}: {error}")))
}

/// The repository's lock keeps other writers from the name.
fn create(path: &Path, bytes: &[u8], mode: Option<u32>) -> io::Result<Creation> {
    if path.try_exists()? {
        return Ok(Creation::Exists);
    }
    let folder = path.parent().ok_or(io::ErrorKind::InvalidInput)?;
    if !folder.is_dir() {
        create_folder(folder, mode)?;
        waybill_store::sync_parents(folder)?;
    }
    let mut unfinished = path.as_os_str().to_owned();
    unfinished.push(UNFINISHED);
    let write = || {
        // A leftover would keep its permissions.
        unless_missing(fs::remove_file(&unfinished))?;
        let mut file =
            File::options().write(true).create_new(true).mode(0o600).open(&unfinished)?;
        if let Some(mode) = mode {
            file.set_permissions(Permissions::from_mode(mode))?;
        }
        file.write_all(bytes)?;
        file.sync_all()?;
        fs::rename(&unfinished, path)
    };
    write().inspect_err(|_| drop(fs::remove_file(&unfinished)))?;
    File::open(folder)?.sync_all()?;
    Ok(Creation::Created)
}

/// Creates a folder and those above it. Whoever may read the files may enter them.
fn create_folder(folder: &Path, file_mode: Option<u32>) -> io::Result<()> {
    let is_missing = |it: &&Path| !it.as_os_str().is_empty() && !it.exists();
    let missing: Vec<_> = folder.ancestors().take_while(is_missing).collect();
    DirBuilder::new().recursive(true).mode(0o700).create(folder)?;
    let Some(mode) = file_mode.map(|mode| mode | (mode & 0o444) >> 2) else { return Ok(()) };
    missing.into_iter().try_for_each(|new| {
        // The set-group-ID bit passes the parent's group on.
        let inherited = fs::metadata(new)?.mode() & 0o2000;
        fs::set_permissions(new, Permissions::from_mode(mode | inherited))
    })
}

fn list(path: &Path, folder: &str) -> io::Result<Vec<ObjectInfo>> {
    let mut files = Vec::new();
    for entry in unless_missing(fs::read_dir(path))?.into_iter().flatten() {
        let entry = entry?;
        // A lock that has just been replaced must still be listed, because its successor is not.
        let metadata = unless_missing(fs::metadata(entry.path()))?;
        files.push(ObjectInfo {
            name: format!("{folder}{}", entry.file_name().to_string_lossy()),
            size: metadata.as_ref().map_or(0, fs::Metadata::len),
            modified_ms: metadata.map_or(0, |it| it.mtime().saturating_mul(1_000)),
        });
    }
    Ok(files)
}

fn unless_missing<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

/// Returns false for a mistyped URL, and for a `~` that no shell has expanded.
pub(super) fn is_directory_name(text: &str) -> bool {
    let starts = ["s3:", "s3//", "gs:", "az:", "oss:", "cos:", "~"];
    let is_mistaken = starts.iter().any(|start| text.starts_with(start));
    let is_login = text.to_ascii_lowercase().contains("password=");
    !text.is_empty() && !text.contains(":/") && !is_mistaken && !is_login
}
