//! The clients of `object_store` for one bucket and one version of its credentials.

use std::sync::Arc;

use bytes::Bytes;
use object_store::aws::AmazonS3;
use object_store::path::Path;
use object_store::{ObjectStore, ObjectStoreExt, PutMode, PutResult, RetryConfig};
use waybill_ops::config::Invalid;

use super::azure_remover::Remover;
use super::options::URL_KEY;

pub(super) struct Connection {
    pub(super) store: Arc<dyn ObjectStore>,
    /// S3: the same bucket, with a checksum on puts.
    pub(super) checksummed: Option<AmazonS3>,
    /// OSS and COS: the same bucket, with the header that forbids overwriting.
    pub(super) forbidding: Option<AmazonS3>,
    /// Azure: removes single blobs.
    pub(super) remover: Option<Remover>,
}

/// The departures from a plain conditional put that a bucket demands.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct PutStyle {
    pub(super) with_checksum: bool,
    pub(super) without_condition: bool,
}

impl Connection {
    pub(super) fn new(store: impl ObjectStore) -> Self {
        Self { store: Arc::new(store), checksummed: None, forbidding: None, remover: None }
    }

    pub(super) async fn put(
        &self,
        path: &Path,
        bytes: Bytes,
        style: PutStyle,
    ) -> object_store::Result<PutResult> {
        let mode = if style.without_condition { PutMode::Overwrite } else { PutMode::Create };
        match (&self.forbidding, self.checksummed.as_ref().filter(|_| style.with_checksum)) {
            (Some(store), _) => store.put(path, bytes.into()).await,
            (None, Some(store)) => store.put_opts(path, bytes.into(), mode.into()).await,
            (None, None) => self.store.put_opts(path, bytes.into(), mode.into()).await,
        }
    }

    pub(super) async fn remove(&self, path: &Path) -> object_store::Result<()> {
        match &self.remover {
            Some(remover) => remover.remove(path).await,
            None => self.store.delete(path).await,
        }
    }
}

/// A retry of the crate would report its own first put as a conflict.
pub(super) fn no_retries() -> RetryConfig {
    RetryConfig { max_retries: 0, ..RetryConfig::default() }
}

/// Describes the failure of a builder.
pub(super) fn unbuildable(error: impl ToString) -> Invalid {
    Invalid::new(URL_KEY, error.to_string())
}

/// Returns an environment variable, unless it is empty.
pub(super) fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}
