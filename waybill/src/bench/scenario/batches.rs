//! Measures batches over HTTP, which the libraries use.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures::future::{join_all, try_join_all};
use http::StatusCode;
use tokio::time::Instant;

use crate::bench::clients::Clients;
use crate::bench::fill::Messages;
use crate::bench::http::{BatchCalls, Delivery, unreadable};
use crate::bench::load::{CallFailure, Plan, Record};
use crate::bench::measurement::{Measurement, conclude};
use crate::bench::options::Options;
use crate::bench::report::Report;
use crate::bench::session::Session;
use crate::client::{Http1Client, MessageIds};
use crate::failure::Failure;
use crate::output::{self, Format};

/// The warm-up round is smaller than the measured round by this factor.
const WARMUP_SHARE: usize = 5;
/// The most bytes of bodies in a batch. A sidecar takes requests of at least twice that size.
const BATCH_BYTES_MAX: usize = 8 * 1024 * 1024;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// The calls to measure
    #[arg(value_enum)]
    calls: Calls,
    #[command(flatten)]
    options: Options,
    /// Messages per call; a receive gets at most 256
    #[arg(long, default_value_t = 32, value_parser = clap::value_parser!(u16).range(1..=4096))]
    batch: u16,
    /// Number of messages. The measurement ends with the last one, or after --duration. A round
    /// with a fifth as many messages replaces --warmup
    #[arg(long, default_value_t = 200_000)]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=10_000_000))]
    messages: u32,
    /// Add a result to each ack; the group must keep results, as that of a job queue does
    #[arg(long)]
    results: bool,
    /// Let each ack ask for the next jobs, in a session, as the libraries do; needs a job queue
    #[arg(long)]
    next: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum Calls {
    /// Sends
    Send,
    /// Receives and acks of a backlog, which is sent first
    ReceiveAck,
}

impl Args {
    pub(crate) async fn run(mut self, format: Format) -> Result<(), Failure> {
        self.options.load.in_flight = self.options.load.connections;
        let load = &self.options.load;
        load.check()?;
        if usize::from(self.batch).saturating_mul(load.size as usize) > BATCH_BYTES_MAX {
            return Err(Failure::usage("a batch has at most 8 MiB: lower --batch or --size"));
        }
        if self.next && load.topic != load.group {
            return Err(Failure::usage("--next needs a job queue's name as --topic and --group"));
        }
        let calls = Arc::new(BatchCalls::new(load, self.results));
        let endpoint = &self.options.endpoint.endpoint;
        if !self.next {
            self.create_topic().await?;
        }
        let mut sessions = Vec::new();
        if self.calls == Calls::ReceiveAck {
            self.empty_topic(&calls).await?;
            if self.next {
                let ids = MessageIds::new();
                let open = |_| Session::open(endpoint, &load.group, &ids.next(), self.batch);
                sessions.extend((0..load.connections).map(open));
            }
        }
        let measured = self.measure(&calls, &sessions, format).await;
        join_all(sessions.into_iter().map(|session| session.close(endpoint))).await;
        let (report, record) = measured?;
        conclude(format, &report, record)
    }

    /// Returns the figures of the second round, or those of a warm-up in which all has failed.
    async fn measure(
        &self,
        calls: &Arc<BatchCalls>,
        sessions: &[Session],
        format: Format,
    ) -> Result<(Report, Record), Failure> {
        let messages = self.messages as usize;
        let (report, record) =
            self.round(calls, sessions, messages.div_ceil(WARMUP_SHARE), format).await?;
        if report.messages == 0 && !record.errors.is_empty() {
            return Ok((report, record));
        }
        self.round(calls, sessions, messages, format).await
    }

    /// Creates a missing topic over gRPC. HTTP would make a job queue, unfit for other scenarios.
    async fn create_topic(&self) -> Result<(), Failure> {
        let Options { load, endpoint } = &self.options;
        let found = Http1Client::new(&endpoint.endpoint).find_topic(&load.topic).await;
        if matches!(found, Ok((StatusCode::NOT_FOUND, _)))
            && let Some(client) = Clients::producers(&self.options).await?.for_worker(0)
        {
            client.send(vec![Messages::new(&self.options).next()]).await?;
        }
        Ok(())
    }

    /// Acknowledges what earlier runs have left, which also creates the group.
    async fn empty_topic(&self, calls: &BatchCalls) -> Result<(), Failure> {
        const RECEIVES_MAX: usize = 100_000;
        let mut client = Http1Client::new(&self.options.endpoint.endpoint);
        for _receive in 0..RECEIVES_MAX {
            let deliveries = calls.receive(&mut client, None, 32).await?;
            if deliveries.is_empty() {
                return Ok(());
            }
            flawless(calls.ack(&mut client, &deliveries).await)?;
        }
        Err(super::crowded(&self.options.load.topic))
    }

    async fn round(
        &self,
        calls: &Arc<BatchCalls>,
        sessions: &[Session],
        messages: usize,
        format: Format,
    ) -> Result<(Report, Record), Failure> {
        let Options { load, endpoint } = &self.options;
        let mut name = "batches send";
        if self.calls == Calls::ReceiveAck {
            name = "batches receive-ack";
            output::progress(format, &format!("sending {messages} messages to be received …"));
            try_join_all(self.workers(calls, messages).into_iter().map(Worker::fill)).await?;
        } else {
            // A trial message reports a problem directly instead of as an error count.
            flawless(calls.send(&mut Http1Client::new(&endpoint.endpoint), 1).await)?;
        }
        let mut run = Measurement::new(name, Plan::new(Duration::ZERO, load.duration, None, None));
        for (number, worker) in self.workers(calls, messages).into_iter().enumerate() {
            let session = sessions.get(number).map(|session| session.name.clone());
            match self.calls {
                Calls::Send => run.workers.spawn(worker.send(run.plan.clone())),
                Calls::ReceiveAck => run.workers.spawn(worker.receive(run.plan.clone(), session)),
            };
        }
        run.finish(load, &endpoint.endpoint, format).await
    }

    fn workers(&self, calls: &Arc<BatchCalls>, messages: usize) -> Vec<Worker> {
        let left = Arc::new(AtomicUsize::new(messages));
        let worker = |_| Worker {
            calls: Arc::clone(calls),
            client: Http1Client::new(&self.options.endpoint.endpoint),
            batch: self.batch.into(),
            left: Arc::clone(&left),
        };
        (0..self.options.load.connections).map(worker).collect()
    }
}

/// The failure of a call, or those of its entries.
type BatchResult = Result<Vec<CallFailure>, CallFailure>;

fn flawless(result: BatchResult) -> Result<(), CallFailure> {
    result?.pop().map_or(Ok(()), Err)
}

struct Worker {
    calls: Arc<BatchCalls>,
    client: Http1Client,
    batch: usize,
    /// The messages of the round that no worker has claimed.
    left: Arc<AtomicUsize>,
}

impl Worker {
    /// Returns the size of the next batch, so that no call waits for another worker's messages.
    fn claim(&self) -> Option<usize> {
        let less = |left: usize| (left > 0).then_some(left.saturating_sub(self.batch));
        let left = self.left.try_update(Ordering::Relaxed, Ordering::Relaxed, less).ok()?;
        Some(left.min(self.batch))
    }

    async fn fill(mut self) -> Result<(), CallFailure> {
        while let Some(count) = self.claim() {
            flawless(self.calls.send(&mut self.client, count).await)?;
        }
        Ok(())
    }

    async fn send(mut self, plan: Arc<Plan>) -> Record {
        let mut record = Record::default();
        while let Some(from) = plan.next().await
            && let Some(count) = self.claim()
        {
            let sent = self.calls.send(&mut self.client, count).await;
            record.batch(&plan, ("send", from), count, sent).await;
        }
        record
    }

    async fn receive(mut self, plan: Arc<Plan>, session: Option<String>) -> Record {
        let session = session.as_deref();
        let mut record = Record::default();
        while let Some(from) = plan.next().await
            && let Some(count) = self.claim()
        {
            let received = self.calls.receive(&mut self.client, session, count).await;
            let Some(mut deliveries) = record.received(&plan, received).await else { break };
            self.left.fetch_add(count.saturating_sub(deliveries.len()), Ordering::Relaxed);
            if deliveries.is_empty() {
                continue;
            }
            record.timed(&plan, "receive", from);
            while !deliveries.is_empty() {
                if !deliveries.iter().all(|delivery| delivery.is_intact) {
                    record.error(unreadable("a message has another body than was sent"));
                }
                let from = Instant::now();
                let (acked, next) = self.ack(&plan, session, &deliveries).await;
                record.batch(&plan, ("ack", from), deliveries.len(), acked).await;
                deliveries = next;
            }
        }
        record
    }

    /// Acknowledges a batch. In a session, the same call also returns the next batch.
    async fn ack(
        &mut self,
        plan: &Plan,
        session: Option<&str>,
        deliveries: &[Delivery],
    ) -> (BatchResult, Vec<Delivery>) {
        if let Some(session) = session
            && !plan.is_over()
            && let Some(count) = self.claim()
        {
            let call = self.calls.ack_and_receive(&mut self.client, deliveries, session, count);
            let (acked, next) = match call.await {
                Ok((failures, next)) => (Ok(failures), next),
                Err(failure) => (Err(failure), Vec::new()),
            };
            self.left.fetch_add(count.saturating_sub(next.len()), Ordering::Relaxed);
            return (acked, next);
        }
        (self.calls.ack(&mut self.client, deliveries).await, Vec::new())
    }
}
