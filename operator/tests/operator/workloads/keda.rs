//! The operator tells KEDA's scaler, through the brokers, which replicas are right.

use serde_json::{Value, json};
use waybill_broker::Peer;
use waybill_protocol::blocked::Explanation;
use waybill_protocol::internal::pools::PoolAnswer;
use waybill_protocol::remoting::codes::own;
use waybill_protocol::remoting::{Command, FOR_SCALER, JsonBody};

use super::drains::tainted;
use super::{COST, Farm};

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
        let target = answer.pool.expect("a pool").target?;
        assert_eq!((target.scaled_object.as_str(), target.present), ("default/s", 3));
        Some((target.replicas, target.is_exact))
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
