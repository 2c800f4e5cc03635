//! The bodies of the HTTP calls. Their comments are the descriptions in the OpenAPI document.
//!
//! Times are Unix milliseconds.

mod job_sets;
mod jobs;
mod joins;
mod leases;
mod lenient;
mod messages;
mod output;
mod progress;
mod queue_admin;
mod queues;
mod read;
mod received;
mod schedules;
mod sessions;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub use self::job_sets::{
    ChangeAnswer, CountsAnswer, JobChange, JobCounts, JobGroup, JobIds, JobList, JobStatuses,
    Refusal, UnavailableBroker,
};
pub use self::jobs::{Attempt, Job, JobMessage, Recall, RecallAnswer};
pub use self::joins::{AwaitedJoin, Join, JoinAnswer, JoinState, Until};
pub use self::leases::{
    Ack, Entries, Extend, LeaseAnswer, LeaseAnswers, Nack, NextJobs, Outcomes, Progress,
};
pub use self::lenient::{Lenient, Malformed};
pub use self::messages::{
    Message, Messages, Receive, ReceiveAnswer, ReceivedMessage, SendAnswer, SendAnswers,
};
pub use self::output::{OutputAnswer, OutputPart, WriteOutput};
pub use self::queue_admin::{
    BrokerOverview, FoundTopic, ManagedQueue, Overview, QueueDeletion, QueueEdit, QueueHome,
    QueueList, QueueMove, QueuePause,
};
pub use self::queues::{
    API_LEVEL, OpenedQueue, Queue, QueueChanges, QueueSettings, QueueWorker, SettingDifference,
    UpdatedQueue,
};
pub use self::read::{ReadAnswer, ReadMessage};
pub use self::schedules::{
    ChangedSchedule, DeclarationAnswer, DeclaredSchedule, DeclaredSchedules, OldTick, Schedule,
    ScheduleDeletion, ScheduleList, ScheduleRun, ScheduleSettings, ScheduledJob,
};
pub use self::sessions::{CloseQueues, OpenSession, ReceiveFromQueues};

/// The body of every answer whose status is not 200.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ErrorAnswer {
    /// The failure.
    pub error: ErrorDetail,
}

/// The failure of a call, or of one entry of a list.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ErrorDetail {
    /// A stable name, such as TOPIC_NOT_FOUND.
    pub code: String,
    /// The HTTP status. For an entry, it is the one that a single call would get.
    #[serde(default)]
    pub status: u16,
    /// A stable name for a cause that has no code of its own: QUEUE_FULL, or for a lease that has
    /// ended, `cancelled`, `timeout` or `lost`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// An explanation for people.
    pub message: String,
    /// Whether the same request may succeed later.
    pub retryable: bool,
}
