//! The sidecar's configuration: its table of keys, and the checks that span several keys.

mod keys;
mod reload;
mod rocketmq;

use crate::config::{Invalid, IsSet, Key, MigrationGuide, Validate};

pub use self::{
    keys::{
        Config, DEFAULT_MAX_HANDLES, DEFAULT_MAX_HANDLES_PER_CLIENT, MAX_HANDLES,
        MetricCollectorMode, ShutdownPolicy,
    },
    reload::{effective, report_changes},
};
pub use super::document::sidecar_page as document;

/// Splits a list at `;` and `,`, keeping the order and dropping whitespace and duplicates.
#[must_use]
pub fn addresses(list: &str) -> Vec<String> {
    let mut found: Vec<String> = Vec::new();
    for address in list.split([';', ',']).map(str::trim).filter(|address| !address.is_empty()) {
        if !found.iter().any(|known| known == address) {
            found.push(address.to_owned());
        }
    }
    found
}

impl Validate for Config {
    const ROCKETMQ: Option<&'static MigrationGuide> = Some(&rocketmq::PROXY_JSON);

    fn table() -> Vec<Key> {
        Self::keys()
    }

    fn table_values(&self) -> Vec<serde_json::Value> {
        self.values()
    }

    fn derive_defaults(&mut self, is_set: IsSet<'_>) {
        self.sets_request_timeout = is_set("backendRequestTimeoutMillis");
    }

    fn validate(&self) -> Result<(), Invalid> {
        for (key, value) in Self::keys().into_iter().zip(self.values()) {
            if !key.allowed.accepts(&value) {
                let wrong = if value == key.default {
                    "is not set".to_owned()
                } else {
                    format!("{value} is not allowed")
                };
                return Err(Invalid::new(key.name, format!("{wrong}; use {}", key.expected())));
            }
        }
        self.check_tls()?;
        self.check_backend_tls()?;
        check_access(
            self.authentication_enabled,
            self.authorization_enabled,
            &self.users_file_path,
        )?;
        if self.metric_collector_mode == MetricCollectorMode::On
            && self.metric_collector_address.is_empty()
        {
            let reason = "is on, which needs metricCollectorAddress";
            return Err(Invalid::new("metricCollectorMode", reason));
        }
        self.check_pairs()
    }
}

/// Checks the keys of access control, which the broker has too.
pub(super) fn check_access(
    authenticates: bool,
    authorizes: bool,
    users_file: &str,
) -> Result<(), Invalid> {
    if authenticates && users_file.is_empty() {
        let reason = "needs usersFilePath, which is not set: there would be no user";
        return Err(Invalid::new("authenticationEnabled", reason));
    }
    if authorizes && !authenticates {
        let reason = "needs authenticationEnabled: permissions apply to authenticated users";
        return Err(Invalid::new("authorizationEnabled", reason));
    }
    Ok(())
}

/// The name of a key and its value.
type KeyValue = (&'static str, i64);

impl Config {
    fn check_tls(&self) -> Result<(), Invalid> {
        let (given, missing) = match (self.tls_cert_path.is_empty(), self.tls_key_path.is_empty()) {
            (false, true) => ("tlsCertPath", "tlsKeyPath"),
            (true, false) => ("tlsKeyPath", "tlsCertPath"),
            _ => return Ok(()),
        };
        Err(Invalid::new(given, format!("needs {missing}, which is not set; set both or neither")))
    }

    fn check_backend_tls(&self) -> Result<(), Invalid> {
        if !self.tls_client_trust_cert_path.is_empty() && !self.tls_enable {
            let reason = "needs tlsEnable: without TLS no broker shows a certificate";
            return Err(Invalid::new("tlsClientTrustCertPath", reason));
        }
        Ok(())
    }

    /// Checks keys that bound each other. Blames the one not at its default, which has a line.
    fn check_pairs(&self) -> Result<(), Invalid> {
        let defaults = Self::default().ordered_pairs();
        for ((lower, upper), (lower_default, upper_default)) in
            self.ordered_pairs().into_iter().zip(defaults)
        {
            if lower.1 <= upper.1 {
                continue;
            }
            let invalid = if lower == lower_default {
                Invalid::new(
                    upper.0,
                    format!(
                        "{} is less than {}, which is {} by default",
                        upper.1, lower.0, lower.1
                    ),
                )
            } else {
                let by_default = if upper == upper_default { " by default" } else { "" };
                let reason = format!(
                    "{} is more than {}, which is {}{by_default}",
                    lower.1, upper.0, upper.1
                );
                Invalid::new(lower.0, reason)
            };
            return Err(invalid);
        }
        Ok(())
    }

    /// The first of each pair must be at most the second.
    fn ordered_pairs(&self) -> [(KeyValue, KeyValue); 7] {
        [
            (
                ("minInvisibleTimeMillsForRecv", self.min_invisible_time_ms_for_recv),
                ("maxInvisibleTimeMills", self.max_invisible_time_ms),
            ),
            (
                ("defaultInvisibleTimeMills", self.default_invisible_time_ms),
                ("maxInvisibleTimeMills", self.max_invisible_time_ms),
            ),
            (
                (
                    "grpcClientConsumerMinLongPollingTimeoutMillis",
                    self.grpc_client_consumer_min_long_polling_timeout_ms,
                ),
                (
                    "grpcClientConsumerMaxLongPollingTimeoutMillis",
                    self.grpc_client_consumer_max_long_polling_timeout_ms,
                ),
            ),
            (
                (
                    "grpcClientProducerBackoffInitialMillis",
                    self.grpc_client_producer_backoff_initial_ms,
                ),
                ("grpcClientProducerBackoffMaxMillis", self.grpc_client_producer_backoff_max_ms),
            ),
            (
                (
                    "topicRouteServiceCacheRefreshSeconds",
                    self.topic_route_service_cache_refresh_seconds,
                ),
                (
                    "topicRouteServiceCacheExpiredSeconds",
                    self.topic_route_service_cache_expired_seconds,
                ),
            ),
            (
                ("topicConfigCacheRefreshSeconds", self.topic_config_cache_refresh_seconds),
                ("topicConfigCacheExpiredSeconds", self.topic_config_cache_expired_seconds),
            ),
            (
                (
                    "subscriptionGroupConfigCacheRefreshSeconds",
                    self.subscription_group_config_cache_refresh_seconds,
                ),
                (
                    "subscriptionGroupConfigCacheExpiredSeconds",
                    self.subscription_group_config_cache_expired_seconds,
                ),
            ),
        ]
    }
}

#[cfg(test)]
mod tests;
