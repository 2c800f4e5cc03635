//! The bodies of CANCEL_JOBS and RETRY_JOBS, which change many jobs page by page.

use super::bodies::bodies;

bodies! {
    /// Selects the jobs of a group on a topic that meet all of its conditions.
    JobSelection {
        /// The message id.
        id: Option<String>,
        /// One of the keys.
        key: Option<String>,
        /// Queue and offset.
        at: Option<(u32, u64)>,
        /// The value of the group's fairness key.
        tenant: Option<String>,
        /// Tags, separated by `||`.
        tags: Option<String>,
        /// An SQL92 condition on the properties.
        sql: Option<String>,
        /// Whether to report the jobs and change nothing.
        dry_run: bool,
        /// The `next` of the previous page.
        from: Option<SelectionCursor>,
    }

    /// The point that a walk over delayed and then queued messages has reached.
    SelectionCursor {
        /// The end of the log at the first page. Later messages are left alone.
        log_end: u64,
        /// Due time and position of the next delayed message, until those are done.
        delayed: Option<(u64, u64)>,
        /// The queue of the next message.
        queue: u32,
        /// Its offset.
        offset: u64,
    }

    /// The jobs that one request has changed.
    SelectedJobs {
        /// Their number.
        jobs: u64,
        /// Those of them that were leased to a consumer.
        running: u64,
        /// Those of them that were not due yet.
        delayed: u64,
        /// The message ids of the first few.
        examples: Vec<String>,
        /// The start of the next page, if there is one.
        next: Option<SelectionCursor>,
    }
}
