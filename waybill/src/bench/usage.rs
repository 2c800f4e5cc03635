//! CPU time, memory and counters of the measured processes.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;
use waybill_ops::{clock, platform, process};

use super::counters;
use super::options::Load;
use crate::failure::Failure;

/// Resource usage of one server process during a measurement.
#[derive(Debug, Clone, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Process {
    pub(crate) pid: u32,
    pub(crate) cpu_seconds: f64,
    pub(crate) resident_bytes_before: i64,
    pub(crate) resident_bytes_after: i64,
}

/// Resource usage of the servers and of this process.
#[derive(Debug, Clone, Default)]
pub(crate) struct Usage {
    pub(crate) servers: Vec<Process>,
    pub(crate) client_cpu_seconds: f64,
    /// When the measurement began, milliseconds since the epoch.
    pub(crate) began_ms: i64,
    /// Increase of each admin port counter.
    pub(crate) counters: BTreeMap<String, f64>,
}

/// The state at the beginning of a measurement.
pub(crate) struct Baseline {
    servers: Vec<(u32, process::Usage)>,
    client: process::Usage,
    began_ms: i64,
    admins: Vec<String>,
    counters: BTreeMap<String, f64>,
}

impl Baseline {
    /// Samples the current state.
    pub(crate) async fn sample(load: &Load) -> Result<Self, Failure> {
        let counters = counters::read(&load.admins).await?;
        let mut seen = BTreeSet::new();
        let servers = load
            .pids
            .iter()
            .filter(|pid| seen.insert(**pid))
            .map(|pid| Ok((*pid, sample_process(*pid)?)))
            .collect::<Result<_, Failure>>()?;
        let client = sample_process(std::process::id())?;
        Ok(Self {
            servers,
            client,
            began_ms: clock::now_ms(),
            admins: load.admins.clone(),
            counters,
        })
    }

    /// Returns the usage since the sample.
    pub(crate) async fn usage(&self) -> Result<Usage, Failure> {
        let servers = self.servers.iter().map(|(pid, before)| {
            let after = sample_process(*pid)?;
            Ok(Process {
                pid: *pid,
                cpu_seconds: after.cpu_seconds - before.cpu_seconds,
                resident_bytes_before: before.resident_bytes,
                resident_bytes_after: after.resident_bytes,
            })
        });
        let servers = servers.collect::<Result<_, Failure>>()?;
        let client_cpu_seconds =
            sample_process(std::process::id())?.cpu_seconds - self.client.cpu_seconds;
        let counters = counters::increases(&self.counters, counters::read(&self.admins).await?);
        Ok(Usage { servers, client_cpu_seconds, began_ms: self.began_ms, counters })
    }
}

fn sample_process(pid: u32) -> Result<process::Usage, Failure> {
    platform::usage(pid)
        .map_err(|error| Failure::failed(format!("process {pid} cannot be measured: {error}")))
}
