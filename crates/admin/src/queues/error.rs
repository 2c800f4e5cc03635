//! The failures of the work on job queues. Each program adds its own remedies.

use waybill_protocol::remoting::codes::response;

use crate::Error;

/// Why a job queue cannot be shown or changed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum QueueError {
    /// No broker has the job queue.
    #[error("the job queue does not exist")]
    Missing,
    /// There is no broker to ask.
    #[error("there is no broker")]
    NoBroker,
    /// A broker has not responded. A change may have taken effect.
    #[error("{reason}")]
    Silent {
        /// Its name in [`crate::jobs::Brokers`].
        broker: String,
        /// The reason.
        reason: String,
    },
    /// A broker has rejected a request.
    #[error("{broker}: {error}")]
    Broker {
        /// Its name in [`crate::jobs::Brokers`].
        broker: String,
        /// Its response.
        error: Error,
    },
    /// The name belongs to a plain topic or group.
    #[error("{0}")]
    Plain(String),
    /// Two settings of a new queue exclude each other.
    #[error("{0}")]
    Invalid(String),
    /// The settings do not suit the queue that exists.
    #[error("{0}")]
    Conflict(String),
    /// The change needs a super user.
    #[error("{0}")]
    Forbidden(String),
    /// The queue exists, and not at the home that its creation names.
    #[error("the job queue {0} stays where it is")]
    Stays(String),
    /// The queue's home is not among the brokers.
    #[error("the job queue {name} has its home at {home}")]
    Elsewhere {
        /// The job queue.
        name: String,
        /// A description of its home.
        home: String,
    },
    /// A client has created the queue again during its deletion.
    #[error("the jobs are deleted, but a client has created {0} again")]
    Recreated(String),
    /// Some brokers have made the change, so a repeat completes it.
    #[error("{done}: {cause}")]
    Partly {
        /// What has been done, such as `partly deleted`.
        done: String,
        /// The failure of the first other broker.
        cause: Box<QueueError>,
    },
}

impl QueueError {
    /// Returns whether a broker has found that the user lacks a permission.
    #[must_use]
    pub fn is_denial(&self) -> bool {
        matches!(
            self,
            Self::Broker { error: Error::Refused { code: response::NO_PERMISSION, .. }, .. }
        )
    }

    /// Returns whether a broker merely lacks the queue, which another may have.
    #[must_use]
    pub fn is_absence(&self) -> bool {
        let absences = [response::TOPIC_NOT_EXIST, response::SUBSCRIPTION_GROUP_NOT_EXIST];
        match self {
            Self::Broker { error: Error::Refused { code, .. }, .. } => absences.contains(code),
            other => *other == Self::Missing,
        }
    }
}
