//! Maps a Topic to a topic on every broker.

use waybill_protocol::names;
use waybill_protocol::topic::perm;

use super::BrokerResource;
use crate::admin::{AdminError, ApplyOutcome, Connection, DeleteOutcome, TopicSettings, topic};
use crate::api::{AppliedBrokerRef, AppliedStatus, DeletionPolicy, Permission, Topic};

impl BrokerResource for Topic {
    type Settings = TopicSettings;
    type Status = AppliedStatus;
    const NOUN: &'static str = "topic";

    fn broker_ref(&self) -> &AppliedBrokerRef {
        &self.spec.broker_ref
    }

    fn name_on_brokers(&self) -> &str {
        self.spec.topic_name.as_ref().or(self.metadata.name.as_ref()).map_or("", String::as_str)
    }

    fn follows_group(&self) -> bool {
        self.spec.job_queue
    }

    fn status(&self) -> Option<&AppliedStatus> {
        self.status.as_ref()
    }

    fn changed_status(&self, applied: AppliedStatus, _is_paused: bool) -> Option<AppliedStatus> {
        Some(applied).filter(|now| self.status.as_ref() != Some(now))
    }

    fn deletion_policy(&self) -> DeletionPolicy {
        self.spec.deletion_policy
    }

    fn settings(&self) -> Result<TopicSettings, String> {
        let name = self.name_on_brokers().to_owned();
        names::validate_topic(&name).map_err(|error| format!("topic {name:?}: {error}"))?;
        let (read_queues, write_queues) =
            (self.spec.queues, self.spec.write_queues.unwrap_or(self.spec.queues));
        if write_queues > read_queues {
            return Err(format!(
                "spec.writeQueues is {write_queues}, but must be at most spec.queues ({read_queues})"
            ));
        }
        let perm = match self.spec.permission {
            Permission::ReadWrite => perm::READ_WRITE,
            Permission::ReadOnly => perm::READ,
            Permission::WriteOnly => perm::WRITE,
        };
        let message_type = self.spec.message_type.on_broker();
        let lite_expiration_minutes = self.spec.lite.map(|lite| lite.expiration_minutes);
        let retention_hours = self.spec.retention.and_then(|retention| retention.hours);
        let keeps_unfinished = self.spec.retention.and_then(|it| it.keep_unfinished);
        let is_unique = self.spec.deduplication.as_ref().is_some_and(|it| it.unique == Some(true));
        let deduplication = self.spec.deduplication.as_ref().map(|it| {
            let by = it.by.as_deref().unwrap_or(if is_unique { "key" } else { "id" });
            (it.window_seconds.unwrap_or(0).saturating_mul(1_000), by.to_owned())
        });
        Ok(TopicSettings {
            deduplication,
            is_unique,
            default_priority: self.spec.default_priority,
            lite_expiration_minutes,
            name,
            message_type,
            read_queues,
            write_queues,
            perm,
            retention_hours,
            keeps_unfinished,
            max_unfinished: self.spec.max_unfinished,
            max_unfinished_bytes: self.spec.max_unfinished_bytes,
            is_job_queue: self.spec.job_queue,
            is_imported: self.spec.imported,
        })
    }

    async fn apply(
        settings: &TopicSettings,
        broker: &mut Connection,
    ) -> Result<ApplyOutcome, AdminError> {
        settings.apply(broker).await
    }

    async fn is_empty(name: &str, broker: &mut Connection) -> Result<bool, AdminError> {
        topic::is_empty(broker, name).await
    }

    async fn delete(
        settings: &TopicSettings,
        only_empty: bool,
        broker: &mut Connection,
    ) -> Result<DeleteOutcome, AdminError> {
        settings.delete(broker, only_empty).await
    }
}
