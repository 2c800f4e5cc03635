//! The work that a trigger's workers could do now.

use tonic::Status;
use waybill_protocol::group_settings as settings;
use waybill_protocol::remoting::{Slots, SubscriptionGroupConfig};
use waybill_protocol::topic::perm;

use super::trigger::{SIGNED_TEXT, Trigger};
use crate::access::{AccessError, CallerIdentity};
use crate::backend::{BackendError, JobCount, Jobs};
use crate::messaging::{Messaging, permissions};

/// The jobs that can run: those in flight, and the ready ones that a free worker would get.
pub(super) struct Demand {
    jobs: Jobs,
    /// The error of a broker whose jobs are missing.
    incomplete: Option<BackendError>,
}

impl Demand {
    /// Counts the jobs, if the trigger's user may consume them.
    pub(super) async fn measure(context: &Messaging, trigger: &Trigger) -> Result<Self, Status> {
        let (caller, group) = (admit(context, trigger)?, trigger.group.as_str());
        let JobCount { mut topics, incomplete } =
            context.messages.count_jobs(group).await.map_err(backend_status)?;
        topics.retain(|topic, _| trigger.topic.as_ref().is_none_or(|only| only == topic));
        let needs = topics.keys().flat_map(|topic| permissions::consuming(topic, group));
        context.access.authorize(&caller, needs).map_err(access_status)?;
        let Some(first) = topics.keys().next() else {
            return Err(incomplete.map_or_else(|| without_topics(trigger), backend_status));
        };
        let config = context
            .messages
            .current_group_config(group, Some(first))
            .await
            .map_err(backend_status)?;
        let mut all = Jobs::default();
        for (topic, jobs) in &topics {
            let is_open = jobs.ready == 0 || is_readable(context, topic).await;
            all = all.plus(if is_open { *jobs } else { Jobs { ready: 0, ..*jobs } });
        }
        Ok(Self { jobs: within_limits(all, &config), incomplete })
    }

    /// Returns the number of jobs. A partial count is an error: it would remove busy workers.
    pub(super) fn total(self) -> Result<u64, Status> {
        let total = self.jobs.ready.saturating_add(self.jobs.in_flight);
        self.incomplete.map_or(Ok(total), |error| Err(backend_status(error)))
    }

    /// Returns whether any worker is needed. A partial count can prove only that one is.
    pub(super) fn is_active(&self, trigger: &Trigger) -> Result<bool, Status> {
        let is_active = self.jobs.in_flight > 0 || self.jobs.ready > trigger.activation_threshold;
        match &self.incomplete {
            Some(error) if !is_active => Err(backend_status(error.clone())),
            _ => Ok(is_active),
        }
    }
}

/// Returns the jobs that one worker takes: the trigger's number, the group's slots, or 1.
pub(super) async fn jobs_per_worker(context: &Messaging, trigger: &Trigger) -> Result<u64, Status> {
    admit(context, trigger)?;
    if let Some(number) = trigger.jobs_per_worker {
        return Ok(number);
    }
    // The lookup of a misspelt group could create it.
    context.messages.count_jobs(&trigger.group).await.map_err(backend_status)?;
    let config = context
        .messages
        .current_group_config(&trigger.group, None)
        .await
        .map_err(backend_status)?;
    Ok(match Slots::of(&config.attributes) {
        Slots::Exact(slots) => slots as u64,
        Slots::Auto | Slots::Unlimited => 1,
    })
}

/// Leaves out the ready jobs that the group's settings keep from starting.
fn within_limits(jobs: Jobs, config: &SubscriptionGroupConfig) -> Jobs {
    let most = settings::MAX_LEASES.number(&config.attributes).map_or(u64::MAX, i64::unsigned_abs);
    let free = if config.consume_enable { most.saturating_sub(jobs.in_flight) } else { 0 };
    Jobs { ready: jobs.ready.min(free), ..jobs }
}

async fn is_readable(context: &Messaging, topic: &str) -> bool {
    let config = context.messages.current_topic_config(topic).await.ok();
    config.is_none_or(|config| config.perm & perm::READ != 0)
}

/// Checks that the trigger's user may consume in the group.
fn admit(context: &Messaging, trigger: &Trigger) -> Result<CallerIdentity, Status> {
    let (access, header) = (&context.access, trigger.authorization.as_deref());
    let caller = access.authenticate(header, Some(SIGNED_TEXT)).map_err(access_status)?;
    access.authorize(&caller, [permissions::in_group(&trigger.group)]).map_err(access_status)?;
    Ok(caller)
}

fn without_topics(trigger: &Trigger) -> Status {
    let (group, topic) = (&trigger.group, trigger.topic.as_deref().unwrap_or("any topic"));
    Status::failed_precondition(format!(
        "consumer group {group} has not read {topic} yet; name its topics in spec.topics of the \
         ConsumerGroup, or with waybill group create --topics"
    ))
}

fn access_status(error: AccessError) -> Status {
    match error {
        AccessError::Forbidden { .. } => Status::permission_denied(error.to_string()),
        AccessError::Unsigned => Status::unauthenticated(format!(
            "{error}; set metadata.accessKeyFromEnv and metadata.secretKeyFromEnv"
        )),
        _ => Status::unauthenticated(error.to_string()),
    }
}

fn backend_status(error: BackendError) -> Status {
    match error {
        BackendError::GroupNotFound(_) => Status::not_found(error.to_string()),
        BackendError::NoPermission(_) => Status::permission_denied(error.to_string()),
        BackendError::NotSupported => Status::failed_precondition(
            "only Waybill's brokers count jobs; with Apache's, scale on the exporter's metrics",
        ),
        _ => Status::unavailable(format!("cannot count the jobs on all brokers: {error}")),
    }
}
