//! The operator's annotations give way to those of users and other controllers.

use serde_json::json;
use waybill_operator::Scope;
use waybill_operator::api::ConsumerGroup;
use waybill_operator::reconcile::{MarkedPods, Workloads};

use super::{COST, Farm};
use crate::fake_api::Fault;
use crate::rig::group;

const EVICT: &str = "cluster-autoscaler.kubernetes.io/safe-to-evict";
const DISRUPT: &str = "karpenter.sh/do-not-disrupt";

#[tokio::test]
async fn busy_pods_are_protected_on_request_and_get_their_own_marks_back() {
    let mut farm = Farm::new("default", 4).await;
    let own = [
        json!({}),
        json!({ EVICT: "false", DISRUPT: "true", COST: "-7" }),
        json!({ EVICT: "true", DISRUPT: "30m" }),
        json!({ COST: "5000" }),
    ];
    let pods = ["w-0", "w-1", "w-2", "w-3"];
    for (name, own) in pods.iter().zip(&own) {
        farm.rig.api.edit("pods", name, |pod| pod["metadata"]["annotations"] = own.clone());
    }
    farm.start_jobs(0, &pods[..3]).await;
    farm.round().await;
    assert!(farm.annotations("w-0")[EVICT].is_null(), "the group has not asked");

    farm.protect().await;
    farm.until(|farm| farm.annotations("w-0")[EVICT] == "false").await;
    for pod in &pods[..3] {
        let marks = farm.annotations(pod);
        assert_eq!([&marks[COST], &marks[EVICT], &marks[DISRUPT]], ["6000", "false", "true"]);
    }
    assert_eq!(farm.annotations("w-3"), own[3]);
    farm.assert_rests().await;

    farm.end_jobs(0).await;
    farm.round().await;
    assert_eq!(pods.map(|pod| farm.annotations(pod)), own);
}

#[tokio::test]
async fn a_cost_that_another_controller_changes_is_left_and_reported() {
    let mut farm = Farm::new("default", 3).await;
    farm.start_jobs(0, &["w-0", "w-1"]).await;
    farm.round().await;
    farm.rig.api.annotate("pods", "w-0", COST, "-3");
    farm.rig.api.edit("pods", "w-1", |pod| {
        pod["metadata"]["annotations"].as_object_mut().expect("annotations").remove(COST);
    });
    assert_eq!(farm.warnings().await, ["CostOverridden"]);
    farm.assert_rests().await;
    assert!(farm.costly().is_empty());

    farm.end_jobs(0).await;
    assert!(farm.warnings().await.is_empty());
    assert_eq!(farm.annotations("w-0"), json!({ COST: "-3" }));
}

#[tokio::test]
async fn the_cost_of_an_older_operator_is_removed_but_not_the_same_of_a_user() {
    let mut farm = Farm::new("default", 2).await;
    let set_manager = |farm: &Farm, name, manager| {
        let fields = json!({ "f:metadata": { "f:annotations": { format!("f:{COST}"): {} } } });
        farm.rig.api.edit("pods", name, |pod| {
            pod["metadata"]["managedFields"] = json!([{ "manager": manager, "fieldsV1": fields }]);
        });
    };
    for (name, manager) in [("w-0", "waybill-operator"), ("w-1", "kubectl")] {
        farm.rig.api.annotate("pods", name, COST, "1000");
        set_manager(&farm, name, manager);
    }
    farm.round().await;
    assert_eq!(farm.costly(), ["w-1"]);

    farm.start_jobs(0, &["w-1"]).await;
    farm.round().await;
    assert_eq!(farm.annotations("w-1")[COST], "2000");
    set_manager(&farm, "w-1", "waybill-operator");
    // The last write is repeated although no group names the workload any more.
    farm.rig.api.put(&group("billing", json!({})));
    farm.rig.api.fail(Fault { method: "PATCH", path: "/pods/", code: 500, times: 1 });
    farm.condition().await;
    assert_eq!(farm.costly(), ["w-1"]);
    farm.end_jobs(0).await;
    farm.protect().await;
    farm.assert_rests().await;
}

#[tokio::test]
async fn a_pod_whose_updates_a_policy_denies_holds_up_no_other() {
    let mut farm = Farm::new("default", 2).await;
    farm.rig.api.fail(Fault { method: "PATCH", path: "/pods/w-0", code: 403, times: 1_000 });
    tokio::join!(farm.start_jobs(0, &["w-0"]), farm.start_jobs(1, &["w-1"]));
    farm.until(|farm| farm.costly() == ["w-1"]).await;
    farm.end_jobs(1).await;
    farm.until(|farm| farm.costly().is_empty()).await;

    let before = farm.rig.api.faults_left();
    farm.round().await;
    assert_eq!(farm.rig.api.faults_left(), before, "the next try waits");
    farm.assert_reports("cannot annotate the pods").await;
}

#[tokio::test]
async fn a_pod_that_leaves_its_deployment_keeps_its_marks_only_until_its_job_ends() {
    for restarts in [false, true] {
        let mut farm = Farm::new("default", 2).await;
        farm.protect().await;
        farm.start_jobs(0, &["w-0"]).await;
        farm.until(|farm| farm.annotations("w-0")[EVICT] == "false").await;
        farm.rig.api.edit("pods", "w-0", |pod| pod["metadata"]["labels"] = json!({}));
        if restarts {
            farm.workloads = Workloads::default();
        }
        for _ in 0..10 {
            farm.warnings().await;
            tokio::task::yield_now().await;
        }
        assert_eq!(farm.annotations("w-0")[EVICT], "false", "its job still runs");

        farm.end_jobs(0).await;
        farm.until(|farm| farm.annotations("w-0") == json!({})).await;
    }
}

#[tokio::test]
async fn a_new_operator_removes_the_marks_of_a_workload_that_no_group_names() {
    let mut farm = Farm::new("default", 2).await;
    farm.rig.api.annotate("pods", "w-0", COST, "-7");
    farm.rig.api.annotate("pods", "w-1", EVICT, "false");
    farm.start_jobs(0, &["w-0"]).await;
    farm.until(|farm| farm.costly() == ["w-0"]).await;

    farm.rig.api.put(&group("billing", json!({})));
    farm.workloads = Workloads::default();
    farm.round().await;
    assert_eq!(farm.annotations("w-0"), json!({ COST: "-7" }));
    assert_eq!(farm.annotations("w-1"), json!({ EVICT: "false" }), "a user has set that");
}

#[tokio::test]
async fn the_watch_of_one_namespace_leaves_the_marks_that_another_needs() {
    let mut farm = Farm::new("default", 1).await;
    farm.start_jobs(0, &["w-0"]).await;
    farm.until(|farm| farm.costly() == ["w-0"]).await;

    let mut with_group = farm.rig.kind::<ConsumerGroup>();
    let mut without_group = farm.rig.kind::<ConsumerGroup>();
    without_group.known = kube::runtime::reflector::store().0;
    for kind in [&mut with_group, &mut without_group] {
        kind.context.scope = Scope::Namespaces(vec!["default".to_owned(), "other".to_owned()]);
    }
    let marked = MarkedPods::default();
    let mut first = Workloads::sharing(marked.clone());
    let mut second = Workloads::sharing(marked);
    let before = farm.rig.api.writes();
    for _ in 0..2 {
        first.round(&without_group).await;
        second.round(&with_group).await;
    }
    assert_eq!(farm.rig.api.writes(), before);
}
