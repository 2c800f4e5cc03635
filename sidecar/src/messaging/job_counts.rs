//! The work that a group's workers could do now, for autoscalers.

use waybill_protocol::group_settings as settings;
use waybill_protocol::topic::perm;

use crate::backend::{BackendError, JobCount, Jobs, MessageService};

/// The jobs that can run: those in flight, and those that another worker would start.
pub(crate) struct Demand {
    jobs: Jobs,
    startable: u64,
    /// The error of a broker whose jobs are missing.
    incomplete: Option<BackendError>,
}

impl Demand {
    /// Returns the demand in `count.topics`, which are all of the group's topics or one of them.
    pub(crate) async fn of(
        messages: &MessageService,
        group: &str,
        count: JobCount,
    ) -> Result<Self, BackendError> {
        let jobs = count.topics.values().copied().fold(Jobs::default(), Jobs::plus);
        let topics: Vec<_> = count.topics.keys().collect();
        let startable = match (&count.backlog, topics.as_slice()) {
            (Some(backlog), [topic]) => backlog.startable_in(topic),
            (Some(backlog), _all) => backlog.waiting().startable(),
            (None, _) => estimate_startable(messages, group, &count, jobs.in_flight).await?,
        };
        Ok(Self { jobs, startable, incomplete: count.incomplete })
    }

    /// Returns the number of jobs. A partial count is an error: it would remove busy workers.
    pub(crate) fn total(self) -> Result<u64, BackendError> {
        match self.incomplete {
            Some(error) => Err(error),
            None => Ok(self.startable.saturating_add(self.jobs.in_flight)),
        }
    }

    /// Returns whether any worker is needed. A partial count can prove only that one is.
    pub(crate) fn is_active(&self, threshold: u64) -> Result<bool, BackendError> {
        // The threshold is for the whole backlog: a lower limit must not keep a group asleep.
        let has_backlog = self.startable > 0 && self.jobs.ready > threshold;
        let is_active = self.jobs.in_flight > 0 || has_backlog;
        match &self.incomplete {
            Some(error) if !is_active => Err(error.clone()),
            _ => Ok(is_active),
        }
    }
}

/// Applies the group's settings to the ready jobs, for brokers that do not say why jobs wait.
async fn estimate_startable(
    messages: &MessageService,
    group: &str,
    count: &JobCount,
    in_flight: u64,
) -> Result<u64, BackendError> {
    let first_topic = count.topics.keys().next().map(String::as_str);
    let config = messages.current_group_config(group, first_topic).await?;
    if !config.consume_enable {
        return Ok(0);
    }
    let mut ready: u64 = 0;
    for (topic, jobs) in &count.topics {
        if jobs.ready > 0 && is_readable(messages, topic).await {
            ready = ready.saturating_add(jobs.ready);
        }
    }
    let max = settings::MAX_LEASES.number(&config.attributes).map_or(u64::MAX, i64::unsigned_abs);
    Ok(ready.min(max.saturating_sub(in_flight)))
}

async fn is_readable(messages: &MessageService, topic: &str) -> bool {
    let config = messages.current_topic_config(topic).await.ok();
    config.is_none_or(|config| config.perm & perm::READ != 0)
}
