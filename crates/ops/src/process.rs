//! CPU time and memory of a process, and the `process_*` metrics.

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;

use crate::platform::{open_fds, usage};

/// Asks the system at each scrape. A value that cannot be read is left out.
#[derive(Debug)]
pub(crate) struct ProcessMetrics;

impl Collector for ProcessMetrics {
    fn encode(&self, mut encoder: DescriptorEncoder) -> Result<(), std::fmt::Error> {
        let used = usage(std::process::id()).ok();
        let mut gauge = |name: &str, help: &str, value: Option<i64>| match value {
            Some(value) => ConstGauge::new(value).encode(encoder.encode_descriptor(
                name,
                help,
                None,
                MetricType::Gauge,
            )?),
            None => Ok(()),
        };
        gauge(
            "process_resident_memory_bytes",
            "Resident memory in bytes",
            used.map(|used| used.resident_bytes),
        )?;
        gauge("process_open_fds", "Open file descriptors", open_fds())?;
        if let Some(used) = used {
            let help = "User and system CPU time spent, in seconds";
            let metric = encoder.encode_descriptor(
                "process_cpu_seconds",
                help,
                None,
                MetricType::Counter,
            )?;
            ConstCounter::new(used.cpu_seconds).encode(metric)?;
        }
        Ok(())
    }
}

/// The resource usage of a process.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Usage {
    /// User and system CPU time of all threads since the start, in steps of 10 ms.
    pub cpu_seconds: f64,
    /// Resident memory now.
    pub resident_bytes: i64,
}
