//! The keys of a log in an object store: their syntax, and the checks that span several.

use super::keys::is_name;
use super::{BrokerConfig, FlushDiskType};
use crate::address;
use crate::config::Invalid;

/// Every peer polls every other, so the traffic grows with the square of this number.
const PEERS_MAX: usize = 256;

impl BrokerConfig {
    /// Returns whether the log is kept in an object store.
    #[must_use]
    pub fn has_object_store(&self) -> bool {
        !self.object_store_url.is_empty()
    }

    /// Returns the names and addresses in `takeoverPeers`, in their order.
    #[must_use]
    pub fn peers(&self) -> Vec<(&str, &str)> {
        entries(&self.takeover_peers).filter_map(|entry| entry.split_once('=')).collect()
    }

    pub(super) fn check_objects(&self) -> Result<(), Invalid> {
        let invalid = |key, reason: &str| Err(Invalid::new(key, reason));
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
        let has_path = !self.object_store_credentials_path.as_os_str().is_empty();
        match (self.object_store_credentials == "instance", has_path) {
            (false, false) => invalid(
                "objectStoreUrl",
                "needs credentials: set objectStoreCredentialsPath to a directory with the files \
                 AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or objectStoreCredentials to instance",
            ),
            (true, true) => invalid(
                "objectStoreCredentialsPath",
                "is not used while objectStoreCredentials is instance; remove one of them",
            ),
            _ => self.check_peers(),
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

fn entries(list: &str) -> impl Iterator<Item = &str> {
    list.split([';', ',']).map(str::trim).filter(|entry| !entry.is_empty())
}

/// Returns whether a name is safe as one step of a path.
fn is_segment(name: &str) -> bool {
    is_name(name) && name != "." && name != ".."
}

pub(super) fn is_url(url: &str) -> bool {
    let is_path = |path: &str| path.strip_suffix('/').unwrap_or(path).split('/').all(is_segment);
    url.is_empty() || (url.len() <= 512 && url.strip_prefix("s3://").is_some_and(is_path))
}

pub(super) fn is_endpoint(url: &str) -> bool {
    let is_server = |server: &str| {
        let server = server.strip_suffix('/').unwrap_or(server);
        !server.contains(['@', '/'])
            && (address::check(server).is_ok() || address::check(&format!("{server}:1")).is_ok())
    };
    url.is_empty()
        || url.strip_prefix("https://").or(url.strip_prefix("http://")).is_some_and(is_server)
}

pub(super) fn are_peers(list: &str) -> bool {
    let mut seen = std::collections::BTreeSet::new();
    entries(list).count() <= PEERS_MAX
        && entries(list).all(|entry| {
            entry.split_once('=').is_some_and(|(name, at)| {
                is_segment(name)
                    && address::check(at).is_ok()
                    && seen.insert(name)
                    && seen.insert(at)
            })
        })
}
