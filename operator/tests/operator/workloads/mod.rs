//! The pods of a group's workload cost more to delete while they have jobs.

mod drains;
mod injected;
mod keda;
mod marks;
mod releases;
mod rest;
mod revisions;
mod scaling;
mod shapes;
mod warnings;

use std::time::Duration;

use serde_json::{Value, json};
use waybill_broker::Peer;
use waybill_operator::api::Reason;
use waybill_operator::reconcile::Workloads;
use waybill_protocol::remoting::Command;
use waybill_protocol::remoting::codes::{request, response};

use crate::fake_api::Fault;
use crate::rig::{GROUPS, Rig, TestBroker, broker, group, topic, unused_address};

const COST: &str = "controller.kubernetes.io/pod-deletion-cost";

struct Farm {
    rig: Rig,
    brokers: [TestBroker; 2],
    workloads: Workloads,
}

impl Farm {
    /// Creates the group `billing` and the Deployment `workers`, with the pods `w-0` and so on.
    async fn new(namespace: &str, pods: usize) -> Self {
        let brokers =
            [TestBroker::named("main-broker-0").await, TestBroker::named("main-broker-1").await];
        let rig = Rig::new(brokers.iter().map(|broker| broker.address.as_str()));
        rig.api.put(&topic("orders", json!({})));
        let workload = json!({ "name": "workers", "namespace": namespace });
        rig.api.put(&group("billing", json!({ "workload": workload })));
        rig.topic("orders").await;
        rig.group("billing").await;
        rig.api.put(&deployment(namespace, json!({})));
        for number in 0..pods {
            rig.api.put(&pod(namespace, &format!("w-{number}"), "workers"));
        }
        Self { rig, brokers, workloads: Workloads::default() }
    }

    async fn round(&mut self) {
        self.workloads.round(&self.rig.kind()).await;
    }

    /// Gives each pod a job on one broker, and waits until the jobs count as long.
    async fn start_jobs(&self, broker: usize, pods: &[&str]) {
        for pod in pods {
            assert!(self.gets_job(broker, pod).await);
        }
        tokio::time::sleep(Duration::from_millis(1_010)).await;
    }

    async fn gets_job(&self, broker: usize, pod: &str) -> bool {
        self.brokers[broker].send("orders").await;
        let fields = format!(
            "consumerGroup=billing topic=orders queueId=-1 maxMsgNums=1 invisibleTime=600000 \
             pollTime=0 bornTime=0 initMode=0 clientId={pod}@1@0"
        );
        self.call(broker, request::POP_MESSAGE, &fields).await == response::SUCCESS
    }

    async fn end_jobs(&self, broker: usize) {
        let code = self.call(broker, request::DELETE_SUBSCRIPTIONGROUP, "groupName=billing").await;
        assert_eq!(code, response::SUCCESS);
    }

    async fn call(&self, broker: usize, code: i32, fields: &str) -> i32 {
        let mut command = Command::request(code);
        let pairs = fields.split(' ').filter_map(|field| field.split_once('='));
        pairs.for_each(|(name, value)| command.ext.set(name, value));
        let answer = self.brokers[broker].broker.handle_boxed(&Peer::local(), command).await;
        answer.expect("an answer").code
    }

    async fn protect(&self) {
        let workload = json!({ "name": "workers", "protectBusyPods": true });
        self.rig.api.put(&group("billing", json!({ "workload": workload })));
        self.rig.group("billing").await;
    }

    /// Runs rounds while the clock stands still, so that only a watch can bring news of the cluster.
    async fn until(&mut self, done: impl Fn(&Self) -> bool) {
        for _ in 0..100 {
            self.round().await;
            if done(self) {
                return;
            }
            tokio::task::yield_now().await;
        }
        panic!("{:#?}", self.rig.api.all("pods"));
    }

    /// Asserts that neither this operator nor the next one writes anything.
    async fn assert_rests(&mut self) {
        let before = self.rig.api.writes();
        self.warnings().await;
        self.workloads = Workloads::default();
        for _ in 0..10 {
            self.warnings().await;
            tokio::task::yield_now().await;
        }
        assert_eq!(self.rig.api.writes(), before);
    }

    fn annotations(&self, pod: &str) -> Value {
        self.rig.api.get("pods", pod).expect("a pod")["metadata"]["annotations"].take()
    }

    fn status(&self) -> Value {
        self.rig.api.get(GROUPS, "billing").expect("a group")["status"].take()
    }

    /// Returns the reasons of the group's warnings, after everything was read again.
    async fn warnings(&mut self) -> Vec<Value> {
        self.rig.clock.advance(30_000);
        self.round().await;
        let status = self.status();
        status["warnings"].as_array().into_iter().flatten().map(|it| it["reason"].clone()).collect()
    }

    fn costly(&self) -> Vec<String> {
        let pods = self.rig.api.all("pods").into_iter().map(|mut pod| pod["metadata"].take());
        let costly = pods.filter(|pod| pod["annotations"][COST] == "1000");
        costly.map(|pod| pod["name"].as_str().expect("a name").to_owned()).collect()
    }

    /// Returns the group's condition after a problem has had the time to be reported.
    async fn condition(&mut self) -> (Reason, String) {
        for _ in 0..2 {
            self.rig.clock.advance(30_000);
            self.round().await;
        }
        self.rig.group("billing").await;
        let (_, reason, message) = self.rig.reported(GROUPS, "billing");
        (reason, message)
    }

    async fn assert_reports(&mut self, wording: &str) {
        let (reason, message) = self.condition().await;
        assert_eq!(reason, Reason::SettingIneffective, "{message}");
        assert!(message.starts_with("spec.workload") && message.contains(wording), "{message}");
    }
}

fn deployment(namespace: &str, annotations: Value) -> Value {
    let metadata = json!({ "name": "workers", "namespace": namespace, "annotations": annotations });
    let pod = json!({ "metadata": { "labels": { "waybill.dev/inject": "main" } } });
    let spec = json!({ "selector": { "matchLabels": { "app": "workers" } }, "template": pod });
    json!({ "apiVersion": "apps/v1", "kind": "Deployment", "metadata": metadata, "spec": spec })
}

fn owners(kind: &str, name: &str) -> Value {
    json!([{ "apiVersion": "apps/v1", "kind": kind, "name": name, "uid": name }])
}

fn pod(namespace: &str, name: &str, app: &str) -> Value {
    let mut metadata = json!({ "name": name, "namespace": namespace, "labels": { "app": app } });
    metadata["ownerReferences"] = owners("ReplicaSet", &format!("{app}-6f5695bd79"));
    let sidecar = json!({ "name": "waybill-sidecar" });
    let spec = json!({ "nodeName": format!("node-of-{name}"), "initContainers": [sidecar] });
    json!({
        "apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec,
        "status": { "podIPs": [{ "ip": "10.0.0.1" }] },
    })
}

#[tokio::test]
async fn a_pod_is_written_only_when_it_turns_busy_or_idle() {
    let mut farm = Farm::new("default", 3).await;
    farm.rig.api.put(&pod("default", "foreign", "other"));
    tokio::join!(farm.start_jobs(0, &["w-0", "foreign"]), farm.start_jobs(1, &["w-2"]));
    let before = farm.rig.api.writes().len();
    farm.round().await;
    assert_eq!(farm.costly(), ["w-0", "w-2"]);
    assert_eq!(farm.condition().await.0, Reason::Applied);
    farm.workloads = Workloads::default();
    farm.round().await;
    assert_eq!(farm.rig.api.writes().len(), before + 2, "also across a restart of the operator");

    farm.end_jobs(0).await;
    farm.round().await;
    assert_eq!(farm.costly(), ["w-2"]);

    let silent = unused_address();
    let reachable = std::mem::replace(&mut farm.rig.addresses.lock()[1], silent.clone());
    assert_eq!(farm.condition().await.0, Reason::BrokerUnreachable);
    let status = farm.rig.api.get(GROUPS, "billing").expect("a group")["status"].take();
    assert!(status["workloadProblem"].to_string().contains(&silent), "{status}");
    assert_eq!(farm.costly(), ["w-2"], "its job may be on the silent broker");
    farm.rig.addresses.lock()[1] = reachable;
    assert_eq!(farm.condition().await.0, Reason::Applied);

    farm.rig.api.put(&group("billing", json!({})));
    farm.round().await;
    assert_eq!(farm.costly(), [] as [&str; 0], "the group names no workload any more");
}

#[tokio::test]
async fn a_round_writes_at_most_twenty_pods() {
    let mut farm = Farm::new("default", 30).await;
    let names: Vec<_> = (0..30).map(|number| format!("w-{number}")).collect();
    farm.start_jobs(0, &names.iter().map(String::as_str).collect::<Vec<_>>()).await;
    for wanted in [20, 30] {
        farm.round().await;
        assert_eq!(farm.costly().len(), wanted);
    }
}

#[tokio::test]
async fn the_status_says_why_pods_cannot_be_marked() {
    let mut farm = Farm::new("apps", 1).await;
    farm.start_jobs(0, &["w-1"]).await;
    farm.round().await;
    let status = farm.rig.api.get(GROUPS, "billing").expect("a group")["status"].take();
    assert!(status["workloadProblem"].is_null(), "it may pass in a moment");
    farm.assert_reports("with the annotation waybill.dev/group-namespace: default").await;

    farm.rig
        .api
        .put_whole(&deployment("apps", json!({ "waybill.dev/group-namespace": "default" })));
    farm.assert_reports("matches a consumer that has jobs, such as \"w-1@1@0\"").await;

    farm.rig.api.put(&pod("apps", "w-1", "workers"));
    farm.rig.api.fail(Fault { method: "PATCH", path: "/pods/", code: 403, times: 2 });
    farm.assert_reports("cannot annotate the pods").await;

    assert_eq!(farm.condition().await.0, Reason::Applied);
    assert_eq!(farm.costly(), ["w-1"]);
}

#[tokio::test]
async fn a_workload_whose_update_hangs_delays_no_other() {
    let mut farm = Farm::new("default", 1).await;
    farm.rig.api.put(&group("billing", json!({})));
    farm.rig.api.put(&group("slow", json!({ "workload": { "name": "others" } })));
    let kind = farm.rig.kind();
    let _hanging = farm.workloads.begin_round(&kind).await;
    farm.protect().await;
    farm.start_jobs(0, &["w-0"]).await;
    farm.until(|farm| farm.costly() == ["w-0"]).await;
}

#[tokio::test]
async fn an_idle_group_of_another_namespace_leaves_the_marks() {
    let mut farm = Farm::new("default", 2).await;
    let admission = json!({ "waybill.dev/group-namespace": "team" });
    farm.rig.api.put_whole(&deployment("default", admission));
    let spec = json!({ "workload": { "name": "workers", "namespace": "default" } });
    // The stranger has no Broker. If it counted, no pod could turn idle.
    let (admitted, stranger) = (group("audit", spec.clone()), group("audit", spec));
    for (home, mut object) in [("team", broker("main", 2)), ("team", admitted), ("other", stranger)]
    {
        object["metadata"]["namespace"] = json!(home);
        farm.rig.api.put(&object);
    }
    farm.start_jobs(0, &["w-0"]).await;
    farm.until(|farm| farm.costly() == ["w-0"]).await;
    farm.warnings().await;
    farm.assert_rests().await;
    assert_eq!(farm.costly(), ["w-0"]);

    farm.end_jobs(0).await;
    farm.until(|farm| farm.costly().is_empty()).await;
}
