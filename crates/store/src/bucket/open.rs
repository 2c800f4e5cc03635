//! Opens the object store that a URL names. Programs know no implementation but through this.

use std::sync::Arc;

use waybill_ops::config::Invalid;
use waybill_ops::config::broker::PostgresUrl;

use super::client::Bucket;
use super::interface::ObjectFolder;
use super::options::{BucketOptions, Replication};
use super::postgres::Database;

/// Checks the options and reads the files that they name, without sending a request.
///
/// The scheme of [`BucketOptions::url`] selects the implementation.
///
/// # Errors
/// Names the configuration key whose value or file is unusable.
pub fn open_objects(options: &BucketOptions) -> Result<Arc<dyn ObjectFolder>, Invalid> {
    if PostgresUrl::has_scheme(&options.url) {
        return Ok(Arc::new(Database::new(options)?));
    }
    if options.replication != Replication::Standby {
        return Err(Invalid::new("objectStoreReplication", "is only for postgres://; remove it"));
    }
    Ok(Arc::new(Bucket::new(options)?))
}

impl ObjectFolder for Bucket {
    fn folder(&self, name: &str) -> Arc<dyn ObjectFolder> {
        Arc::new(self.below(name))
    }

    fn for_locked_writer(&self) -> Arc<dyn ObjectFolder> {
        Arc::new(self.without_fence())
    }

    fn advice(&self) -> Vec<&'static str> {
        self.remarks()
    }
}
