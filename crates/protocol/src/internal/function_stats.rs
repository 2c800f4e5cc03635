//! The outcomes and times of each function of a job queue: the response to FUNCTION_STATS.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::remoting::JsonBody;

/// The name under which the functions beyond a broker's bound are counted together.
pub const OTHER_FUNCTIONS: &str = "(other)";

/// The upper bounds of a histogram's buckets. One more bucket has all longer times.
///
/// Each is at most 1.5 times the one before, so a percentile is never off by more. Dashboards and
/// rules may name a bound, so none is ever removed.
#[rustfmt::skip]
pub const BOUNDS_MS: [u64; 45] = [
    7, 10, 15, 20, 30, 45, 67, 100, 150, 225, 335, 500, 750,
    1_000, 1_500, 2_250, 3_350, 5_000, 7_500, 10_000, 15_000, 20_000, 30_000, 45_000,
    60_000, 90_000, 135_000, 200_000, 300_000, 450_000, 600_000, 900_000, 1_200_000,
    1_800_000, 2_700_000, 3_600_000, 5_400_000, 7_200_000, 10_800_000, 14_400_000, 21_600_000,
    28_800_000, 43_200_000, 64_800_000, 86_400_000,
];

/// Returns the index of the bucket for a duration.
#[must_use]
#[inline]
pub fn bucket_of(duration_ms: u64) -> usize {
    // Every ack pays for the search.
    if duration_ms <= BOUNDS_MS[0] {
        return 0;
    }
    BOUNDS_MS.partition_point(|bound_ms| *bound_ms < duration_ms)
}

/// A histogram of durations.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Histogram {
    /// The own count of each bucket of [`BOUNDS_MS`]. Missing ones are 0.
    pub buckets: Vec<u64>,
    /// The sum of all durations.
    pub sum_ms: u64,
}

impl Histogram {
    /// Returns the number of durations.
    #[must_use]
    pub fn count(&self) -> u64 {
        self.buckets.iter().copied().fold(0, u64::saturating_add)
    }

    /// Adds the durations of another histogram.
    pub fn add(&mut self, other: &Self) {
        self.buckets.resize(self.buckets.len().max(other.buckets.len()), 0);
        for (count, more) in self.buckets.iter_mut().zip(&other.buckets) {
            *count = count.saturating_add(*more);
        }
        self.sum_ms = self.sum_ms.saturating_add(other.sum_ms);
    }

    /// Returns the durations that were added since an earlier copy.
    #[must_use]
    pub fn since(&self, earlier: &Self) -> Self {
        let mut later = self.clone();
        for (count, before) in later.buckets.iter_mut().zip(&earlier.buckets) {
            *count = count.saturating_sub(*before);
        }
        later.sum_ms = later.sum_ms.saturating_sub(earlier.sum_ms);
        later
    }

    /// Estimates the duration below which a share of all lies, as Prometheus does.
    #[must_use]
    pub fn quantile_ms(&self, share: f64) -> Option<f64> {
        let rank = share.clamp(0.0, 1.0) * self.count() as f64;
        let mut below = 0.0;
        let mut low_ms = 0.0;
        for (index, count) in self.buckets.iter().enumerate() {
            let count = *count as f64;
            let high_ms = BOUNDS_MS.get(index).map_or(low_ms, |bound_ms| *bound_ms as f64);
            if count > 0.0 && below + count >= rank {
                return Some(low_ms + (high_ms - low_ms) * (rank - below) / count);
            }
            below += count;
            low_ms = high_ms;
        }
        None
    }
}

/// The counters of one function at one broker, since that broker opened its log.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct FunctionStats {
    /// The function. It is empty for jobs without one.
    pub function: String,
    /// By the values of the metrics' label `outcome`.
    pub outcomes: BTreeMap<String, u64>,
    /// From a job's arrival in its queue to its first delivery.
    pub waits: Histogram,
    /// From a delivery to its success or failure.
    pub runs: Histogram,
}

/// The response to FUNCTION_STATS.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct QueueFunctions {
    /// The functions of which a job has begun or ended.
    pub functions: Vec<FunctionStats>,
}

impl JsonBody for QueueFunctions {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_percentile_is_within_a_factor_of_one_and_a_half_from_ten_milliseconds_to_a_day() {
        let edges = BOUNDS_MS.into_iter().flat_map(|bound_ms| [bound_ms, bound_ms + 1]);
        for duration_ms in edges.filter(|ms| (10..=86_400_000).contains(ms)) {
            let mut buckets = vec![0; bucket_of(duration_ms)];
            buckets.push(20);
            let histogram = Histogram { buckets, sum_ms: 0 };
            for share in [0.01, 0.5, 0.99] {
                let factor = histogram.quantile_ms(share).expect("a value") / duration_ms as f64;
                assert!((1.0 / 1.5..=1.5).contains(&factor), "{duration_ms} ms: {factor}");
            }
        }
    }

    #[test]
    fn the_released_bounds_stay() {
        let seconds = [1, 5, 15, 60, 300, 900, 3_600, 14_400, 86_400];
        for bound_ms in seconds.map(|bound| bound * 1_000).into_iter().chain([100]) {
            assert!(BOUNDS_MS.contains(&bound_ms), "{bound_ms}");
        }
    }
}
