//! Reads `/config` from a pod's admin port.

use std::time::Duration;

use serde::Deserialize;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

/// Maximum response size in bytes.
const RESPONSE_MAX: u64 = 1 << 20;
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
        logs: answer.hosting.map(|hosting| hosting.logs).unwrap_or_default(),
    })
}

/// Sends a GET request and returns the response body.
///
/// # Errors
/// A message for the user unless status 200 arrives within [`TIMEOUT`].
pub(crate) async fn get(address: &str, path: &str) -> Result<Vec<u8>, String> {
    match timeout(TIMEOUT, request(address, path)).await {
        Ok(Ok(answer)) => body_of(answer),
        Ok(Err(error)) => Err(error.kind().to_string()),
        Err(_elapsed) => Err("it does not answer in time".to_owned()),
    }
}

/// Uses HTTP/1.0, so the response ends when the connection closes.
async fn request(address: &str, path: &str) -> std::io::Result<Vec<u8>> {
    let mut stream = TcpStream::connect(address).await?;
    stream
        .write_all(
            format!("GET {path} HTTP/1.0\r\nHost: {address}\r\nConnection: close\r\n\r\n")
                .as_bytes(),
        )
        .await?;
    let mut answer = Vec::new();
    stream.take(RESPONSE_MAX).read_to_end(&mut answer).await?;
    Ok(answer)
}

fn body_of(answer: Vec<u8>) -> Result<Vec<u8>, String> {
    let Some(end) = answer.windows(4).position(|bytes| bytes == b"\r\n\r\n") else {
        return Err("the response is not HTTP".to_owned());
    };
    let (head, body) = answer.split_at(end);
    let line =
        String::from_utf8_lossy(head.split(|byte| *byte == b'\r').next().unwrap_or_default())
            .into_owned();
    if line.split(' ').nth(1) != Some("200") {
        return Err(format!("unexpected response: {line}"));
    }
    Ok(body.get(4..).unwrap_or_default().to_vec())
}
