//! One delivery: runs the program, watches the lease and reports the result.

use std::io;
use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;
use std::sync::Once;
use std::time::Duration;

use rustix::process::Signal;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;
use waybill_ops::logs::LogLimiter;
use waybill_protocol::grpc::v2;

use super::input;
use super::process::{Process, Program};
use crate::client::{CallError, Delivery, PushConsumer};
use crate::failure::Failure;

/// How often a running job's lease is checked.
const CHECK_EVERY: Duration = Duration::from_secs(5);
/// The time for the rest of a job's group to finish by itself, such as a filter on its output.
const LINGER: Duration = Duration::from_secs(3);
/// The pause before a result is reported again.
const REPORT_PAUSE: Duration = Duration::from_millis(500);
/// How long a report is repeated that the server rejects for good. An outage has no limit.
const REJECTED_LIMIT: Duration = Duration::from_secs(300);
/// How long a report may still take once the jobs are stopped.
const ABORTED_LIMIT: Duration = Duration::from_secs(5);
/// The time by which a job may get a signal before its worker does.
const SIGNAL_SPREAD: Duration = Duration::from_millis(200);
/// The exit codes of a shell that cannot execute, or cannot find, a command.
const SHELL_CANNOT_START: [i32; 2] = [126, 127];

/// What all jobs of a worker share.
pub(super) struct JobContext {
    pub(super) consumer: PushConsumer,
    pub(super) program: Program,
    pub(super) kill_after: Duration,
    /// Stops all jobs.
    pub(super) abort: CancellationToken,
    /// The worker has been told to stop.
    pub(super) signalled: CancellationToken,
    pub(super) unchecked_warning: Once,
}

/// How a job ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum JobOutcome {
    /// The message is acknowledged.
    Succeeded,
    /// The attempt counts.
    Failed,
    /// Like `Failed`, but probably every message would fail: a script lacks a command.
    MissingCommand,
    /// The message is released, and the attempt does not count.
    Released,
    /// Like `Released`, for a job that the worker's stop has ended.
    Interrupted,
}

impl JobContext {
    /// Runs a job. An error means that this worker cannot go on.
    pub(super) async fn run(&self, message: v2::Message) -> Result<JobOutcome, Failure> {
        let delivery = Delivery::of(&message);
        let (outcome, error) = match self.start(message) {
            Ok(Ok(process)) => self.supervise(process, &delivery).await,
            Ok(Err(reason)) => {
                let Delivery { message_id, attempt, .. } = &delivery;
                tracing::warn!(message_id, attempt, reason, "job failed");
                (JobOutcome::Failed, Some(error_text("", &reason)))
            }
            Err(error) => {
                self.report(&delivery, JobOutcome::Released, None).await?;
                return Err(self.program.cannot_start(error));
            }
        };
        self.report(&delivery, outcome, error).await
    }

    /// Starts the program. Returns the reason if the message itself prevents that.
    fn start(&self, message: v2::Message) -> io::Result<Result<Process, String>> {
        let variables = input::environment(self.consumer.topic(), self.consumer.group(), &message);
        let reason = match input::body(&message).map(|body| self.program.start(variables, body)) {
            Err(error) => format!("cannot decompress the body: {error}"),
            Ok(Err(error)) if error.kind() == io::ErrorKind::ArgumentListTooLong => {
                "the properties do not fit into the environment".to_owned()
            }
            Ok(started) => return started.map(Ok),
        };
        Ok(Err(reason))
    }

    /// Waits until the program exits or must stop, and ends its process group. Returns the outcome
    /// with the error of a failure.
    async fn supervise(
        &self,
        mut process: Process,
        delivery: &Delivery,
    ) -> (JobOutcome, Option<String>) {
        let Delivery { message_id, attempt, .. } = delivery;
        tracing::info!(message_id, attempt, "job started");
        let began = Instant::now();
        let exit = tokio::select! {
            biased;
            exit = process.exited() => Ok(exit),
            () = self.abort.cancelled() => Err(JobOutcome::Interrupted),
            () = self.lease_lost(delivery) => {
                tracing::warn!(
                    message_id,
                    attempt,
                    "the job's lease is lost or it is cancelled, stopping the job; the limit on \
                     work ends a lease too, and waybill group describe shows it"
                );
                // The broker knows already, but a nack frees the slot in the sidecar at once.
                Err(JobOutcome::Failed)
            }
        };
        let took_ms = began.elapsed().as_millis() as u64;
        if exit.is_ok() && !process.group_exits(LINGER).await {
            tracing::warn!(
                message_id,
                attempt,
                "the job has left processes running, stopping them; make it wait for them"
            );
        }
        let stderr = process.end(self.kill_after).await;
        tokio::select! {
            () = process.flushed() => {}
            () = self.aborted_for(ABORTED_LIMIT) => {
                tracing::warn!(message_id, "the end of the job's output is not read, dropping it");
            }
        }
        let (reason, code) = match exit {
            Err(outcome) => {
                tracing::warn!(message_id, attempt, took_ms, stderr, "job stopped");
                let error = error_text(&stderr, "stopped, because its lease ended");
                return (outcome, (outcome == JobOutcome::Failed).then_some(error));
            }
            Ok(Ok(status)) if status.success() => {
                tracing::info!(message_id, attempt, took_ms, "job succeeded");
                return (JobOutcome::Succeeded, None);
            }
            Ok(Ok(status)) if self.shares_signal(status).await => {
                tracing::warn!(message_id, attempt, took_ms, stderr, "job stopped with its worker");
                return (JobOutcome::Interrupted, None);
            }
            Ok(Ok(status)) => (status.to_string(), status.code()),
            Ok(Err(error)) => (error.to_string(), None),
        };
        tracing::warn!(message_id, attempt, took_ms, reason, stderr, "job failed");
        let outcome = match code {
            // A failed write may be all that was wrong.
            _ if process.has_lost_terminal() => return (JobOutcome::Released, None),
            Some(code) if SHELL_CANNOT_START.contains(&code) => JobOutcome::MissingCommand,
            _ => JobOutcome::Failed,
        };
        (outcome, Some(error_text(&stderr, &reason)))
    }

    /// Returns whether a job has ended by the SIGTERM that also stops the worker. systemd sends it
    /// to all processes of a service.
    async fn shares_signal(&self, status: ExitStatus) -> bool {
        let term = Signal::TERM.as_raw();
        let is_terminated = status.signal() == Some(term) || status.code() == Some(128 + term);
        is_terminated && timeout(SIGNAL_SPREAD, self.signalled.cancelled()).await.is_ok()
    }

    /// Returns `time` after the jobs are stopped, or after this call if that is later.
    async fn aborted_for(&self, time: Duration) {
        self.abort.cancelled().await;
        sleep(time).await;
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

    /// Ends the lease, retrying through outages of any length: the job would otherwise run again.
    pub(super) async fn report(
        &self,
        delivery: &Delivery,
        outcome: JobOutcome,
        error: Option<String>,
    ) -> Result<JobOutcome, Failure> {
        let reported = tokio::select! {
            reported = self.report_until_answered(delivery, outcome, error) => reported,
            () = self.aborted_for(ABORTED_LIMIT) => {
                Err(Failure::unavailable("the worker had to stop before the server accepted it"))
            }
        };
        let what = || format!("cannot report the result of {}", delivery.message_id);
        reported.map(|()| outcome).map_err(|failure| failure.after(&what()))
    }

    async fn report_until_answered(
        &self,
        delivery: &Delivery,
        outcome: JobOutcome,
        mut job_error: Option<String>,
    ) -> Result<(), Failure> {
        let message_id = &delivery.message_id;
        let (mut rejections, mut log) = (Rejections::default(), LogLimiter::default());
        loop {
            // It is for the console and the dead letter. The log has it in any case.
            if let Some(text) = &job_error
                && self.consumer.note_error(delivery, text.clone()).await.is_ok()
            {
                job_error = None;
            }
            let reported = match outcome {
                JobOutcome::Succeeded => self.consumer.ack(delivery).await,
                JobOutcome::Failed | JobOutcome::MissingCommand => {
                    self.consumer.nack(delivery).await
                }
                JobOutcome::Released => self.consumer.release(delivery).await,
                JobOutcome::Interrupted => self.consumer.release_interrupted(delivery).await,
            };
            let Err(error) = reported else { return Ok(()) };
            if error.is(v2::Code::InvalidReceiptHandle) {
                if outcome == JobOutcome::Succeeded {
                    tracing::warn!(message_id, "the job's lease was lost, so it may run again");
                }
                return Ok(());
            }
            if rejections.is_final(&error, Instant::now()) {
                return Err(error.into());
            }
            if log.record(Instant::now().into_std()).is_some() {
                let failure = Failure::from(error);
                let error = failure.message();
                tracing::warn!(message_id, error, "cannot report a job's result, retrying");
            }
            sleep(REPORT_PAUSE).await;
        }
    }
}

/// The time since which the server has done nothing but reject a report.
#[derive(Default)]
struct Rejections(Option<Instant>);

impl Rejections {
    /// Records an error, and returns whether to give up.
    fn is_final(&mut self, error: &CallError, now: Instant) -> bool {
        self.0 = is_lasting(error).then(|| self.0.unwrap_or(now));
        self.0.is_some_and(|since| now - since >= REJECTED_LIMIT)
    }
}

fn error_text(stderr: &str, reason: &str) -> String {
    format!("{stderr}\n({reason})").trim_start().to_owned()
}

/// Returns whether only a change of configuration or software would make the call succeed.
pub(super) fn is_lasting(error: &CallError) -> bool {
    use v2::Code::{ConsumerGroupNotFound, Forbidden, NotImplemented, TopicNotFound, Unauthorized};
    matches!(error, CallError::Transport { code: tonic::Code::Unimplemented, .. })
        || [Unauthorized, Forbidden, TopicNotFound, ConsumerGroupNotFound, NotImplemented]
            .into_iter()
            .any(|code| error.is(code))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_report_outlasts_any_outage_but_not_a_lasting_rejection() {
        let refused =
            |code: v2::Code| CallError::Refused { code: code.into(), message: String::new() };
        let outages = [
            tonic::Status::unavailable("no sidecar").into(),
            refused(v2::Code::InternalServerError),
            refused(v2::Code::ProxyTimeout),
        ];
        let (mut rejections, mut now) = (Rejections::default(), Instant::now());
        for error in outages.iter().flat_map(|error| [error, error]) {
            now += Duration::from_secs(3_600);
            assert!(!rejections.is_final(error, now));
        }
        let forbidden = refused(v2::Code::Forbidden);
        assert!(!rejections.is_final(&forbidden, now));
        assert!(rejections.is_final(&forbidden, now + REJECTED_LIMIT));
    }
}
