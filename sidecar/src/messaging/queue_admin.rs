//! Lists, describes and manages job queues, for a caller who may.
//!
//! The sidecar calls the brokers as their super user, so all checks of the caller are made here.

use waybill_admin::jobs::Unavailable;
use waybill_admin::queues::{Change, Changed, CountedQueue, Deletion, QueueError, Queues};
use waybill_protocol::internal::job_queue::{Parts, Placement, is_queue_topic};
use waybill_protocol::names::RETRY_PREFIX;

use super::{Caller, Messaging, Problem, permissions};
use crate::access::{AccessError, Operation};
use crate::backend::{AllBrokers, BackendError};

/// The failure of a call that lists, describes or manages job queues.
pub(crate) enum AdminError {
    /// The sidecar has no users, and its configuration does not let everybody manage.
    TurnedOff,
    Queue(QueueError),
    Other(Problem),
}

impl From<QueueError> for AdminError {
    fn from(error: QueueError) -> Self {
        Self::Queue(error)
    }
}

impl From<Problem> for AdminError {
    fn from(problem: Problem) -> Self {
        Self::Other(problem)
    }
}

impl From<BackendError> for AdminError {
    fn from(error: BackendError) -> Self {
        Self::Other(error.into())
    }
}

impl From<AccessError> for AdminError {
    fn from(error: AccessError) -> Self {
        Self::Other(error.into())
    }
}

/// Some job queues, and the brokers whose parts they lack.
#[derive(Default)]
pub(crate) struct FoundQueues {
    pub(crate) queues: Vec<CountedQueue>,
    pub(crate) next: Option<String>,
    pub(crate) unavailable: Vec<Unavailable>,
}

impl FoundQueues {
    /// Fails if no broker has answered.
    fn join(
        parts: Vec<(String, Result<Vec<CountedQueue>, QueueError>)>,
    ) -> Result<Self, QueueError> {
        let mut answers = Vec::new();
        let mut unavailable = Vec::new();
        let mut failure = None;
        for (broker, result) in parts {
            match result {
                Ok(queues) => answers.push(queues),
                Err(error) if error.is_absence() => {}
                Err(error) => {
                    let text = error.to_string();
                    let message = text.strip_prefix(&format!("{broker}: ")).unwrap_or(&text).into();
                    unavailable.push(Unavailable { broker, message });
                    failure = failure.or(Some(error));
                }
            }
        }
        if answers.is_empty() {
            return Err(failure.unwrap_or(QueueError::Missing));
        }
        Ok(Self {
            queues: CountedQueue::join(answers.into_iter().flatten()),
            next: None,
            unavailable,
        })
    }
}

fn queues<'a>(brokers: &'a AllBrokers<'a>, is_for_manager: bool) -> Queues<'a> {
    Queues { brokers, is_cluster: true, is_for_manager }
}

impl Messaging {
    /// Lists up to `max` of the job queues that the caller may read, after the name `after`.
    pub(crate) async fn list_queues(
        &self,
        caller: &Caller,
        prefix: &str,
        after: &str,
        max: usize,
    ) -> Result<FoundQueues, AdminError> {
        let _permit = caller.admit_call()?;
        let is_wanted = |name: &str| {
            name.starts_with(prefix)
                && name > after
                && self.permits(caller, Operation::ReadJobs, name, name)
        };
        let brokers = self.messages.all_brokers("").await?;
        let listing = queues(&brokers, false).list(&is_wanted, max).await;
        Ok(FoundQueues { next: listing.next, ..FoundQueues::join(listing.parts)? })
    }

    /// Returns a job queue with each broker's view of its workers and waiting jobs.
    pub(crate) async fn inspect_queue(
        &self,
        caller: &Caller,
        name: &str,
    ) -> Result<(CountedQueue, Vec<Unavailable>), AdminError> {
        let _permit = caller.admit_call()?;
        self.access.authorize(&caller.identity, Operation::ReadJobs.needs(name, name))?;
        let brokers = self.messages.all_brokers(name).await?;
        let mut parts = Vec::new();
        for (broker, part) in queues(&brokers, false).describe(name).await {
            parts.push((broker, part.map(|queue| vec![queue])));
        }
        let mut found = FoundQueues::join(parts)?;
        let queue = found.queues.pop().ok_or(QueueError::Missing)?;
        // A super user can let a queue's group read further topics.
        for view in &queue.views {
            let running = view.detail.jobs.iter().map(|row| &row.lease.topic);
            let waiting = view.backlog.iter().flat_map(|backlog| backlog.topics.keys());
            for topic in running.chain(waiting).chain(view.detail.oldest_ms.keys()) {
                if !topic.starts_with(RETRY_PREFIX) {
                    let needs = Operation::ReadJobs.needs(name, topic);
                    self.access.authorize(&caller.identity, needs)?;
                }
            }
        }
        // A home has the whole queue, so no other broker is missed.
        if queue.placement.only_broker().is_some() {
            found.unavailable.clear();
        }
        Ok((queue, found.unavailable))
    }

    /// Returns whether a topic is that of a job queue. Unlike a route's lookup, this creates none.
    pub(crate) async fn find_topic(&self, caller: &Caller, name: &str) -> Result<bool, Problem> {
        let _permit = caller.admit_call()?;
        self.access.authorize(&caller.identity, [permissions::seeing(name)])?;
        let survey = self.messages.survey_queue(name).await?;
        let missing = survey.silent.unwrap_or_else(|| BackendError::TopicNotFound(name.to_owned()));
        Ok(is_queue_topic(&Parts::join(&survey.parts).topic.ok_or(missing)?.attributes))
    }

    pub(crate) async fn change_queue(
        &self,
        caller: &Caller,
        name: &str,
        change: &Change,
    ) -> Result<Changed, AdminError> {
        let _permit = caller.admit_call()?;
        let is_for_manager = self.admit_manager(caller, Operation::ManageQueue, name)?;
        if matches!(change, Change::Create { home: Some(_), .. }) {
            self.admit_manager(caller, Operation::Administer, name)?;
        }
        let brokers = self.messages.all_brokers(name).await?;
        let changed =
            queues(&brokers, is_for_manager).change(name, change, self.clock.now_ms()).await?;
        self.messages.refresh_queue(&changed.definition, changed.brokers);
        Ok(changed)
    }

    pub(crate) async fn move_queue(
        &self,
        caller: &Caller,
        name: &str,
        home: &str,
    ) -> Result<Placement, AdminError> {
        let _permit = caller.admit_call()?;
        let is_for_manager = self.admit_manager(caller, Operation::Administer, name)?;
        let brokers = self.messages.all_brokers(name).await?;
        let (_broker, placement) = queues(&brokers, is_for_manager).begin_move(name, home).await?;
        Ok(placement)
    }

    pub(crate) async fn delete_queue(
        &self,
        caller: &Caller,
        name: &str,
        is_dry_run: bool,
    ) -> Result<Deletion, AdminError> {
        let _permit = caller.admit_call()?;
        let is_for_manager = self.admit_manager(caller, Operation::ManageQueue, name)?;
        let brokers = self.messages.all_brokers(name).await?;
        let queues = queues(&brokers, is_for_manager);
        let deletion = queues.plan_deletion(name).await?;
        if !is_dry_run {
            let deleted = queues.delete(&deletion).await;
            self.messages.forget_queue(name);
            deleted?;
        }
        Ok(deletion)
    }

    pub(super) fn permits(
        &self,
        caller: &Caller,
        operation: Operation,
        group: &str,
        topic: &str,
    ) -> bool {
        operation.needs(group, topic).all(|need| self.access.allows(&caller.identity, need))
    }

    /// Returns whether the caller has no more than MANAGE.
    ///
    /// Without authorization, only the network keeps a pod from the brokers. So this port offers
    /// their power only to a user with the permission, or if `queueManagementEnabled` is set.
    fn admit_manager(
        &self,
        caller: &Caller,
        operation: Operation,
        name: &str,
    ) -> Result<bool, AdminError> {
        let identity = &caller.identity;
        self.access.authorize(identity, operation.needs(name, name))?;
        if self.config.get().queue_management_enabled {
            return Ok(self.access.limits(identity));
        }
        if !self.access.is_enabled() {
            return Err(AdminError::TurnedOff);
        }
        self.access.require(identity, operation.needs(name, name))?;
        Ok(self.access.require(identity, Operation::Administer.needs(name, name)).is_err())
    }
}
