//! Adds up the brokers' counts of selected jobs, and collects their counters by function.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use waybill_protocol::internal::function_stats::FunctionStats;
use waybill_protocol::internal::jobs::{JobCounts, JobFilter};
use waybill_protocol::internal::tallies::{GROUPS_MAX, Grouping, JobGroup, TallyQuery};

use super::cluster::Survey;
use super::{Counted, Jobs, JobsError, Unavailable};

/// The result of [`Jobs::tally`].
#[derive(Debug, Clone, Default)]
pub struct Tallied {
    /// All selected jobs.
    pub counted: Counted,
    /// The groups, the largest first.
    pub groups: Vec<JobGroup>,
    /// Whether smaller groups were left out.
    pub has_more_groups: bool,
}

/// The result of [`Jobs::function_stats`].
#[derive(Debug, Clone, Default)]
pub struct Measured {
    /// The counters of each broker. They are not added up, since each broker restarts alone.
    pub brokers: Vec<(String, Vec<FunctionStats>)>,
    /// The brokers that have not answered.
    pub unavailable: Vec<Unavailable>,
}

impl Jobs<'_> {
    /// Counts the selected jobs by state, and with a grouping also the `max` largest groups.
    ///
    /// # Errors
    /// No broker has counted.
    pub async fn tally(
        self,
        filter: &JobFilter,
        by: Option<Grouping>,
        max: usize,
    ) -> Result<Tallied, JobsError> {
        let unconditional = JobFilter { reader: filter.reader.clone(), ..JobFilter::default() };
        if by.is_none() && *filter == unconditional {
            return Ok(Tallied { counted: self.counts().await?, ..Tallied::default() });
        }
        // A group that is large in all may be small at one broker.
        let each_max = if self.brokers.names().len() > 1 { GROUPS_MAX } else { max };
        let query = TallyQuery { filter: filter.clone(), by, max: each_max };
        let mut survey = Survey::new(self.brokers);
        let parts = survey.ask(|_| super::tally(self.group, self.topic, &query)).await;
        let mut tallied = Tallied::default();
        tallied.counted.unavailable = survey.finish()?;
        let sources = parts.iter().filter(|(_, part)| part.counts.total() > 0).count();
        let mut sums = BTreeMap::<String, JobCounts>::new();
        for (_, part) in parts {
            tallied.counted.counts.add(&part.counts);
            tallied.counted.approximate |=
                part.approximate || (part.has_more_groups && sources > 1);
            tallied.has_more_groups |= part.has_more_groups;
            for JobGroup { name, counts } in part.groups {
                sums.entry(name).or_default().add(&counts);
            }
        }
        tallied.groups.extend(sums.into_iter().map(|(name, counts)| JobGroup { name, counts }));
        tallied.groups.sort_by_key(|group| Reverse(group.counts.total()));
        tallied.has_more_groups |= tallied.groups.len() > max;
        tallied.groups.truncate(max);
        Ok(tallied)
    }

    /// Returns the outcomes and times of each function. Only a job queue has functions.
    ///
    /// # Errors
    /// No broker has answered.
    pub async fn function_stats(self) -> Result<Measured, JobsError> {
        let mut survey = Survey::new(self.brokers);
        let parts = survey.ask(|_| super::function_stats(self.group, self.topic)).await;
        let brokers = parts.into_iter().map(|(broker, part)| (broker, part.functions)).collect();
        Ok(Measured { brokers, unavailable: survey.finish()? })
    }
}
