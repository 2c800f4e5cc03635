//! Job queues: look up, create.

use waybill_protocol::internal::job_queue::{Definition, Parts, QueueRequest};

use crate::Request;

/// Reads the topic and the group of a name, and creates neither.
pub fn find(name: &str) -> Request<Parts> {
    Request::json(QueueRequest::Find(name.to_owned()).command())
}

/// Creates the parts of a job queue that a broker lacks, and reads both.
pub fn complete(definition: &Definition) -> Request<Parts> {
    Request::json(QueueRequest::Complete(Box::new(definition.clone())).command())
}
