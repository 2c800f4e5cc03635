//! Reads `/config` from a pod's admin port.

use std::io::ErrorKind;
use std::time::Duration;

use serde::Deserialize;
use tokio::time::timeout;
use waybill_net::admin_port;
use waybill_protocol::internal::logs::OwnLog;

/// Maximum response size in bytes.
const RESPONSE_MAX: usize = 1 << 20;
/// Time limit for the whole response.
const TIMEOUT: Duration = Duration::from_secs(3);

/// The configuration that a running program uses.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct EffectiveConfig {
    /// Hash of the file, as computed by [`crate::hash::of`]; empty without a file.
    pub hash: String,
    /// Why the program rejected the current file.
    pub error: Option<String>,
    /// Keys that changed in the file but take effect only after a restart.
    pub needs_restart: Vec<String>,
    /// Whether the program would reject the key `clusterBrokers`, as brokers of 0.1.0 do.
    pub lacks_cluster_brokers: bool,
    /// The same for the key `clientEndpoint`, which is newer.
    pub lacks_client_endpoint: bool,
    /// Whether a broker rejects sends for lack of space.
    pub disk_full: bool,
    /// The logs in an object store that a broker hosts.
    pub logs: Vec<LogReport>,
    /// The identity of a broker's own log. Brokers up to 0.4.0 report none.
    pub log: Option<OwnLog>,
}

/// A broker's report of one hosted log. Unknown states of newer brokers are passed on.
#[derive(Debug, Clone, PartialEq, Eq, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct LogReport {
    /// The name of the broker that the log belongs to.
    pub name: String,
    /// The announced address, as host:port.
    pub address: String,
    /// The epoch that the host has claimed.
    pub epoch: i64,
    /// `opening`, `serving`, `stalled` or `closing`.
    pub state: String,
    /// When the broker began to host the log, in Unix milliseconds.
    pub since_ms: i64,
}

/// The fields of a broker's or sidecar's `/config` response that the operator uses.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct ConfigResponse {
    #[serde(default)]
    needs_restart: Vec<String>,
    file: FileState,
    #[serde(default)]
    config: KnownKeys,
    #[serde(default)]
    disk_full: bool,
    hosting: Option<Hosting>,
    log: Option<OwnLog>,
}

#[derive(Deserialize)]
struct Hosting {
    logs: Vec<LogReport>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase")]
struct KnownKeys {
    cluster_brokers: Option<String>,
    client_endpoint: Option<String>,
}

#[derive(Deserialize)]
struct FileState {
    hash: String,
    error: Option<String>,
}

/// Returns the effective configuration of the program whose admin port is `address` (host:port).
///
/// # Errors
/// A message for the user if the response is missing or invalid.
pub async fn configuration(address: &str) -> Result<EffectiveConfig, String> {
    let body = get(address, "/config").await?;
    let answer: ConfigResponse = serde_json::from_slice(&body)
        .map_err(|error| format!("cannot parse its configuration: {error}"))?;
    Ok(EffectiveConfig {
        hash: answer.file.hash,
        error: answer.file.error,
        needs_restart: answer.needs_restart,
        lacks_cluster_brokers: answer.config.cluster_brokers.is_none(),
        lacks_client_endpoint: answer.config.client_endpoint.is_none(),
        disk_full: answer.disk_full,
        log: answer.log,
        logs: answer.hosting.map(|hosting| hosting.logs).unwrap_or_default(),
    })
}

/// Sends a GET request and returns the response body.
///
/// # Errors
/// A message for the user unless status 200 arrives within [`TIMEOUT`].
pub(crate) async fn get(address: &str, path: &str) -> Result<Vec<u8>, String> {
    match timeout(TIMEOUT, admin_port::get(address, path, RESPONSE_MAX)).await {
        Ok(Ok(answer)) if answer.status() == 200 => Ok(answer.into_body().into()),
        Ok(Ok(answer)) => {
            Err(format!("unexpected response: {:?} {}", answer.version(), answer.status()))
        }
        Ok(Err(error)) if error.kind() == ErrorKind::InvalidData => {
            Err("the response is not HTTP".to_owned())
        }
        Ok(Err(error)) => Err(error.kind().to_string()),
        Err(_elapsed) => Err("it does not answer in time".to_owned()),
    }
}
