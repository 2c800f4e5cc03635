//! Sidecar injection: the patch, the eligible pods and the ConfigMaps.

mod hostile;
mod mesh;
mod obstacles;
pub(crate) mod queue;
mod worker;

use serde_json::{Value, json};
use waybill_operator::Scope;
use waybill_operator::webhook::answer;

use crate::fake_api::Fault;
use crate::proxies::restricted;
use crate::proxy_rig::ProxyRig;
use crate::rig::START_MS;

pub(crate) const MAP: &str = "waybill-sidecar-edge";

pub(crate) fn pod(labels: Value, spec: Value) -> Value {
    json!({ "apiVersion": "v1", "kind": "Pod", "metadata": { "generateName": "app-", "labels": labels }, "spec": spec })
}

/// Builds an AdmissionReview.
pub(crate) fn review(namespace: &str, pod: &Value) -> Value {
    json!({
        "apiVersion": "admission.k8s.io/v1", "kind": "AdmissionReview",
        "request": { "uid": "u-1", "namespace": namespace, "operation": "CREATE", "dryRun": false, "object": pod },
    })
}

/// Returns the patched pod and the warnings.
pub(crate) fn admitted(pod: &Value, answer: &Value) -> (Value, Vec<String>) {
    let response = &answer["response"];
    assert_eq!(
        (&response["uid"], &response["allowed"]),
        (&json!("u-1"), &json!(true)),
        "the pod is admitted: {answer}"
    );
    let mut pod = pod.clone();
    if let Some(patch) = response["patch"].as_str() {
        assert_eq!(response["patchType"], "JSONPatch");
        use base64::Engine;
        let patch = base64::engine::general_purpose::STANDARD.decode(patch).expect("base64");
        let patch: json_patch::Patch = serde_json::from_slice(&patch).expect("a patch");
        json_patch::patch(&mut pod, &patch).expect("the patch applies to the pod");
    }
    let warnings = response["warnings"].as_array().cloned().unwrap_or_default();
    (pod, warnings.iter().map(|warning| warning.as_str().expect("text").to_owned()).collect())
}

pub(crate) struct Webhook {
    pub(crate) rig: ProxyRig,
}

impl Webhook {
    /// Creates a webhook with a Proxy "edge" in the namespace "default".
    pub(crate) fn new(spec: Value) -> Self {
        let rig = ProxyRig::new();
        rig.put(spec);
        Self { rig }
    }

    pub(crate) async fn ask(&self, namespace: &str, pod: &Value) -> (Value, Vec<String>) {
        let said = answer(&review(namespace, pod), &self.rig.context(), &self.rig.scope)
            .await
            .expect("an answer");
        admitted(pod, &said)
    }

    /// Asserts that the pod is rejected for this reason, and starts without a sidecar by choice.
    pub(crate) async fn assert_rejects(&self, namespace: &str, pod: &Value, wording: &str) {
        let rejection = self.rejection(namespace, pod).await;
        assert!(rejection.contains(wording), "{wording}: {rejection}");
        let is_worker = !pod["metadata"]["labels"]["waybill.dev/queue"].is_null();
        assert_eq!(rejection.contains("waybill.dev/sidecar: optional"), !is_worker, "{rejection}");
        let (after, warnings) = self.ask(namespace, &optional(pod)).await;
        assert_eq!(after["spec"], pod["spec"], "the pod is unchanged");
        assert!(warnings.len() == 1 && warnings[0].contains(wording), "{wording}: {warnings:?}");
    }

    async fn rejection(&self, namespace: &str, pod: &Value) -> String {
        let said = answer(&review(namespace, pod), &self.rig.context(), &self.rig.scope).await;
        let response = &said.expect("an answer")["response"];
        assert_eq!(response["allowed"], false, "{response}");
        response["status"]["message"].as_str().expect("a message").to_owned()
    }

    pub(crate) fn map(&self, namespace: &str, name: &str) -> Option<Value> {
        self.rig.rig.api.get_in(namespace, "configmaps", name)
    }

    /// Marks the pod as running, with its sidecar at this address.
    pub(crate) fn runs(&self, namespace: &str, name: &str, pod: &Value, ip: &str) {
        let mut pod = pod.clone();
        pod["metadata"]["name"] = json!(name);
        pod["metadata"]["namespace"] = json!(namespace);
        pod["status"] = json!({
            "phase": "Running", "podIP": ip, "conditions": [{ "type": "Ready", "status": "True" }],
            "initContainerStatuses": [{
                "name": "waybill-sidecar", "image": "", "imageID": "", "ready": true, "started": true, "restartCount": 0,
                "state": { "running": {} },
            }],
        });
        self.rig.rig.api.put_whole(&pod);
    }
}

/// Returns the pod with the annotation that lets it start without its sidecar.
pub(crate) fn optional(pod: &Value) -> Value {
    let mut pod = pod.clone();
    pod["metadata"]["annotations"]["waybill.dev/sidecar"] = json!("optional");
    pod
}

pub(crate) fn wants() -> Value {
    json!({ "waybill.dev/inject": "edge" })
}

pub(crate) fn plain() -> Value {
    pod(wants(), json!({ "containers": [{ "name": "app", "image": "app:1" }] }))
}

#[tokio::test]
async fn a_pod_gets_a_sidecar_that_starts_before_its_application_and_stops_after_it() {
    let webhook =
        Webhook::new(json!({ "injection": { "resources": { "requests": { "cpu": "10m" } } } }));
    let (pod, warnings) = webhook.ask("default", &plain()).await;
    assert_eq!(warnings, [] as [String; 0]);
    let sidecar = &pod["spec"]["initContainers"][0];
    assert_eq!(
        (&sidecar["name"], &sidecar["restartPolicy"]),
        (&json!("waybill-sidecar"), &json!("Always"))
    );
    assert_eq!(sidecar["startupProbe"]["httpGet"], json!({ "path": "/healthz", "port": 8082 }));
    assert_eq!(sidecar["image"], "waybill-sidecar:1");
    assert_eq!(sidecar["resources"]["requests"]["cpu"], "10m");
    let env = &pod["spec"]["containers"][0]["env"];
    assert_eq!(*env, json!([{ "name": "ROCKETMQ_ENDPOINTS", "value": "127.0.0.1:8081" }]));
    // Authentication is off. If it is enabled later, the users appear in the running pod's volume,
    // where a restarted sidecar finds them.
    let users = json!({ "name": "edge-proxy-users", "optional": true });
    let sources = json!([{ "configMap": { "name": MAP } }, { "secret": users }]);
    assert_eq!(pod["spec"]["volumes"][0]["projected"]["sources"], sources);
    restricted(&json!({ "containers": [sidecar], "volumes": pod["spec"]["volumes"] }));
    let text =
        webhook.map("default", MAP).expect("the ConfigMap exists before the pod")["data"]["sidecar.yaml"]
            .clone();
    let text = text.as_str().expect("text");
    for line in [
        "grpcServerHost: \"127.0.0.1\"\n",
        "shutdownPolicy: \"release\"\n",
        "namesrvAddr: \"one:1;two:2;three:3\"\n",
    ] {
        assert!(text.contains(line), "{text}");
    }
    // Called again after other webhooks changed the pod, the webhook adds only the missing parts.
    let writes = webhook.rig.rig.api.writes().len();
    let (again, _) = webhook.ask("default", &pod).await;
    assert_eq!(again, pod);
    let mut more = pod.clone();
    more["spec"]["containers"]
        .as_array_mut()
        .expect("containers")
        .push(json!({ "name": "other", "image": "o" }));
    let (more, _) = webhook.ask("default", &more).await;
    assert_eq!(more["spec"]["initContainers"], pod["spec"]["initContainers"]);
    assert_eq!(more["spec"]["containers"][1]["env"], *env);
    assert_eq!(webhook.rig.rig.api.writes().len(), writes, "the ConfigMap is there");
}

#[tokio::test]
async fn a_sidecar_meets_quota_autoscaler_registry_and_cluster_requirements() {
    let webhook = Webhook::new(json!({ "pod": { "imagePullSecrets": ["registry"] } }));
    let (after, _) = webhook.ask("default", &plain()).await;
    let sidecar = &after["spec"]["initContainers"][0];
    assert_eq!(sidecar["resources"], json!({ "requests": { "cpu": "10m", "memory": "32Mi" } }));
    assert_eq!(after["spec"]["imagePullSecrets"], json!([{ "name": "registry" }]));
    assert_eq!(sidecar["securityContext"]["runAsUser"], Value::Null, "the cluster may choose it");

    // Typical values under a quota on limits.
    let limits = json!({ "requests": { "cpu": "50m", "memory": "32Mi" }, "limits": { "cpu": "100m", "memory": "64Mi" } });
    let spec = json!({
        "securityContext": { "runAsUser": 0 }, "imagePullSecrets": [{ "name": "own" }],
        "containers": [{ "name": "app", "image": "app:1", "resources": limits }],
    });
    let (after, _) = webhook.ask("default", &pod(wants(), spec)).await;
    let sidecar = &after["spec"]["initContainers"][0];
    assert_eq!(sidecar["resources"]["limits"], json!({ "cpu": "200m", "memory": "128Mi" }));
    assert_eq!(
        after["spec"]["imagePullSecrets"],
        json!([{ "name": "own" }, { "name": "registry" }])
    );
    assert_eq!(
        sidecar["securityContext"]["runAsUser"], 65_532,
        "the sidecar must not inherit the root user"
    );

    // Resources covered by a LimitRange are left unset.
    webhook.rig.rig.api.put_whole(
        &json!({ "apiVersion": "v1", "kind": "LimitRange", "metadata": { "name": "range" },
        "spec": { "limits": [{ "type": "Container", "min": { "cpu": "100m" } }] } }),
    );
    let (after, _) = webhook.ask("default", &plain()).await;
    assert_eq!(
        after["spec"]["initContainers"][0]["resources"],
        json!({ "requests": { "memory": "32Mi" } })
    );
}

#[tokio::test]
async fn deliveries_stop_when_a_pod_is_deleted_unless_it_asks_for_them() {
    let webhook = Webhook::new(json!({}));
    let with = |value: &str| {
        let mut pod = plain();
        pod["metadata"]["annotations"] = json!({ "waybill.dev/deliver-while-terminating": value });
        pod
    };
    let hook = json!(["/waybill-sidecar", "--stop-deliveries"]);
    for (pod, wanted) in [(plain(), &hook), (with("false"), &hook), (with("true"), &Value::Null)] {
        let (pod, _) = webhook.ask("default", &pod).await;
        let sidecar = &pod["spec"]["initContainers"][0];
        assert_eq!(&sidecar["lifecycle"]["preStop"]["exec"]["command"], wanted);
    }
    webhook.assert_rejects("default", &with("yes"), "use true or false").await;
}

#[tokio::test]
async fn a_pod_states_the_concurrency_of_its_consumers() {
    let webhook = Webhook::new(json!({}));
    let with = |value: &str| {
        let mut pod = plain();
        pod["metadata"]["annotations"] = json!({ "waybill.dev/concurrency": value });
        pod
    };
    let (pod, _) = webhook.ask("default", &with("4")).await;
    let args = pod["spec"]["initContainers"][0]["args"].as_array().expect("arguments");
    assert!(args.contains(&json!("--consumer-concurrency=4")), "{args:?}");
    for invalid in ["0", "65536", "auto", ""] {
        webhook.assert_rejects("default", &with(invalid), "use a number from 1 to 65535").await;
    }
}

#[tokio::test]
async fn a_pods_own_settings_are_kept() {
    let webhook = Webhook::new(json!({ "injection": { "port": 9081, "adminPort": 9082 } }));
    let job = pod(
        wants(),
        json!({
            "restartPolicy": "Never",
            "initContainers": [{ "name": "prepare", "image": "p" }, { "name": "mesh", "image": "m", "restartPolicy": "Always" }],
            "volumes": [{ "name": "data", "emptyDir": {} }],
            "containers": [
                { "name": "own", "image": "a", "env": [{ "name": "ROCKETMQ_ENDPOINTS", "value": "elsewhere:1" }] },
                { "name": "app", "image": "a", "env": [{ "name": "A", "value": "b" }] },
            ],
        }),
    );
    let (pod, _) = webhook.ask("default", &job).await;
    let names = |list: &Value| -> Vec<String> {
        list.as_array()
            .expect("a list")
            .iter()
            .map(|item| item["name"].as_str().expect("a name").to_owned())
            .collect()
    };
    assert_eq!(names(&pod["spec"]["initContainers"]), ["waybill-sidecar", "prepare", "mesh"]);
    assert_eq!(names(&pod["spec"]["volumes"]), ["data", "waybill-sidecar"]);
    assert_eq!(
        pod["spec"]["containers"][0], job["spec"]["containers"][0],
        "the pod's own endpoint is kept"
    );
    let env = json!([{ "name": "ROCKETMQ_ENDPOINTS", "value": "127.0.0.1:9081" }, { "name": "A", "value": "b" }]);
    assert_eq!(pod["spec"]["containers"][1]["env"], env, "other variables can refer to it");
    let socket = json!({ "name": "WAYBILL_DRAIN_SOCKET", "value": "waybill-sidecar" });
    for (number, variable) in [socket, env[0].clone(), env[0].clone()].iter().enumerate() {
        assert_eq!(pod["spec"]["initContainers"][number]["env"][0], *variable);
    }
    assert_eq!(pod["spec"]["initContainers"][0]["startupProbe"]["httpGet"]["port"], 9082);
    assert_eq!(pod["spec"]["restartPolicy"], "Never");
}

#[tokio::test]
async fn endpoints_from_a_config_map_or_secret_are_not_overridden() {
    let webhook = Webhook::new(json!({}));
    for (kind, name, key) in [
        ("ConfigMap", "map", "ROCKETMQ_ENDPOINTS"),
        ("ConfigMap", "short", "ENDPOINTS"),
        ("Secret", "secret", "ROCKETMQ_ENDPOINTS"),
    ] {
        webhook.rig.rig.api.put_whole(&json!({
            "apiVersion": "v1", "kind": kind, "metadata": { "name": name }, "data": { key: "YTox" },
        }));
    }
    for (source, supplies) in [
        (json!({ "configMapRef": { "name": "map" } }), true),
        (json!({ "secretRef": { "name": "secret" } }), true),
        (json!({ "configMapRef": { "name": "short" }, "prefix": "ROCKETMQ_" }), true),
        (json!({ "configMapRef": { "name": "short" } }), false),
        (json!({ "configMapRef": { "name": "map" }, "prefix": "OLD_" }), false),
        (json!({ "secretRef": { "name": "map" } }), false),
        (json!({ "configMapRef": { "name": "map?" } }), false),
    ] {
        let containers = json!([{ "name": "app", "envFrom": [source] }, { "name": "other" }]);
        let asks = pod(wants(), json!({ "containers": containers }));
        let containers = &webhook.ask("default", &asks).await.0["spec"]["containers"];
        assert_eq!(containers[0]["env"].is_null(), supplies, "{source}");
        assert!(containers[1]["env"].is_array());
    }
}

#[tokio::test]
async fn a_pod_chooses_the_ports_of_its_sidecar() {
    let webhook = Webhook::new(json!({}));
    let with_ports = |port: &str, admin: &str| {
        let mut pod = plain();
        pod["spec"]["containers"][0]["ports"] = json!([{ "containerPort": 8081 }]);
        pod["metadata"]["annotations"] =
            json!({ "waybill.dev/sidecar-port": port, "waybill.dev/sidecar-admin-port": admin });
        pod
    };
    let (pod, _) = webhook.ask("default", &with_ports("18081", "18082")).await;
    let sidecar = &pod["spec"]["initContainers"][0];
    let args = sidecar["args"].as_array().expect("arguments");
    assert_eq!(args[4..], ["--listen=127.0.0.1:18081", "--admin-listen=[::]:18082"]);
    assert_eq!(sidecar["ports"][0]["containerPort"], 18082);
    assert_eq!(sidecar["startupProbe"]["httpGet"]["port"], 18082);
    assert_eq!(pod["spec"]["containers"][0]["env"][0]["value"], "127.0.0.1:18081");
    for (port, admin, wording) in [
        ("0", "18082", "sidecar-port is 0"),
        ("18081", "http", "sidecar-admin-port is http"),
        ("18081", "18081", "both ports"),
        ("18081", "8081", "has port 8081"),
    ] {
        webhook.assert_rejects("default", &with_ports(port, admin), wording).await;
    }
}

#[tokio::test]
async fn a_pod_that_cannot_have_a_sidecar_starts_only_by_its_own_choice() {
    let webhook = Webhook::new(json!({ "injection": { "namespaces": ["shop"] } }));
    let elsewhere = |namespace: &str| {
        let labels =
            json!({ "waybill.dev/inject": "edge", "waybill.dev/inject-namespace": namespace });
        pod(labels, json!({ "containers": [{ "name": "app" }] }))
    };
    let host = pod(wants(), json!({ "hostNetwork": true, "containers": [{ "name": "app" }] }));
    let windows =
        pod(wants(), json!({ "os": { "name": "windows" }, "containers": [{ "name": "app" }] }));
    for (namespace, pod, wording) in [
        (
            "default",
            pod(
                json!({ "waybill.dev/inject": "other" }),
                json!({ "containers": [{ "name": "app" }] }),
            ),
            "no Proxy other",
        ),
        ("shop", plain(), "no Proxy edge in the namespace shop"),
        ("bank", elsewhere("default"), "does not have bank"),
        ("default", host, "hostNetwork"),
        ("default", windows, "Linux"),
    ] {
        webhook.assert_rejects(namespace, &pod, wording).await;
    }
    for other in [pod(wants(), json!({})), json!("nonsense")] {
        let (after, warnings) = webhook.ask("default", &other).await;
        assert!(after == other && warnings[0].contains("not a pod"), "{warnings:?}");
    }
    assert!(!webhook.rig.rig.api.writes().iter().any(|write| write.contains("configmaps")));
    // An allowed namespace.
    let (after, warnings) = webhook.ask("shop", &elsewhere("default")).await;
    assert_eq!(warnings, [] as [String; 0]);
    let sources = &after["spec"]["volumes"][0]["projected"]["sources"];
    assert_eq!(sources[0]["configMap"]["name"], "waybill-sidecar-edge.default");
    assert_eq!(
        sources[1]["secret"],
        json!({ "name": "waybill-sidecar-edge.default", "optional": true })
    );
    assert!(webhook.map("shop", "waybill-sidecar-edge.default").is_some());
    // A pod without the label gets no warning.
    let unlabelled = pod(json!({ "app": "x" }), json!({ "containers": [{ "name": "app" }] }));
    assert_eq!(webhook.ask("default", &unlabelled).await, (unlabelled.clone(), Vec::new()));
    // A namespace outside the operator's scope.
    let only = Webhook {
        rig: ProxyRig { scope: Scope::Namespaces(vec!["shop".to_owned()]), ..webhook.rig },
    };
    let (_, warnings) = only.ask("default", &plain()).await;
    assert!(warnings[0].contains("does not manage"), "{warnings:?}");
}

#[tokio::test]
async fn disabled_unreadable_and_unusable_proxies_reject_their_pods() {
    let webhook = Webhook::new(json!({ "injection": { "enabled": false } }));
    webhook.assert_rejects("default", &plain(), "enabled").await;
    webhook.rig.put(json!({ "configuration": { "nonsense": 1 } }));
    webhook.assert_rejects("default", &plain(), "spec.configuration.nonsense").await;
    webhook.rig.put(json!({}));
    webhook.rig.rig.api.fail(Fault { method: "GET", path: "/proxies/edge", code: 500, times: 2 });
    webhook.assert_rejects("default", &plain(), "cannot be read").await;
    webhook.rig.rig.api.fail(Fault { method: "PATCH", path: "/configmaps", code: 403, times: 2 });
    webhook.assert_rejects("default", &plain(), "ConfigMap").await;
    webhook.rig.rig.api.put_whole(
        &json!({ "kind": "ConfigMap", "metadata": { "name": MAP }, "data": { "mine": "" } }),
    );
    webhook.assert_rejects("default", &plain(), "has another owner").await;
    webhook.rig.rig.api.delete("configmaps", MAP);
    // The address of a Broker is known before it exists.
    webhook.rig.rig.api.delete("brokers", "main");
    let (after, warnings) = webhook.ask("default", &plain()).await;
    assert!(after != plain() && warnings.is_empty(), "{warnings:?}");
    let text =
        webhook.map("default", MAP).expect("the object exists")["data"]["sidecar.yaml"].clone();
    assert!(
        text.as_str().expect("text").contains("main-broker-0.main-broker.default.svc:10911"),
        "{text}"
    );
}

#[tokio::test]
async fn a_dry_run_changes_nothing_in_the_cluster() {
    let webhook = Webhook::new(json!({}));
    let mut question = review("default", &plain());
    question["request"]["dryRun"] = json!(true);
    let said =
        answer(&question, &webhook.rig.context(), &webhook.rig.scope).await.expect("an answer");
    assert_ne!(admitted(&plain(), &said).0, plain());
    assert_eq!(webhook.rig.rig.api.writes(), [] as [&str; 0]);
    let nameless = json!({ "request": { "object": plain() } });
    assert!(answer(&nameless, &webhook.rig.context(), &webhook.rig.scope).await.is_err());
}

#[tokio::test]
async fn injected_sidecars_get_changes_and_unused_configuration_is_deleted() {
    let webhook = Webhook::new(json!({ "replicas": 0, "injection": { "namespaces": ["*"] } }));
    let (mine, _) = webhook.ask("default", &plain()).await;
    let labels = json!({ "waybill.dev/inject": "edge", "waybill.dev/inject-namespace": "default" });
    let asked = pod(labels, json!({ "containers": [{ "name": "app", "image": "app:1" }] }));
    let (theirs, _) = webhook.ask("shop", &asked).await;
    webhook.runs("default", "app-1", &mine, "10.2.0.1");
    webhook.runs("shop", "app-2", &theirs, "10.2.0.2");
    let text = || {
        webhook.map("default", MAP).expect("the object exists")["data"]["sidecar.yaml"]
            .as_str()
            .expect("text")
            .to_owned()
    };
    let elsewhere = "waybill-sidecar-edge.default";
    let has = |ip: &str, text: &str| webhook.rig.says(&format!("{ip}:8082"), text);
    has("10.2.0.1", &text());
    has("10.2.0.2", &text());
    webhook.rig.reconcile().await;
    webhook.rig.pods_run(&webhook.rig.configuration());
    webhook.rig.reconcile().await;
    assert_eq!(
        webhook.rig.reported(),
        ("PodsReady".to_owned(), "0 of 0 pods are ready; 2 pods have a sidecar".to_owned())
    );
    let injected = || webhook.rig.status()["injected"].clone();
    assert_eq!((&injected()["count"], &injected()["applied"]), (&json!(2), &json!(2)));
    webhook.rig.assert_no_writes().await;

    let before = text();
    webhook
        .rig
        .put(json!({ "replicas": 0, "injection": { "namespaces": ["*"] }, "batch": { "enableBatchAck": false } }));
    webhook.rig.reconcile().await;
    assert!(
        text() != before
            && webhook.map("shop", elsewhere).expect("the object exists")["data"]["sidecar.yaml"]
                == text()
    );
    assert_eq!(webhook.rig.reported().0, "ConfigurationPending");
    for (namespace, name) in [("default", "app-1"), ("shop", "app-2")] {
        let pod = webhook.rig.rig.api.get_in(namespace, "pods", name).expect("the object exists");
        assert_eq!(
            pod["metadata"]["annotations"]["waybill.dev/configuration"],
            injected()["configuration"]
        );
    }
    has("10.2.0.1", &text());
    has("10.2.0.2", &text());
    webhook.rig.reconcile().await;
    assert_eq!(
        (webhook.rig.reported().0, &injected()["pods"][1]["appliedGeneration"]),
        ("PodsReady".to_owned(), &json!(2))
    );

    // A ConfigMap is deleted after a minute without use, unless a pod needs it again meanwhile.
    webhook.rig.sweep().await;
    webhook.rig.rig.api.delete("pods", "app-1");
    webhook.rig.sweep().await;
    webhook.rig.rig.clock.set(START_MS + 59_000);
    webhook.rig.sweep().await;
    assert!(webhook.map("default", MAP).is_some());
    webhook.ask("default", &plain()).await;
    webhook.rig.rig.clock.set(START_MS + 61_000);
    webhook.rig.sweep().await;
    assert!(webhook.map("default", MAP).is_some(), "a pod is on its way");
    webhook.rig.rig.clock.set(START_MS + 125_000);
    webhook.rig.sweep().await;
    assert!(webhook.map("default", MAP).is_none(), "the pod was never created");
    // The ConfigMap outlives the Proxy while pods use it.
    webhook.rig.rig.api.delete("proxies", "edge");
    webhook.rig.sweep().await;
    webhook.rig.rig.clock.set(START_MS + 300_000);
    webhook.rig.sweep().await;
    assert!(webhook.map("shop", elsewhere).is_some());
}

#[tokio::test]
async fn pods_that_came_without_their_sidecar_are_reported() {
    let webhook = Webhook::new(json!({ "replicas": 0 }));
    webhook.rig.reconcile().await;
    webhook.rig.pods_run(&webhook.rig.configuration());
    webhook.rig.reconcile().await;
    assert_eq!(webhook.rig.reported().0, "PodsReady");
    webhook.runs("default", "app-1", &plain(), "10.2.0.1");
    let mut done = plain();
    done["metadata"]["name"] = json!("job-1");
    done["status"] = json!({ "phase": "Succeeded" });
    webhook.rig.rig.api.put_whole(&done);
    webhook.runs("shop", "not-mine", &plain(), "10.2.0.2");
    webhook.rig.reconcile().await;
    let (reason, message) = webhook.rig.reported();
    assert_eq!(reason, "InjectionMissed");
    let ready = &webhook.rig.status()["conditions"][0];
    assert_eq!(
        (&ready["status"], &ready["reason"]),
        (&json!("True"), &json!("PodsReady")),
        "the Proxy's own pods are healthy"
    );
    assert!(
        message.contains("default/app-1")
            && !message.contains("job-1")
            && !message.contains("not-mine"),
        "{message}"
    );
    assert_eq!(webhook.rig.status()["injected"]["missedPods"], json!(["default/app-1"]));
    webhook.rig.assert_no_writes().await;
    webhook.rig.rig.api.delete("pods", "app-1");
    webhook.rig.reconcile().await;
    assert_eq!(webhook.rig.reported().0, "PodsReady");
}
