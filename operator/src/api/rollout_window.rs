//! The weekly hours in which a Broker's pods may be replaced.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A recurring period, in UTC.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct RolloutWindow {
    /// The days on which the window opens. If absent, every day.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 7))]
    pub days: Vec<Weekday>,
    /// The hour at which the window opens, in UTC.
    #[schemars(range(min = 0, max = 23))]
    pub start_hour: i32,
    /// The length of the window, which may reach into the next day.
    #[schemars(range(min = 1, max = 24))]
    pub hours: i32,
}

/// A day of the week.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[allow(missing_docs)]
pub enum Weekday {
    Monday,
    Tuesday,
    Wednesday,
    Thursday,
    Friday,
    Saturday,
    Sunday,
}

impl RolloutWindow {
    /// Returns whether the window is open at this Unix time.
    #[must_use]
    pub fn is_open(&self, now_ms: i64) -> bool {
        let hour = now_ms.div_euclid(3_600_000) - i64::from(self.start_hour);
        // Unix time began on a Thursday.
        let opened_on = (hour.div_euclid(24) + Weekday::Thursday as i64).rem_euclid(7);
        hour.rem_euclid(24) < i64::from(self.hours)
            && (self.days.is_empty() || self.days.iter().any(|day| *day as i64 == opened_on))
    }
}
