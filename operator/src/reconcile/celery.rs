//! Applies the resources that the Celery workers of a JobQueue need beside the queue.

use super::job_queue::problem;
use super::objects::{self, ApplyError};
use super::status::Outcome;
use super::{ApiError, Context};
use crate::api::{JobQueue, Reason};
use crate::manifests::celery::celery_parts;

/// Returns the first problem of those resources, if the JobQueue asks for them.
pub(super) async fn apply(
    queue: &JobQueue,
    context: &Context,
) -> Result<Option<Outcome>, ApiError> {
    if !queue.spec.celery {
        return Ok(None);
    }
    let failure =
        |reason, message: String| Outcome { reason, message: format!("spec.celery: {message}") };
    let parts = match celery_parts(queue) {
        Ok(parts) => parts,
        Err(message) => return Ok(Some(failure(Reason::InvalidSpec, message))),
    };
    let mut first = None;
    for part in &parts {
        let found = match objects::apply(&context.client, part).await {
            // A resource that the user has written for the same name serves as well.
            Ok(written) => problem(&written.live)
                .filter(|outcome| outcome.reason != Reason::NameConflict)
                .map(|outcome| failure(outcome.reason, outcome.message)),
            // Another JobQueue owns it. If that one is deleted, the next resync takes over.
            Err(ApplyError::Conflict(_)) => None,
            Err(ApplyError::Refused(message)) => Some(failure(Reason::ObjectRefused, message)),
            Err(ApplyError::Api(error)) => return Err(error),
        };
        first = first.or(found);
    }
    Ok(first)
}
