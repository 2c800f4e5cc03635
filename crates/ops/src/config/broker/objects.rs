//! The checks that span several keys of a log in an object store.

use super::syntax::{entries, is_segment};
use super::{BrokerConfig, FlushDiskType, PostgresUrl};
use crate::config::Invalid;

impl BrokerConfig {
    /// Returns whether the log is kept in an object store.
    #[must_use]
    pub fn has_object_store(&self) -> bool {
        !self.object_store_url.is_empty()
    }

    /// Returns whether the log is in a database, and nothing limits its size.
    #[must_use]
    pub fn can_fill_database(&self) -> bool {
        PostgresUrl::has_scheme(&self.object_store_url)
            && self.log_bytes_max == 0
            && self.postgres_bytes_max == 0
    }

    /// Returns the names and addresses in `takeoverPeers`, in their order.
    #[must_use]
    pub fn peers(&self) -> Vec<(&str, &str)> {
        entries(&self.takeover_peers).filter_map(|entry| entry.split_once('=')).collect()
    }

    pub(super) fn check_objects(&self) -> Result<(), Invalid> {
        let invalid = |key, reason: &str| Err(Invalid::new(key, reason));
        let is_database = PostgresUrl::has_scheme(&self.object_store_url);
        if !is_database && self.object_store_replication != "standby" {
            let reason = "needs an objectStoreUrl with postgres://; set that or remove this key";
            return invalid("objectStoreReplication", reason);
        }
        if !self.has_object_store() {
            // Ignoring these would leave the messages on one volume unnoticed.
            let needs = "needs objectStoreUrl, which is not set; set it or remove this key";
            return match (self.object_store_endpoint.is_empty(), self.takeover_peers.is_empty()) {
                (false, _) => invalid("objectStoreEndpoint", needs),
                (_, false) => invalid("takeoverPeers", needs),
                _ => Ok(()),
            };
        }
        if self.flush_disk_type == FlushDiskType::Async {
            return invalid(
                "flushDiskType",
                "cannot be ASYNC_FLUSH with objectStoreUrl; use SYNC_FLUSH",
            );
        }
        if !is_segment(&self.broker_name) {
            return invalid("brokerName", "names a folder of objectStoreUrl; use more than dots");
        }
        if is_database {
            self.check_database()?;
            return self.check_peers();
        }
        let has_path = !self.object_store_credentials_path.as_os_str().is_empty();
        match (self.object_store_credentials == "instance", has_path) {
            (false, false) => invalid(
                "objectStoreUrl",
                "needs credentials: set objectStoreCredentialsPath to the bucket's keys, such as a \
                 directory with the files AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or \
                 objectStoreCredentials to instance",
            ),
            (true, true) => invalid(
                "objectStoreCredentialsPath",
                "is not used while objectStoreCredentials is instance; remove one of them",
            ),
            _ => self.check_peers(),
        }
    }

    fn check_database(&self) -> Result<(), Invalid> {
        PostgresUrl::parse(&self.object_store_url)
            .map_err(|reason| Invalid::new("objectStoreUrl", reason))?;
        let of_buckets = [
            ("objectStoreEndpoint", !self.object_store_endpoint.is_empty()),
            ("objectStoreRegion", self.object_store_region != "us-east-1"),
            ("objectStoreVirtualHosted", self.object_store_virtual_hosted),
            ("objectStoreCredentials", self.object_store_credentials != "file"),
        ];
        match of_buckets.into_iter().find(|(_, is_set)| *is_set) {
            Some((key, _)) => Err(Invalid::new(key, "has no meaning for postgres://; remove it")),
            None => Ok(()),
        }
    }

    fn check_peers(&self) -> Result<(), Invalid> {
        let peers = self.peers();
        if peers.is_empty() {
            return Ok(());
        }
        let least = self.owner_heartbeat.saturating_mul(3);
        if (1..least).contains(&self.takeover_after) {
            let reason =
                format!("would depose idle brokers; use 3 ownerHeartbeat ({least} ms) or more");
            return Err(Invalid::new("takeoverAfter", reason));
        }
        if usize::from(self.takeover_port) + peers.len() > 1 << 16 {
            let reason = "leaves no port for the last of takeoverPeers; use a lower one";
            return Err(Invalid::new("takeoverPort", reason));
        }
        if self.authentication_enabled && self.broker_credentials_path.is_empty() {
            let reason = "needs brokerCredentialsPath, because authenticationEnabled is set";
            return Err(Invalid::new("takeoverPeers", reason));
        }
        Ok(())
    }
}
