//! Runs a job as a program, whose exit code is its outcome.

use std::io;
use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;
use std::time::Duration;

use rustix::process::Signal;
use tokio::time::{Instant, timeout};

use super::ending::{self, Ending, Outcome, Trouble};
use super::input::Input;
use super::job::{JobContext, unusable};
use super::kept_output::KeptOutput;
use super::process::{Process, Program};
use super::watch::must_stop;
use crate::client::Delivery;
use crate::commands::job::OWN_OUTCOME;
use crate::failure::{Failure, FailureKind};

/// The time for the rest of a job's group to finish by itself, such as a filter on its log.
const LINGER: Duration = Duration::from_secs(3);
/// The exit codes of a shell that cannot execute, or cannot find, a command.
const SHELL_CANNOT_START: [i32; 2] = [126, 127];
/// The exit code of `waybill job join` while children are unfinished.
const WAITS: i32 = FailureKind::JobUnfinished as i32;

/// Runs a job. An error means that the program cannot be started for any message.
pub(super) async fn run(
    context: &JobContext,
    program: &Program,
    delivery: &Delivery,
    input: Input,
    kept: Option<&KeptOutput>,
) -> Result<Ending, Failure> {
    match program.start(input.environment(), input.body, kept) {
        Ok(process) => Ok(supervise(context, process, delivery).await),
        Err(error) if error.kind() == io::ErrorKind::ArgumentListTooLong => {
            Ok(unusable(delivery, "the properties do not fit into the environment"))
        }
        Err(error) => Err(program.cannot_start(error)),
    }
}

/// Waits until the program exits and, if it has succeeded, until its result is whole.
///
/// A filter on standard output, as in `exec > >(sort)`, may write long after the program's exit.
async fn finish(process: &mut Process, delivery: &Delivery) -> io::Result<ExitStatus> {
    let status = process.exited().await?;
    if status.success() && timeout(LINGER, process.result_ends()).await.is_err() {
        let Delivery { message_id, attempt, .. } = delivery;
        tracing::info!(
            message_id,
            attempt,
            "the job has exited, and waits for its other processes to close standard output"
        );
        process.result_ends().await;
    }
    Ok(status)
}

/// Waits until the program finishes or must stop, and ends its process group.
async fn supervise(context: &JobContext, mut process: Process, delivery: &Delivery) -> Ending {
    let Delivery { message_id, attempt, .. } = delivery;
    tracing::info!(message_id, attempt, "job started");
    let began = Instant::now();
    let exit = tokio::select! {
        biased;
        exit = finish(&mut process, delivery) => Ok(exit),
        stop = must_stop(context, delivery) => Err(stop),
    };
    let took_ms = began.elapsed().as_millis() as u64;
    if exit.is_ok() && !process.group_exits(LINGER).await {
        tracing::warn!(
            message_id,
            attempt,
            "the job has left processes running, stopping them; make it wait for them"
        );
    }
    let grace = exit.as_ref().err().and_then(|stop| stop.grace);
    let stderr = process.end(grace.unwrap_or(context.kill_after)).await;
    tokio::select! {
        () = process.flushed() => {}
        () = context.must_exit() => {
            tracing::warn!(message_id, "the end of the job's output is not read, dropping it");
        }
    }
    // Only for the log: the exit is reported in any case, and the broker keeps the first outcome.
    let own_outcome = stderr.lines().find_map(|line| line.strip_suffix(OWN_OUTCOME));
    let (reason, code) = match exit {
        Err(stop) => {
            tracing::warn!(message_id, attempt, took_ms, stderr, "job stopped");
            return stop.ending(&stderr);
        }
        Ok(Ok(status)) if status.success() => {
            let result = process.result();
            if let Some(reason) = result.as_deref().and_then(ending::oversize) {
                tracing::warn!(message_id, attempt, took_ms, reason, "job failed for good");
                return Ending::with_error(Outcome::FailedForGood, &stderr, &reason);
            }
            if let Some(outcome) = own_outcome {
                tracing::info!(message_id, attempt, took_ms, outcome, "job reported its outcome");
            } else {
                tracing::info!(message_id, attempt, took_ms, "job succeeded");
            }
            return Ending::success(result);
        }
        Ok(Ok(status)) if status.code() == Some(WAITS) && own_outcome.is_some() => {
            tracing::info!(
                message_id,
                attempt,
                took_ms,
                outcome = own_outcome,
                "job reported its outcome"
            );
            return Ending::new(Outcome::Snoozed(None));
        }
        // systemd sends SIGTERM to all processes of a service.
        Ok(Ok(status)) if is_terminated(status) && context.is_stopping().await => {
            tracing::warn!(message_id, attempt, took_ms, stderr, "job stopped with its worker");
            return Ending::new(Outcome::Interrupted);
        }
        Ok(Ok(status)) => (status.to_string(), status.code()),
        Ok(Err(error)) => (error.to_string(), None),
    };
    let is_final = context.fail_on.iter().any(|listed| code == Some(i32::from(*listed)));
    if is_final && !process.has_lost_terminal() {
        tracing::warn!(message_id, attempt, took_ms, reason, stderr, "job failed for good");
        return Ending::with_error(Outcome::FailedForGood, &stderr, &reason);
    }
    tracing::warn!(message_id, attempt, took_ms, reason, stderr, "job failed");
    // A failed write may be all that was wrong.
    if process.has_lost_terminal() {
        return Ending::new(Outcome::Released);
    }
    let lacks_command = code.is_some_and(|code| SHELL_CANNOT_START.contains(&code));
    let trouble = lacks_command.then_some(Trouble::MissingCommand);
    Ending { trouble, ..Ending::with_error(Outcome::Failed(None), &stderr, &reason) }
}

fn is_terminated(status: ExitStatus) -> bool {
    let term = Signal::TERM.as_raw();
    status.signal() == Some(term) || status.code() == Some(128 + term)
}
