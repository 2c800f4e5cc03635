//! A team's pod that waits for its worker has a readiness gate, which the operator opens.

use std::time::Duration;

use serde_json::{Value, json};
use waybill_broker::Peer;
use waybill_operator::api::Reason;
use waybill_operator::reconcile::Workloads;
use waybill_protocol::remoting::Command;
use waybill_protocol::remoting::codes::request;

use super::{Platform, QUEUE};
use crate::fake_api::Fault;
use crate::injection::queue::labelled;
use crate::rig::{TestBroker, unused_address};

const GATE: &str = "waybill.dev/worker-connected";

/// The team red, with the JobQueue and the Deployment `videos`.
struct Team {
    platform: Platform,
    broker: TestBroker,
    workloads: Workloads,
}

fn waiting_pod() -> Value {
    let mut pod = labelled(QUEUE);
    pod["metadata"]["annotations"]["waybill.dev/wait-for-worker"] = json!("true");
    pod
}

impl Team {
    async fn new(spec: &Value) -> Self {
        let (platform, broker) = Platform::with_broker().await;
        platform.assert_applied("red", spec.clone()).await;
        let labels = json!({ "waybill.dev/queue": QUEUE });
        let template = json!({ "metadata": { "labels": labels } });
        platform.rig().api.put(&json!({
            "apiVersion": "apps/v1", "kind": "Deployment",
            "metadata": { "name": QUEUE, "namespace": "red" },
            "spec": { "replicas": 2, "selector": { "matchLabels": labels }, "template": template },
        }));
        Self { platform, broker, workloads: Workloads::default() }
    }

    /// Passes a pod of the Deployment through the webhook, and runs it.
    async fn start(&self, name: &str) {
        let (mut pod, _) = self.platform.webhook.ask("red", &waiting_pod()).await;
        let set = "videos-6f5695bd79";
        pod["metadata"]["name"] = json!(name);
        pod["metadata"]["namespace"] = json!("red");
        pod["metadata"]["ownerReferences"] =
            json!([{ "apiVersion": "apps/v1", "kind": "ReplicaSet", "name": set, "uid": set }]);
        pod["spec"]["nodeName"] = json!("node");
        let unready = json!({ "type": "Ready", "status": "False" });
        pod["status"] = json!({ "phase": "Running", "conditions": [unready] });
        self.platform.rig().api.put(&pod);
    }

    /// Makes the pod a member of the queue `videos`, with an empty receive.
    async fn connect(&self, pod: &str) {
        let fields = format!(
            "consumerGroup=red%videos topic=red%videos queueId=-1 maxMsgNums=1 pollTime=0 \
             invisibleTime=600000 bornTime=0 initMode=0 clientId={pod}@1@0"
        );
        let mut command = Command::request(request::POP_MESSAGE);
        for (name, value) in fields.split(' ').filter_map(|field| field.split_once('=')) {
            command.ext.set(name, value);
        }
        self.broker.broker.handle_boxed(&Peer::local(), command).await.expect("an answer");
    }

    /// Returns the status of each of a pod's conditions, by type.
    fn conditions(&self, pod: &str) -> Value {
        let pod = self.platform.rig().api.get_in("red", "pods", pod).expect("a pod");
        let conditions = pod["status"]["conditions"].as_array().expect("conditions").iter();
        conditions
            .map(|one| (one["type"].as_str().expect("a type"), one["status"].clone()))
            .collect()
    }

    fn is_open(&self, pod: &str) -> bool {
        self.conditions(pod)[GATE] == "True"
    }

    fn status_writes(&self) -> usize {
        let writes = self.platform.rig().api.writes();
        writes.iter().filter(|path| path.contains("/pods/") && path.ends_with("/status")).count()
    }

    async fn round(&mut self) {
        self.platform.rig().clock.advance(5_000);
        self.workloads.round(&self.platform.rig().kind()).await;
        tokio::task::yield_now().await;
    }

    async fn until_open(&mut self, pod: &str) {
        let rounds = async {
            while !self.is_open(pod) {
                self.round().await;
            }
        };
        tokio::time::timeout(Duration::from_secs(60), rounds).await.expect("an open gate");
    }

    /// Runs rounds until the JobQueue's status has this wording, or has lost it.
    async fn until_reported(&mut self, spec: &Value, wording: &str, is_reported: bool) -> Reason {
        let rounds = async {
            loop {
                self.round().await;
                let (reason, _) = self.platform.declare("red", spec.clone()).await;
                let queue: Value = self.platform.get("red", "jobqueues").expect("a JobQueue");
                if queue["status"]["conditions"].to_string().contains(wording) == is_reported {
                    return reason;
                }
            }
        };
        tokio::time::timeout(Duration::from_secs(60), rounds).await.expect("a new status")
    }
}

#[tokio::test]
async fn only_a_pod_that_waits_for_its_worker_gets_the_gate_beside_its_own() {
    let team = Team::new(&json!({})).await;
    let webhook = &team.platform.webhook;
    assert!(webhook.ask("red", &labelled(QUEUE)).await.0["spec"]["readinessGates"].is_null());

    let own = json!({ "conditionType": "example.com/balanced" });
    let mut pod = waiting_pod();
    pod["spec"]["readinessGates"] = json!([own]);
    let (pod, _) = webhook.ask("red", &pod).await;
    assert_eq!(pod["spec"]["readinessGates"], json!([own, { "conditionType": GATE }]));
    assert_eq!(webhook.ask("red", &pod).await.0, pod, "a second review changes nothing");
}

#[tokio::test]
async fn a_gate_opens_once_its_worker_has_connected_and_stays_open_in_an_outage() {
    for spec in [
        json!({}),
        json!({ "workers": { "concurrency": 2 } }),
        json!({ "workers": { "name": "others" } }),
        json!({ "workers": { "replicas": { "min": 2, "max": 2 } } }),
    ] {
        let mut team = Team::new(&spec).await;
        team.start("hangs").await;
        team.start("works").await;
        team.connect("works").await;
        team.until_open("works").await;
        for address in [team.broker.address.clone(), unused_address()] {
            *team.platform.rig().addresses.lock() = vec![address];
            team.workloads = Workloads::default();
            for _ in 0..4 {
                team.round().await;
            }
        }
        assert_eq!(team.conditions("works"), json!({ "Ready": "False", GATE: "True" }), "{spec}");
        assert_eq!(team.conditions("hangs"), json!({ "Ready": "False" }), "{spec}");
        assert_eq!(team.status_writes(), 1, "{spec}");
    }
}

#[tokio::test]
async fn a_worker_of_another_queue_of_its_pool_opens_the_gate() {
    let mut team = Team::new(&json!({ "workers": { "name": QUEUE } })).await;
    let rig = team.platform.rig();
    let mut group = rig.api.get_in("red", "consumergroups", QUEUE).expect("a group");
    group["metadata"]["name"] = json!("mails");
    group["spec"]["groupName"] = json!("red%mails");
    rig.api.put(&group);
    team.start("works").await;
    let mut pod = rig.api.get_in("red", "pods", "works").expect("a pod");
    pod["metadata"]["labels"]["waybill.dev/queue"] = json!("mails");
    rig.api.put_whole(&pod);
    team.connect("works").await;
    team.until_open("works").await;
}

#[tokio::test]
async fn the_job_queue_says_why_a_gate_cannot_be_opened() {
    for spec in [json!({}), json!({ "workers": { "concurrency": 2 } })] {
        let mut team = Team::new(&spec).await;
        let fault = Fault { method: "PATCH", path: "/pods/works/status", code: 403, times: 10 };
        team.platform.rig().api.fail(fault);
        team.start("works").await;
        team.connect("works").await;
        team.until_reported(&spec, "patch pods/status", true).await;
        assert!(!team.is_open("works"));

        team.until_open("works").await;
        assert_eq!(team.until_reported(&spec, "pods/status", false).await, Reason::Applied);
    }
}
