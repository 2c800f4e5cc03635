//! The operator tells KEDA's scaler, through the brokers, which replicas are right.

use serde_json::{Value, json};
use waybill_broker::Peer;
use waybill_protocol::blocked::Explanation;
use waybill_protocol::internal::pools::PoolAnswer;
use waybill_protocol::remoting::codes::own;
use waybill_protocol::remoting::{Command, FOR_SCALER, JsonBody};

use super::drains::tainted;
use super::{COST, Farm};
use crate::fake_api::Fault;
use crate::rig::unused_address;

const FORCE: &str = "autoscaling.keda.sh/force-activation";

impl Farm {
    /// Starts with three ready pods, which are the maximum. The idle time is a minute.
    async fn under_keda(workload: Value) -> Self {
        let mut farm = Self::scaled(3, 3).await;
        farm.set_workload(workload).await;
        let trigger = json!({ "type": "external-push", "metadata": { "group": "billing" } });
        farm.rig.api.put(&json!({
            "apiVersion": "keda.sh/v1alpha1", "kind": "ScaledObject", "metadata": { "name": "s" },
            "spec": {
                "scaleTargetRef": { "name": "workers" }, "triggers": [trigger],
                "maxReplicaCount": 3, "cooldownPeriod": 60,
            },
        }));
        farm.warnings().await;
        farm.rounds().await;
        farm
    }

    /// Returns the replicas that a scaler reads after the idle time, and whether they are exact.
    async fn target(&mut self) -> Option<(u64, bool)> {
        self.pass_idle_time().await;
        let mut count = Explanation::request(Command::request(own::COUNT_MESSAGES));
        count.ext.set("consumerGroup", "billing");
        count.ext.set(FOR_SCALER, "true");
        let answer = self.brokers[0].broker.handle_boxed(&Peer::local(), count).await;
        let answer = PoolAnswer::from_json(&answer.expect("an answer").body).expect("JSON");
        let target = answer.pool.expect("a pool").target.expect("a target");
        assert_eq!((target.scaled_object.as_str(), target.present), ("default/s", 3));
        Some((target.replicas, target.is_exact)).filter(|asked| *asked != (0, false))
    }

    async fn is_forced_after(&mut self, ms: i64) -> bool {
        self.rig.clock.advance(ms);
        self.round().await;
        let scaler = self.rig.api.get("scaledobjects", "s").expect("a ScaledObject");
        scaler["metadata"]["annotations"][FORCE] == "true"
    }
}

#[tokio::test]
async fn keda_keeps_the_pods_that_would_outlast_a_busy_unready_one() {
    for (workload, is_exact) in [(json!({}), false), (json!({ "concurrency": 4 }), true)] {
        let mut farm = Farm::under_keda(workload).await;
        assert!(farm.gets_job(0, "w-0").await);
        farm.set_ready("w-0", "False");
        assert_eq!(farm.target().await, Some((3, is_exact)));
        farm.set_ready("w-1", "False");
        assert_eq!(farm.target().await, Some((2, is_exact)));
        farm.set_ready("w-0", "True");
        assert_eq!(farm.target().await, is_exact.then_some((1, true)));
        assert_eq!(farm.annotations("w-2")[COST] == "-1000", is_exact);
        assert_eq!(farm.gets_job(0, "w-2").await, !is_exact);
    }
}

#[tokio::test]
async fn kedas_maximum_counts_a_terminating_pod_or_the_group_is_warned() {
    for (workload, is_exact) in [(json!({}), false), (json!({ "concurrency": 4 }), true)] {
        let mut farm = Farm::under_keda(workload).await;
        assert!(farm.gets_job(0, "w-0").await && farm.gets_job(0, "w-1").await);
        for _ in 1..4 {
            assert!(farm.gets_job(0, "w-0").await);
        }
        farm.send_jobs(30).await;
        farm.evict("w-0", 3_600);
        farm.rig.api.edit("scaledobjects", "s", |it| it["spec"]["maxReplicaCount"] = json!(2));
        assert_eq!(farm.target().await, is_exact.then_some((1, true)));
        assert_eq!(farm.gets_job(0, "w-2").await, !is_exact);
        assert_eq!(farm.warnings().await.contains(&json!("MaximumExceeded")), !is_exact);
    }
}

#[tokio::test]
async fn a_lost_pod_is_deleted_only_if_kedas_maximum_keeps_its_replacement_away() {
    let mut farm = Farm::under_keda(json!({ "concurrency": 4 })).await;
    farm.set_node("w-0", tainted("node.kubernetes.io/unreachable"));
    farm.send_jobs(8).await;
    farm.until(|farm| farm.annotations("w-0")[COST] == "-1000").await;
    farm.rounds().await;
    assert_eq!(farm.rig.api.all("pods").len(), 3);
    farm.send_jobs(1).await;
    farm.until(|farm| farm.rig.api.get("pods", "w-0").is_none()).await;
    assert_eq!((farm.rig.api.all("pods").len(), farm.replicas()), (2, json!(3)));
}

#[tokio::test]
async fn a_trigger_that_asks_for_the_injected_keys_finds_them_in_the_template() {
    let mut farm = Farm::under_keda(json!({})).await;
    farm.edit_template("spec", json!({ "containers": [{ "name": "app" }] }));
    assert!(!farm.warnings().await.contains(&json!("ScalerWithoutKeys")));
    farm.rig.api.edit("scaledobjects", "s", |it| {
        it["spec"]["triggers"][0]["metadata"]["secretKeyFromEnv"] =
            json!("WAYBILL_SCALER_SECRET_KEY");
    });
    assert!(farm.warnings().await.contains(&json!("ScalerWithoutKeys")));
    for secret in ["first", "second"] {
        let annotations = json!({ "waybill.dev/worker-secret": secret });
        farm.edit_template("metadata", json!({ "annotations": annotations }));
        assert!(!farm.warnings().await.contains(&json!("ScalerWithoutKeys")));
        let deployment = farm.rig.api.get("deployments", "workers").expect("a Deployment");
        let variable = &deployment["spec"]["template"]["spec"]["containers"][0]["env"][1];
        assert_eq!(variable["name"], "WAYBILL_SCALER_SECRET_KEY");
        assert_eq!(variable["valueFrom"]["secretKeyRef"]["name"], secret);
    }
    farm.warnings().await;
    farm.rig.api.edit("scaledobjects", "s", |it| {
        assert_eq!(it["spec"]["scaleTargetRef"]["apiVersion"], "apps/v1", "a change for KEDA");
        it["status"] = json!({ "hpaName": "keda-hpa-s" });
    });
    farm.assert_rests().await;
}

#[tokio::test]
async fn a_new_operator_leaves_the_last_target_until_it_has_read_the_autoscalers() {
    let mut farm = Farm::under_keda(json!({ "concurrency": 4 })).await;
    assert!(farm.gets_job(0, "w-0").await);
    assert_eq!(farm.target().await, Some((1, true)));
    farm.workloads = Default::default();
    farm.rig.api.fail(Fault { method: "GET", path: "/scaledobjects", code: 500, times: 9 });
    assert_eq!(farm.target().await, Some((1, true)));
}

#[tokio::test]
async fn keda_is_kept_active_through_an_outage_unless_its_user_does_that_or_no_pod_runs() {
    let mut farm = Farm::under_keda(json!({})).await;
    let reachable = std::mem::replace(&mut farm.rig.addresses.lock()[1], unused_address());
    assert!(!farm.is_forced_after(5_000).await, "it may be one late answer");
    assert!(farm.is_forced_after(10_000).await);
    farm.workloads = Default::default();
    for ms in [0, 10_000, 5_000] {
        assert!(farm.is_forced_after(ms).await);
    }
    farm.rig.addresses.lock()[1] = reachable;
    assert!(farm.is_forced_after(5_000).await, "KEDA has yet to reconnect");
    assert!(!farm.is_forced_after(30_000).await);

    farm.rig.api.edit("deployments", "workers", |it| it["spec"]["replicas"] = json!(0));
    farm.rig.addresses.lock()[1] = unused_address();
    for _ in 0..2 {
        assert!(!farm.is_forced_after(30_000).await);
    }
    farm.rig.api.annotate("scaledobjects", "s", FORCE, "true");
    assert!(farm.is_forced_after(30_000).await);
    let writes = farm.rig.api.writes();
    assert_eq!(writes.iter().filter(|it| it.contains("scaledobjects")).count(), 2, "{writes:?}");
}
