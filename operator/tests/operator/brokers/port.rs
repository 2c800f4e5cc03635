//! The brokers' remoting port: access control, and the routes of the whole cluster.

use std::sync::Arc;

use k8s_openapi::ByteString;
use kube::runtime::reflector;
use serde_json::{Value, json};
use waybill_broker::BrokerConfig;
use waybill_operator::admin::EffectiveConfig;
use waybill_operator::api::Reason;
use waybill_operator::manifests::users::{CREDENTIALS_FILE, USERS_FILE};
use waybill_operator::reconcile::{
    KindContext, ProxyContext, reconcile_proxy_users, reconcile_user,
};
use waybill_operator::webhook::answer;
use waybill_ops::config::Validate;

use crate::brokers::{put, rig};
use crate::cluster::admin_of;
use crate::injection::{admitted, pod, review};
use crate::proxy_rig::{PROXIES, ProxyRig};
use crate::rig::{Rig, TOPICS, TestBroker, topic};

const SECRET: &str = "main-broker-access";

fn config(rig: &Rig) -> BrokerConfig {
    let map = rig.api.get("configmaps", "main-broker").unwrap();
    let config: BrokerConfig =
        serde_json::from_str(map["data"]["broker.yaml"].as_str().unwrap()).unwrap();
    assert_eq!(config.validate(), Ok(()));
    config
}

fn template(rig: &Rig, plural: &str, name: &str) -> String {
    rig.api.get(plural, name).unwrap()["spec"]["template"].to_string()
}

fn file(rig: &Rig, namespace: &str, secret: &str, name: &str) -> Option<String> {
    let value = rig.api.get_in(namespace, "secrets", secret)?["data"].get(name)?.clone();
    String::from_utf8(serde_json::from_value::<ByteString>(value).unwrap().0).ok()
}

fn put_user(rig: &Rig, name: &str, spec: &Value) {
    let head = json!({ "name": name });
    let version = "waybill.dev/v1alpha1";
    rig.api.put(&json!({ "apiVersion": version, "kind": "User", "metadata": head, "spec": spec }));
}

/// Admits an application that uses port 8080, and returns the configuration of its sidecar.
pub(crate) async fn inject(rig: &ProxyRig, namespace: &str) -> String {
    let labels = json!({ "waybill.dev/inject": "edge", "waybill.dev/inject-namespace": "default" });
    let app = json!({ "name": "app", "image": "app:1", "ports": [{ "containerPort": 8080 }] });
    let pod = pod(labels, json!({ "containers": [app] }));
    let response = answer(&review(namespace, &pod), &rig.context(), &rig.scope).await.unwrap();
    let (pod, warnings) = admitted(&pod, &response);
    assert!(warnings.is_empty(), "{warnings:?}");
    let name = &pod["spec"]["volumes"][0]["projected"]["sources"][0]["configMap"]["name"];
    let map = rig.rig.api.get_in(namespace, "configmaps", name.as_str().unwrap()).unwrap();
    map["data"]["sidecar.yaml"].as_str().unwrap().to_owned()
}

#[tokio::test]
async fn the_operator_signs_with_the_key_that_brokers_and_console_get() {
    let rig = rig(&json!({ "accessControl": {}, "console": {} }));
    rig.settle().await;
    assert!(template(&rig, "statefulsets", "main-broker").contains(SECRET));
    let console = template(&rig, "deployments", "main-console");
    assert!(console.contains(SECRET), "{console}");
    let (users, wanted) = (tempfile::NamedTempFile::new().unwrap(), config(&rig));
    std::fs::write(&users, file(&rig, "default", SECRET, USERS_FILE).unwrap()).unwrap();
    let broker = TestBroker::with("broker-a", |config| {
        config.authentication_enabled = wanted.authentication_enabled;
        config.authorization_enabled = wanted.authorization_enabled;
        config.users_file_path = users.path().display().to_string();
    });
    let broker = broker.await;
    *rig.addresses.lock() = vec![broker.address.clone()];
    rig.api.put(&topic("orders", json!({})));
    rig.topic("orders").await;
    assert_eq!(rig.reported(TOPICS, "orders").1, Reason::Applied);

    // This broker never gets the new key.
    rig.api.delete("secrets", SECRET);
    rig.settle().await;
    rig.topic("orders").await;
    let (_, _, message) = rig.reported(TOPICS, "orders");
    assert!(message.contains("signature is wrong"), "{message}");
    assert_ne!(template(&rig, "deployments", "main-console"), console);
}

#[tokio::test]
async fn brokers_have_their_own_users_and_lose_them_even_while_paused() {
    let rig = rig(&json!({ "accessControl": {} }));
    put_user(&rig, "alice", &json!({ "brokerRef": { "name": "main" } }));
    put_user(&rig, "bob", &json!({ "proxyRef": { "name": "edge" } }));
    put_user(
        &rig,
        "eve",
        &json!({ "brokerRef": { "name": "main" }, "accessKey": "waybill:cluster" }),
    );
    rig.settle().await;
    let users = || file(&rig, "default", SECRET, USERS_FILE).unwrap();
    assert_eq!(waybill_ops::access::find_error(&users()), None);
    assert!(users().contains("alice") && !users().contains("bob"));
    let kind = Arc::new(KindContext::new(rig.context(), reflector::store().0));
    reconcile_user(Arc::new(rig.api.typed("users", "alice")), kind).await.unwrap();
    assert_eq!(rig.reported("users", "alice").2, "known to 0 Proxies and its Broker");

    let pause = json!({ "waybill.dev/pause": "true" });
    rig.api.edit("brokers", "main", |broker| broker["metadata"]["annotations"] = pause);
    rig.api.delete("users", "alice");
    rig.broker().await;
    assert!(!users().contains("alice"));
    let pod = rig.api.get("pods", "main-broker-0").unwrap();
    assert!(pod["metadata"]["annotations"]["waybill.dev/users"].is_string());
}

#[tokio::test]
async fn sidecars_get_credentials_only_where_their_proxy_shares_them() {
    let proxies = ProxyRig::new();
    let rig = &proxies.rig;
    put(rig, &json!({ "accessControl": { "mode": "Permissive" } }));
    rig.settle().await;
    assert!(!config(rig).authentication_enabled);
    let apply = async |share: bool| {
        proxies.put(json!({ "injection": { "namespaces": ["shop"], "shareUsers": share } }));
        proxies.reconcile().await;
        let all = ProxyContext { context: proxies.context(), scope: proxies.scope.clone() };
        reconcile_proxy_users(Arc::new(rig.api.typed(PROXIES, "edge")), Arc::new(all))
            .await
            .unwrap();
    };
    let at_home = || file(rig, "default", "edge-proxy-users", CREDENTIALS_FILE);
    let shared = || file(rig, "shop", "waybill-sidecar-edge.default", CREDENTIALS_FILE);
    apply(true).await;
    assert!(proxies.configuration().contains("/etc/waybill/users/broker-credentials.yaml"));
    assert!(template(rig, "deployments", "edge-proxy").contains("edge-proxy-users"));
    assert!(inject(&proxies, "shop").await.contains("/etc/waybill/broker-credentials.yaml"));
    let wanted = Some(file(rig, "default", SECRET, CREDENTIALS_FILE).unwrap());
    assert_eq!((at_home(), shared()), (wanted.clone(), wanted));

    apply(false).await;
    assert!(proxies.reported().1.contains("shareUsers"));
    assert_eq!(shared(), None);
    put(rig, &json!({}));
    apply(true).await;
    assert_eq!(at_home(), None);
}

#[tokio::test]
async fn scaling_updates_the_cluster_without_a_restart_and_spares_old_brokers() {
    let tls = json!({ "mode": "Enforcing" });
    let rig = rig(&json!({ "tls": tls }));
    rig.settle().await;
    let before = template(&rig, "statefulsets", "main-broker");
    put(&rig, &json!({ "replicas": 2, "tls": tls }));
    rig.settle().await;
    let both = [0, 1].map(|n| format!("main-broker-{n}.main-broker.default.svc:10911")).join(";");
    assert_eq!(config(&rig).cluster_brokers, both);
    assert!(config(&rig).tls_client_trust_cert_path.ends_with("broker-ca.crt"));

    let old = EffectiveConfig { lacks_cluster_brokers: true, ..EffectiveConfig::default() };
    for response in [Ok(old), Err("connection refused".to_owned())] {
        rig.pod_faults.lock().configuration.insert(admin_of(0), response);
        rig.settle().await;
        assert_eq!(config(&rig).cluster_brokers, "");
    }
    rig.pod_faults.lock().configuration.clear();
    rig.settle().await;
    assert_eq!(config(&rig).cluster_brokers, both);
    assert_eq!(template(&rig, "statefulsets", "main-broker"), before);
}

#[tokio::test]
async fn brokers_name_their_proxy_without_a_restart_unless_they_are_old() {
    let proxies = ProxyRig::new();
    let rig = &proxies.rig;
    let endpoint = async || {
        rig.settle().await;
        config(rig).client_endpoint
    };
    put(rig, &json!({}));
    assert_eq!(endpoint().await, "");
    let before = template(rig, "statefulsets", "main-broker");
    for unfit in [json!({ "replicas": 0 }), json!({ "brokerRef": { "name": "other" } })] {
        proxies.put(unfit);
        assert_eq!(endpoint().await, "");
    }
    proxies.put(json!({ "service": { "port": 443 } }));
    assert_eq!(endpoint().await, "edge-proxy.default.svc:443");

    let old = EffectiveConfig { lacks_client_endpoint: true, ..EffectiveConfig::default() };
    rig.pod_faults.lock().configuration.insert(admin_of(0), Ok(old));
    assert_eq!(endpoint().await, "");
    rig.pod_faults.lock().configuration.clear();
    put(rig, &json!({ "configuration": { "clientEndpoint": "mq.example:443" } }));
    assert_eq!(endpoint().await, "mq.example:443");
    assert_eq!(template(rig, "statefulsets", "main-broker"), before);
}

#[tokio::test]
async fn the_usual_ports_need_no_key_and_restart_no_pinned_image() {
    let rig = rig(&json!({}));
    rig.settle().await;
    let ports = rig.api.get("services", "main-broker").unwrap()["spec"]["ports"].clone();
    let ports: Vec<_> = ports.as_array().unwrap().iter().map(|one| one["port"].clone()).collect();
    assert_eq!(ports, [10_911, 10_915, 9_876, 10_909]);
    assert!(template(&rig, "statefulsets", "main-broker").contains("WAYBILL_USUAL_PORTS"));
    assert_eq!((config(&rig).namesrv_listen_port, config(&rig).vip_channel_enabled), (0, false));

    let pinned = crate::brokers::rig(&json!({ "image": "waybill-broker:0.1.0" }));
    pinned.settle().await;
    assert!(!template(&pinned, "statefulsets", "main-broker").contains("WAYBILL_USUAL_PORTS"));
}
