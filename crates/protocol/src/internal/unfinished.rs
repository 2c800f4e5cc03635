//! The bounds on a topic's unfinished jobs.
//!
//! A topic has them as attributes. A job queue has them in its group, with its other settings.

use crate::group_settings::{Absent, Kind, Setting};

/// The property of a job that a running job has sent: 1, plus the depth of that job.
pub const DEPTH: &str = "waybill-depth";

/// Ext field of a refused send: its topic has reached a bound, or its share of the space.
pub const TOPIC_FULL: &str = "topicFull";

/// The bound on the number of jobs.
pub const MAX_JOBS: Setting = Setting {
    meaning: "Unfinished jobs on one broker at which sends are refused; 0 for no bound; by default \
              the broker's topicUnfinishedMax",
    key: "waybill.max.unfinished",
    option: "max-unfinished",
    field: "maxUnfinished",
    label: "unfinished jobs at most",
    kind: Kind::Number(0, 1_000_000_000_000_000),
    absent: Absent::Means("set by each broker"),
};

/// The bound on their size.
pub const MAX_BYTES: Setting = Setting {
    meaning: "Bytes of unfinished jobs on one broker at which sends are refused; 0 for no bound; \
              by default the broker's topicUnfinishedBytesMax",
    key: "waybill.max.unfinished.bytes",
    option: "max-unfinished-bytes",
    field: "maxUnfinishedBytes",
    label: "unfinished bytes at most",
    ..MAX_JOBS
};

/// Returns the bound that is kept in the attribute `key`.
#[must_use]
pub fn find(key: &str) -> Option<&'static Setting> {
    [&MAX_JOBS, &MAX_BYTES].into_iter().find(|bound| bound.key == key)
}
