//! The options with which a job gets settings of its own.

use std::time::Duration;

use waybill_protocol::internal::job_queue::OwnSettings;

use crate::failure::Failure;
use crate::quantity;

#[derive(Debug, clap::Args)]
pub(super) struct OwnSettingArgs {
    /// Attempts after the first
    #[arg(long, value_name = "N")]
    retries: Option<u32>,
    /// Delay of the first retry
    #[arg(long, value_name = "DURATION", value_parser = quantity::duration)]
    retry_delay: Option<Duration>,
    /// Longest delay of a retry
    #[arg(long, value_name = "DURATION", value_parser = quantity::duration)]
    max_retry_delay: Option<Duration>,
    /// Shorten each retry's delay by a random part of up to this percentage
    #[arg(long, value_name = "N")]
    retry_jitter_percent: Option<u32>,
    /// How long one attempt may take, up to the job queue's timeout
    #[arg(long, value_name = "DURATION", value_parser = quantity::duration)]
    job_timeout: Option<Duration>,
}

impl OwnSettingArgs {
    /// Returns the properties that state the settings.
    pub(super) fn properties(&self) -> Result<Vec<(String, String)>, Failure> {
        let millis = |time: Duration| i64::try_from(time.as_millis()).unwrap_or(i64::MAX);
        let settings = OwnSettings {
            retries: self.retries.map(i64::from),
            retry_delay_ms: self.retry_delay.map(millis),
            max_retry_delay_ms: self.max_retry_delay.map(millis),
            retry_jitter_percent: self.retry_jitter_percent.map(i64::from),
            job_timeout_ms: self.job_timeout.map(millis),
        };
        settings.to_properties().map_err(Failure::usage)
    }
}
