//! The bodies of TALLY_JOBS, which counts selected jobs and can group them.

use serde::{Deserialize, Serialize};

use super::jobs::{JobCounts, JobFilter};
use crate::remoting::JsonBody;

/// The most groups of a [`Tally`].
pub const GROUPS_MAX: usize = 1_000;

/// What the jobs of one group have in common.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Grouping {
    /// The tag.
    Function,
    /// The value of the fairness key.
    Tenant,
    /// The cause of a failure. Only failed, expired and retrying jobs have one.
    Cause,
}

impl Grouping {
    /// All of them.
    pub const ALL: [Self; 3] = [Self::Function, Self::Tenant, Self::Cause];

    /// Returns its name in requests and commands.
    #[must_use]
    pub fn word(self) -> &'static str {
        match self {
            Self::Function => "function",
            Self::Tenant => "tenant",
            Self::Cause => "cause",
        }
    }

    /// Reverses [`Self::word`].
    #[must_use]
    pub fn of_word(word: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|grouping| grouping.word() == word)
    }
}

/// The body of TALLY_JOBS.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct TallyQuery {
    /// The jobs to count. Without a state, those of all states.
    pub filter: JobFilter,
    /// The grouping, if groups are wanted.
    pub by: Option<Grouping>,
    /// The most groups.
    pub max: usize,
}

/// The jobs with one function, tenant or cause.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct JobGroup {
    /// The function, tenant or cause. It is empty for jobs without a function or a tenant.
    pub name: String,
    /// Their numbers.
    pub counts: JobCounts,
}

/// The response to TALLY_JOBS.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Tally {
    /// All selected jobs.
    pub counts: JobCounts,
    /// The largest groups.
    pub groups: Vec<JobGroup>,
    /// Whether groups were left out.
    pub has_more_groups: bool,
    /// Whether the bound on the work has left jobs uncounted.
    pub approximate: bool,
}

impl JsonBody for TallyQuery {}
impl JsonBody for Tally {}
