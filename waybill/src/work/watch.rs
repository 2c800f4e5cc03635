//! Decides when a running job must stop: its lease, its worker or its pod ends.

use std::time::Duration;

use futures::future::OptionFuture;
use tokio::time::{Instant, sleep, sleep_until};
use waybill_protocol::grpc::v2;

use super::ending::{Ending, Outcome, Trouble};
use super::job::JobContext;
use super::report::is_lasting;
use crate::client::{CallError, Delivery};
use crate::failure::Failure;

/// The time between two checks of a running job's lease, within the 2 s that a cancel may take.
const CHECK_EVERY: Duration = Duration::from_millis(1_500);
/// The interval after a signal, which the news of the pod's end follows, and the number of checks.
const QUICK_EVERY: Duration = Duration::from_secs(1);
const QUICK_CHECKS: u32 = 10;
/// The least `--offline-timeout`, which allows three checks.
pub(super) const OFFLINE_MIN: Duration = Duration::from_secs(3);
/// The end of a pod's time, which is kept for releasing its jobs.
const RELEASE_TIME: Duration = Duration::from_secs(5);

#[derive(Clone, Copy)]
enum Cause {
    /// The worker or its pod ends.
    Shutdown,
    LeaseLost,
    /// `--offline-timeout` has passed.
    Unconfirmed(Trouble),
}

/// The decision to stop a job.
#[derive(Clone, Copy)]
pub(super) struct Stop {
    cause: Cause,
    /// The time that the job has for a checkpoint, if its pod's end is known.
    pub(super) grace: Option<Duration>,
}

impl Stop {
    /// Returns whether the worker ends too, so that no further job needs the slot.
    pub(super) fn is_shutdown(self) -> bool {
        matches!(self.cause, Cause::Shutdown)
    }

    /// Returns whether the server has said that the lease is over.
    pub(super) fn has_lost_lease(self) -> bool {
        matches!(self.cause, Cause::LeaseLost)
    }

    /// Returns the end of the stopped job, whose last `output` may become its error.
    pub(super) fn ending(self, output: &str) -> Ending {
        let interrupted = Ending::new(Outcome::Interrupted);
        match self.cause {
            Cause::Shutdown => interrupted,
            Cause::Unconfirmed(trouble) => Ending { trouble: Some(trouble), ..interrupted },
            // The broker knows already, but a nack frees the slot in the sidecar at once.
            Cause::LeaseLost => Ending::with_error(
                Outcome::Failed(None),
                output,
                "stopped, because its lease ended",
            ),
        }
    }
}

/// Returns the time between two checks of a lease, and so the time to notice a cancel.
pub(super) fn check_interval(offline_timeout: Option<Duration>) -> Duration {
    offline_timeout.map_or(CHECK_EVERY, |limit| CHECK_EVERY.min(limit / 3))
}

/// Returns when a job that has just begun must stop.
pub(super) async fn must_stop(context: &JobContext, delivery: &Delivery) -> Stop {
    let mut watch = Watch { context, delivery, confirmed_at: Instant::now(), pod_ends_at: None };
    let watching = async {
        // A short job pays for this timer alone.
        sleep(QUICK_EVERY).await;
        Box::pin(watch.run()).await
    };
    let cause = context.abort.run_until_cancelled(watching).await.unwrap_or(Cause::Shutdown);
    let grace = watch.pod_ends_at.map(|end| {
        let left = end.saturating_duration_since(Instant::now());
        context.kill_after.min(left.saturating_sub(RELEASE_TIME).max(left / 2))
    });
    Stop { cause, grace }
}

struct Watch<'a> {
    context: &'a JobContext,
    delivery: &'a Delivery,
    /// The start of the last check that found the lease.
    confirmed_at: Instant,
    pod_ends_at: Option<Instant>,
}

impl Watch<'_> {
    async fn run(&mut self) -> Cause {
        let Self { context, delivery, .. } = *self;
        let Delivery { message_id, attempt, .. } = delivery;
        let mut checked_at = self.confirmed_at;
        let mut quick_checks = QUICK_CHECKS;
        let mut trouble = Trouble::Offline;
        loop {
            let offline_at =
                context.offline_timeout.and_then(|it| self.confirmed_at.checked_add(it));
            let answer = tokio::select! {
                biased;
                Some(()) = OptionFuture::from(self.warning_time().map(sleep_until)) => {
                    tracing::warn!(message_id, attempt, "the pod is about to end, stopping the job");
                    return Cause::Shutdown;
                }
                answer = self.next_check(&mut checked_at, &mut quick_checks) => answer,
                Some(()) = OptionFuture::from(offline_at.map(sleep_until)) => {
                    tracing::warn!(
                        message_id,
                        attempt,
                        "the lease was not confirmed within --offline-timeout, stopping the job"
                    );
                    return Cause::Unconfirmed(trouble);
                }
            };
            trouble = Trouble::Offline;
            match answer {
                Ok(ends_in) => self.confirm(checked_at, ends_in),
                Err(error) if error.is(v2::Code::InvalidReceiptHandle) => {
                    tracing::warn!(
                        message_id,
                        attempt,
                        "the job's lease is lost or it is cancelled, stopping the job; the job \
                         timeout (--job-timeout) and --stall-timeout end a lease too, and waybill \
                         group describe shows them"
                    );
                    return Cause::LeaseLost;
                }
                Err(error) if is_lasting(&error) => {
                    trouble = Trouble::NoLeaseChecks;
                    warn_unchecked(context, error);
                }
                // A lease may outlast an outage.
                Err(_) => {}
            }
        }
    }

    async fn next_check(
        &self,
        checked_at: &mut Instant,
        quick_checks: &mut u32,
    ) -> Result<Option<Duration>, CallError> {
        let context = self.context;
        let interval = context.check_every;
        sleep_until(*checked_at + QUICK_EVERY).await;
        tokio::select! {
            () = sleep_until(*checked_at + interval) => {}
            () = context.signalled.cancelled(), if *quick_checks > 0 => *quick_checks -= 1,
        }
        *checked_at = Instant::now();
        context.consumer.check_lease(self.delivery).await
    }

    fn confirm(&mut self, checked_at: Instant, ends_in: Option<Duration>) {
        self.confirmed_at = checked_at;
        if let (Some(left), None) = (ends_in, self.pod_ends_at) {
            let message_id = &self.delivery.message_id;
            tracing::info!(message_id, left_s = left.as_secs(), "the pod's end is announced");
        }
        // A node's notice can be withdrawn. A deletion cannot, but a restarted broker forgets it.
        if ends_in.is_some() || !self.context.signalled.is_cancelled() {
            self.pod_ends_at = ends_in.and_then(|left| checked_at.checked_add(left));
        }
    }

    /// Returns the time to stop the job for its pod's end, unless `--drain-timeout` is in time.
    fn warning_time(&self) -> Option<Instant> {
        let end = self.pod_ends_at?;
        let own = self.context.drain_deadline.get();
        if own.is_some_and(|own| end.saturating_duration_since(*own) >= RELEASE_TIME) {
            return None;
        }
        let lead = self.context.kill_after.saturating_add(RELEASE_TIME);
        Some(end.checked_sub(lead).map_or(self.confirmed_at, |at| at.max(self.confirmed_at)))
    }
}

/// Warns once that the server rejects the checks of leases.
pub(super) fn warn_unchecked(context: &JobContext, error: CallError) {
    context.unchecked_warning.call_once(|| {
        let consequence = match context.offline_timeout {
            Some(_) => "--offline-timeout stops the jobs",
            None => "a job whose lease is lost runs to its end",
        };
        let error = Failure::from(error);
        tracing::warn!(error = error.message(), "cannot check leases, so {consequence}");
    });
}
