//! Runs the workers of a scenario for the planned time, and reports their results.

use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::Instant;

use super::load::{Plan, Record};
use super::options::Load;
use super::report::Report;
use super::usage::Baseline;
use crate::failure::Failure;
use crate::output::{self, Format};

/// Interval between progress lines.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);
/// Time allowed for calls still in flight at the end.
const DRAIN: Duration = Duration::from_secs(30);

/// A running measurement. Workers start as soon as they are spawned.
pub(super) struct Measurement {
    scenario: &'static str,
    pub(super) plan: Arc<Plan>,
    pub(super) workers: JoinSet<Record>,
}

impl Measurement {
    pub(super) fn new(scenario: &'static str, plan: Plan) -> Self {
        Self { scenario, plan: Arc::new(plan), workers: JoinSet::new() }
    }

    /// Waits until the time is up or the work is done, then merges the results.
    pub(super) async fn finish(
        mut self,
        load: &Load,
        at: &str,
        format: Format,
    ) -> Result<(Report, Record), Failure> {
        let plan = self.plan.clone();
        tokio::time::sleep_until(plan.measure_from).await;
        output::progress(format, &format!("measuring {} …", self.scenario));
        let (from, before) = (Instant::now(), Baseline::sample(load).await?);
        let mut record = Record::default();
        let mut finished = std::pin::pin!(plan.finished());
        let mut ticks = tokio::time::interval(PROGRESS_INTERVAL);
        ticks.reset();
        // If the workers run out of work early, the measurement ends with the last of them.
        loop {
            tokio::select! {
                () = &mut finished => break,
                _tick = ticks.tick() => {
                    output::progress(format, &format!("… {:.0} s", from.elapsed().as_secs_f64()));
                }
                ended = self.workers.join_next() => match ended {
                    Some(ended) => record.merge(joined(ended)?),
                    None => break,
                },
            }
        }
        let (seconds, usage) = (from.elapsed().as_secs_f64(), before.usage().await?);
        plan.stop.cancel();
        let rest = async {
            while let Some(ended) = self.workers.join_next().await {
                record.merge(joined(ended)?);
            }
            Ok::<(), Failure>(())
        };
        match tokio::time::timeout(DRAIN, rest).await {
            Ok(ended) => ended?,
            Err(_late) => {
                return Err(Failure::unavailable(format!(
                    "calls were not answered {DRAIN:?} after the end"
                )));
            }
        }
        record.reject_foreign()?;
        let report = Report::new(self.scenario, at, &record, seconds, &usage);
        Ok((report, record))
    }
}

fn joined(ended: Result<Record, tokio::task::JoinError>) -> Result<Record, Failure> {
    ended.map_err(|error| Failure::failed(format!("a worker ended early: {error}")))
}

/// Prints the report. Fails if there were errors and no message got through.
pub(super) fn conclude(format: Format, report: &Report, record: Record) -> Result<(), Failure> {
    record.reject_foreign()?;
    output::print(format, report, Report::text)?;
    for (label, example) in record.examples.iter().filter(|_| report.messages > 0) {
        output::progress(format, &format!("{label}, for example: {}", example.message()));
    }
    match record.examples.into_values().next() {
        Some(failure) if report.messages == 0 => Err(failure),
        _fine => Ok(()),
    }
}
