//! The ext fields of REPORT_AND_POP, beside those of a pop.

/// The group of the reports. A worker with several queues may pop from another.
pub const REPORTED_GROUP: &str = "reportedGroup";
/// The topic of the reports.
pub const REPORTED_TOPIC: &str = "reportedTopic";
/// In the response, whatever its code: the body that REPORT_JOBS would have returned.
///
/// Without it, the sender repeats the reports as REPORT_JOBS, which also tells it any error.
pub const REPORT_ANSWERS: &str = "reportAnswers";
