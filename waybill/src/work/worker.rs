//! Receives a message whenever a job could start, and drains on a signal.

use std::sync::Arc;
use std::time::Duration;

use futures::future::{BoxFuture, FutureExt, OptionFuture};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};
use waybill_ops::logs::LogLimiter;
use waybill_protocol::grpc::v2;

use super::job::{JobContext, JobOutcome, is_lasting};
use super::signals::{Signals, StopRequest};
use crate::client::{CallError, Delivery};
use crate::failure::Failure;

/// The pause after a failed receive, and the first one after a job that lacks a command.
const PAUSE: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(60);

type Received = Result<Option<v2::Message>, CallError>;

pub(super) struct Worker {
    context: Arc<JobContext>,
    concurrency: usize,
    /// The time from the first signal until the jobs are stopped.
    drain_timeout: Option<Duration>,
    /// The end of that time, while it runs.
    drain_deadline: Option<Instant>,
    /// A job counts until its lease has ended.
    jobs: JoinSet<Result<JobOutcome, Failure>>,
    /// No receive starts before this time.
    paused_until: Instant,
    /// The pause after the next job that lacks a command.
    next_pause: Duration,
    /// A receive has succeeded, so names and credentials were right.
    has_received: bool,
    /// One of the signals was SIGTERM or Ctrl-C.
    is_terminated: bool,
    /// The first reason to end with an error.
    failure: Option<Failure>,
    receive_log: LogLimiter,
}

impl Worker {
    pub(super) fn new(
        context: Arc<JobContext>,
        concurrency: usize,
        drain_timeout: Option<Duration>,
    ) -> Self {
        Self {
            context,
            concurrency,
            drain_timeout,
            drain_deadline: None,
            jobs: JoinSet::new(),
            paused_until: Instant::now(),
            next_pause: PAUSE,
            has_received: false,
            is_terminated: false,
            failure: None,
            receive_log: LogLimiter::default(),
        }
    }

    /// Works until a signal or a failure, and then until the last job has ended.
    pub(super) async fn run(mut self, mut signals: Signals) -> Result<(), Failure> {
        // A drain lets the receive end. If it were cancelled with a message on its way, that
        // message would stay leased until the worker ends, and lose an attempt.
        let mut receive: Option<BoxFuture<'static, Received>> = None;
        let output_closed = self.context.program.output_closed.clone();
        while !(self.is_draining() && self.jobs.is_empty() && receive.is_none()) {
            let is_free =
                receive.is_none() && !self.is_draining() && self.jobs.len() < self.concurrency;
            let is_paused = Instant::now() < self.paused_until;
            if is_free && !is_paused {
                let context = Arc::clone(&self.context);
                receive = Some(async move { context.consumer.receive().await }.boxed());
            }
            let drain_end = OptionFuture::from(self.drain_deadline.map(sleep_until));
            tokio::select! {
                biased;
                request = signals.next() => self.on_signal(request),
                Some(()) = drain_end => self.on_drain_timeout(),
                // Further jobs would be acknowledged although their output is lost.
                () = output_closed.cancelled(), if !self.is_draining() => {
                    tracing::warn!(jobs = self.jobs.len(), "standard output is closed, draining");
                    self.failure = Some(Failure::failed("the reader of the jobs' output has gone"));
                }
                Some(ended) = self.jobs.join_next() => {
                    let ended = ended.unwrap_or_else(|bug| Err(Failure::failed(bug.to_string())));
                    self.on_job_end(ended);
                }
                Some(received) = OptionFuture::from(receive.as_mut()) => {
                    receive = None;
                    self.on_receive(received);
                }
                () = sleep_until(self.paused_until), if is_free && is_paused => {}
            }
        }
        // Without this notice, the server finds out a few seconds later.
        let _unreachable = self.context.consumer.close().await;
        self.failure.map_or(Ok(()), Err)
    }

    fn is_draining(&self) -> bool {
        self.context.signalled.is_cancelled() || self.failure.is_some()
    }

    fn on_signal(&mut self, request: StopRequest) {
        if !self.context.signalled.is_cancelled() {
            self.context.signalled.cancel();
            self.drain_deadline = self.drain_timeout.and_then(|it| Instant::now().checked_add(it));
            tracing::info!(jobs = self.jobs.len(), "draining; a second signal stops the jobs");
        }
        if request == StopRequest::Terminate && std::mem::replace(&mut self.is_terminated, true) {
            self.context.abort.cancel();
            if !self.jobs.is_empty() {
                self.failure.get_or_insert(Failure::failed("a second signal stopped the jobs"));
            }
        }
    }

    fn on_drain_timeout(&mut self) {
        self.drain_deadline = None;
        self.context.abort.cancel();
        if !self.jobs.is_empty() {
            tracing::warn!(
                jobs = self.jobs.len(),
                "the time for draining is over, stopping the jobs"
            );
        }
    }

    fn on_receive(&mut self, received: Received) {
        self.has_received |= received.is_ok();
        let context = Arc::clone(&self.context);
        match received {
            Ok(None) => {}
            Ok(Some(message)) if self.is_draining() => {
                let delivery = Delivery::of(&message);
                self.jobs.spawn(async move {
                    context.report(&delivery, JobOutcome::Released, None).await
                });
            }
            Ok(Some(message)) => {
                self.jobs.spawn(async move { context.run(message).await });
            }
            Err(error) if error.is_paused() => {
                self.paused_until = self.paused_until.max(Instant::now() + PAUSE);
                if self.receive_log.record(Instant::now().into_std()).is_some() {
                    tracing::info!("the group is paused, waiting");
                }
            }
            Err(error) if !self.has_received && is_lasting(&error) => {
                self.failure.get_or_insert(error.into());
            }
            Err(error) => {
                self.paused_until = self.paused_until.max(Instant::now() + PAUSE);
                if self.receive_log.record(Instant::now().into_std()).is_some() {
                    let error = Failure::from(error);
                    tracing::warn!(error = error.message(), "cannot receive, retrying");
                }
            }
        }
    }

    fn on_job_end(&mut self, ended: Result<JobOutcome, Failure>) {
        match ended {
            // Such jobs fail in milliseconds, and would use up the attempts of the whole backlog.
            Ok(JobOutcome::MissingCommand) => {
                let pause_s = self.next_pause.as_secs();
                tracing::warn!(pause_s, "the job cannot find or execute a command, pausing");
                self.paused_until = Instant::now() + self.next_pause;
                self.next_pause = (self.next_pause * 2).min(PAUSE_MAX);
            }
            Ok(_) => self.next_pause = PAUSE,
            Err(failure) => {
                if !self.jobs.is_empty() {
                    tracing::error!(error = failure.message(), "draining after an error");
                }
                self.failure.get_or_insert(failure);
            }
        }
    }
}
