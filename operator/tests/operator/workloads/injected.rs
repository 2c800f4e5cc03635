//! Injected workers that disagree with their group, do not start or do not end.

use k8s_openapi::jiff::Timestamp;
use serde_json::json;
use waybill_protocol::remoting::codes::request;

use super::Farm;
use crate::injection::Webhook;
use crate::injection::queue::labelled;
use crate::rig::{GROUPS, START_MS, group};

impl Farm {
    async fn assert_names(&mut self, reason: &str, wording: &str) {
        assert_eq!(self.warnings().await, [reason], "{wording}");
        assert!(self.status()["warnings"].to_string().contains(wording), "{}", self.status());
    }
}

#[tokio::test]
async fn a_template_that_disagrees_with_its_group_is_named() {
    let mut farm = Farm::new("default", 0).await;
    let spec = json!({ "workload": { "name": "workers" }, "topics": ["orders"] });
    farm.rig.api.put(&group("billing", spec));
    let right = json!({
        "labels": { "waybill.dev/inject": "main" },
        "annotations": { "waybill.dev/worker-group": "billing", "waybill.dev/worker-port": "80" },
    });
    for (kind, name, value) in [
        ("labels", "waybill.dev/queue", "biling"),
        ("labels", "waybill.dev/wait-for-worker", "true"),
        ("annotations", "waybill.dev/worker-group", "biling"),
        ("annotations", "waybill.dev/worker-topic", "order"),
        ("annotations", "waybill.dev/worker-result", "true"),
    ] {
        let mut wrong = right.clone();
        wrong[kind][name] = json!(value);
        farm.edit_template("metadata", wrong);
        farm.assert_names("WorkerDiffers", name).await;
    }
    farm.edit_template("metadata", right);
    assert!(farm.warnings().await.is_empty());

    let leases = json!([{ "workLimitMs": 10_800_000 }]);
    farm.rig.api.edit(GROUPS, "billing", |it| it["status"]["leases"] = leases);
    farm.edit_template(
        "spec",
        json!({ "containers": [], "terminationGracePeriodSeconds": 43_200 }),
    );
    farm.assert_names("JobTimeoutTooShort", "after 10800 s").await;
}

#[tokio::test]
async fn a_pod_that_is_rejected_or_finds_no_handler_is_named() {
    let mut farm = Farm::new("default", 1).await;
    let start = Timestamp::from_millisecond(START_MS).expect("a time").to_string();
    let container = |name: &str| {
        let state = json!({ "running": { "startedAt": start } });
        json!({ "name": name, "ready": false, "state": state })
    };
    farm.rig.api.edit("pods", "w-0", |pod| {
        pod["metadata"]["annotations"] =
            json!({ "waybill.dev/worker-port": "80", "waybill.dev/worker-path": "/job" });
        pod["status"]["containerStatuses"] = json!(["app", "waybill-worker"].map(container));
    });
    assert!(farm.warnings().await.is_empty(), "the application still loads");
    farm.rig
        .api
        .edit("pods", "w-0", |it| it["status"]["containerStatuses"][0]["ready"] = json!(true));
    farm.assert_names("WorkerNotReady", "port 80 and path /job").await;
    farm.assert_rests().await;

    farm.rig.api.delete("pods", "w-0");
    let failure = json!({ "type": "ReplicaFailure", "status": "True", "message": "no User" });
    farm.rig.api.edit("deployments", "workers", |it| it["status"]["conditions"] = json!([failure]));
    farm.assert_names("PodsRejected", "no User").await;
}

#[tokio::test]
async fn a_deleted_pod_is_named_once_it_stays_without_a_job() {
    let mut farm = Farm::new("default", 1).await;
    farm.edit_template("spec", json!({ "containers": [], "terminationGracePeriodSeconds": 3_600 }));
    assert!(farm.gets_job(0, "w-0").await);
    farm.rig.api.edit("pods", "w-0", |pod| {
        pod["status"]["containerStatuses"] = json!([{ "name": "app", "state": { "running": {} } }]);
    });
    farm.evict("w-0", 3_600);
    assert!(farm.warnings().await.is_empty());
    farm.end_jobs(0).await;
    farm.rig.group("billing").await;
    farm.assert_names("PodLingers", "the pod w-0").await;
}

#[tokio::test]
async fn only_a_change_that_pods_cannot_follow_rolls_them_out_and_only_once() {
    let (mut farm, webhook) = (Farm::new("default", 1).await, Webhook::new(json!({})));
    let billing = |concurrency: i32, retries: i32| {
        let workload = json!({ "name": "workers", "concurrency": concurrency });
        group("billing", json!({ "workload": workload, "retry": { "maxTimes": retries } }))
    };
    webhook.rig.rig.api.put(&billing(2, 1));
    let (mut pod, _) = webhook.ask("default", &labelled("billing")).await;
    let annotations = pod["metadata"]["annotations"].take();
    farm.rig.api.edit("pods", "w-0", |pod| pod["metadata"]["annotations"] = annotations);
    farm.edit_template("metadata", json!({ "labels": { "waybill.dev/queue": "billing" } }));
    for (changed, rollouts) in [(billing(2, 9), 0), (billing(4, 9), 1)] {
        farm.rig.api.put(&changed);
        assert!(farm.warnings().await.is_empty());
        farm.assert_rests().await;
        let writes = farm.rig.api.writes();
        assert_eq!(writes.iter().filter(|it| it.contains("deployments")).count(), rollouts);
    }
}

#[tokio::test]
async fn an_application_that_cannot_start_or_keeps_exiting_is_named_until_it_stays_up() {
    let mut farm = Farm::new("default", 1).await;
    let ended = |code: i32| json!({ "terminated": { "exitCode": code } });
    let waiting = |reason: &str| json!({ "waiting": { "reason": reason } });
    let running = |since_ms: i64| {
        let start = Timestamp::from_millisecond(since_ms).expect("a time").to_string();
        json!({ "running": { "startedAt": start } })
    };
    for (restarts, state, last, wording) in [
        (2, running(START_MS + 29_000), ended(1), Some("app keeps exiting with code 1")),
        (2, running(START_MS + 29_000), ended(1), None),
        (0, waiting("ImagePullBackOff"), json!({}), Some("app cannot start")),
        (0, waiting("PodInitializing"), json!({}), None),
        (0, ended(1), json!({}), None),
        (2, waiting("CrashLoopBackOff"), ended(1), Some("see its log")),
        (2, ended(0), ended(0), Some("must keep running")),
    ] {
        farm.rig.api.edit("pods", "w-0", |pod| {
            pod["metadata"]["labels"]["waybill.dev/queue"] = json!("billing");
            pod["status"]["containerStatuses"] = json!([
                { "name": "app", "restartCount": restarts, "state": state, "lastState": last },
            ]);
        });
        match wording {
            Some(wording) => farm.assert_names("WorkerFailing", wording).await,
            None => assert!(farm.warnings().await.is_empty(), "{state}"),
        }
    }
}

#[tokio::test]
async fn unlabelled_workers_of_a_job_queue_are_told_its_label() {
    let mut farm = Farm::new("default", 0).await;
    farm.rig.api.edit(GROUPS, "billing", |it| it["spec"]["jobQueue"] = json!(true));
    farm.edit_template("metadata", json!({}));
    farm.assert_names("WorkerDiffers", "no label waybill.dev/queue: billing").await;
}

#[tokio::test]
async fn a_pod_with_another_concurrency_than_it_was_given_is_named() {
    let mut farm = Farm::new("default", 1).await;
    let pop = "consumerGroup=billing topic=orders queueId=-1 maxMsgNums=1 invisibleTime=600000 \
               pollTime=0 bornTime=0 initMode=0 clientId=w-0@1@0 clientSlots=2";
    let warning = json!("ConcurrencyDiffers");
    for (given, is_named) in [("4", false), ("4", true), ("1", true), ("2", false)] {
        farm.rig.api.edit("pods", "w-0", |pod| {
            pod["metadata"]["labels"]["waybill.dev/queue"] = json!("billing");
            pod["metadata"]["annotations"]["waybill.dev/concurrency"] = json!(given);
        });
        // Even an empty receive makes it a member.
        farm.call(0, request::POP_MESSAGE, pop).await;
        assert_eq!(farm.warnings().await.contains(&warning), is_named, "{}", farm.status());
    }
}
