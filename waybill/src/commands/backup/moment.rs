//! Fixes the ends of several brokers' logs at one moment.
//!
//! A job sends its successor to one broker, and is then acknowledged at another. A backup with that
//! ack and without that send would end the pipeline in silence. So each broker stops confirming
//! writes when it names its end, and goes on only after all have named theirs.

use std::time::Duration;

use futures::future::{join_all, try_join_all};

use super::source::{Description, Source};
use crate::failure::Failure;

/// How often the brokers are paused before the backup does without a common moment.
const ATTEMPTS: usize = 8;
/// The time in which they catch up between two pauses.
const ATTEMPT_INTERVAL: Duration = Duration::from_millis(500);

/// The logs to copy, in the order of their sources.
pub(super) struct Moment {
    pub(super) logs: Vec<Description>,
    /// Why they are not of one moment, if they are not.
    pub(super) problem: Option<&'static str>,
}

pub(super) async fn fix(sources: &[Source]) -> Result<Moment, Failure> {
    let mut attempts = 0;
    loop {
        // No broker pauses while another does not answer.
        let logs = try_join_all(sources.iter().map(Source::describe)).await?;
        if sources.len() == 1 {
            return Ok(Moment { logs, problem: None });
        }
        if !logs.iter().all(|log| log.can_pause) {
            return Ok(Moment { logs, problem: Some("a broker is too old to pause its writes") });
        }
        if attempts == ATTEMPTS {
            let problem = Some("the brokers did not all answer within 100 ms");
            return Ok(Moment { logs, problem });
        }
        if let Some(logs) = pause_all(sources).await {
            return Ok(Moment { logs, problem: None });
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
