//! Reads and changes the schedules of a job queue, for a caller who may.

use waybill_admin::jobs::JobsError;
use waybill_admin::schedules::{self, ScheduleError};
use waybill_protocol::internal::schedules::{RefusalKind, ScheduleAnswer, ScheduleRequest};

use super::{Caller, Messaging, Problem, permissions};
use crate::access::{Need, Operation};
use crate::backend::BackendError;

/// The failure of a call about schedules.
pub(crate) enum ScheduleProblem {
    Refused(RefusalKind, String),
    Other(Problem),
}

impl From<Problem> for ScheduleProblem {
    fn from(problem: Problem) -> Self {
        Self::Other(problem)
    }
}

impl From<BackendError> for ScheduleProblem {
    fn from(error: BackendError) -> Self {
        Self::Other(error.into())
    }
}

impl Messaging {
    /// Returns whether a caller may read the schedules of a queue.
    pub(crate) fn shows_schedules(&self, caller: &Caller, queue: &str) -> bool {
        let mut needed = Operation::ReadJobs.needs(queue, queue);
        needed.all(|need| self.access.allows(&caller.identity, need))
    }

    pub(crate) async fn ask_schedules(
        &self,
        caller: &Caller,
        queue: &str,
        request: &ScheduleRequest,
    ) -> Result<ScheduleAnswer, ScheduleProblem> {
        self.access.authorize(&caller.identity, needs(queue, request)).map_err(Problem::from)?;
        let _permit = caller.admit_call()?;
        self.messages.require_queue(queue).await?;
        let brokers = self.messages.topic_brokers(queue, queue).await?;
        let mut answer = schedules::ask(&brokers, queue, request).await;
        // A broker that the queue has left has done nothing.
        if matches!(answer, Err(ScheduleError::Unavailable(_))) && brokers.have_changed() {
            let brokers = self.messages.topic_brokers(queue, queue).await?;
            answer = schedules::ask(&brokers, queue, request).await;
        }
        answer.map_err(|error| match error {
            ScheduleError::Refused(kind, text) => ScheduleProblem::Refused(kind, text),
            ScheduleError::NoQueue => BackendError::TopicNotFound(queue.to_owned()).into(),
            ScheduleError::Broker(error) => brokers.error(JobsError::Broker(error)).into(),
            ScheduleError::Unavailable(reason) => BackendError::Unavailable(reason).into(),
        })
    }
}

/// A schedule sends jobs, so each change needs the right to send. A worker without schedules still
/// ends those that its code has lost, which needs only the right to work.
fn needs<'a>(queue: &'a str, request: &'a ScheduleRequest) -> Vec<Need<'a>> {
    match request {
        ScheduleRequest::Declare(list) => {
            let targets = list.schedules.iter().map(|one| one.definition.target.as_deref());
            let sending = targets.map(|target| permissions::sending(target.unwrap_or(queue)));
            Operation::ChangeJobs.needs(queue, queue).chain(sending).collect()
        }
        _ if request.is_read() => Operation::ReadJobs.needs(queue, queue).collect(),
        _ => Operation::Send.needs(queue, queue).collect(),
    }
}
