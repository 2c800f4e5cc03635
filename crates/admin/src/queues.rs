//! Job queues on all brokers, for HTTP, the commands and the console.

mod change;
mod delete;
mod error;
mod show;
mod survey;

use waybill_protocol::internal::job_queue::{Definition, HomeChoice, Parts, QueueRequest};

pub use self::change::{Change, Changed, Edit};
pub use self::delete::Deletion;
pub use self::error::QueueError;
pub use self::show::{BrokerView, CountedQueue, Listing};
use crate::Request;
use crate::jobs::Brokers;

/// The job queues of some brokers.
#[derive(Clone, Copy)]
pub struct Queues<'a> {
    /// The brokers.
    pub brokers: &'a dyn Brokers,
    /// Whether they are a whole cluster, even if that has a single broker.
    pub is_cluster: bool,
    /// Whether a change must stay within the permission MANAGE. The brokers check that themselves,
    /// unless they are called as another user.
    pub is_for_manager: bool,
}

impl Queues<'_> {
    async fn ask<T>(self, broker: &str, request: Request<T>) -> Result<T, QueueError> {
        let answer = self.brokers.call(broker, request.command()).await;
        let answer =
            answer.map_err(|reason| QueueError::Silent { broker: broker.to_owned(), reason })?;
        request
            .read(answer)
            .map_err(|error| QueueError::Broker { broker: broker.to_owned(), error })
    }

    /// Returns a broker's parts of a job queue, and fails for a plain topic or group.
    async fn parts_at(self, broker: &str, name: &str) -> Result<Parts, QueueError> {
        let parts = self.ask(broker, find(name)).await?;
        parts.check(broker).map_err(QueueError::Plain)?;
        Ok(parts)
    }
}

/// Reads the topic and the group of a name, and creates neither.
pub fn find(name: &str) -> Request<Parts> {
    Request::json(QueueRequest::Find(name.to_owned()).command())
}

/// Creates the parts of a job queue that a broker lacks, and reads both.
pub fn complete(definition: &Definition) -> Request<Parts> {
    Request::json(QueueRequest::Complete(Box::new(definition.clone())).command())
}

/// Begins to move a job queue, or decides where it will be created. Reads the broker's parts.
///
/// Without a choice, only a queue that does not exist is placed, by the brokers' default.
pub fn place(name: &str, home: Option<HomeChoice>) -> Request<Parts> {
    Request::json(QueueRequest::Place { name: name.to_owned(), home }.command())
}
