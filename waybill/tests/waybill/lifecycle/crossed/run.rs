//! Runs one cell: consumers ask for all they can get, and the test finishes one job at a time.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};
use waybill_protocol::remoting::codes::{request, response};
use waybill_protocol::remoting::{Command, SubscriptionGroupConfig};

use super::cell::{CONSUMERS, Cell, GroupKind, JOBS, LEASES_MAX, Limit, Protocol, STEP};
use super::cluster::{BROKER_NAMES, Cluster, update_group};
use super::consumer::{Consumer, Lease, ReceiveError};

/// The time for which receives are watched to see that they wait.
const WATCH: Duration = Duration::from_millis(400);

type Batch = Result<Vec<Lease>, ReceiveError>;

pub(super) async fn check(cluster: Arc<Cluster>, cell: Cell) {
    cluster
        .call_all(Command::request(request::UPDATE_AND_CREATE_TOPIC).with_header(&cell.topic()))
        .await;
    if let Some(words) = cell.refusal_of_group() {
        let answer = cluster.call(0, update_group(&cell.group())).await;
        assert_eq!(answer.code, response::INVALID_PARAMETER);
        assert!(answer.remark.as_ref().is_some_and(|it| it.contains(words)), "{:?}", answer.remark);
        return;
    }
    cluster.call_all(update_group(&cell.group())).await;
    if cell.kind == GroupKind::Lite && cell.protocol != Protocol::Grpc {
        return check_refusal_of_pop(&cluster, cell).await;
    }
    let mut run = Run::start(cluster, cell).await;
    match cell.limit {
        Limit::Pause => run.fill_during_pause().await,
        Limit::Rate | Limit::SlowRate | Limit::KeyRate => {
            run.receive_batch().await;
            run.assert_limit_is_named().await;
        }
        Limit::Slots | Limit::GroupLeases | Limit::KeyLeases | Limit::InFlight => {
            run.cluster.fill(cell).await;
            run.reach_limit().await;
            run.finish_oldest().await;
            run.reach_limit().await;
        }
    }
    run.finish_all().await;
    if let Some(per_minute) = cell.limit.per_minute() {
        let jobs = (0..JOBS).filter(|job| cell.limit.joins(0, *job)).count();
        let per_s = jobs as f64 / run.began.elapsed().as_secs_f64();
        assert!(per_s > f64::from(per_minute) / 60.0 / 2.0, "only {per_s:.1} jobs a second");
    }
}

/// Only gRPC has lite consumers.
async fn check_refusal_of_pop(cluster: &Cluster, cell: Cell) {
    cluster.fill(cell).await;
    let consumer = Consumer::connect(cluster.sidecar(cell.protocol), cell, 0).await;
    match consumer.receive(BROKER_NAMES[0]).await {
        Err(ReceiveError::InvalidParameter(remark)) if remark.contains("use a lite consumer") => {}
        other => panic!("the pop of a lite group is not refused: {other:?}"),
    }
}

/// Keeps one receive open, and reports all that a consumer does not simply answer with the next.
async fn keep_receiving(
    cell: Cell,
    consumer: Arc<Consumer>,
    broker: &str,
    batches: mpsc::Sender<Batch>,
) {
    loop {
        let began = Instant::now();
        match consumer.receive(broker).await {
            Ok(leases) if leases.is_empty() && began.elapsed() >= STEP => {}
            Err(ReceiveError::Forbidden) if cell.limit == Limit::Pause => sleep(WATCH).await,
            batch => {
                if batches.send(batch).await.is_err() {
                    return;
                }
            }
        }
    }
}

struct Run {
    cluster: Arc<Cluster>,
    cell: Cell,
    consumers: Vec<Arc<Consumer>>,
    batches: mpsc::Receiver<Batch>,
    /// Precedes every delivery.
    began: Instant,
    undelivered: BTreeSet<usize>,
    /// Oldest first. A lease enters after it began and leaves before it ends, so all are live.
    leases: VecDeque<Lease>,
    _receives: JoinSet<()>,
}

impl Run {
    async fn start(cluster: Arc<Cluster>, cell: Cell) -> Self {
        let (sender, batches) = mpsc::channel(JOBS);
        let mut consumers = Vec::new();
        let mut receives = JoinSet::new();
        for number in 0..CONSUMERS {
            let consumer = Consumer::connect(cluster.sidecar(cell.protocol), cell, number).await;
            consumers.push(Arc::new(consumer));
        }
        // A rate would keep up with the sends to a slow disk, and leave no job waiting for it.
        if cell.limit.per_minute().is_some() {
            cluster.fill(cell).await;
        }
        for consumer in &consumers {
            for broker in consumer.sources() {
                receives.spawn(keep_receiving(cell, Arc::clone(consumer), broker, sender.clone()));
            }
        }
        Self {
            cluster,
            cell,
            consumers,
            batches,
            began: Instant::now(),
            undelivered: (0..JOBS).collect(),
            leases: VecDeque::new(),
            _receives: receives,
        }
    }

    /// Pauses the group while receives wait. They get nothing, and new ones are refused.
    async fn fill_during_pause(&mut self) {
        self.assert_receives_wait().await;
        let paused = SubscriptionGroupConfig { consume_enable: false, ..self.cell.group() };
        let latecomer =
            Consumer::connect(self.cluster.sidecar(self.cell.protocol), self.cell, CONSUMERS).await;
        self.cluster.call_all(update_group(&paused)).await;
        self.cluster.fill(self.cell).await;
        for broker in latecomer.sources() {
            assert_eq!(latecomer.receive(broker).await.err(), Some(ReceiveError::Forbidden));
        }
        self.assert_receives_wait().await;
        self.assert_limit_is_named().await;
        self.cluster.call_all(update_group(&self.cell.group())).await;
    }

    async fn reach_limit(&mut self) {
        self.receive_allowed_jobs().await;
        let is_reached = self.undelivered.iter().any(|job| self.is_next_in_order(*job));
        assert!(is_reached, "no job waits for the limit");
        self.assert_receives_wait().await;
        self.assert_limit_is_named().await;
    }

    async fn assert_limit_is_named(&self) {
        let (began, mut waiting) = (Instant::now(), self.cluster.waiting(self.cell).await);
        // A remoting pop names no client, so brokers learn of a full member from its sidecar's list.
        let is_reported = self.cell.limit == Limit::Slots
            && matches!(self.cell.protocol, Protocol::Remoting | Protocol::RemotingWithoutRenewal);
        while is_reported && waiting.deliverable > 0 && began.elapsed() < STEP {
            sleep(WATCH / 4).await;
            waiting = self.cluster.waiting(self.cell).await;
        }
        assert!(waiting.count(self.cell.limit.label()) > 0, "another reason: {waiting:?}");
        // A rate opens by itself at any moment.
        if self.cell.limit.per_minute().is_none() {
            assert_eq!(waiting.deliverable, 0, "jobs without a reason");
            assert_eq!(waiting.total(), self.undelivered.len() as u64, "jobs with a reason");
        }
    }

    async fn finish_all(&mut self) {
        while !self.undelivered.is_empty() || !self.leases.is_empty() {
            if self.cell.scope_of(0, 0).is_some() {
                self.receive_allowed_jobs().await;
            } else if self.leases.is_empty() {
                self.receive_batch().await;
            }
            self.finish_oldest().await;
        }
        self.assert_receives_wait().await;
        assert_eq!(self.cluster.count(self.cell, |it| it.lag).await, 0, "unfinished jobs");
    }

    async fn finish_oldest(&mut self) {
        let lease = self.leases.pop_front().expect("a lease");
        self.consumers[lease.consumer].ack(lease).await;
    }

    /// Receives until the limit or the order keeps back every job that is left.
    async fn receive_allowed_jobs(&mut self) {
        while self.undelivered.iter().any(|job| self.is_allowed(*job)) {
            self.receive_batch().await;
        }
    }

    async fn receive_batch(&mut self) {
        let Ok(batch) = timeout(STEP, self.batches.recv()).await else {
            let leased: Vec<_> = self.leases.iter().map(|lease| lease.job).collect();
            panic!("no receive goes on, with {leased:?} leased and {:?} left", self.undelivered);
        };
        let batch = batch.expect("a consumer").expect("a receive succeeds");
        assert!(!batch.is_empty(), "a receive has ended early without a job");
        let mut together = Vec::new();
        for lease in batch {
            let job = lease.job;
            assert!(self.undelivered.remove(&job) && lease.attempt == 1, "job {job} came again");
            let follows = self.cell.predecessor_of(job).is_some_and(|it| together.contains(&it));
            assert!(follows || self.is_next_in_order(job), "job {job} came out of order");
            let scope = self.cell.scope_of(job, lease.consumer);
            assert!(self.is_below_limit(job, lease.consumer), "job {job} exceeds {scope:?}");
            together.push(job);
            self.leases.push_back(lease);
        }
        let Some(per_minute) = self.cell.limit.per_minute() else { return };
        let per_s = f64::from(per_minute) / 60.0;
        for job in together {
            // A group may begin with one message and a tenth of a second's worth.
            let most = 1.0 + per_s * (self.began.elapsed().as_secs_f64() + 0.1);
            let joined = (0..JOBS).filter(|other| self.cell.limit.joins(job, *other));
            let delivered = joined.filter(|other| !self.undelivered.contains(other)).count();
            assert!(
                delivered as f64 <= most.ceil(),
                "{delivered} jobs exceed the rate's {most:.1}"
            );
        }
    }

    /// Asserts that no receive returns, and that the brokers have no further lease.
    async fn assert_receives_wait(&mut self) {
        if let Ok(batch) = timeout(WATCH, self.batches.recv()).await {
            panic!("a receive that must wait has returned {batch:?}");
        }
        let at_brokers = self.cluster.count(self.cell, |it| it.in_flight).await;
        assert_eq!(at_brokers, self.leases.len() as u64, "leases at the brokers");
    }

    fn is_allowed(&self, job: usize) -> bool {
        self.is_next_in_order(job) && (0..CONSUMERS).any(|it| self.is_below_limit(job, it))
    }

    fn is_next_in_order(&self, job: usize) -> bool {
        let Some(before) = self.cell.predecessor_of(job) else { return true };
        !self.undelivered.contains(&before) && self.leases.iter().all(|lease| lease.job != before)
    }

    fn is_below_limit(&self, job: usize, consumer: usize) -> bool {
        let scope = self.cell.scope_of(job, consumer);
        let in_scope =
            self.leases.iter().filter(|it| self.cell.scope_of(it.job, it.consumer) == scope);
        scope.is_none() || in_scope.count() < LEASES_MAX
    }
}
