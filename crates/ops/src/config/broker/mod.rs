//! The broker's configuration: its table of keys, and the checks that span several keys.

mod keys;
mod objects;
mod postgres;
mod rocketmq;
mod syntax;

use std::path::PathBuf;

use waybill_protocol::internal::logs::is_log_id;

pub use self::keys::{BrokerConfig, FlushDiskType, TlsServerMode};
use self::keys::{LOG_BYTES_MAX, MESSAGE_BYTES_MAX};
pub use self::postgres::{PostgresHost, PostgresUrl, SslMode};
pub use self::syntax::{DEFAULT_DELAY_LEVELS, delay_levels_ms};
pub use super::document::broker_page as document;
use super::sidecar::check_access;
use super::{Allowed, Invalid, IsSet, Key, MigrationGuide, Validate};

/// The port at which clients expect a name server.
pub const NAME_SERVER_PORT: u16 = 9876;
/// The distance of the VIP channel's port below the remoting port.
pub const VIP_PORT_DISTANCE: u16 = 2;
/// The environment variable that stands for the option `--usual-ports`, if it is `true`.
pub const USUAL_PORTS_VARIABLE: &str = "WAYBILL_USUAL_PORTS";

/// Returns whether the environment asks for [`BrokerConfig::default_to_usual_ports`].
///
/// # Errors
/// The variable is neither `true` nor `false`.
pub fn usual_ports_requested() -> Result<bool, String> {
    let value = std::env::var_os(USUAL_PORTS_VARIABLE).unwrap_or_default();
    match value.to_string_lossy().to_lowercase().as_str() {
        "true" => Ok(true),
        "false" | "" => Ok(false),
        other => Err(format!("{USUAL_PORTS_VARIABLE} is {other:?}; use true or false")),
    }
}

impl BrokerConfig {
    /// Turns on the further ports that Apache's servers have, unless the file decides.
    pub fn default_to_usual_ports(&mut self, is_set: IsSet<'_>) {
        self.vip_channel_enabled |= !is_set("vipChannelEnabled");
        if !is_set("namesrvListenPort") {
            self.namesrv_listen_port = NAME_SERVER_PORT;
        }
    }

    /// Returns the port for routes and message ids, given the port that the broker listens on.
    #[must_use]
    pub fn port_to_announce(&self, bound: u16) -> u16 {
        if self.announced_port == 0 { bound } else { self.announced_port }
    }

    /// Returns a topic's ceilings on the number and the size of unfinished messages; 0 for none.
    #[must_use]
    pub fn ceilings(&self, topic: &str) -> (u64, u64) {
        let matches = |pattern: &str| match pattern.strip_suffix('*') {
            Some(prefix) => topic.starts_with(prefix),
            None => pattern == topic,
        };
        // A retry or a dead letter ends a delivery.
        if topic.starts_with('%') || self.ceiling_exemptions.split(',').map(str::trim).any(matches)
        {
            return (0, 0);
        }
        (self.topic_unfinished_ceiling, self.topic_unfinished_bytes_ceiling)
    }

    /// Returns the permission bits (2 write, 4 read) after applying `readOnlyBrokers`.
    #[must_use]
    pub fn permission(&self) -> i32 {
        if self.read_only_brokers.contains(&self.broker_name) {
            self.broker_permission & waybill_protocol::topic::perm::READ
        } else {
            self.broker_permission
        }
    }

    /// Decides whether retries count towards `popInflightMessageThreshold`.
    ///
    /// Up to 0.3.0 they did, so a low value kept an outage from failing the whole backlog. Settings
    /// with `maxRetryingMessages` were written for a later release, and bound retries with that.
    fn derive_threshold_scope(&mut self, is_set: IsSet<'_>) {
        self.threshold_counts_retries =
            is_set("popInflightMessageThreshold") && !is_set("maxRetryingMessages");
    }

    fn check_tls(&self) -> Result<(), Invalid> {
        let is_set = |path: &PathBuf| !path.as_os_str().is_empty();
        let both = "; set both or neither";
        match (is_set(&self.tls_server_cert_path), is_set(&self.tls_server_key_path)) {
            (true, false) => Err(Invalid::new(
                "tlsServerCertPath",
                format!("needs tlsServerKeyPath, which is not set{both}"),
            )),
            (false, true) => Err(Invalid::new(
                "tlsServerKeyPath",
                format!("needs tlsServerCertPath, which is not set{both}"),
            )),
            (false, false) if self.tls_server_mode == TlsServerMode::Enforcing => {
                Err(Invalid::new(
                    "tlsServerMode",
                    "is enforcing, which needs tlsServerCertPath and tlsServerKeyPath",
                ))
            }
            _fits => Ok(()),
        }
    }

    /// Returns an error message if `storePathRootDir` contains a store of Apache's broker.
    #[must_use]
    pub fn foreign_store_error(&self) -> Option<String> {
        let dir = &self.store_path_root_dir;
        let is_there = dir.join("commitlog").is_dir() && !dir.join("log").is_dir();
        is_there.then(|| {
            let dir = dir.display();
            format!("{dir} has the messages of a RocketMQ broker, which Waybill cannot read; give it a directory of its own (storePathRootDir)")
        })
    }
}

impl Validate for BrokerConfig {
    const ROCKETMQ: Option<&'static MigrationGuide> = Some(&rocketmq::BROKER_CONF);

    fn table() -> Vec<Key> {
        Self::keys()
    }

    fn table_values(&self) -> Vec<serde_json::Value> {
        self.values()
    }

    fn derive_defaults(&mut self, is_set: IsSet<'_>) {
        self.derive_threshold_scope(is_set);
        if !PostgresUrl::has_scheme(&self.object_store_url) {
            return;
        }
        // Puts are quick and not billed, so messages need to gather only while others are stored.
        if !is_set("objectPutInterval") {
            self.object_put_interval = 0;
        }
        if !is_set("objectPutsInFlight") {
            self.object_puts_in_flight = 2;
        }
        if !is_set("postgresConnections") {
            self.postgres_connections = 4 + self.object_puts_in_flight.clamp(2, 6);
        }
    }

    fn validate(&self) -> Result<(), Invalid> {
        // The segment size narrows some ranges. It comes earlier in the table and is checked first.
        let segment = i64::try_from(self.mapped_file_size_commit_log).unwrap_or(i64::MAX);
        for (mut key, value) in Self::keys().into_iter().zip(self.values()) {
            key.allowed = match key.name {
                "logBytesMax" | "cacheBytesMax" => {
                    Allowed::ZeroOr(segment.saturating_mul(4), LOG_BYTES_MAX)
                }
                "maxMessageSize" => Allowed::Number(1, MESSAGE_BYTES_MAX.min(segment / 2)),
                _ => key.allowed,
            };
            if !key.allowed.accepts(&value) {
                let mut shown = value.to_string();
                if key.name == "objectStoreUrl" && shown.contains(['@', '=']) {
                    // It may contain a password.
                    shown = "invalid".to_owned();
                }
                return Err(Invalid::new(key.name, format!("is {shown}; use {}", key.expected())));
            }
        }
        check_access(
            self.authentication_enabled,
            self.authorization_enabled,
            &self.users_file_path,
        )?;
        if self.authentication_enabled
            && !self.cluster_brokers.is_empty()
            && self.broker_credentials_path.is_empty()
        {
            let reason = "needs brokerCredentialsPath, because authenticationEnabled is set";
            return Err(Invalid::new("clusterBrokers", reason));
        }
        if let Some(id) = self.accepted_log_losses.iter().find(|id| !is_log_id(id)) {
            let reason = format!("has {id:?}; use the 16 characters that the broker's error names");
            return Err(Invalid::new("acceptedLogLosses", reason));
        }
        self.check_objects()?;
        self.check_tls()
    }
}
