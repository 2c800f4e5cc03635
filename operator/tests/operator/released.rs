//! The manifests of each release get the conditions that its own operator gave them.
//!
//! The stage `last-release` also compiles this file in each release's tree, to record and verify
//! those conditions. So it uses only the parts of the rigs that all releases have. For a release
//! without JobQueues, that stage leaves out the two lines that name their reconciler.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use futures::FutureExt;
use kube::runtime::reflector;
use serde_json::{Value, json};
use waybill_operator::admin::EffectiveConfig;
use waybill_operator::reconcile::reconcile_job_queue;
use waybill_operator::reconcile::{
    KindContext, ProxyContext, reconcile_broker, reconcile_proxy, reconcile_proxy_users,
    reconcile_user,
};
use waybill_operator::{Scope, hash};

use crate::rig::{GROUPS, Rig, TOPICS, TestBroker};

/// Counts need a ready group, conditions need the counts, and users need their Proxy.
const ROUNDS: usize = 3;

fn name(object: &Value) -> &str {
    object["metadata"]["name"].as_str().expect("a name")
}

/// Reports the pods of a Proxy as ready. Returns a context in which they have its configuration.
fn run_proxy(rig: &Rig, proxy: &str) -> Arc<ProxyContext> {
    let (made, mut context) = (format!("{proxy}-proxy"), rig.context());
    if let (Some(_), Some(map)) =
        (rig.api.get("deployments", &made), rig.api.get("configmaps", &made))
    {
        rig.api.edit("deployments", &made, |it| {
            let replicas = it["spec"]["replicas"].as_i64().unwrap_or(1);
            it["status"] = json!({
                "observedGeneration": it["metadata"]["generation"], "replicas": replicas,
                "readyReplicas": replicas, "updatedReplicas": replicas,
            });
        });
        let hash = hash::of(map["data"]["sidecar.yaml"].as_str().unwrap_or_default());
        let effective = EffectiveConfig { hash, ..EffectiveConfig::default() };
        context.configuration =
            Arc::new(move |_| std::future::ready(Ok(effective.clone())).boxed());
    }
    Arc::new(ProxyContext { context, scope: Scope::Cluster })
}

async fn reconcile(rig: &Rig, plural: &str, name: &str) {
    let api = &rig.api;
    let context = Arc::new(rig.context());
    let done = match plural {
        "brokers" if name == "main" => Ok(rig.settle().await),
        "brokers" => reconcile_broker(Arc::new(api.typed(plural, name)), context).await,
        "jobqueues" => reconcile_job_queue(Arc::new(api.typed(plural, name)), context).await,
        "proxies" => {
            let (proxy, context) = (Arc::new(api.typed(plural, name)), run_proxy(rig, name));
            reconcile_proxy_users(Arc::clone(&proxy), context.clone()).await.expect("its users");
            reconcile_proxy(proxy, context).await
        }
        "users" => {
            let kind = KindContext::new(rig.context(), reflector::store().0);
            reconcile_user(Arc::new(api.typed(plural, name)), Arc::new(kind)).await
        }
        TOPICS => Ok(rig.topic(name).await),
        _groups => Ok(rig.group(name).await),
    };
    done.expect("API requests succeed");
}

/// Applies a release's manifests. Returns the true conditions of each resource, with their reasons.
async fn conditions(release: &Path) -> BTreeMap<String, String> {
    let broker = TestBroker::named("main-broker-0").await;
    let rig = Rig::new([broker.address.as_str()]);
    let manifests = std::fs::read_to_string(release.join("manifests.jsonl")).expect("manifests");
    for line in manifests.lines() {
        rig.api.put(&serde_json::from_str(line).expect("a resource"));
    }
    let mut found = BTreeMap::new();
    for _round in 0..ROUNDS {
        for plural in ["brokers", "proxies", "users", "jobqueues", TOPICS, GROUPS] {
            for object in rig.api.all(plural) {
                reconcile(&rig, plural, name(&object)).await;
                let object = rig.api.get(plural, name(&object)).expect("the object exists");
                let all = object["status"]["conditions"].as_array().expect("conditions").iter();
                let holding: Vec<_> = all
                    .filter(|it| it["status"] == "True")
                    .map(|it| format!("{}: {}", it["type"], it["reason"]).replace('"', ""))
                    .collect();
                found.insert(format!("{plural}/{}", name(&object)), holding.join(", "));
            }
        }
        rig.count_groups().await;
    }
    found
}

#[tokio::test]
async fn released_manifests_keep_their_conditions() {
    if let Some(release) = std::env::var_os("WAYBILL_RECORD_IN").map(PathBuf::from) {
        let text = serde_json::to_string_pretty(&conditions(&release).await).expect("JSON");
        return std::fs::write(release.join("conditions.json"), text + "\n").expect("a file");
    }
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let corrected = std::fs::read_to_string(root.join("scripts/last_release.tsv")).expect("rows");
    for release in root.join("tests/promise/recorded").read_dir().expect("the records") {
        let release = release.expect("a folder").path();
        let version = release.file_name().expect("a version").display();
        let text = std::fs::read_to_string(release.join("conditions.json")).expect("conditions");
        let recorded: BTreeMap<String, String> = serde_json::from_str(&text).expect("JSON");
        let found = conditions(&release).await;
        for (resource, then) in &recorded {
            let row = format!("{version}\tmanifests\t{resource}\twrong\t");
            let is_corrected = corrected.contains(&row);
            let now = &found[resource];
            assert_eq!(now != then, is_corrected, "{resource} was {then} in {version}, is {now}");
        }
    }
}
