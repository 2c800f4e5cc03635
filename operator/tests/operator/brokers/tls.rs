//! TLS to brokers: pod settings, when sidecars switch, and the operator's own connections.

use std::path::Path;

use serde_json::{Value, json};
use waybill_broker::TlsServerMode;
use waybill_operator::api::Reason;
use waybill_ops::config::Validate;
use waybill_ops::config::sidecar::Config as SidecarConfig;

use crate::proxy_rig::ProxyRig;
use crate::rig::{Rig, TOPICS, TestBroker, topic};

/// Returns a self-signed certificate for 127.0.0.1 and its key, as PEM.
fn certificate() -> (String, String) {
    let made = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).expect("a certificate");
    (made.cert.pem(), made.signing_key.serialize_pem())
}

/// Starts a TLS-only broker and returns it with its CA.
async fn broker(dir: &Path) -> (TestBroker, String) {
    let (certificate, key) = certificate();
    (broker_with(dir, &certificate, &key).await, certificate)
}

async fn broker_with(dir: &Path, certificate: &str, key: &str) -> TestBroker {
    let (certificate_path, key_path) = (dir.join("tls.crt"), dir.join("tls.key"));
    std::fs::write(&certificate_path, certificate).expect("write");
    std::fs::write(&key_path, key).expect("write");
    let broker = TestBroker::with("broker-a", |config| {
        config.tls_server_mode = TlsServerMode::Enforcing;
        config.tls_server_cert_path = certificate_path;
        config.tls_server_key_path = key_path;
    });
    broker.await
}

fn put_secret(rig: &Rig, authority: Option<&str>) {
    let mut data = json!({});
    if let Some(text) = authority {
        data["ca.crt"] = json!(k8s_openapi::ByteString(text.as_bytes().to_vec()));
    }
    let metadata = json!({ "name": "cert", "namespace": "default" });
    rig.api.put_whole(
        &json!({ "apiVersion": "v1", "kind": "Secret", "metadata": metadata, "data": data }),
    );
}

/// Applies a spec, as a user would.
fn put_broker(rig: &Rig, replicas: usize, tls: Value) {
    let mut resource = crate::rig::broker("main", replicas);
    if !tls.is_null() {
        resource["spec"]["tls"] = tls;
    }
    rig.api.put(&resource);
}

fn speaks_tls(rig: &Rig) -> bool {
    rig.api.get("brokers", "main").expect("the object exists")["status"]["tls"] == true
}

fn set_speaks_tls(rig: &Rig) {
    rig.api
        .edit("brokers", "main", |broker| broker["status"] = json!({ "tls": true, "replicas": 1 }));
}

#[tokio::test]
async fn tls_is_reported_once_all_brokers_have_the_certificate() {
    let rig = Rig::new(["one:1", "two:2"]);
    put_broker(&rig, 2, json!({ "mode": "Disabled" }));
    rig.settle().await;
    assert!(!speaks_tls(&rig));

    put_broker(&rig, 2, json!({ "secretName": "cert" }));
    rig.broker().await;
    assert!(!speaks_tls(&rig), "no pod has it yet");
    assert!(rig.cluster().step());
    rig.broker().await;
    assert!(!speaks_tls(&rig), "one pod has it");
    rig.settle().await;
    assert!(speaks_tls(&rig));
    let config = || {
        let map = rig.api.get("configmaps", "main-broker").expect("the object exists");
        serde_json::from_str::<Value>(map["data"]["broker.yaml"].as_str().expect("text"))
            .expect("JSON")
    };
    assert_eq!(config()["tlsServerMode"], "permissive");
    assert_eq!(config()["tlsServerCertPath"], "/etc/waybill-tls/tls.crt");
    assert_eq!(config()["tlsServerKeyPath"], "/etc/waybill-tls/tls.key");
    let template = || {
        rig.api.get("statefulsets", "main-broker").expect("the object exists")["spec"]["template"]
            .clone()
    };
    let volumes = template()["spec"]["volumes"].as_array().expect("volumes").clone();
    assert!(
        volumes.contains(&json!({ "name": "tls", "secret": { "secretName": "cert" } })),
        "{volumes:?}"
    );

    // A mode change restarts no pods, and later restarts cause no fallback to plain text.
    let before = template();
    put_broker(&rig, 2, json!({ "secretName": "cert", "mode": "Enforcing" }));
    rig.settle().await;
    assert_eq!((&config()["tlsServerMode"], template()), (&json!("enforcing"), before));
    rig.api.edit("brokers", "main", |broker| broker["spec"]["image"] = json!("waybill-broker:2"));
    rig.broker().await;
    assert_eq!(rig.reported("brokers", "main").1, Reason::RollingOut);
    assert!(speaks_tls(&rig));

    put_broker(&rig, 2, Value::Null);
    rig.broker().await;
    assert!(
        !speaks_tls(&rig),
        "at once: the first broker without a certificate speaks plain text only"
    );
}

#[tokio::test]
async fn the_operator_uses_tls_with_brokers_and_verifies_their_certificates() {
    let dir = tempfile::tempdir().expect("a directory");
    let (broker, authority) = broker(dir.path()).await;
    let rig = Rig::new([broker.address.as_str()]);
    put_broker(&rig, 1, json!({ "secretName": "cert" }));
    rig.api.put(&topic("orders", json!({})));
    let reported = async || {
        rig.topic("orders").await;
        let (_, reason, message) = rig.reported(TOPICS, "orders");
        (reason, message)
    };
    assert_eq!(
        reported().await.0,
        Reason::BrokerUnreachable,
        "the broker requires TLS, but the resource does not say so"
    );

    set_speaks_tls(&rig);
    let (reason, message) = reported().await;
    assert_eq!(reason, Reason::BrokerUnreachable);
    assert!(message.contains("there is no Secret cert"), "{message}");

    put_secret(&rig, Some(&certificate().0));
    let (reason, message) = reported().await;
    assert_eq!(reason, Reason::BrokerUnreachable);
    assert!(message.contains("certificate"), "{message}");
    put_secret(&rig, Some("no certificate"));
    assert!(reported().await.1.contains("ca.crt of the Secret cert"));
    assert!(broker.topic("orders").is_none());

    put_secret(&rig, Some(&authority));
    assert_eq!(reported().await.0, Reason::Applied);
    assert!(broker.topic("orders").is_some());
    put_secret(&rig, None);
    broker.set_queues("orders", 3).await;
    assert_eq!(reported().await.0, Reason::Applied, "without a CA, any certificate is accepted");
}

#[tokio::test]
async fn sidecars_follow_the_broker_and_get_its_authority_but_never_its_key() {
    let proxies = ProxyRig::new();
    let rig = &proxies.rig;
    put_broker(rig, 1, json!({ "secretName": "cert" }));
    put_secret(rig, Some(&certificate().0));
    proxies.put(json!({}));
    proxies.reconcile().await;
    let template = proxies.made("deployments")["spec"]["template"].clone();
    let config = || -> SidecarConfig {
        serde_yaml::from_str(&proxies.configuration()).expect("a valid sidecar configuration")
    };
    assert!(!config().tls_enable, "not all brokers have TLS yet");

    set_speaks_tls(rig);
    proxies.reconcile().await;
    assert!(config().tls_enable);
    assert_eq!(config().tls_client_trust_cert_path, "/etc/waybill/broker-ca.crt");
    assert_eq!(config().validate(), Ok(()));
    let data = proxies.made("configmaps")["data"].clone();
    assert!(data["broker-ca.crt"].as_str().is_some_and(|text| text.contains("BEGIN CERTIFICATE")));
    assert_eq!(
        proxies.made("deployments")["spec"]["template"],
        template,
        "no pod is restarted, and no Secret is mounted"
    );

    // A renewed CA is distributed; a missing one does not turn verification off.
    let (renewed, _) = certificate();
    let before = proxies.configuration();
    put_secret(rig, Some(&renewed));
    proxies.reconcile().await;
    assert_ne!(
        proxies.configuration(),
        before,
        "so the pods count as outdated, and get it at once"
    );
    assert_eq!(proxies.made("deployments")["spec"]["template"], template);
    assert_eq!(proxies.made("configmaps")["data"]["broker-ca.crt"], json!(renewed));
    rig.api.delete("secrets", "cert");
    proxies.reconcile().await;
    let (reason, message) = proxies.reported();
    assert_eq!(reason, "InvalidSpec");
    assert!(message.contains("there is no Secret cert"), "{message}");
    assert_eq!(
        proxies.made("configmaps")["data"]["broker-ca.crt"],
        json!(renewed),
        "the existing CA is kept"
    );

    put_secret(rig, None);
    proxies.reconcile().await;
    assert!(config().tls_enable && config().tls_client_trust_cert_path.is_empty());
    assert!(proxies.made("configmaps")["data"]["broker-ca.crt"].is_null());
}

#[tokio::test]
async fn settings_derived_from_the_broker_cannot_be_overridden() {
    let proxies = ProxyRig::new();
    for (key, value) in [("tlsEnable", json!(true)), ("tlsClientTrustCertPath", json!("/ca.crt"))] {
        proxies.put(json!({ "configuration": { key: value } }));
        proxies.reconcile().await;
        let (reason, message) = proxies.reported();
        assert_eq!(reason, "InvalidSpec");
        assert!(message.contains(key) && message.contains("spec.tls of the Broker"), "{message}");
    }
    // External name servers have no Broker to take the TLS setting from.
    proxies.put(json!({ "nameServers": ["names:9876"], "configuration": { "tlsEnable": true } }));
    proxies.reconcile().await;
    assert!(proxies.configuration().contains("tlsEnable: true"), "{}", proxies.configuration());
}

#[tokio::test]
async fn the_operator_issues_a_certificate_that_it_trusts_and_renews_it() {
    use waybill_ops::clock::{Clock, SystemClock};
    const SECRET: &str = "main-broker-certificate";
    let rig = Rig::new([]);
    // TLS checks the dates against the real time.
    let now_ms = SystemClock::new().now_ms();
    rig.clock.set(now_ms);
    put_broker(&rig, 1, json!({}));
    rig.settle().await;
    let file = |key: &str| {
        let secret: k8s_openapi::api::core::v1::Secret = rig.api.typed("secrets", SECRET);
        String::from_utf8(secret.data.expect("data")[key].0.clone()).expect("text")
    };
    let authority = file("ca.crt");

    // Neither a restore that strips owners nor a new host name replaces the CA.
    rig.api.edit("secrets", SECRET, |secret| secret["metadata"]["ownerReferences"] = json!([]));
    rig.api.edit("brokers", "main", |broker| broker["spec"]["announcedHost"] = json!("127.0.0.1"));
    rig.settle().await;
    let (dir, certificate) = (tempfile::tempdir().expect("a directory"), file("tls.crt"));
    let broker = broker_with(dir.path(), &certificate, &file("tls.key")).await;
    rig.addresses.lock().push(broker.address.clone());
    rig.api.put(&topic("orders", json!({})));
    rig.topic("orders").await;
    assert!(broker.topic("orders").is_some(), "{:?}", rig.reported(TOPICS, "orders"));

    let pods = rig.api.all("pods");
    rig.clock.set(now_ms + 61 * 24 * 3_600_000);
    rig.settle().await;
    assert_ne!(file("tls.crt"), certificate);
    assert_eq!((file("ca.crt"), rig.api.all("pods")), (authority.clone(), pods));

    for day in [122, 183, 240, 243, 244] {
        rig.clock.set(now_ms + day * 24 * 3_600_000);
        rig.settle().await;
    }
    let (certificate, both) = (file("tls.crt"), file("ca.crt"));
    assert!(both != authority && both.contains(&authority));
    rig.clock.advance(30 * 24 * 3_600_000);
    rig.settle().await;
    assert_eq!(file("tls.crt"), certificate, "a paused Proxy knows only the former CA");
}

#[tokio::test]
async fn a_new_broker_has_a_certificate_from_its_first_pod_on() {
    const SECRET: &str = "main-broker-certificate";
    let proxies = ProxyRig::new();
    let rig = &proxies.rig;
    put_broker(rig, 2, Value::Null);
    proxies.put(json!({}));
    rig.broker().await;
    assert!(speaks_tls(rig), "sidecars would keep their first, plain connections");
    let files = || rig.api.get("configmaps", "main-broker").expect("it exists")["data"].clone();
    let first = files();
    let config: Value = serde_json::from_str(first["broker.yaml"].as_str().expect("text")).unwrap();
    assert_eq!(config["tlsServerMode"], "permissive");
    assert_eq!(config["tlsClientTrustCertPath"], "/etc/waybill/broker-ca.crt");
    rig.settle().await;
    assert_eq!(files(), first);
    proxies.reconcile().await;
    assert!(proxies.configuration().contains("tlsEnable: true"));
    assert_eq!(proxies.made("configmaps")["data"]["broker-ca.crt"], first["broker-ca.crt"]);

    rig.api.delete("statefulsets", "main-broker");
    rig.settle().await;
    assert_eq!(files(), first);

    let certificate =
        || rig.api.get("secrets", SECRET).expect("it exists")["data"]["tls.crt"].clone();
    let (before, pause) = (certificate(), json!({ "waybill.dev/pause": "true" }));
    rig.api.edit("brokers", "main", |broker| broker["metadata"]["annotations"] = pause);
    rig.clock.advance(61 * 24 * 3_600_000);
    assert_eq!(rig.broker().await, crate::rig::after(300));
    assert_ne!(certificate(), before, "it would expire during the pause");
}

#[tokio::test]
async fn a_broker_that_runs_in_plain_text_is_not_restarted_for_a_certificate() {
    let rig = Rig::new(["one:1"]);
    put_broker(&rig, 1, json!({ "mode": "Disabled" }));
    rig.settle().await;
    let template =
        || rig.api.get("statefulsets", "main-broker").unwrap()["spec"]["template"].clone();
    let before = template();
    assert!(!before.to_string().contains("tls"), "{before}");
    put_broker(&rig, 1, Value::Null);
    for _with_and_without_its_set in 0..2 {
        rig.settle().await;
        assert_eq!(template(), before);
        assert!(!speaks_tls(&rig) && rig.api.all("secrets").is_empty());
        rig.api.delete("statefulsets", "main-broker");
    }
}

#[tokio::test]
async fn an_invalid_secret_name_is_reported() {
    let tls = json!({ "secretName": "my secret", "mode": "Enforcing" });
    let rig = crate::brokers::rig(&json!({ "tls": tls }));
    rig.broker().await;
    let (reason, message) = crate::brokers::reported(&rig);
    assert!(reason == Reason::InvalidSpec && message.contains("spec.tls.secretName"), "{message}");
}
