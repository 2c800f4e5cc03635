//! One delivery: runs the job, watches the lease and reports the end.

use std::sync::Once;
use std::time::Duration;

use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use waybill_protocol::grpc::v2;

use super::command;
use super::ending::{Ending, Outcome, Trouble};
use super::handler::Handler;
use super::input::Input;
use super::process::Program;
use super::report::{self, is_lasting};
use crate::client::{Delivery, PushConsumer};
use crate::failure::Failure;

/// How often a running job's lease is checked.
const CHECK_EVERY: Duration = Duration::from_secs(5);
/// How long a report may still take once the jobs are stopped.
const ABORTED_LIMIT: Duration = Duration::from_secs(5);
/// The time by which a job may get a signal before its worker does.
const SIGNAL_SPREAD: Duration = Duration::from_millis(200);
/// The error of a job whose lease was lost.
pub(super) const LEASE_ENDED: &str = "stopped, because its lease ended";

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
    pub(super) kill_after: Duration,
    /// Stops all jobs.
    pub(super) abort: CancellationToken,
    /// The worker has been told to stop.
    pub(super) signalled: CancellationToken,
    pub(super) unchecked_warning: Once,
}

impl JobContext {
    /// Runs a job, and keeps `permit` until only the report is left.
    pub(super) async fn run(
        &self,
        delivery: &Delivery,
        message: v2::Message,
        permit: OwnedSemaphorePermit,
    ) -> JobResult {
        let ended = match (Input::new(&self.consumer, delivery, message), &self.runner) {
            (Ok(input), Runner::Program(program)) => {
                command::run(self, program, delivery, input).await
            }
            (Ok(input), Runner::Handler(handler)) => handler.run(self, delivery, input).await,
            (Err(error), _) => {
                Ok(unusable(delivery, &format!("cannot decompress the body: {error}")))
            }
        };
        drop(permit);
        match ended {
            Ok(ending) => self.report(delivery, ending).await,
            Err(failure) => self.release(delivery).await.and(Err(failure)),
        }
    }

    /// Releases a job that has not begun.
    pub(super) async fn release(&self, delivery: &Delivery) -> JobResult {
        self.report(delivery, Ending::new(Outcome::Released)).await
    }

    /// Returns the outcome of a running job when it must stop.
    pub(super) async fn must_stop(&self, delivery: &Delivery) -> Outcome {
        if self.abort.run_until_cancelled(self.lease_lost(delivery)).await.is_none() {
            return Outcome::Interrupted;
        }
        tracing::warn!(
            message_id = delivery.message_id,
            attempt = delivery.attempt,
            "the job's lease is lost or it is cancelled, stopping the job; the limit on work ends \
             a lease too, and waybill group describe shows it"
        );
        // The broker knows already, but a nack frees the slot in the sidecar at once.
        Outcome::Failed(None)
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

    /// Returns when the broker says that the lease has ended. A lease may outlast an outage.
    async fn lease_lost(&self, delivery: &Delivery) {
        loop {
            sleep(CHECK_EVERY).await;
            match self.consumer.check_lease(delivery).await {
                Err(error) if error.is(v2::Code::InvalidReceiptHandle) => return,
                Err(error) if is_lasting(&error) => self.unchecked_warning.call_once(|| {
                    let error = Failure::from(error);
                    tracing::warn!(
                        error = error.message(),
                        "cannot check leases, so a job whose lease is lost runs to its end"
                    );
                }),
                Ok(()) | Err(_) => {}
            }
        }
    }

    async fn report(&self, delivery: &Delivery, ending: Ending) -> JobResult {
        let trouble = ending.trouble;
        let reported = tokio::select! {
            reported = report::until_answered(&self.consumer, delivery, ending) => reported,
            () = self.must_exit() => {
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
