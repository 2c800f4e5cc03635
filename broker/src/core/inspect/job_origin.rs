//! Reads the stored message behind a job's status, for the facts that the status lacks.

use waybill_protocol::group_settings::FAIRNESS_KEY;
use waybill_protocol::internal::inherited::may_have_results;
use waybill_protocol::job::{JobName, JobStatus, results};
use waybill_protocol::message::StoredMessage;

use super::Inspector;
use super::job_status::property;
use crate::core::settle::results::key_of_id;
use crate::error::BrokerError;

impl Inspector {
    /// Returns a job's tenant, for a caller who may read the job's topic.
    pub(crate) async fn tenant_of(
        &self,
        group: &str,
        job: &JobStatus,
    ) -> Result<Option<String>, BrokerError> {
        let info = self.state.group(group)?;
        let Some(key) = FAIRNESS_KEY.text(&info.config.attributes) else { return Ok(None) };
        // The properties of a result come from another topic, which the caller may be denied.
        if may_have_results(&job.topic) {
            return Ok(None);
        }
        let Some(record) = self.record_of(group, job).await? else { return Ok(None) };
        Ok(property::<String>(&record, key).filter(|tenant| !tenant.is_empty()))
    }

    /// Reads the message or the dead letter at a job's position. Without one, it reads the result.
    pub(in crate::core) async fn record_of(
        &self,
        group: &str,
        job: &JobStatus,
    ) -> Result<Option<StoredMessage>, BrokerError> {
        let payload = if let Some(position) = job.position {
            self.state.search_body(position, &mut 0).await?
        } else {
            let key = key_of_id(&job.message_id);
            let found = self.named(&results::topic(group), JobName::Key(&key)).await?;
            let is_own = |end: JobStatus| {
                end.message_id == job.message_id
                    && end.topic == job.topic
                    && end.stored_at == job.stored_at
            };
            let mut all = found.matches.into_iter();
            let own = all.find(|result| self.result_status(result).is_some_and(is_own));
            own.map(|result| result.payload)
        };
        Ok(payload.and_then(|mut payload| StoredMessage::decode(&mut payload).ok()))
    }
}
