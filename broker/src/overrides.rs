//! Configuration values that `mqadmin updateBrokerConfig` has set on top of the file.
//!
//! They are kept in the store, because the file may be read-only or shared by several brokers. The
//! later change wins: an override ends when the file's value of its key changes.

use serde_json::{Map, Value};
use waybill_ops::config::{Effect, Invalid, Validate};

use crate::config::BrokerConfig;
use crate::error::BrokerError;
use crate::rows::meta::{OVERRIDES, Override, OverridesRow};
use waybill_store::{Batch, Commit, Keyspace, Store};

/// Prefixes of the keys that decide whom the broker trusts, or that the operator relies on.
const FILE_ONLY: [&str; 9] = [
    "auth",
    "tls",
    "users",
    "brokerCredentials",
    "clusterBrokers",
    "clientEndpoint",
    "readOnlyBrokers",
    "takeover",
    "handBack",
];

/// The keys of the address in routes. A container's mapped port is known only after its start.
const ANNOUNCED: [&str; 2] = ["brokerIP1", "announcedPort"];

/// Returns whether a change of this key changes the address in routes.
pub(crate) fn is_address_key(key: &str) -> bool {
    key == "listenPort" || ANNOUNCED.contains(&key)
}

/// The file's configuration and the overrides of its keys.
#[derive(Debug, Clone)]
pub(crate) struct Overrides {
    file: BrokerConfig,
    pub(crate) keys: OverridesRow,
}

impl Overrides {
    /// Reads the stored overrides. [`Self::with_file`] drops those that have ended.
    pub(crate) fn load(store: &Store, file: BrokerConfig) -> Result<Self, BrokerError> {
        let row = store.get(Keyspace::Meta, OVERRIDES)?;
        let keys = row.map(|row| serde_json::from_slice(&row)).transpose().map_err(|error| {
            BrokerError::Internal(format!("row config-overrides is malformed: {error}"))
        })?;
        Ok(Self { file, keys: keys.unwrap_or_default() })
    }

    pub(crate) fn save(&self, store: &Store) -> Commit {
        let mut batch = Batch::new();
        batch.put(Keyspace::Meta, OVERRIDES, &serde_json::to_vec(&self.keys).unwrap_or_default());
        store.submit(batch)
    }

    /// Returns the overrides that outlast this version of the file.
    pub(crate) fn with_file(&self, file: BrokerConfig) -> Self {
        let (values, mut keys) = (values_by_key(&file), self.keys.clone());
        keys.retain(|key, one| values.get(key) == Some(&one.replaces));
        let mut next = Self { file, keys };
        // One key can narrow the range of another, and a valid file must always take effect.
        while let Err(invalid) = next.effective()
            && next.keys.remove(&invalid.key).is_some()
        {}
        next
    }

    /// Returns the overrides after `changes`. A change to the file's value ends an override.
    pub(crate) fn with_changes(&self, mut changes: Map<String, Value>) -> Result<Self, Invalid> {
        // As in Apache, a new listenPort changes only what routes announce.
        if let Some(port) = changes.remove("listenPort") {
            let is_original = port == self.file.listen_port;
            let announced = if is_original { self.file.announced_port.into() } else { port };
            let given = changes.entry("announcedPort").or_insert_with(|| announced.clone());
            if !is_original && *given != announced {
                return Err(Invalid::new("listenPort", "differs from announcedPort; set only one"));
            }
        }
        // Overrides move with a log in an object store, and would misdirect its next host's clients.
        let is_announced = |name| ANNOUNCED.contains(&name) && !self.file.has_object_store();
        let mut next = self.clone();
        for (key, replaces) in BrokerConfig::keys().into_iter().zip(self.file.values()) {
            let Some(value) = changes.remove(key.name) else { continue };
            if value == replaces {
                next.keys.remove(key.name);
            } else if key.effect == Effect::Restart && !is_announced(key.name) {
                return Err(Invalid::new(key.name, "needs a restart; set it in the file"));
            } else if FILE_ONLY.iter().any(|prefix| key.name.starts_with(prefix)) {
                return Err(Invalid::new(key.name, "cannot be set remotely; set it in the file"));
            } else {
                next.keys.insert(key.name.to_owned(), Override { value, replaces });
            }
        }
        Ok(next)
    }

    /// Returns the validated configuration.
    pub(crate) fn effective(&self) -> Result<BrokerConfig, Invalid> {
        let mut config = self.file.clone();
        for (key, one) in &self.keys {
            let mut values = values_by_key(&config);
            values.insert(key.clone(), one.value.clone());
            config = serde_json::from_value(values.into())
                .map_err(|error| Invalid::new(key, error.to_string()))?;
        }
        config.threshold_counts_retries = self.threshold_counts_retries();
        config.validate().map(|()| config)
    }

    /// Applies the file's rule to the overrides too: a key that a tool has set counts as set.
    fn threshold_counts_retries(&self) -> bool {
        let bounds_retries = self.keys.contains_key("maxRetryingMessages")
            || self.file.max_retrying_messages != BrokerConfig::default().max_retrying_messages;
        let is_set = self.keys.contains_key("popInflightMessageThreshold");
        (self.file.threshold_counts_retries || is_set) && !bounds_retries
    }
}

pub(crate) fn values_by_key(config: &BrokerConfig) -> Map<String, Value> {
    BrokerConfig::keys().iter().map(|key| key.name.to_owned()).zip(config.values()).collect()
}
