//! Compares the backups of a repository, broker by broker (pure).

use std::collections::BTreeMap;

use serde::Serialize;

use super::manifest::{LogCopy, Manifest};
use super::progress::size;
use super::source::Description;

/// A backup without its parts, of which a large log has megabytes.
#[derive(Debug, Clone)]
pub(super) struct Summary {
    pub(super) name: String,
    rank: i64,
    logs: Vec<LogSummary>,
    /// Whether it lacks a broker that did not answer.
    is_partial: bool,
}

#[derive(Debug, Clone)]
struct LogSummary {
    /// The cluster and the broker.
    owner: (String, String),
    end: u64,
    bytes: u64,
    /// The seeds of the segments, by base.
    seeds: BTreeMap<u64, u32>,
    is_complete: bool,
}

impl Summary {
    pub(super) fn of(manifest: &Manifest, is_complete: impl Fn(&LogCopy) -> bool) -> Self {
        let summarise = |log: &LogCopy| LogSummary {
            owner: (log.cluster.clone(), log.broker.clone()),
            end: log.end,
            bytes: log.bytes(),
            seeds: log.segments.iter().map(|segment| (segment.base, segment.seed)).collect(),
            is_complete: is_complete(log),
        };
        let logs = manifest.logs.iter().map(summarise).collect();
        let is_partial = !manifest.missing.is_empty();
        Self { name: manifest.name.clone(), rank: manifest.rank(), logs, is_partial }
    }

    /// Summarises the backup that would be made of these logs now.
    pub(super) fn planned(logs: Vec<Description>, is_partial: bool) -> Self {
        let summarise = |Description { cluster, broker, log, .. }| LogSummary {
            owner: (cluster, broker),
            end: log.end,
            bytes: 0,
            seeds: log.segments.iter().map(|segment| (segment.base, segment.seed)).collect(),
            is_complete: true,
        };
        let logs = logs.into_iter().map(summarise).collect();
        Self { name: String::new(), rank: i64::MAX, logs, is_partial }
    }

    fn log_of(&self, other: &LogSummary) -> Option<&LogSummary> {
        self.logs.iter().find(|log| log.owner == other.owner)
    }
}

impl LogSummary {
    /// Returns false if this log cannot have grown from `old`, as after the loss of a volume.
    fn continues(&self, old: &Self) -> bool {
        let is_same = |(base, seed)| old.seeds.get(base).is_none_or(|old| old == seed);
        self.end >= old.end && self.seeds.iter().all(is_same)
    }
}

/// The names of old backups, by their fate, oldest first.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Expiry {
    pub(super) removed: Vec<String>,
    /// Kept, because a broker has since lost or replaced the log in them.
    pub(super) diverged: Vec<String>,
}

/// Counts the newer backups that have all parts of a log.
#[derive(Default)]
struct Copies {
    all: usize,
    in_whole_backups: usize,
}

impl Copies {
    fn add(&mut self, backup: &Summary, log: &LogSummary) {
        self.all += usize::from(log.is_complete);
        self.in_whole_backups += usize::from(log.is_complete && !backup.is_partial);
    }

    /// Only a whole backup has all logs at one moment, so partial ones replace just each other.
    fn replacing(&self, backup: &Summary) -> usize {
        if backup.is_partial { self.all } else { self.in_whole_backups }
    }
}

/// Removes a backup only if each of its logs is in `keep` newer ones, and one is in `newest`.
pub(super) fn plan_expiry(newest: &Summary, mut older: Vec<Summary>, keep: usize) -> Expiry {
    older.sort_by(|one, other| (one.rank, &one.name).cmp(&(other.rank, &other.name)));
    // For each broker: the oldest copy so far of its latest log, and the copies of that.
    let mut lines = BTreeMap::new();
    for log in &newest.logs {
        let copies = Copies { all: 1, in_whole_backups: usize::from(!newest.is_partial) };
        lines.insert(&log.owner, (log, copies));
    }
    let mut expiry = Expiry::default();
    for backup in older.iter().rev() {
        let (mut is_needed, mut has_diverged) = (false, false);
        for log in &backup.logs {
            let (next, copies) = lines.entry(&log.owner).or_insert((log, Copies::default()));
            if next.continues(log) {
                is_needed |= copies.replacing(backup) < keep;
                copies.add(backup, log);
                *next = log;
            } else {
                has_diverged = true;
            }
        }
        match backup.logs.iter().any(|log| newest.log_of(log).is_some()) {
            true if has_diverged => expiry.diverged.insert(0, backup.name.clone()),
            true if !is_needed => expiry.removed.insert(0, backup.name.clone()),
            _ => {}
        }
    }
    expiry
}

/// An older backup that has more of a broker, which lost or replaced its log afterwards.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(super) struct FullerBackup {
    pub(super) broker: String,
    pub(super) name: String,
    bytes: u64,
}

impl std::fmt::Display for FullerBackup {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { broker, name, bytes } = self;
        write!(
            f,
            "{broker} lost or replaced its log after backup {name}, which has {}",
            size(*bytes)
        )
    }
}

/// Returns the last fuller backup for each log of `backup` that is an emptier successor.
pub(super) fn fuller_backups(backup: &Summary, all: &[Summary]) -> Vec<FullerBackup> {
    let find = |log: &LogSummary| {
        let older = all.iter().filter(|other| other.rank < backup.rank);
        let logs = older.filter_map(|other| Some((other, other.log_of(log)?)));
        let fuller = logs.filter(|(_, old)| !log.continues(old) && old.bytes > log.bytes);
        let (other, old) = fuller.max_by_key(|(other, _)| other.rank)?;
        let (broker, name) = (log.owner.1.clone(), other.name.clone());
        Some(FullerBackup { broker, name, bytes: old.bytes })
    };
    backup.logs.iter().filter_map(find).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each log is a broker, the seed of its only segment, and its end.
    fn backup(day: i64, logs: &[(&str, u32, u64)]) -> Summary {
        let log = |&(broker, seed, end): &(&str, u32, u64)| LogSummary {
            owner: ("cluster".into(), broker.into()),
            end,
            bytes: end,
            seeds: [(0, seed)].into(),
            is_complete: true,
        };
        Summary {
            name: day.to_string(),
            rank: day,
            logs: logs.iter().map(log).collect(),
            is_partial: false,
        }
    }

    /// Every schedule of five days, on each of which one or both brokers are backed up.
    #[test]
    fn no_schedule_removes_one_of_a_brokers_newest_backups() {
        for (schedule, keep) in (0..3_u32.pow(5)).flat_map(|it| [(it, 1), (it, 2)]) {
            let (mut all, mut kept) = (Vec::new(), Vec::<Summary>::new());
            for day in 0..5 {
                let logs = [("a", 1, 100 + u64::from(day)), ("b", 2, 100 + u64::from(day))];
                let chosen = [&logs[..1], &logs[1..], &logs[..]];
                let new = backup(day.into(), chosen[(schedule / 3_u32.pow(day) % 3) as usize]);
                let Expiry { removed, diverged } = plan_expiry(&new, kept.clone(), keep);
                kept.retain(|it| !removed.contains(&it.name));
                kept.push(new.clone());
                all.push(new);
                let newest_of = |broker: &'static str| {
                    let has = move |it: &&Summary| it.logs.iter().any(|log| log.owner.1 == broker);
                    all.iter().rev().filter(has).take(keep).map(|it| it.rank)
                };
                let mut wanted: Vec<_> = newest_of("a").chain(newest_of("b")).collect();
                wanted.sort_unstable();
                wanted.dedup();
                assert_eq!(Vec::from_iter(kept.iter().map(|it| it.rank)), wanted);
                assert!(diverged.is_empty());
            }
        }
    }

    #[test]
    fn a_replaced_log_is_recognised_through_the_backups_between() {
        let (lost, empty) = (backup(1, &[("a", 1, 500)]), backup(2, &[("a", 2, 40)]));
        let mut grown = backup(3, &[("a", 2, 900)]);
        grown.logs[0].seeds = [(800, 3)].into();
        let expiry = plan_expiry(&grown, vec![lost, empty], 1);
        assert_eq!(expiry, Expiry { removed: vec!["2".into()], diverged: vec!["1".into()] });
    }
}
