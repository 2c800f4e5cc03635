//! Reads the counters of functions after each sample, from the job queues that have had work.

pub(super) mod history;

use std::collections::VecDeque;
use std::sync::Arc;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use waybill_admin::jobs::{Brokers, Jobs};
use waybill_ops::clock;
use waybill_protocol::remoting::Command;

use super::State;
use super::queue_set::in_turns;
use crate::monitor::{Metric, Snapshot, Subject};

/// The queues that are read after one sample. The others' work shows in a later minute.
const QUEUES_PER_ROUND: usize = 48;

#[derive(Default)]
pub(super) struct FunctionSampler {
    previous: Arc<Snapshot>,
    /// The queues whose counters may have changed, each once, in the order of their turns.
    due: VecDeque<String>,
}

impl FunctionSampler {
    pub(super) async fn sample(&mut self, state: &State) {
        let snapshot = state.monitor.snapshot();
        self.plan(state, &snapshot);
        let brokers = SampledBrokers { state, snapshot: &snapshot };
        let mut calls = Vec::new();
        for queue in self.due.drain(..self.due.len().min(QUEUES_PER_ROUND)) {
            calls.push(read(&brokers, queue).boxed());
        }
        in_turns(calls).await;
        // A broker that is away may be the home of a queue.
        let exists = |queue: &str| !snapshot.is_complete() || snapshot.job_queues.contains(queue);
        state.functions.lock().trim(exists, clock::now_ms());
        self.previous = snapshot;
    }

    fn plan(&mut self, state: &State, snapshot: &Snapshot) {
        let mut history = state.functions.lock();
        let mut queues = snapshot.job_queues.clone();
        for queue in &self.due {
            queues.remove(queue);
        }
        for queue in queues {
            let is_new = self.previous.is_complete() && !self.previous.job_queues.contains(&queue);
            if is_new {
                history.add_new(&queue, clock::now_ms());
            }
            // A job that ran at the previous sample may have ended since.
            let has_work = is_busy(snapshot, &queue) || is_busy(&self.previous, &queue);
            if has_work || is_new || !history.knows(&queue) {
                self.due.push_back(queue);
            }
        }
    }
}

/// An unknown figure may hide work too.
fn is_busy(snapshot: &Snapshot, queue: &str) -> bool {
    let subject = Subject::Group(queue.to_owned());
    [Metric::Out, Metric::InFlight]
        .iter()
        .any(|metric| snapshot.value(&subject, *metric) != Some(0.0))
}

async fn read(brokers: &SampledBrokers<'_>, queue: String) {
    let jobs = Jobs { brokers, group: &queue, topic: &queue };
    let (counters, is_whole) = match jobs.function_stats().await {
        Ok(measured) => (measured.brokers, measured.unavailable.is_empty()),
        // The sample has the error of a broker that is away, and an older one has no counters.
        Err(_) => (Vec::new(), false),
    };
    brokers.state.functions.lock().record(&queue, counters, is_whole, clock::now_ms());
}

/// The brokers of a sample. One that has failed it is not asked again.
struct SampledBrokers<'a> {
    state: &'a State,
    snapshot: &'a Snapshot,
}

impl Brokers for SampledBrokers<'_> {
    fn names(&self) -> Vec<String> {
        self.snapshot.brokers.iter().map(|broker| broker.address.clone()).collect()
    }

    fn call<'a>(
        &'a self,
        name: &'a str,
        request: Command,
    ) -> BoxFuture<'a, Result<Command, String>> {
        Box::pin(async move {
            if let Some(error) = self.snapshot.broker(name).and_then(|broker| broker.error.clone())
            {
                return Err(error);
            }
            let mut brokers = self.state.monitor.cluster.brokers.iter();
            let broker = brokers.find(|broker| broker.address == name);
            let answer = broker.ok_or("there is no such broker")?.call(request).await;
            answer.map_err(|failure| failure.message().to_owned())
        })
    }
}
