//! For a group with a Deployment, KEDA's number gives the pods that the operator would.

use std::sync::Arc;

use waybill_broker::Peer;
use waybill_ops::clock::ManualClock;
use waybill_protocol::internal::pools::{Pool, ReplicaTarget, WorkloadReport};
use waybill_protocol::remoting::DrainList;

use super::{BrokerRig, Client, Keda, broker, set, store};

impl BrokerRig {
    /// Reports on group `g` as the operator does.
    pub(crate) async fn report_pool(&self, pool: Option<Pool>) {
        let drains = DrainList { group: "g".into(), ..DrainList::default() };
        let request = waybill_admin::groups::report_workload(&WorkloadReport {
            drains,
            pool,
            exits: Vec::new(),
        });
        let answer = self.broker.handle_boxed(&Peer::local(), request.command()).await;
        assert!(request.read(answer.expect("an answer")).expect("success").is_some());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn each_busy_pod_counts_and_one_more_job_passes_the_tolerance() {
    let (other, mut rig) = (broker("a").await, broker("b").await);
    for rig in [&other, &rig] {
        set(rig, "waybill.slots", "4").await;
        store(rig, 2, "").await;
    }
    rig.address = format!("{};{}", other.address, rig.address);
    let sidecar = rig.sidecar("s", "").await;
    let keda = Keda::at(&sidecar).await;
    let mut workers = Vec::new();
    for id in ["one@1", "two@1", "three@1", "nameless"] {
        let mut worker = Client::new(&sidecar.endpoint, id, "g").await;
        worker.receive(1).await;
        workers.push(worker);
    }
    assert_eq!(keda.jobs("group=g").await.unwrap(), 4, "without a Deployment");
    let pool = Pool { aliases: [("nameless".into(), "three".into())].into(), ..Pool::default() };
    for rig in [&other, &rig] {
        rig.report_pool(Some(pool.clone())).await;
    }
    assert_eq!(keda.jobs("group=g").await.unwrap(), 9, "three pods");

    store(&rig, 8, "").await;
    for (worker, jobs) in workers.iter_mut().zip([3, 3, 2]) {
        worker.receive(jobs).await;
    }
    assert_eq!(keda.jobs("group=g").await.unwrap(), 12);
    store(&rig, 1, "").await;
    assert_eq!(keda.jobs("group=g").await.unwrap(), 14, "over 110 % of 12");
    for rig in [&other, &rig] {
        rig.report_pool(None).await;
    }
    assert_eq!(keda.jobs("group=g").await.unwrap(), 13);
}

#[tokio::test(flavor = "multi_thread")]
async fn idle_pods_stay_while_the_operator_is_away() {
    let clock = Arc::new(ManualClock::new(1_800_000_000_000));
    let rig = BrokerRig::with_clock("127.0.0.1:0", clock.clone(), |_| {}).await;
    set(&rig, "waybill.topics", "t").await;
    rig.report_pool(Some(Pool::default())).await;
    clock.advance(20_000);
    store(&rig, 1, "").await;
    let sidecar = rig.sidecar("s", "enableBatchAck: false\n").await;
    let keda = Keda::at(&sidecar).await;
    let mut worker = Client::new(&sidecar.endpoint, "one@1", "g").await;
    let handles = worker.receive(1).await;
    worker.ack_all(&handles).await;
    keda.until_jobs(1).await;
    assert!(keda.is_active("group=g").await.unwrap());
    rig.report_pool(Some(Pool::default())).await;
    keda.until_jobs(0).await;
    assert!(!keda.is_active("group=g").await.unwrap());
}

#[tokio::test(flavor = "multi_thread")]
async fn the_operators_target_is_for_one_scaled_object_and_turns_into_a_floor_without_it() {
    let clock = Arc::new(ManualClock::new(1_800_000_000_000));
    let rig = BrokerRig::with_clock("127.0.0.1:0", clock.clone(), |_| {}).await;
    set(&rig, "waybill.topics", "t").await;
    store(&rig, 10, "").await;
    let sidecar = rig.sidecar("s", "").await;
    let keda = Keda::at(&sidecar).await;
    for (name, replicas, is_exact, jobs) in [
        ("others", 5, false, 10),
        ("workers", 5, false, 17),
        ("workers", 2, false, 10),
        ("workers", 7, true, 27),
        ("workers", 2, true, 5),
    ] {
        let scaled_object = format!("default/{name}");
        let target = Some(ReplicaTarget { replicas, is_exact, present: 6, scaled_object });
        rig.report_pool(Some(Pool { target, ..Pool::default() })).await;
        assert_eq!(keda.jobs("group=g jobsPerWorker=4").await.unwrap(), jobs, "{name} {replicas}");
    }
    clock.advance(20_000);
    assert_eq!(keda.jobs("group=g jobsPerWorker=4").await.unwrap(), 21, "all six pods");
}

/// Returns a report that leaves the number to the jobs.
fn pool_of(present: u64) -> Pool {
    let scaled_object = "default/workers".to_owned();
    let target = ReplicaTarget { present, scaled_object, ..ReplicaTarget::default() };
    Pool { target: Some(target), ..Pool::default() }
}

#[tokio::test(flavor = "multi_thread")]
async fn without_an_operator_a_rollout_adds_no_replica_and_the_end_of_jobs_removes_none() {
    let clock = Arc::new(ManualClock::new(1_800_000_000_000));
    let rig = BrokerRig::with_clock("127.0.0.1:0", clock.clone(), |_| {}).await;
    set(&rig, "waybill.topics", "t").await;
    store(&rig, 2, "").await;
    rig.report_pool(Some(pool_of(2))).await;
    let sidecar = rig.sidecar("s", "enableBatchAck: false\n").await;
    let keda = Keda::at(&sidecar).await;
    assert_eq!(keda.jobs("group=g").await.unwrap(), 2);
    clock.advance(20_000);
    store(&rig, 2, "").await;
    let mut workers = Vec::new();
    for id in ["new-a@1", "new-b@1", "old-a@1", "old-b@1"] {
        let mut worker = Client::new(&sidecar.endpoint, id, "g").await;
        let handles = worker.receive(1).await;
        if id.starts_with("new") {
            worker.ack_all(&handles).await;
        }
        workers.push(worker);
    }
    assert_eq!(keda.jobs("group=g").await.unwrap(), 2, "two of four pods are terminating");

    store(&rig, 3, "").await;
    assert_eq!(keda.jobs("group=g").await.unwrap(), 5);
    let handles = workers[0].receive(3).await;
    workers[0].ack_all(&handles).await;
    rig.report_pool(Some(Pool { is_pending: true, ..Pool::default() })).await;
    assert_eq!(keda.jobs("group=g").await.unwrap(), 5, "the next operator has not decided yet");
    rig.report_pool(Some(pool_of(5))).await;
    keda.until_jobs(2).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_sidecar_without_an_earlier_answer_keeps_the_replicas_while_a_broker_is_away() {
    let (gone, mut rig) = (broker("a").await, broker("b").await);
    rig.report_pool(Some(pool_of(3))).await;
    rig.address = format!("{};{}", gone.address, rig.address);
    let sidecar = rig.sidecar("s", "").await;
    let keda = Keda::at(&sidecar).await;
    drop(gone);
    keda.until_jobs(3).await;
    assert!(keda.is_active("group=g").await.unwrap());
}
