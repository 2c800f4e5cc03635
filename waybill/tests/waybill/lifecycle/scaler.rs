//! KEDA's calls count the work that can run.

mod pools;

use std::time::Duration;

use tonic::transport::Channel;
use tonic::{Code, Status, Streaming};
use waybill_broker::Peer;
use waybill_protocol::group_settings::{FAIRNESS_KEY, MAX_KEY_LEASES, MAX_LEASES};
use waybill_protocol::grpc::keda::external_scaler_client::ExternalScalerClient;
use waybill_protocol::grpc::keda::{GetMetricsRequest, ScaledObjectRef};
use waybill_protocol::grpc::v2;
use waybill_protocol::remoting::codes::{request, response};
use waybill_protocol::remoting::{Command, DrainList, WorkerDrain};

use super::client::Client;
use super::rig::{BrokerRig, Sidecar, until};
use crate::support::PATIENCE;
use crate::support::client::{receive, resource, seconds, signed};

const FRESH: &str = "subscriptionGroupConfigCacheRefreshSeconds: 1\n";

#[derive(Clone)]
struct Keda(ExternalScalerClient<Channel>);

/// Builds a trigger from `key=value` pairs, separated by spaces.
fn trigger(metadata: &str) -> ScaledObjectRef {
    let pairs = metadata.split(' ').chain(["scalerAddress=proxy:8081"]);
    let pairs = pairs.filter_map(|pair| pair.split_once('='));
    let scaler_metadata = pairs.map(|(key, value)| (key.into(), value.into())).collect();
    ScaledObjectRef { name: "workers".into(), namespace: "default".into(), scaler_metadata }
}

impl Keda {
    async fn at(sidecar: &Sidecar) -> Self {
        Self(ExternalScalerClient::connect(sidecar.endpoint.clone()).await.expect("a connection"))
    }

    async fn jobs(&self, metadata: &str) -> Result<i64, Status> {
        let scaled_object_ref = Some(trigger(metadata));
        let request = GetMetricsRequest { scaled_object_ref, metric_name: "waybill-jobs".into() };
        let value = self.0.clone().get_metrics(request).await?.into_inner().metric_values.remove(0);
        assert_eq!(value.metric_value as f64, value.metric_value_float);
        Ok(value.metric_value)
    }

    async fn until_jobs(&self, wanted: i64) {
        let what = format!("{wanted} jobs");
        until(&what, async || self.jobs("group=g").await.ok() == Some(wanted)).await;
    }

    async fn is_active(&self, metadata: &str) -> Result<bool, Status> {
        Ok(self.0.clone().is_active(trigger(metadata)).await?.into_inner().result)
    }

    async fn target(&self, metadata: &str) -> Result<i64, Status> {
        let answer = self.0.clone().get_metric_spec(trigger(metadata)).await?;
        Ok(answer.into_inner().metric_specs[0].target_size)
    }

    async fn assert_refuses(&self, metadata: &str, code: Code, wording: &str) {
        let status = self.jobs(metadata).await.expect_err(metadata);
        assert_eq!(status.code(), code, "{metadata}: {status}");
        assert!(status.message().contains(wording), "{metadata}: {status}");
    }
}

async fn next<A>(stream: &mut Streaming<A>) -> Result<Option<A>, Status> {
    tokio::time::timeout(PATIENCE, stream.message()).await.expect("an element in time")
}

/// Stores messages of topic `t` with these properties.
async fn store(rig: &BrokerRig, count: usize, properties: &str) {
    let fields = "producerGroup=p topic=t defaultTopic=TBW102 defaultTopicQueueNums=1 queueId=0 \
                  sysFlag=0 bornTimestamp=1 flag=0";
    for _ in 0..count {
        let mut command = Command::request(request::SEND_MESSAGE).with_body(&b"job"[..]);
        let pairs = fields.split(' ').filter_map(|field| field.split_once('='));
        pairs.for_each(|(name, value)| command.ext.set(name, value));
        command.ext.set("properties", properties);
        let answer = rig.broker.handle_boxed(&Peer::local(), command).await.expect("an answer");
        assert_eq!(answer.code, response::SUCCESS, "{:?}", answer.remark);
    }
}

/// Sets an attribute of group `g`.
async fn set(rig: &BrokerRig, key: &str, value: &str) {
    let attributes = [(format!("+{key}"), value.to_owned())].into();
    rig.group("g", |group| group.attributes = attributes).await;
}

/// Starts a broker with the empty topic `t`, which the group `g` names.
async fn broker(name: &str) -> BrokerRig {
    let rig = BrokerRig::named(name).await;
    set(&rig, "waybill.topics", "t").await;
    rig.broker.core().state.topic_for_send("t", 1).await.expect("a topic");
    rig
}

#[tokio::test(flavor = "multi_thread")]
async fn ready_and_running_jobs_count_but_not_delayed_failed_limited_or_paused_ones() {
    count_jobs_in_each_state(false).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_same_jobs_count_at_a_broker_that_gives_no_reasons() {
    count_jobs_in_each_state(true).await;
}

async fn count_jobs_in_each_state(hides_reasons: bool) {
    let rig = broker("a").await;
    let sidecar = rig.sidecar("s", FRESH).await;
    *sidecar.recorder().hides_reasons.lock() = hides_reasons;
    let keda = Keda::at(&sidecar).await;
    store(&rig, 2, "TIMER_DELAY_SEC\u{1}3600\u{2}").await;
    assert!(!keda.is_active("group=g").await.unwrap());
    store(&rig, 5, "").await;
    assert_eq!(keda.jobs("group=g").await.unwrap(), 5, "before the group has read");
    assert!(keda.is_active("group=g activationThreshold=4").await.unwrap());
    assert!(!keda.is_active("group=g activationThreshold=5").await.unwrap());

    let mut worker = Client::new(&sidecar.endpoint, "c", "g").await;
    let handles = worker.receive(3).await;
    assert_eq!(keda.jobs("group=g topic=t").await.unwrap(), 5);
    assert!(keda.is_active("group=g activationThreshold=5").await.unwrap(), "jobs are running");
    assert_eq!(worker.ack(&handles[0]).await, Some(v2::Code::Ok));
    let nack = v2::ChangeInvisibleDurationRequest {
        group: resource("g"),
        topic: resource("t"),
        receipt_handle: handles[1].clone(),
        invisible_duration: seconds(600),
        message_id: "id".into(),
        ..Default::default()
    };
    worker.again().change_invisible_duration(signed("c", nack)).await.expect("an answer");
    assert_eq!(keda.jobs("group=g").await.unwrap(), 3);

    set(&rig, "waybill.max.leases", "2").await;
    keda.until_jobs(2).await;
    rig.group("g", |group| group.consume_enable = false).await;
    keda.until_jobs(1).await;
    assert_eq!(worker.ack(&handles[2]).await, Some(v2::Code::Ok));
    assert!(!keda.is_active("group=g").await.unwrap());
}

#[tokio::test(flavor = "multi_thread")]
async fn the_first_poll_after_the_refresh_interval_has_the_new_settings() {
    let rig = broker("a").await;
    let sidecar = rig.sidecar("s", FRESH).await;
    *sidecar.recorder().hides_reasons.lock() = true;
    let keda = Keda::at(&sidecar).await;
    store(&rig, 5, "").await;
    assert_eq!(keda.jobs("group=g").await.unwrap(), 5);
    set(&rig, "waybill.max.leases", "2").await;
    tokio::time::sleep(Duration::from_millis(1_100)).await;
    assert_eq!(keda.jobs("group=g").await.unwrap(), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_limit_counts_once_however_many_brokers_have_jobs() {
    for (brokers, limit) in [(1, MAX_KEY_LEASES.key), (3, MAX_KEY_LEASES.key), (3, MAX_LEASES.key)]
    {
        let mut rigs = Vec::new();
        for name in &["a", "b", "c"][..brokers] {
            let rig = broker(name).await;
            set(&rig, FAIRNESS_KEY.key, "tenant").await;
            set(&rig, limit, "2").await;
            store(&rig, 20, "tenant\u{1}acme\u{2}").await;
            rigs.push(rig);
        }
        rigs[0].address = rigs.iter().map(|rig| &*rig.address).collect::<Vec<_>>().join(";");
        let sidecar = rigs[0].sidecar("s", "").await;
        let keda = Keda::at(&sidecar).await;
        assert_eq!(keda.jobs("group=g").await.unwrap(), 2, "{limit} on {brokers}, no worker");
        assert!(keda.is_active("group=g activationThreshold=5").await.unwrap());
        let mut worker = Client::new(&sidecar.endpoint, "c", "g").await;
        worker.receive(1).await;
        assert_eq!(keda.jobs("group=g").await.unwrap(), 2, "{limit} on {brokers}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn jobs_that_wait_for_their_message_group_do_not_count() {
    let rig = broker("a").await;
    rig.group("g", |group| group.consume_message_orderly = true).await;
    store(&rig, 4, "__SHARDINGKEY\u{1}one\u{2}").await;
    store(&rig, 1, "__SHARDINGKEY\u{1}two\u{2}").await;
    let sidecar = rig.sidecar("s", "").await;
    let mut workers = Vec::new();
    for id in ["c", "d"] {
        let mut worker = Client::new(&sidecar.endpoint, id, "g").await;
        worker.receive(1).await;
        workers.push(worker);
    }
    assert_eq!(Keda::at(&sidecar).await.jobs("group=g").await.unwrap(), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_streams_report_the_first_job_and_new_slots_and_end_with_the_sidecar() {
    let rig = broker("a").await;
    let sidecar = rig.sidecar("s", FRESH).await;
    let mut keda = Keda::at(&sidecar).await;
    let mut activity = keda.0.stream_is_active(trigger("group=g")).await.unwrap().into_inner();
    let mut specs = keda.0.stream_metric_spec(trigger("group=g")).await.unwrap().into_inner();
    assert!(!next(&mut activity).await.unwrap().unwrap().result);
    assert_eq!(next(&mut specs).await.unwrap().unwrap().metric_specs[0].target_size, 1);
    store(&rig, 1, "").await;
    set(&rig, "waybill.slots", "4").await;
    assert!(next(&mut activity).await.unwrap().unwrap().result);
    until("new slots", async || keda.target("group=g").await.unwrap() == 4).await;
    assert_eq!(next(&mut specs).await.unwrap().unwrap().metric_specs[0].target_size, 4);
    assert_eq!(keda.target("group=g jobsPerWorker=7").await.unwrap(), 7);
    sidecar.stop.cancel();
    assert_eq!(next(&mut specs).await.unwrap(), None);
    assert_eq!(sidecar.ended().await, waybill_sidecar::ShutdownOutcome::Clean);
}

#[tokio::test(flavor = "multi_thread")]
async fn all_brokers_count_and_without_one_workers_are_added_but_not_removed() {
    let (gone, mut rig) = (broker("a").await, broker("b").await);
    store(&gone, 3, "").await;
    store(&rig, 2, "").await;
    rig.address = format!("{};{}", gone.address, rig.address);
    let sidecar = rig.sidecar("s", "").await;
    let keda = Keda::at(&sidecar).await;
    assert_eq!(keda.jobs("group=g").await.unwrap(), 5);
    drop(gone);
    let undecided = async || keda.is_active("group=g activationThreshold=5").await;
    until("the broker is missed", async || undecided().await.is_err()).await;
    // The second round has a list of brokers that lacks the silent one.
    for pause_ms in [0, 1_100] {
        tokio::time::sleep(Duration::from_millis(pause_ms)).await;
        // KEDA makes these calls in this order, and stops at an error.
        assert_eq!(keda.target("group=g").await.unwrap(), 1);
        assert_eq!(keda.jobs("group=g").await.unwrap(), 5, "pods may be starting");
        assert!(keda.is_active("group=g").await.unwrap());
        assert_eq!(undecided().await.unwrap_err().code(), Code::Unavailable);
    }
    store(&rig, 4, "").await;
    assert_eq!(keda.jobs("group=g").await.unwrap(), 6);
    let mut worker = Client::new(&sidecar.endpoint, "c", "g").await;
    let handles = worker.receive(6).await;
    assert_eq!(worker.ack_all(&handles).await, Some(v2::Code::Ok));
    assert_eq!(keda.jobs("group=g").await.unwrap(), 6, "the worker may have unseen jobs");
    assert_eq!(keda.jobs("group=g topic=t").await.unwrap(), 1, "without an earlier answer");
    assert!(keda.is_active("group=g topic=t").await.unwrap());

    drop(rig);
    // Each threshold is a new question, which has no earlier answer.
    let mut threshold = 10;
    until("both brokers are missed", async || {
        threshold += 1;
        keda.is_active(&format!("group=g activationThreshold={threshold}")).await.is_err()
    })
    .await;
    assert_eq!(keda.target("group=g").await.unwrap(), 1);
    assert_eq!(keda.jobs("group=g").await.unwrap(), 6);
    assert!(keda.is_active("group=g").await.unwrap());
    keda.assert_refuses("group=other", Code::Unavailable, "all brokers").await;
}

/// Lists the draining hosts of group `g`, each with whether it is terminating.
async fn drain(rigs: &[BrokerRig], hosts: &[(&str, bool)]) {
    let mut list = DrainList { group: "g".into(), ..DrainList::default() };
    for &(host, is_terminating) in hosts {
        list.workers.insert(host.into(), WorkerDrain { is_terminating, ..WorkerDrain::default() });
    }
    let report =
        waybill_protocol::internal::pools::WorkloadReport { drains: list, ..Default::default() };
    for rig in rigs {
        let command = waybill_admin::groups::report_workload(&report).command();
        let answer = rig.broker.handle_boxed(&Peer::local(), command).await.expect("an answer");
        assert_eq!(answer.code, response::SUCCESS, "{:?}", answer.remark);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_draining_worker_gets_no_job_and_counts_only_while_it_is_a_replica() {
    let cases = [(1, "4"), (2, "4"), (2, "unlimited")];
    let runs = cases.map(|(brokers, slots)| Box::pin(drain_a_worker(brokers, slots)));
    futures::future::join_all(runs).await;
}

async fn drain_a_worker(brokers: usize, slots: &str) {
    let mut rigs = Vec::new();
    for name in &["a", "b"][..brokers] {
        let rig = broker(name).await;
        set(&rig, "waybill.slots", slots).await;
        store(&rig, 2 / brokers, "").await;
        rigs.push(rig);
    }
    rigs[0].address = rigs.iter().map(|rig| &*rig.address).collect::<Vec<_>>().join(";");
    let sidecar = rigs[0].sidecar("s", "").await;
    let keda = Keda::at(&sidecar).await;
    let jobs = async || keda.jobs("group=g jobsPerWorker=4").await.unwrap();
    let mut old = Client::new(&sidecar.endpoint, "old@1", "g").await;
    old.receive(2).await;
    let open_poll = tokio::spawn(receive(old.again(), old.receive_request(1)));
    assert_eq!(jobs().await, 2);

    drain(&rigs, &[("old", true)]).await;
    assert_eq!(jobs().await, 0);
    assert!(!keda.is_active("group=g").await.unwrap());
    drain(&rigs, &[("old", false), ("idle", false)]).await;
    assert_eq!(jobs().await, 4, "one full replica");
    assert!(keda.is_active("group=g").await.unwrap());
    store(&rigs[0], 2, "").await;
    assert_eq!(jobs().await, 10, "a third replica for the waiting jobs");

    let mut new = Client::new(&sidecar.endpoint, "older@1", "g").await;
    new.receive(1).await;
    assert_eq!(open_poll.await.unwrap(), Vec::<String>::new());
    drain(&rigs, &[]).await;
    old.receive(1).await;
    assert_eq!(jobs().await, 4);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_message_group_that_keeps_growing_asks_for_one_worker() {
    let rig = broker("a").await;
    rig.group("g", |group| group.consume_message_orderly = true).await;
    let sidecar = rig.sidecar("s", "").await;
    let keda = Keda::at(&sidecar).await;
    let key = "__SHARDINGKEY\u{1}one\u{2}";
    store(&rig, 30, key).await;
    assert_eq!(keda.jobs("group=g").await.unwrap(), 1);
    let mut worker = Client::new(&sidecar.endpoint, "c", "g").await;
    worker.receive(1).await;
    for _ in 0..5 {
        store(&rig, 10, key).await;
        assert_eq!(keda.jobs("group=g").await.unwrap(), 1);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wrong_trigger_is_refused_by_name_and_creates_no_group() {
    let rig = broker("a").await;
    rig.group("unread", |_| {}).await;
    let sidecar = rig.sidecar("s", "").await;
    let keda = Keda::at(&sidecar).await;
    for (metadata, wording) in [
        ("", "metadata.group is missing"),
        ("group=a/b", "metadata.group is invalid"),
        ("group=g topic=", "metadata.topic is invalid"),
        ("group=g jobsPerWorker=0", "jobsPerWorker is \"0\", expected 1 to"),
        ("group=g jobsPerWorker=99999999999999999999", "jobsPerWorker"),
        ("group=g activationThreshold=-1", "activationThreshold"),
        ("group=g jobsPerWorkers=2", "jobsPerWorkers is unknown"),
        ("group=g groupFromEnv=g", "set only one"),
        ("group=g accessKeyFromEnv=a", "set both"),
    ] {
        keda.assert_refuses(metadata, Code::InvalidArgument, wording).await;
    }
    keda.assert_refuses("group=unread", Code::FailedPrecondition, "spec.topics").await;
    keda.assert_refuses("group=g topic=other", Code::FailedPrecondition, "other").await;
    keda.assert_refuses("group=typo", Code::NotFound, "typo").await;
    assert_eq!(keda.target("group=typo").await.unwrap_err().code(), Code::NotFound);
    assert!(rig.broker.core().state.catalog().group("typo").is_none());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_trigger_needs_the_rights_of_a_consumer_for_as_long_as_it_streams() {
    let rig = broker("a").await;
    let file = rig.dir.path().join("users.yaml");
    let write = |secret: &str| {
        let user = |name: &str, rules: &str| {
            format!("- {{accessKey: {name}, secretKey: {secret}, permissions: [{rules}]}}\n")
        };
        let topic = "{topic: t, actions: [SUB]}";
        let worker = user("worker", &format!("{topic}, {{group: g}}"));
        let users = [worker, user("no-group", topic), user("no-topic", "{group: g}")].concat();
        std::fs::write(file.with_extension("new"), format!("users:\n{users}")).expect("a file");
        std::fs::rename(file.with_extension("new"), &file).expect("the file is replaced");
    };
    write("s");
    let lines = "authenticationEnabled: true\nauthorizationEnabled: true\nusersFilePath";
    let sidecar = rig.sidecar("s", &format!("{lines}: {}\n", file.display())).await;
    let mut keda = Keda::at(&sidecar).await;
    let keys = |user, secret| format!("group=g accessKeyFromEnv={user} secretKeyFromEnv={secret}");
    keda.assert_refuses("group=g", Code::Unauthenticated, "secretKeyFromEnv").await;
    keda.assert_refuses("group=typo", Code::Unauthenticated, "users only").await;
    keda.assert_refuses(&keys("worker", "x"), Code::Unauthenticated, "wrong").await;
    keda.assert_refuses(&keys("no-group", "s"), Code::PermissionDenied, "group g").await;
    keda.assert_refuses(&keys("no-topic", "s"), Code::PermissionDenied, "topic t").await;
    assert_eq!(keda.target("group=g").await.unwrap_err().code(), Code::Unauthenticated);

    let allowed = trigger(&keys("worker", "s"));
    let mut activity = keda.0.stream_is_active(allowed).await.unwrap().into_inner();
    assert!(!next(&mut activity).await.unwrap().unwrap().result);
    write("rotated");
    assert_eq!(next(&mut activity).await.unwrap_err().code(), Code::Unauthenticated);
}

#[tokio::test(flavor = "multi_thread")]
async fn idle_streams_share_their_question_and_still_report_the_first_job() {
    const STREAMS: u64 = 20;
    let rig = broker("a").await;
    let sidecar = rig.sidecar("s", "").await;
    let mut keda = Keda::at(&sidecar).await;
    let mut streams = Vec::new();
    for _ in 0..STREAMS {
        let mut stream = keda.0.stream_is_active(trigger("group=g")).await.unwrap().into_inner();
        assert!(!next(&mut stream).await.unwrap().unwrap().result);
        streams.push(stream);
    }
    let questions = || -> u64 {
        let mut text = String::new();
        let registry = rig.broker.metrics().registry();
        prometheus_client::encoding::text::encode(&mut text, &registry.lock()).unwrap();
        let line = text.lines().find(|line| line.contains("request_code=\"200903\"")).unwrap();
        line.rsplit(' ').next().unwrap().parse().unwrap()
    };
    until("a round with few questions", async || {
        let before = questions();
        tokio::time::sleep(Duration::from_millis(1_200)).await;
        questions() - before < STREAMS / 4
    })
    .await;
    store(&rig, 1, "").await;
    for stream in &mut streams {
        let woken = tokio::time::timeout(Duration::from_secs(15), next(stream)).await;
        assert!(woken.expect("before the next full count").unwrap().unwrap().result);
    }
}
