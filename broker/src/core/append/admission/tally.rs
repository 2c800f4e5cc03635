//! The unfinished jobs of one topic between two measurements, and the verdict on a send. Pure.
//!
//! A topic that is full of parents empties only if they can send their children. So running jobs
//! have *headroom* beyond the limits, which every job that ends gives back. Each depth has its own,
//! or children that are parents themselves would use it up. It is counted from the size that the
//! topic has, so it is also there after a limit was lowered.

use super::log_space::Share;

/// Deeper jobs share the headroom of this depth.
const DEPTH_MAX: usize = 8;
/// The headroom of each depth is this part of a bound.
const HEADROOM_DIVISOR: u64 = 8;
/// With less, a parent would snooze after every few children.
const HEADROOM_JOBS_MIN: u64 = 256;

/// A number of jobs, and their stored size.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Usage {
    pub(crate) jobs: u64,
    pub(crate) bytes: u64,
}

impl Usage {
    pub(super) const UNBOUNDED: Self = Self { jobs: u64::MAX, bytes: u64::MAX };

    fn zip(self, other: Self, combine: fn(u64, u64) -> u64) -> Self {
        Self { jobs: combine(self.jobs, other.jobs), bytes: combine(self.bytes, other.bytes) }
    }

    pub(super) fn plus(self, other: Self) -> Self {
        self.zip(other, u64::saturating_add)
    }

    pub(super) fn minus(self, other: Self) -> Self {
        self.zip(other, u64::saturating_sub)
    }

    pub(super) fn at_least(self, other: Self) -> Self {
        self.zip(other, u64::max)
    }

    /// Returns this many jobs of the same mean size.
    pub(super) fn scaled_to(self, jobs: u64) -> Self {
        let bytes = u128::from(self.bytes) * u128::from(jobs) / u128::from(self.jobs.max(1));
        Self { jobs, bytes: bytes as u64 }
    }
}

/// What a topic has in the log.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Measurement {
    pub(super) unfinished: Usage,
    /// What it keeps beside them: failed jobs, kept results, and the bytes of joins and output.
    pub(super) kept: Usage,
    /// The finished jobs behind an unfinished one, which stay only until space is needed.
    pub(super) passed_bytes: u64,
    /// An estimate for all its messages, finished or not. It is made only for a full table.
    pub(super) stored_bytes: u64,
}

/// The limits that apply to a topic now.
#[derive(Debug, Clone, Copy)]
pub(super) struct Limits {
    /// For its unfinished jobs.
    pub(super) bounds: Usage,
    /// For those and all else that it keeps.
    pub(super) ceilings: Usage,
    pub(super) share: Option<Share>,
    /// Whether unfinished jobs count against the share. If not, retention drops them.
    pub(super) keeps_unfinished: bool,
    /// The bytes that are left in a table beyond its limit.
    pub(super) table_left: Option<u64>,
}

/// The limit that a topic has reached.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Refusal {
    Jobs,
    Bytes,
    Log,
    Table,
}

impl Refusal {
    /// Returns whether the limit is the topic's own, and not space that it shares.
    pub(crate) fn is_bound(self) -> bool {
        matches!(self, Self::Jobs | Self::Bytes)
    }

    /// Returns the value of the label `limit` in metrics.
    pub(crate) fn label(self) -> &'static str {
        match self {
            Self::Jobs => "jobs",
            Self::Bytes => "bytes",
            Self::Log | Self::Table => "log",
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct Tally {
    measured: Option<Measurement>,
    /// The admitted sends that the measurement may have missed.
    added: Usage,
    /// Those of them that are committed or have failed.
    pub(super) settled: Usage,
    /// The headroom in use, by depth.
    borrowed: [Usage; DEPTH_MAX],
}

impl Tally {
    pub(super) fn unfinished(&self) -> Usage {
        self.measured.unwrap_or_default().unfinished.plus(self.added)
    }

    fn kept(&self) -> Usage {
        self.measured.unwrap_or_default().kept
    }

    /// Returns all that the topic keeps, to which its ceilings apply.
    pub(super) fn account(&self) -> Usage {
        self.unfinished().plus(self.kept())
    }

    fn ended_bytes(&self) -> u64 {
        self.kept().bytes + self.measured.unwrap_or_default().passed_bytes
    }

    pub(super) fn refusal(&self, limits: &Limits) -> Option<Refusal> {
        let Usage { jobs, bytes } = self.unfinished();
        let stored = self.measured.unwrap_or_default().stored_bytes + self.added.bytes;
        let kept = if limits.keeps_unfinished { bytes } else { self.added.bytes };
        if limits.share.is_some_and(|share| kept + self.ended_bytes() >= share.bytes) {
            Some(Refusal::Log)
        } else if limits
            .table_left
            .is_some_and(|left| stored.max(bytes + self.ended_bytes()) >= left)
        {
            Some(Refusal::Table)
        } else if bytes >= limits.bounds.bytes || self.account().bytes >= limits.ceilings.bytes {
            Some(Refusal::Bytes)
        } else {
            (jobs >= limits.bounds.jobs || self.account().jobs >= limits.ceilings.jobs)
                .then_some(Refusal::Jobs)
        }
    }

    pub(super) fn is_surely_within(&self, limits: &Limits) -> bool {
        self.measured.is_some() && self.refusal(limits).is_none()
    }

    /// Counts a send unless it is refused. `depth` is 0 unless a running job makes it.
    pub(super) fn admit(
        &mut self,
        sent: Usage,
        depth: usize,
        limits: &Limits,
    ) -> Result<(), Refusal> {
        if let Some(refusal) = self.refusal(limits) {
            let most = self.headroom(limits);
            let level = depth.min(DEPTH_MAX).checked_sub(1);
            let used = level.and_then(|level| self.borrowed.get_mut(level));
            let used =
                used.filter(|it| it.jobs < most.jobs && it.bytes < most.bytes).ok_or(refusal)?;
            *used = used.plus(sent);
        }
        self.added = self.added.plus(sent);
        Ok(())
    }

    fn headroom(&self, Limits { bounds, ceilings, share, table_left, .. }: &Limits) -> Usage {
        // A child that fails gives its headroom back, and stays. That must end somewhere.
        if self.kept().jobs >= ceilings.jobs || self.kept().bytes >= ceilings.bytes {
            return Usage::default();
        }
        let in_log = match share {
            // Children that stay pinned after their end would fill the disk.
            Some(share)
                if share.is_last
                    && self.ended_bytes() > share.bytes.max(self.unfinished().bytes) =>
            {
                0
            }
            Some(share) => share.headroom,
            None => u64::MAX,
        };
        Usage {
            jobs: (bounds.jobs / HEADROOM_DIVISOR).max(HEADROOM_JOBS_MIN),
            bytes: bounds
                .bytes
                .min(table_left.unwrap_or(u64::MAX))
                .div_ceil(HEADROOM_DIVISOR)
                .min(in_log),
        }
    }

    pub(super) fn settle(&mut self, sent: Usage) {
        self.settled = self.settled.plus(sent);
    }

    /// Adopts a measurement. `seen` is what was settled when it began.
    pub(super) fn adopt(&mut self, measured: Measurement, seen: Usage) {
        let before = self.unfinished();
        self.measured = Some(measured);
        (self.added, self.settled) = (self.added.minus(seen), self.settled.minus(seen));
        let mut ended = before.minus(self.unfinished());
        // The deepest jobs go first, because all others may wait for them.
        for used in self.borrowed.iter_mut().rev() {
            (*used, ended) = (used.minus(ended), ended.minus(*used));
        }
    }
}
