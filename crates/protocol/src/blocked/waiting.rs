//! Jobs that are not running, counted by reason.

use serde::{Deserialize, Serialize};

use super::reasons::Blocked;

/// Follows the name of a held tenant in a reason that stands for several.
const AND_OTHERS: &str = " and others";

/// The jobs that wait for one reason.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReasonCount {
    /// The number of jobs.
    pub count: u64,
    /// The reason, with the earliest time among the jobs.
    #[serde(flatten)]
    pub reason: Blocked,
}

/// The part of a lag that is not in flight.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Waiting {
    /// Jobs that nothing keeps back: a connected consumer gets them when it asks.
    pub deliverable: u64,
    reasons: Vec<ReasonCount>,
    /// Jobs that wait for a worker, but that the group's rate would not let begin at once.
    #[serde(skip)]
    pub(super) beyond_rate: u64,
}

impl Waiting {
    /// Adds jobs. Reasons with one label merge and keep the earliest time; 0 jobs add no reason.
    pub fn add(&mut self, reason: Blocked, count: u64) {
        if count == 0 {
            return;
        }
        let same = self.reasons.iter_mut().find(|known| known.reason.label() == reason.label());
        if let Some(known) = same {
            known.count = known.count.saturating_add(count);
            if let (Blocked::TenantHeld { tenant }, Blocked::TenantHeld { tenant: other }) =
                (&mut known.reason, &reason)
            {
                if tenant != other {
                    let first = tenant.as_str().min(other).trim_end_matches(AND_OTHERS);
                    *tenant = [first, AND_OTHERS].concat();
                }
            } else if reason < known.reason {
                known.reason = reason;
            }
        } else {
            let index = self.reasons.partition_point(|known| known.reason < reason);
            self.reasons.insert(index, ReasonCount { count, reason });
        }
    }

    /// Adds the jobs of another topic or broker. [`super::Backlog`] also applies shared limits.
    pub fn merge(&mut self, other: &Self) {
        self.deliverable = self.deliverable.saturating_add(other.deliverable);
        self.beyond_rate = self.beyond_rate.saturating_add(other.beyond_rate);
        for ReasonCount { count, reason } in &other.reasons {
            self.add(reason.clone(), *count);
        }
    }

    /// Returns the reasons that have jobs, in the order of [`Blocked`].
    #[must_use]
    pub fn reasons(&self) -> &[ReasonCount] {
        &self.reasons
    }

    /// Returns the number of jobs whose reason has this label.
    #[must_use]
    pub fn count(&self, label: &str) -> u64 {
        self.sum(|reason| reason.label() == label)
    }

    /// Returns the number of all jobs, including the deliverable ones.
    #[must_use]
    pub fn total(&self) -> u64 {
        self.deliverable.saturating_add(self.sum(|_| true))
    }

    /// Returns the number of jobs that would run if there were enough workers.
    #[must_use]
    pub fn startable(&self) -> u64 {
        let without_worker = self.sum(Blocked::needs_worker).saturating_sub(self.beyond_rate);
        self.deliverable.saturating_add(without_worker)
    }

    fn sum(&self, is_wanted: impl Fn(&Blocked) -> bool) -> u64 {
        let wanted = self.reasons.iter().filter(|known| is_wanted(&known.reason));
        wanted.map(|known| known.count).fold(0, u64::saturating_add)
    }

    /// Gives up to `count` of the snoozed jobs the reason [`Blocked::Children`].
    pub fn count_as_parents(&mut self, count: u64) {
        let is_delay =
            |known: &&mut ReasonCount| matches!(known.reason, Blocked::RetryDelay { .. });
        let Some(delayed) = self.reasons.iter_mut().find(is_delay) else { return };
        let count = count.min(delayed.count);
        delayed.count -= count;
        self.reasons.retain(|known| known.count > 0);
        self.add(Blocked::Children, count);
    }

    /// Counts the jobs with a matching reason as deliverable.
    pub(super) fn unblock(&mut self, matches: impl Fn(&Blocked) -> bool) {
        self.deliverable = self.deliverable.saturating_add(self.sum(&matches));
        self.reasons.retain(|known| !matches(&known.reason));
    }

    /// Gives `reason`, which needs a worker, to the jobs behind the group's rate.
    pub(super) fn excuse_rate(&mut self, reason: Blocked) {
        let is_rate = |reason: &Blocked| reason.label() == "group_rate";
        let count = self.sum(is_rate);
        self.reasons.retain(|known| !is_rate(&known.reason));
        self.beyond_rate = self.beyond_rate.saturating_add(count);
        self.add(reason, count);
    }

    /// Gives `reason` to the deliverable jobs beyond `max`.
    pub(super) fn block_beyond(&mut self, max: u64, reason: &Blocked) {
        self.add(reason.clone(), self.deliverable.saturating_sub(max));
        self.deliverable = self.deliverable.min(max);
    }
}
