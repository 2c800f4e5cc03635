//! One delivery: runs the job and reports the end.

use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Once, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;
use waybill_protocol::grpc::v2;

use super::command;
use super::ending::{Ending, Outcome, Trouble};
use super::gateway::GatewayDoubt;
use super::handler::Handler;
use super::input::Input;
use super::kept_output::KeptOutput;
use super::process::Program;
use super::{report, watch};
use crate::client::{Delivery, PushConsumer};
use crate::failure::Failure;

/// How long a report may still take once the jobs are stopped.
const ABORTED_LIMIT: Duration = Duration::from_secs(5);
/// The time by which a job may get a signal before its worker does.
const SIGNAL_SPREAD: Duration = Duration::from_millis(200);
/// After a success, the ambiguous trouble of this many new jobs is taken for their own.
const EXCUSED_JOBS: u32 = 4;

/// The means by which jobs are run.
pub(super) enum Runner {
    Program(Program),
    Handler(Box<Handler>),
}

/// The consequence of a job for its worker. An error means that the worker cannot go on.
pub(super) type JobResult = Result<Option<Trouble>, Failure>;

/// What all jobs of a worker share.
pub(super) struct JobContext {
    pub(super) consumer: PushConsumer,
    pub(super) runner: Runner,
    /// The exit codes or statuses that fail a job for good.
    pub(super) fail_on: Vec<u16>,
    pub(super) keeps_result: bool,
    pub(super) keeps_output: bool,
    pub(super) kill_after: Duration,
    pub(super) offline_timeout: Option<Duration>,
    pub(super) check_every: Duration,
    /// The end of `--drain-timeout`, once a signal has started it.
    pub(super) drain_deadline: OnceLock<Instant>,
    /// Stops all jobs.
    pub(super) abort: CancellationToken,
    /// The worker has been told to stop.
    pub(super) signalled: CancellationToken,
    pub(super) unchecked_warning: Once,
    /// The server was asked about the options that depend on it.
    pub(super) has_checked_options: AtomicBool,
    /// The rest of [`EXCUSED_JOBS`] since the last success; 0 before the first.
    pub(super) excuses: AtomicU32,
    pub(super) gateway: Mutex<GatewayDoubt>,
}

impl JobContext {
    /// Runs a job, and keeps `permit` until only the report is left.
    pub(super) async fn run(
        &self,
        delivery: &Delivery,
        message: v2::Message,
        permit: OwnedSemaphorePermit,
    ) -> JobResult {
        if !self.has_checked_options.load(Ordering::Relaxed)
            && let trouble @ Some(_) = Box::pin(self.check_options(delivery)).await
        {
            return Box::pin(self.release(delivery)).await.map(|_| trouble);
        }
        let mut kept = None;
        let ended = match (Input::new(&self.consumer, delivery, message), &self.runner) {
            (Ok(input), Runner::Program(program)) => {
                if self.keeps_output {
                    let client = self.consumer.client().clone();
                    kept = Some(KeptOutput::start(client, input.token.clone()));
                }
                // Boxed, or each short job of a handler would be copied at this size.
                Box::pin(command::run(self, program, delivery, input, kept.as_ref())).await
            }
            (Ok(input), Runner::Handler(handler)) => handler.run(self, delivery, input).await,
            (Err(error), _) => {
                Ok(unusable(delivery, &format!("cannot decompress the body: {error}")))
            }
        };
        drop(permit);
        match ended {
            Ok(mut ending) => {
                self.blame_job(delivery, &mut ending);
                self.report(delivery, ending, kept).await
            }
            Err(failure) => self.release(delivery).await.and(Err(failure)),
        }
    }

    /// Finds the options that the server cannot serve, before the first job depends on them.
    async fn check_options(&self, delivery: &Delivery) -> Option<Trouble> {
        if self.keeps_result && self.consumer.rejects_results(delivery).await {
            return Some(Trouble::NoResults);
        }
        if let Some(limit) = self.offline_timeout
            && let Ok(Err(error)) = timeout(limit / 3, self.consumer.check_lease(delivery)).await
            && report::is_lasting(&error)
        {
            watch::warn_unchecked(self, error);
        }
        self.has_checked_options.store(true, Ordering::Relaxed);
        None
    }

    /// Drops the trouble that is this job's own: others succeed, or it has failed before.
    fn blame_job(&self, delivery: &Delivery, ending: &mut Ending) {
        use Ordering::Relaxed;
        let use_excuse = || self.excuses.try_update(Relaxed, Relaxed, |left| left.checked_sub(1));
        let is_bad_gateway = ending.trouble == Some(Trouble::BadGateway);
        if is_bad_gateway {
            self.gateway.lock().record_bad_gateway(&delivery.message_id);
        }
        if ending.outcome == Outcome::Succeeded {
            self.excuses.store(EXCUSED_JOBS, Relaxed);
            self.gateway.lock().record_success();
        } else if is_bad_gateway && self.consumer.has_retry(delivery) {
            // The worker need not pause, since it can spare the job's retries.
            ending.trouble = None;
        } else if ending.trouble.is_some_and(Trouble::is_ambiguous)
            && (delivery.attempt > 1 || use_excuse().is_ok())
        {
            ending.trouble = None;
        }
    }

    /// Returns the time for which a job must be snoozed instead of beginning now.
    pub(super) fn postponement(&self, delivery: &Delivery) -> Option<Duration> {
        // A good job that has failed once would otherwise compete with every bad one for its turn.
        if self.consumer.is_late_retry(delivery) {
            self.gateway.lock().postpone_retry(Instant::now())
        } else {
            None
        }
    }

    /// Snoozes a job that has not begun.
    pub(super) async fn postpone(&self, delivery: &Delivery, delay: Duration) -> JobResult {
        self.report(delivery, Ending::new(Outcome::Snoozed(Some(delay))), None).await
    }

    /// Releases a job that has not begun.
    pub(super) async fn release(&self, delivery: &Delivery) -> JobResult {
        self.report(delivery, Ending::new(Outcome::Released), None).await
    }

    /// Returns whether the worker has got a signal, which may also have ended a job just now.
    pub(super) async fn is_stopping(&self) -> bool {
        timeout(SIGNAL_SPREAD, self.signalled.cancelled()).await.is_ok()
    }

    /// Returns a few seconds after the jobs are stopped, or after this call if that is later.
    pub(super) async fn must_exit(&self) {
        self.abort.cancelled().await;
        sleep(ABORTED_LIMIT).await;
    }

    /// Like [`Self::must_exit`]. Kubernetes restarts no sidecar in a terminating pod, so there
    /// the release of a job that was stopped for its silence is not worth the grace period.
    async fn must_abandon_report(&self, trouble: Option<Trouble>) {
        let token = if trouble == Some(Trouble::Offline) { &self.signalled } else { &self.abort };
        token.cancelled().await;
        sleep(ABORTED_LIMIT).await;
    }

    async fn report(
        &self,
        delivery: &Delivery,
        ending: Ending,
        kept: Option<KeptOutput>,
    ) -> JobResult {
        let trouble = ending.trouble;
        let text_and_outcome = async {
            if let Some(kept) = kept {
                kept.finish(&delivery.message_id).await;
            }
            report::until_answered(&self.consumer, delivery, ending).await
        };
        let reported = tokio::select! {
            reported = text_and_outcome => reported,
            () = self.must_abandon_report(trouble) => {
                Err(Failure::unavailable("the worker had to stop before the server accepted it"))
            }
        };
        let what = || format!("cannot report the result of {}", delivery.message_id);
        reported.map(|()| trouble).map_err(|failure| failure.after(&what()))
    }
}

/// Fails an attempt whose message keeps the job from starting.
pub(super) fn unusable(delivery: &Delivery, reason: &str) -> Ending {
    let Delivery { message_id, attempt, .. } = delivery;
    tracing::warn!(message_id, attempt, reason, "job failed");
    Ending::with_error(Outcome::Failed(None), "", reason)
}
