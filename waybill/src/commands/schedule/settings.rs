//! The options that define a schedule.

use std::collections::BTreeMap;

use serde::de::DeserializeOwned;
use waybill_protocol::internal::job_queue::{OwnSettings, TENANT, UNIQUE_KEY};
use waybill_protocol::internal::schedules::Definition;

use crate::failure::Failure;
use crate::quantity;

#[derive(Debug, clap::Args)]
pub(super) struct SettingArgs {
    /// Minute, hour, day, month and weekday: '30 2 * * *'
    #[arg(long, value_name = "EXPRESSION")]
    cron: Option<String>,
    /// An IANA name, such as Europe/Berlin; by default UTC
    #[arg(long, value_name = "ZONE")]
    timezone: Option<String>,
    /// With skip, no job is sent while the last one is unfinished; by default allow
    #[arg(long, value_parser = ["allow", "skip"])]
    overlap: Option<String>,
    /// The times that run after an outage or a time without workers: the latest (the default), up
    /// to 100, or none that is five minutes late
    #[arg(long, value_parser = ["latest", "all", "none"])]
    missed: Option<String>,
    /// The body of the jobs; by default {}
    #[arg(long)]
    body: Option<String>,
    /// Their tag. For a library's worker, this is the name of the function
    #[arg(long)]
    tag: Option<String>,
    /// A user property of each job; may be repeated
    #[arg(long = "property", value_name = "KEY=VALUE", value_parser = quantity::pair)]
    properties: Vec<(String, String)>,
    /// Their tenant
    #[arg(long)]
    tenant: Option<String>,
    /// Send no job while the job queue has an unfinished one with this unique key
    #[arg(long, value_name = "KEY")]
    unique_key: Option<String>,
    /// Their order key, in an ordered job queue
    #[arg(long, value_name = "GROUP")]
    message_group: Option<String>,
    /// Their priority; higher ones are delivered first
    #[arg(long, value_name = "N")]
    priority: Option<String>,
    /// Each job expires this long after it was sent: 30s, 1h30m, 2d
    #[arg(long, value_name = "DURATION")]
    expire_after: Option<String>,
    /// Their attempts after the first, instead of the job queue's
    #[arg(long, value_name = "N")]
    retries: Option<String>,
    /// The delay of their first retry
    #[arg(long, value_name = "DURATION")]
    retry_delay: Option<String>,
    /// The longest delay of their retries
    #[arg(long, value_name = "DURATION")]
    max_retry_delay: Option<String>,
    /// Shorten the delays of their retries by a random part of up to this percentage
    #[arg(long, value_name = "N")]
    retry_jitter_percent: Option<String>,
    /// How long each of their attempts may take; the job queue's timeout applies too
    #[arg(long, value_name = "DURATION")]
    job_timeout: Option<String>,
}

impl SettingArgs {
    /// Changes the settings that were given.
    pub(super) fn apply(&self, definition: &mut Definition) -> Result<(), Failure> {
        for (given, text) in
            [(&self.cron, &mut definition.cron), (&self.timezone, &mut definition.timezone)]
        {
            if let Some(given) = given {
                text.clone_from(given);
            }
        }
        definition.overlap = word(self.overlap.as_deref()).unwrap_or(definition.overlap);
        definition.missed = word(self.missed.as_deref()).unwrap_or(definition.missed);
        let job = &mut definition.job;
        if self.body.is_some() {
            job.body_base64 = None;
        }
        let text = |text: &str| Ok(text.to_owned());
        change(&mut job.body, self.body.as_deref(), text)?;
        change(&mut job.tag, self.tag.as_deref(), text)?;
        change(&mut job.message_group, self.message_group.as_deref(), text)?;
        change(&mut job.priority, self.priority.as_deref(), |text| {
            text.parse().map_err(|_| format!("--priority is {text:?}, expected a number from 0"))
        })?;
        change(&mut job.expire_after_ms, self.expire_after.as_deref(), |text| {
            let duration =
                quantity::duration(text).map_err(|why| format!("--expire-after: {why}"))?;
            Ok(u64::try_from(duration.as_millis()).unwrap_or(u64::MAX))
        })?;
        let own = [(TENANT, &self.tenant), (UNIQUE_KEY, &self.unique_key)];
        let own = own.into_iter().filter_map(|(name, value)| Some((name, value.as_ref()?)));
        let pairs = self.properties.iter().map(|(name, value)| (name.as_str(), value));
        for (name, value) in pairs.chain(own) {
            if value.is_empty() {
                job.properties.remove(name);
            } else {
                job.properties.insert(name.to_owned(), value.clone());
            }
        }
        self.apply_own(&mut job.properties)
    }

    /// Changes the settings that the jobs have instead of their queue's.
    fn apply_own(&self, properties: &mut BTreeMap<String, String>) -> Result<(), Failure> {
        let mut own = OwnSettings::take(properties);
        for (option, given, setting) in [
            ("--retries", &self.retries, &mut own.retries),
            ("--retry-jitter-percent", &self.retry_jitter_percent, &mut own.retry_jitter_percent),
        ] {
            change(setting, given.as_deref(), |text| {
                text.parse().map_err(|_| format!("{option} is {text:?}, expected a number from 0"))
            })?;
        }
        for (option, given, setting) in [
            ("--retry-delay", &self.retry_delay, &mut own.retry_delay_ms),
            ("--max-retry-delay", &self.max_retry_delay, &mut own.max_retry_delay_ms),
            ("--job-timeout", &self.job_timeout, &mut own.job_timeout_ms),
        ] {
            change(setting, given.as_deref(), |text| {
                let duration =
                    quantity::duration(text).map_err(|why| format!("{option}: {why}"))?;
                Ok(i64::try_from(duration.as_millis()).unwrap_or(i64::MAX))
            })?;
        }
        properties.extend(own.to_properties().map_err(Failure::usage)?);
        Ok(())
    }
}

fn word<T: DeserializeOwned>(text: Option<&str>) -> Option<T> {
    serde_json::from_value(text?.into()).ok()
}

fn change<T>(
    setting: &mut Option<T>,
    given: Option<&str>,
    parse: impl Fn(&str) -> Result<T, String>,
) -> Result<(), Failure> {
    match given {
        None => {}
        Some("") => *setting = None,
        Some(text) => *setting = Some(parse(text).map_err(Failure::usage)?),
    }
    Ok(())
}
