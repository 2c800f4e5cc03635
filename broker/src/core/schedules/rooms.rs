//! When workers last had room for the jobs of one queue's schedules, as the store has it. Pure.
//!
//! A worker has room when it asks for a job, even if a limit keeps that back. A job then keeps its
//! place, also through a restart. A receive records that only in memory,
//! so the date is stored while a job waits for it, at most once a minute.

use std::collections::BTreeMap;

use crate::rows::schedule::{RoomRow, ScheduleRow};

const MINUTE_MS: i64 = 60_000;

/// The dates by the target of the schedules, which is empty for their own queue.
#[derive(Default)]
pub(crate) struct Rooms {
    pub(super) stored: RoomRow,
    /// The newest planned time whose job may still give way.
    awaited: BTreeMap<String, i64>,
}

impl Rooms {
    /// Records the jobs of a row that may still give way.
    pub(super) fn note(&mut self, row: &ScheduleRow) {
        if let Some(time_ms) = row.unattended.last() {
            let target = row.definition.target.clone().unwrap_or_default();
            let newest_ms = self.awaited.entry(target).or_insert(*time_ms);
            *newest_ms = (*newest_ms).max(*time_ms);
        }
    }

    /// Returns the stored date, or `i64::MIN`.
    pub(crate) fn stored_ms(&self, target: &str) -> i64 {
        self.stored.get(target).copied().unwrap_or(i64::MIN)
    }

    /// Returns the stored dates of the targets with a job that is newer than that.
    pub(crate) fn awaited(&self) -> RoomRow {
        let mut dates = RoomRow::new();
        for (target, time_ms) in &self.awaited {
            let stored_ms = self.stored_ms(target);
            if stored_ms <= *time_ms {
                dates.insert(target.clone(), stored_ms);
            }
        }
        dates
    }
}

/// Returns whether two dates follow different planned times, which are whole minutes.
pub(crate) fn differ(one_ms: i64, other_ms: i64) -> bool {
    let minute = |date_ms: i64| date_ms.saturating_sub(1).div_euclid(MINUTE_MS);
    minute(one_ms) != minute(other_ms)
}
