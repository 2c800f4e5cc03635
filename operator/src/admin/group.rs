//! A consumer group on one broker.

use waybill_admin::groups::PAUSED_BY_SPEC;
use waybill_admin::{groups, topics, views};
use waybill_protocol::group_settings::{Edits, KEEP_RESULTS};
use waybill_protocol::internal::job_queue::SharedChange;
use waybill_protocol::job::results;
use waybill_protocol::names::{dlq_topic, retry_topic_of_group};
use waybill_protocol::remoting::{GroupRetryPolicy, SubscriptionGroupConfig};

use super::{AdminError, ApplyOutcome, Change, Connection, DeleteOutcome, Site, job_queue};

/// The desired settings of a group. Settings not listed here are left unchanged.
#[derive(Debug, Clone, PartialEq)]
pub struct GroupSettings {
    /// The name.
    pub name: String,
    /// Whether message groups are delivered in order.
    pub orderly: bool,
    /// Whether the group is part of a job queue.
    pub is_job_queue: bool,
    /// Whether the group is paused; `None` leaves a pause by a command as it is.
    pub paused: Option<bool>,
    /// Whether an existing pause is the resource's own, so that its end surprises nobody.
    pub was_paused_by_spec: bool,
    /// Whether a broker that lacks the group joins a pause that `paused` leaves alone.
    pub starts_paused: bool,
    /// Attempts after the first.
    pub retry_max_times: i32,
    /// Delays between attempts.
    pub retry_policy: GroupRetryPolicy,
    /// Time limit for consuming a message, in minutes.
    pub consume_timeout_minutes: i32,
    /// The settings that are kept in attributes.
    pub attributes: Edits,
}

impl GroupSettings {
    /// Creates the group, or updates it if it differs.
    ///
    /// # Errors
    /// The broker is unreachable or rejects the request.
    pub async fn apply(&self, broker: &mut Connection) -> Result<ApplyOutcome, AdminError> {
        // First, because the lookup below may create the group.
        let joins_pause = self.starts_paused
            && matches!(broker.ask(views::group(&self.name).if_supported()).await?, Some(None));
        let mut site = None;
        let mut shared = None;
        let existing = if self.is_job_queue {
            let parts = job_queue::find_placed(broker, &self.name, self.orderly).await?;
            site = Site::of(&parts);
            // A broker that returns with other values is corrected in the next reconciliation.
            let version = parts.next_version(waybill_ops::clock::now_ms());
            shared = version.map(|version| SharedChange { version, ..SharedChange::default() });
            parts.group
        } else {
            broker.ask(groups::find(&self.name)).await?
        };
        if let Some(outcome) = job_queue::elsewhere(site.as_ref()) {
            return Ok(outcome);
        }
        let mut wanted = self.overlay(existing.clone().unwrap_or_default());
        let was_paused = !wanted.consume_enable;
        let had_own_pause = wanted.attributes.remove(PAUSED_BY_SPEC).is_some();
        let is_paused = self.paused.unwrap_or((was_paused && !had_own_pause) || joins_pause);
        wanted.consume_enable = !is_paused;
        if self.is_job_queue && self.paused == Some(true) {
            wanted.attributes.insert(PAUSED_BY_SPEC.to_owned(), "true".to_owned());
        }
        let was_paused_by_spec = had_own_pause || self.was_paused_by_spec;
        let change = match &existing {
            None => Change::Created,
            Some(existing) if *existing == wanted => Change::Unchanged,
            Some(_) if was_paused && !is_paused && !was_paused_by_spec => Change::Resumed,
            Some(_) => Change::Changed,
        };
        if change != Change::Unchanged {
            broker.ask(groups::put_shared(existing.as_ref(), &wanted, shared.as_ref())).await?;
        }
        Ok(ApplyOutcome { change, is_paused, site })
    }

    /// Deletes the group, if it exists, with its leases and progress. A job queue also loses its
    /// failed jobs and results.
    pub(crate) async fn delete(
        &self,
        broker: &mut Connection,
    ) -> Result<DeleteOutcome, AdminError> {
        let name = &self.name;
        if self.is_job_queue {
            if job_queue::find(broker, name, self.orderly).await?.is_err() {
                return Ok(DeleteOutcome::Unrelated);
            }
            for topic in [dlq_topic(name), results::topic(name), retry_topic_of_group(name)] {
                broker.ask(topics::delete(&topic, false)).await?;
            }
        }
        broker.ask(groups::delete(name)).await.map(|()| DeleteOutcome::Deleted)
    }

    fn overlay(&self, mut config: SubscriptionGroupConfig) -> SubscriptionGroupConfig {
        config.group_name.clone_from(&self.name);
        config.consume_message_orderly = self.orderly;
        config.retry_max_times = self.retry_max_times;
        config.group_retry_policy = self.retry_policy.clone();
        config.consume_timeout_minute = self.consume_timeout_minutes;
        let kept_results = config.attributes.get(KEEP_RESULTS.key).cloned();
        self.attributes.apply(&mut config.attributes);
        // The default is shorter, so a spec without this would cost an adopted queue its results.
        if let Some(time) = kept_results {
            config.attributes.entry(KEEP_RESULTS.key.to_owned()).or_insert(time);
        }
        config
    }
}
