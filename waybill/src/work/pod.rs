//! The facts about its pod that the operator gives to an injected worker.
//!
//! They come in a variable, which an older image ignores.

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;

use serde::Deserialize;

use crate::failure::Failure;

const VARIABLE: &str = "WAYBILL_WORKER_POD";

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Pod {
    /// The address at which the kubelet probes the application.
    pub(super) ip: IpAddr,
    /// The address for the worker's own probe and the application's hook.
    pub(super) listen: SocketAddr,
    pub(super) probes: Vec<Probe>,
    /// The file in which the operator relays the result of the application's other probes.
    pub(super) readiness_file: Option<PathBuf>,
    /// Whether a doubt about the handler's path or readiness keeps the jobs away.
    pub(super) is_strict: bool,
}

/// A startup or readiness probe of the application.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct Probe {
    pub(super) port: u16,
    /// `None` if the probe only connects.
    pub(super) path: Option<String>,
    pub(super) headers: Vec<(String, String)>,
    pub(super) timeout_seconds: u64,
    pub(super) is_tls: bool,
    pub(super) is_startup: bool,
}

impl Pod {
    pub(super) fn from_environment() -> Result<Option<Self>, Failure> {
        let pod = std::env::var(VARIABLE).ok().map(|text| serde_json::from_str(&text));
        pod.transpose().map_err(|error| Failure::usage(format!("{VARIABLE} is invalid: {error}")))
    }
}
