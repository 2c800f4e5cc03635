//! A latency histogram with an error below 1%, and an exact mean and maximum.

/// A histogram of values in any unit; the benchmarks use microseconds.
#[derive(Debug, Clone)]
pub(crate) struct Histogram {
    buckets: hdrhistogram::Histogram<u64>,
    max: u64,
    sum: u128,
}

impl Default for Histogram {
    #[expect(clippy::expect_used, reason = "only more than five digits are refused")]
    fn default() -> Self {
        Self { buckets: hdrhistogram::Histogram::new(2).expect("two digits"), max: 0, sum: 0 }
    }
}

impl Histogram {
    pub(crate) fn record(&mut self, value: u64) {
        // The buckets grow as needed, so neither this nor a merge fails.
        let _never = self.buckets.record(value);
        self.max = self.max.max(value);
        self.sum += u128::from(value);
    }

    pub(crate) fn merge(&mut self, other: &Self) {
        let _never = self.buckets.add(&other.buckets);
        self.max = self.max.max(other.max);
        self.sum += other.sum;
    }

    pub(crate) fn count(&self) -> u64 {
        self.buckets.len()
    }

    pub(crate) fn max(&self) -> u64 {
        self.max
    }

    /// Returns the mean, or 0 if the histogram is empty.
    pub(crate) fn mean(&self) -> f64 {
        self.sum as f64 / self.count().max(1) as f64
    }

    /// Returns the quantile `share` (0 to 1), or 0 if the histogram is empty.
    pub(crate) fn quantile(&self, share: f64) -> u64 {
        self.buckets.value_at_quantile(share).min(self.max)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quantiles_are_within_a_percent() {
        let mut histogram = Histogram::default();
        (1..=100_000).for_each(|value| histogram.record(value));
        for (share, exact) in
            [(0.5, 50_000.0), (0.9, 90_000.0), (0.99, 99_000.0), (0.999, 99_900.0)]
        {
            let found = histogram.quantile(share) as f64;
            assert!((found / exact - 1.0).abs() < 0.01, "{share}: {found}");
        }
        assert_eq!(histogram.quantile(0.5), 50_175, "each doubling has 128 buckets");
        assert_eq!(histogram.quantile(1.0), 100_000);
        assert_eq!((histogram.max(), histogram.count()), (100_000, 100_000));
        assert!((histogram.mean() - 50_000.5).abs() < 1e-6);
    }

    #[test]
    fn an_empty_histogram_has_no_quantile() {
        let histogram = Histogram::default();
        assert_eq!((histogram.quantile(0.99), histogram.max(), histogram.count()), (0, 0, 0));
        assert_eq!(histogram.mean(), 0.0);
    }

    #[test]
    fn merging_equals_recording_all_values() {
        let (mut a, mut b, mut all) =
            (Histogram::default(), Histogram::default(), Histogram::default());
        for value in 0..1_000 {
            if value % 3 == 0 {
                a.record(value * value)
            } else {
                b.record(value * value)
            }
            all.record(value * value);
        }
        a.merge(&b);
        for share in [0.0, 0.1, 0.5, 0.99, 1.0] {
            assert_eq!(a.quantile(share), all.quantile(share));
        }
        assert_eq!((a.count(), a.max(), a.mean()), (all.count(), all.max(), all.mean()));
    }
}
