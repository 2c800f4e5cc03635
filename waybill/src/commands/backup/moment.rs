//! Fixes the ends of several brokers' logs at one moment.
//!
//! A job sends its successor to one broker, and is then acknowledged at another. A backup with that
//! ack and without that send would end the pipeline in silence. So each broker stops confirming
//! writes when it names its end, and goes on only after all have named theirs.

use std::time::{Duration, Instant};

use futures::future::{join_all, try_join_all};

use super::source::{Description, Source};
use crate::failure::Failure;

/// How often the brokers are paused at least before the backup fails.
const ATTEMPTS: usize = 8;
/// The time in which they catch up between two pauses.
const ATTEMPT_INTERVAL: Duration = Duration::from_millis(500);

/// Returns the logs to copy, in the order of their sources.
pub(super) async fn fix(sources: &[Source]) -> Result<Vec<Description>, Failure> {
    let began = Instant::now();
    let mut attempts = 0;
    loop {
        // No broker pauses while another does not answer.
        let logs = try_join_all(sources.iter().map(Source::describe)).await?;
        if sources.len() == 1 {
            return Ok(logs);
        }
        let is_late = sources.iter().all(|source| began.elapsed() >= source.retry_for);
        if attempts >= ATTEMPTS && is_late {
            let failure = Failure::failed(
                "the logs cannot be copied at one moment, because the brokers did not all answer \
                 within 100 ms; a restore could lose jobs, so no backup was made",
            );
            return Err(failure.hint("again nearer to the brokers, or with a longer --retry-for"));
        }
        if let Some(logs) = pause_all(sources).await {
            return Ok(logs);
        }
        attempts += 1;
        tokio::time::sleep(ATTEMPT_INTERVAL).await;
    }
}

/// Returns the logs if every broker was still paused after the last had named its end.
///
/// The next attempt reports a broker that has failed.
async fn pause_all(sources: &[Source]) -> Option<Vec<Description>> {
    let paused = join_all(sources.iter().map(Source::pause)).await;
    let resumed = sources.iter().zip(paused).map(|(source, log)| async move {
        let log = log.ok()?;
        let has_lasted = source.resume(log.pause?).await.ok()?;
        if has_lasted { Some(log) } else { None }
    });
    join_all(resumed).await.into_iter().collect()
}
