//! Options shared by all scenarios.

use std::time::Duration;

use super::foreign::OWN_NAME;
use crate::broker::TlsOptions;
use crate::commands::message::client::Endpoint;
use crate::failure::Failure;
use crate::{address, profile, quantity};

/// Options of the scenarios that call a sidecar.
#[derive(Debug, Clone, clap::Args)]
pub(crate) struct Options {
    #[command(flatten)]
    pub(crate) endpoint: Endpoint,
    #[command(flatten)]
    pub(crate) load: Load,
}

/// Options of the scenarios that bypass the sidecar.
#[derive(Debug, clap::Args)]
pub(crate) struct NameServer {
    /// Name server or Waybill broker at which to look up the topic
    #[arg(long, value_name = "HOST:PORT", default_value = profile::name_server())]
    #[arg(value_parser = address::parse)]
    pub(crate) namesrv: String,
    // The client gets these through the profile.
    #[command(flatten)]
    _tls: TlsOptions,
}

/// The load to generate and the processes to observe.
#[derive(Debug, Clone, clap::Args)]
pub(crate) struct Load {
    /// A topic that no application uses; create it first if the server does not do so
    #[arg(long, default_value = OWN_NAME, value_parser = crate::names::full_name)]
    pub(crate) topic: String,
    /// A group that no application uses; under another name, foreign messages end the run
    #[arg(long, default_value = OWN_NAME, value_parser = crate::names::full_name)]
    pub(crate) group: String,
    /// Number of connections, each a separate client
    #[arg(long, default_value_t = 4, value_parser = clap::value_parser!(u32).range(1..=65536))]
    pub(crate) connections: u32,
    /// Maximum concurrent calls across all connections
    #[arg(long, default_value_t = 64, value_parser = clap::value_parser!(u32).range(1..=65536))]
    pub(crate) in_flight: u32,
    /// Size of each message body in bytes
    #[arg(long, default_value_t = 1024)]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=4_194_304))]
    pub(crate) size: u32,
    /// How long to measure
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = quantity::duration)]
    pub(crate) duration: Duration,
    /// How long to run before measuring
    #[arg(long, value_name = "DURATION", default_value = "2s", value_parser = quantity::duration)]
    pub(crate) warmup: Duration,
    /// Also measure CPU time and memory of these server processes (comma-separated)
    #[arg(long = "pid", value_name = "PID", value_delimiter = ',')]
    pub(crate) pids: Vec<u32>,
    /// Also report how much the counters at these admin ports increased (comma-separated)
    #[arg(long = "admin", value_name = "HOST:PORT", value_delimiter = ',')]
    #[arg(value_parser = address::parse)]
    pub(crate) admins: Vec<String>,
    /// The level of the generated messages, for a topic with priorities.
    #[arg(skip)]
    pub(crate) priority: Option<i32>,
    /// The number of lite topics that the generated messages go to.
    #[arg(skip)]
    pub(crate) lite_topics: Option<u64>,
}

/// The option of the scenarios that can use lite topics.
#[derive(Debug, clap::Args)]
pub(crate) struct Lite {
    /// Spread the messages over so many lite topics; the group must have --lite-wildcard
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) lite_topics: Option<u64>,
}

impl Load {
    /// Checks the constraints that the argument parser cannot.
    pub(crate) fn check(&self) -> Result<(), Failure> {
        if self.duration.is_zero() {
            return Err(Failure::usage("--duration must be greater than zero"));
        }
        if self.in_flight < self.connections {
            return Err(Failure::usage(
                "--in-flight must be at least --connections: each connection needs a call",
            ));
        }
        for pid in &self.pids {
            waybill_ops::platform::usage(*pid).map_err(|error| {
                Failure::usage(format!("--pid {pid} cannot be measured: {error}"))
            })?;
        }
        Ok(())
    }
}
