//! Job queues: look up, create, move.

use waybill_protocol::internal::job_queue::{Definition, HomeChoice, Parts, QueueRequest};

use crate::Request;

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
