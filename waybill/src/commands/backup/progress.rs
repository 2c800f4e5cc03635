//! Reports how far a copy has come.

use std::time::{Duration, Instant};

use crate::output::{self, Format};

const INTERVAL: Duration = Duration::from_secs(5);

/// Prints a line every few seconds.
pub(crate) struct ProgressPrinter {
    format: Format,
    reported: Instant,
}

impl ProgressPrinter {
    pub(crate) fn new(format: Format) -> Self {
        Self { format, reported: Instant::now() }
    }

    pub(crate) fn report(&mut self, broker: &str, done: u64, total: u64) {
        if self.reported.elapsed() >= INTERVAL {
            self.reported = Instant::now();
            output::progress(self.format, &format!("{broker}: {} of {}", size(done), size(total)));
        }
    }
}

/// Formats bytes as `512 B`, `1.5 KiB` and so on.
pub(crate) fn size(bytes: u64) -> String {
    let units = [(40, "TiB"), (30, "GiB"), (20, "MiB"), (10, "KiB")];
    match units.into_iter().find(|(shift, _)| bytes >> shift > 0) {
        Some((shift, unit)) => format!("{:.1} {unit}", bytes as f64 / (1_u64 << shift) as f64),
        None => format!("{bytes} B"),
    }
}
