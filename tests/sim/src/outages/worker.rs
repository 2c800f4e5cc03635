//! A worker that keeps asking for jobs while it has one. It finishes any further job at once.

use parking_lot::Mutex;
use serde_json::json;

use super::QUEUE;
use super::judge::Redelivery;
use super::schedule::{Kind, LEASE_MS, Role, Schedule, Worker};
use crate::client::Client;
use crate::cluster::{Cluster, Placement};
use crate::scripts::consumer::Consumer;

pub(super) struct Life<'a> {
    pub(super) cluster: &'a Cluster,
    pub(super) schedule: &'a Schedule,
    pub(super) number: usize,
    pub(super) redeliveries: &'a Mutex<Vec<Redelivery<'a>>>,
}

/// Each worker has this time for itself, in which to receive its job.
const TURN_MS: i64 = 4_000;

impl<'a> Life<'a> {
    fn worker(&self) -> &'a Worker {
        &self.schedule.workers[self.number]
    }

    /// Ends only if the worker dies.
    pub(super) async fn run(self) {
        let (sim, worker) = (&self.cluster.sim, self.worker());
        let (first, last) = self.schedule.span();
        let all_busy = sim.now() + TURN_MS * self.schedule.workers.len() as i64;
        let turn = sim.now() + TURN_MS * self.number as i64;
        self.until(if worker.role == Role::Joins { last } else { turn }).await;
        if worker.has_job() {
            let broker = self.number % self.cluster.net.brokers().len();
            self.cluster.send(&worker.name, Placement { broker, ..Placement::default() }).await;
        }
        tokio::select! {
            biased;
            () = self.until(first), if worker.role == Role::Dies => {}
            () = self.over_http(all_busy), if worker.kind == Kind::Http => {}
            () = self.over_grpc(all_busy), if worker.kind != Kind::Http => {}
        }
    }

    async fn until(&self, time: i64) {
        self.cluster.sim.sleep((time - self.cluster.sim.now()).max(1)).await;
    }

    /// Waits before the next try of a call.
    async fn pause(&self) {
        let (now, pause_ms) = (self.cluster.sim.now(), self.worker().pause_ms);
        let away = self.schedule.sidecar.filter(|(gone, back)| (gone..back).contains(&&now));
        self.until(away.map_or(now + 2_000, |(_, back)| back + pause_ms)).await;
    }

    fn has_finished(&self) -> bool {
        self.worker().role == Role::Finishes && self.cluster.sim.now() >= self.schedule.span().0
    }

    fn record(&self, job: &str) {
        let (job, at) = (job.to_owned(), self.cluster.sim.now());
        self.redeliveries.lock().push(Redelivery { job, to: self.worker(), at });
    }

    async fn connect(&self) -> Consumer<'a> {
        let Worker { name, kind, .. } = self.worker();
        let id = format!("{name}@{}", if *kind == Kind::Command { "waybill-work" } else { "1" });
        loop {
            match Consumer::join(self.cluster, &id).await {
                Ok(consumer) => return consumer,
                Err(_) => self.pause().await,
            }
        }
    }

    async fn over_grpc(&self, all_busy: i64) {
        let mut consumer = self.connect().await;
        let (mut own, mut done) = (None, Vec::new());
        if self.worker().has_job() {
            own = Some(consumer.receive().await.unwrap_or_else(|failure| panic!("{failure}")));
        }
        self.until(all_busy).await;
        let mut loss = self.schedule.sidecar.filter(|_| self.worker().role != Role::Joins);
        loop {
            if let Some((_, back)) = loss.take_if(|(gone, _)| self.cluster.sim.now() >= *gone) {
                self.until(back + self.worker().pause_ms).await;
                consumer = self.connect().await;
            }
            done.extend(own.take_if(|_| self.has_finished()));
            if let Some(job) = done.last()
                && consumer.ack(job).await.is_ok()
            {
                done.pop();
            }
            match consumer.poll(10_000).await {
                Ok(job) => done.extend(job.inspect(|job| self.record(&job.body))),
                Err(_) => self.pause().await,
            }
        }
    }

    async fn over_http(&self, all_busy: i64) {
        let Cluster { sim, net, sidecars, .. } = self.cluster;
        let client = Client::new(sim, net, sidecars, &self.worker().name, 0);
        let receive = || client.receive_job(QUEUE, "*", LEASE_MS);
        let work = async {
            if !self.worker().has_job() {
                return;
            }
            let job = receive().await.expect("the first job begins");
            while !self.has_finished() {
                client.report_job(&job, "extend", json!({ "invisibleMs": LEASE_MS })).await;
                sim.sleep(LEASE_MS / 3).await;
            }
            while !client.report_job(&job, "ack", json!({})).await {
                self.pause().await;
            }
        };
        let ask = async {
            self.until(all_busy).await;
            loop {
                let Some(job) = receive().await else {
                    self.pause().await;
                    continue;
                };
                self.record(job.body.as_deref().unwrap_or_default());
                client.report_job(&job, "ack", json!({})).await;
            }
        };
        tokio::join!(work, ask);
    }
}
