//! Schedules, for HTTP, the commands, the console and the operator.

use waybill_protocol::internal::job_queue::HAS_OTHER_BROKERS;
use waybill_protocol::internal::schedules::{RefusalKind, ScheduleAnswer, ScheduleRequest};
use waybill_protocol::message::java_hash;
use waybill_protocol::remoting::codes::response;

use crate::Error;
use crate::jobs::Brokers;

/// Why a request about schedules has no answer.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ScheduleError {
    /// The request does not suit the queue's schedules.
    #[error("{1}")]
    Refused(RefusalKind, String),
    /// No broker has the job queue.
    #[error("the job queue does not exist")]
    NoQueue,
    /// A broker has rejected the request for another reason, such as a permission.
    #[error(transparent)]
    Broker(Error),
    /// The broker with the schedules cannot be reached. A change may have taken effect.
    #[error("{0}")]
    Unavailable(String),
}

/// Sends a request to one broker after the other, until one has an answer.
///
/// Any broker passes it on to the one that has the queue's schedules.
///
/// # Errors
/// See [`ScheduleError`].
pub async fn ask(
    brokers: &dyn Brokers,
    queue: &str,
    request: &ScheduleRequest,
) -> Result<ScheduleAnswer, ScheduleError> {
    let mut names = brokers.names();
    let mut command = request.command(queue);
    if names.len() > 1 {
        command.ext.set(HAS_OTHER_BROKERS, "true");
        // The broker that gets a queue's first schedule keeps all of them, so this spreads queues.
        let first = java_hash(queue).unsigned_abs() as usize % names.len();
        names.sort_unstable();
        names.rotate_left(first);
    }
    let mut outage = None;
    let mut too_old = None;
    for name in &names {
        let answer = match brokers.call(name, command.clone()).await {
            Ok(answer) => answer,
            Err(reason) => {
                outage.get_or_insert(format!("{name}: {reason}"));
                continue;
            }
        };
        let remark = answer.remark.clone().unwrap_or_default();
        if let Some(kind) = RefusalKind::of(&answer) {
            return Err(ScheduleError::Refused(kind, remark));
        }
        match answer.code {
            response::SUCCESS => {
                let unreadable = |error| ScheduleError::Broker(Error::unreadable(error));
                return answer.json().map_err(unreadable);
            }
            response::TOPIC_NOT_EXIST => {}
            response::REQUEST_CODE_NOT_SUPPORTED => too_old = Some(Error::refusal(&answer)),
            response::SERVICE_NOT_AVAILABLE | response::SYSTEM_BUSY => {
                outage.get_or_insert(remark);
            }
            _ => return Err(ScheduleError::Broker(Error::refusal(&answer))),
        }
    }
    Err(match (outage, too_old) {
        (Some(reason), _) => ScheduleError::Unavailable(reason),
        (None, Some(error)) => ScheduleError::Broker(error),
        (None, None) => ScheduleError::NoQueue,
    })
}
