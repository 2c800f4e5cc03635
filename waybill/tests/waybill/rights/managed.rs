//! Users that tools manage, at brokers and sidecars.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use serde_json::{Value, json};
use tokio::net::{TcpListener, TcpStream};
use tokio_util::sync::CancellationToken;
use waybill_broker::{Broker, BrokerConfig};
use waybill_ops::access::authorization;
use waybill_ops::access::remoting::Credentials;
use waybill_ops::config::Live;
use waybill_protocol::grpc::v2;
use waybill_protocol::remoting::Command;
use waybill_protocol::remoting::codes::request::*;
use waybill_protocol::remoting::codes::{own, response};
use waybill_sidecar::backend::{RemoteTransport, SigningTransport, Transport, remote_options};
use waybill_sidecar::config::Config;

use super::rig::command;
use crate::batching::grpc::Sidecar;
use crate::support::PATIENCE;
use crate::support::broker::BrokerRig;
use crate::support::client::{Grpc, resource, signed};
use crate::support::process::{Dir, Standalone, reserve, run};

pub(crate) type Keys = (&'static str, &'static str);

pub(crate) const ROOT: Keys = ("root", "root-key");
pub(crate) const APP: Keys = ("app", "hidden-1");
const ROTATED: Keys = ("app", "hidden-2");
const USERS: &str = "users:\n- {accessKey: root, secretKey: root-key, superUser: true}\n";

fn transport() -> Arc<RemoteTransport> {
    Arc::new(RemoteTransport::new(remote_options(&Config::default())))
}

pub(crate) async fn call(address: &str, (user, key): Keys, mut request: Command) -> Command {
    Credentials::new(user, key).sign(&mut request);
    transport().call(address, request, PATIENCE).await.expect("a response")
}

fn about(code: i32, name: &str, body: &Value) -> Command {
    command(code, &format!("username={name} subject=User:{name}")).with_body(body.to_string())
}

async fn change(address: &str, code: i32, name: &str, body: Value) {
    let answer = call(address, ROOT, about(code, name, &body)).await;
    assert_eq!(answer.code, response::SUCCESS, "{code}: {:?}", answer.remark);
}

/// Lets `app` send to `t` and consume it in `g`.
pub(crate) async fn create_app(address: &str) {
    change(address, AUTH_CREATE_USER, "app", json!({"password": APP.1})).await;
    let entry = |name| json!({"resource": name, "actions": ["Pub", "Sub"], "decision": "Allow"});
    let acl = json!({"policies": [{"entries": [entry("Topic:t"), entry("Group:g")]}]});
    change(address, AUTH_CREATE_ACL, "app", acl).await;
}

/// Returns whether a remoting port admits the user to `t`.
pub(crate) async fn admits(address: &str, keys: Keys) -> bool {
    call(address, keys, command(GET_MAX_OFFSET, "bname=")).await.code != response::NO_PERMISSION
}

async fn route_code(grpc: &Grpc, keys: Keys, topic: &str) -> v2::Code {
    route_status(grpc, keys, topic).await.code()
}

pub(super) async fn route_status(
    grpc: &Grpc,
    (user, key): (&str, &str),
    topic: &str,
) -> v2::Status {
    let query = v2::QueryRouteRequest { topic: resource(topic), endpoints: None };
    let mut request = signed("client", query);
    let headers = request.metadata_mut();
    headers.insert("authorization", authorization(user, key, "now").parse().unwrap());
    headers.insert("x-mq-date-time", "now".parse().unwrap());
    grpc.clone().query_route(request).await.unwrap().into_inner().status.unwrap()
}

async fn grpc_admits(grpc: &Grpc, keys: Keys) -> bool {
    !matches!(route_code(grpc, keys, "t").await, v2::Code::Unauthorized | v2::Code::Forbidden)
}

async fn eventually(what: &str, mut holds: impl AsyncFnMut() -> bool) {
    let waiting = async {
        while !holds().await {
            tokio::time::sleep(std::time::Duration::from_millis(10)).await;
        }
    };
    assert!(tokio::time::timeout(PATIENCE, waiting).await.is_ok(), "never: {what}");
}

/// Returns the change to a broker's configuration that turns access control on.
pub(crate) fn guard(dir: &Dir) -> impl Fn(&mut BrokerConfig) + use<> {
    let text = |path: PathBuf| path.display().to_string();
    let users = text(dir.file("users.yaml", USERS));
    let keys = text(dir.file("keys.yaml", "{accessKey: root, secretKey: root-key}"));
    move |config| {
        (config.authentication_enabled, config.authorization_enabled) = (true, true);
        config.users_file_path.clone_from(&users);
        config.broker_credentials_path.clone_from(&keys);
    }
}

fn standalone(dir: &Dir, data: &Path, more: &str) -> Standalone {
    let users = dir.file("users.yaml", USERS);
    let config = format!(
        "authenticationEnabled: true\nusersFilePath: {}\n\
         backendRequestTimeoutMillis: 60000\n{more}",
        users.display()
    );
    let config = dir.file("sidecar.yaml", &config);
    Standalone::start(data, &["--sidecar-config", config.to_str().unwrap()])
}

pub(super) async fn connect(server: &Standalone) -> Grpc {
    Grpc::connect(format!("http://{}", server.endpoint)).await.unwrap()
}

#[tokio::test]
async fn a_user_is_created_given_a_new_key_and_deleted_at_every_port() {
    let (dir, reserved) = (Dir::new(), reserve("127.0.0.1:0"));
    let relay = reserved.local_addr().unwrap();
    let more = format!("authorizationEnabled: true\nremotingListenPort: {}\n", relay.port());
    let server = standalone(&dir, dir.path(), &more);
    let (broker, relay, grpc) = (&server.broker, relay.to_string(), connect(&server).await);
    let becomes = async |keys: Keys, expected: bool| {
        assert_eq!(admits(broker, keys).await, expected, "{keys:?} at the broker");
        eventually("the sidecar follows", async || grpc_admits(&grpc, keys).await == expected)
            .await;
        assert_eq!(admits(&relay, keys).await, expected, "{keys:?} at the sidecar");
    };
    becomes(APP, false).await;
    create_app(broker).await;
    becomes(APP, true).await;
    assert_eq!(route_code(&grpc, APP, "other").await, v2::Code::Forbidden);
    let send = command(SEND_MESSAGE, "").with_body(&b"body"[..]);
    assert_eq!(call(&relay, APP, send).await.code, response::SUCCESS);

    change(broker, AUTH_CREATE_USER, "app/second", json!({"password": ROTATED.1})).await;
    becomes(ROTATED, true).await;
    becomes(APP, true).await;
    let listed = call(broker, ROOT, command(AUTH_LIST_USER, "")).await.body;
    let listed = String::from_utf8_lossy(&listed).into_owned();
    assert!(listed.contains("app/second"), "{listed}");
    change(broker, AUTH_UPDATE_USER, "app", json!({"password": ROTATED.1})).await;
    becomes(APP, false).await;
    becomes(ROTATED, true).await;

    // This pull would wait for longer than the test.
    let pull = command(PULL_MESSAGE, "queueOffset=1 sysFlag=6 suspendTimeoutMillis=600000");
    let deletion = async {
        becomes(ROTATED, true).await;
        change(broker, AUTH_DELETE_USER, "app", json!({})).await;
    };
    let (pulled, ()) = tokio::join!(call(&relay, ROTATED, pull), deletion);
    assert_eq!(pulled.code, response::NO_PERMISSION, "{:?}", pulled.remark);
    becomes(ROTATED, false).await;
    for text in [listed, server.log(), server.get("/config"), server.get("/metrics")] {
        assert!(!text.contains("hidden"), "{text}");
    }
}

#[tokio::test]
async fn users_survive_a_crash_and_a_backup_and_only_super_users_reach_their_keys() {
    let (dir, restored) = (Dir::new(), Dir::new());
    // Without authorization, every user may do everything else.
    let server = standalone(&dir, dir.path(), "");
    create_app(&server.broker).await;
    for code in [own::GET_MANAGED_USERS, own::READ_SEGMENT, AUTH_UPDATE_USER, AUTH_DELETE_ACL] {
        let answer = call(&server.broker, APP, about(code, "app", &json!({}))).await;
        assert_eq!(answer.code, response::NO_PERMISSION, "{code}");
    }
    drop(server);
    let server = standalone(&dir, dir.path(), "");
    assert!(admits(&server.broker, APP).await);

    let repository = dir.path().join("repository").display().to_string();
    let created = std::process::Command::new(env!("CARGO_BIN_EXE_waybill"))
        .args(["backup", "create", "--broker", &server.broker, "--to", &repository])
        .envs([("WAYBILL_ACCESS_KEY", ROOT.0), ("WAYBILL_SECRET_KEY", ROOT.1)])
        .output()
        .unwrap();
    assert!(created.status.success(), "{created:?}");
    let store = restored.path().join("data").display().to_string();
    run(&["backup", "restore", "latest", "--from", &repository, "--store", &store]).ok();
    let server = standalone(&dir, restored.path(), "");
    assert!(grpc_admits(&connect(&server).await, APP).await, "a ready sidecar has the users");
}

#[tokio::test(flavor = "multi_thread")]
async fn brokers_share_users_and_one_that_missed_a_deletion_cannot_undo_it() {
    let dir = Dir::new();
    let guard = guard(&dir);
    let start = async |name: &str| {
        BrokerRig::with(|config| {
            guard(config);
            config.broker_name = name.into();
        })
        .await
    };
    let (a, b) = (start("a").await, start("b").await);
    let link = |rig: &BrokerRig, cluster_brokers: &str| {
        let mut config = BrokerConfig::clone(&rig.broker.effective_config());
        config.cluster_brokers = cluster_brokers.to_owned();
        rig.broker.reconfigure(&config).unwrap();
    };
    let config = Config {
        namesrv_addr: format!("{};{}", a.address, b.address),
        authentication_enabled: true,
        users_file_path: dir.path().join("users.yaml").display().to_string(),
        ..Config::default()
    };
    let keys = Arc::new(Live::fixed(Credentials::new(ROOT.0, ROOT.1)));
    let signing =
        SigningTransport::optional(RemoteTransport::new(remote_options(&config)), Some(keys));
    let sidecar = Sidecar::start(Live::fixed(config), signing).await;
    let grpc = sidecar.client().await;

    // The brokers do not know each other yet.
    create_app(&b.address).await;
    eventually("the sidecar has the user", async || grpc_admits(&grpc, APP).await).await;
    change(&a.address, AUTH_DELETE_USER, "app", json!({})).await;
    change(&b.address, AUTH_UPDATE_USER, "app", json!({"userType": "Super"})).await;
    eventually("the deletion wins", async || !grpc_admits(&grpc, APP).await).await;
    link(&a, &b.address);
    link(&b, &a.address);
    eventually("b learns of it", async || !admits(&b.address, APP).await).await;

    // A change needs no time to spread before the next one goes to another broker.
    create_app(&a.address).await;
    change(&b.address, AUTH_UPDATE_USER, "app", json!({"password": ROTATED.1})).await;
    eventually("a has the new key", async || admits(&a.address, ROTATED).await).await;
    eventually("the sidecar has it", async || grpc_admits(&grpc, ROTATED).await).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_sidecar_that_was_rejected_for_a_while_gets_the_users_again() {
    let dir = Dir::new();
    let rig = BrokerRig::with(guard(&dir)).await;
    create_app(&rig.address).await;
    let relay = json!({"password": "relay-key", "userType": "Super"});
    change(&rig.address, AUTH_CREATE_USER, "relay", relay).await;
    let config = Config {
        namesrv_addr: rig.address.clone(),
        authentication_enabled: true,
        users_file_path: dir.path().join("users.yaml").display().to_string(),
        ..Config::default()
    };
    let keys = Arc::new(Live::fixed(Credentials::new("relay", "relay-key")));
    let signing =
        SigningTransport::optional(RemoteTransport::new(remote_options(&config)), Some(keys));
    let sidecar = Sidecar::start(Live::fixed(config), signing).await;
    let grpc = sidecar.client().await;
    eventually("the sidecar has the user", async || grpc_admits(&grpc, APP).await).await;

    change(&rig.address, AUTH_UPDATE_USER, "relay", json!({"userStatus": "disable"})).await;
    eventually("the sidecar drops the user", async || {
        route_code(&grpc, APP, "t").await == v2::Code::Unauthorized
    })
    .await;
    change(&rig.address, AUTH_UPDATE_USER, "relay", json!({"userStatus": "enable"})).await;
    eventually("the sidecar has it again", async || grpc_admits(&grpc, APP).await).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_user_that_the_file_took_over_does_not_return_when_the_file_drops_it() {
    let dir = Dir::new();
    let rig = BrokerRig::with(guard(&dir)).await;
    create_app(&rig.address).await;
    dir.file("users.yaml", &format!("{USERS}- {{accessKey: app, secretKey: k, enabled: false}}\n"));
    eventually("the user is deleted", async || {
        let all = call(&rig.address, ROOT, Command::request(own::GET_MANAGED_USERS)).await;
        !String::from_utf8_lossy(&all.body).contains(APP.1)
    })
    .await;
    assert!(!admits(&rig.address, APP).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn repeating_the_password_ends_the_second_key() {
    let dir = Dir::new();
    let rig = BrokerRig::with(guard(&dir)).await;
    create_app(&rig.address).await;
    change(&rig.address, AUTH_CREATE_USER, "app/second", json!({"password": ROTATED.1})).await;
    change(&rig.address, AUTH_UPDATE_USER, "app", json!({"userStatus": "enable"})).await;
    assert!(admits(&rig.address, ROTATED).await);
    change(&rig.address, AUTH_UPDATE_USER, "app", json!({"password": APP.1})).await;
    assert!(admits(&rig.address, APP).await && !admits(&rig.address, ROTATED).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_super_user_changes_the_announced_address_even_without_authorization() {
    let dir = Dir::new();
    let rig = BrokerRig::with(|config| {
        guard(&dir)(config);
        config.authorization_enabled = false;
    })
    .await;
    create_app(&rig.address).await;
    let set = async |keys: Keys, lines: &'static str| {
        call(&rig.address, keys, Command::request(UPDATE_BROKER_CONFIG).with_body(lines)).await.code
    };
    for lines in ["brokerIP1=localhost", "listenPort=1", "fileReservedTime=9\nannouncedPort=1"] {
        assert_eq!(set(APP, lines).await, response::NO_PERMISSION, "{lines}");
    }
    assert_eq!(set(APP, "fileReservedTime=48").await, response::SUCCESS);
    assert_eq!(set(ROOT, "brokerIP1=localhost").await, response::SUCCESS);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_returning_broker_never_admits_a_user_that_was_deleted_meanwhile() {
    let dir = Dir::new();
    let peer = BrokerRig::with(guard(&dir)).await;
    let mut config = BrokerConfig::clone(&peer.broker.effective_config());
    (config.broker_name, config.store_path_root_dir) = ("b".into(), dir.path().join("b"));
    let listen = async || {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        (listener.local_addr().unwrap().to_string(), listener)
    };
    let start = async |config: &BrokerConfig| {
        let mut opened = None;
        eventually("the log is free", async || {
            opened = Broker::open(config.clone()).ok();
            opened.is_some()
        })
        .await;
        let (broker, stop) = (opened.unwrap(), CancellationToken::new());
        let ((address, listener), stopped) = (listen().await, stop.clone());
        tokio::spawn(async move { broker.serve(listener, stopped).await });
        (address, stop.drop_guard())
    };
    let (address, running) = start(&config).await;
    create_app(&address).await;
    drop(running);
    change(&peer.address, AUTH_DELETE_USER, "app", json!({})).await;

    // The peer is reached only after the broker has begun to serve.
    let (relay_address, relay) = listen().await;
    config.cluster_brokers = relay_address;
    // This log has never met a peer, so every user would wait for the peer's word on it.
    config.refuse_after_log_loss = false;
    let (address, _running) = start(&config).await;
    let target = peer.address.clone();
    let relaying = async {
        assert!(admits(&address, ROOT).await, "the file's users do not wait");
        tokio::spawn(async move {
            while let Ok((mut from, _)) = relay.accept().await {
                let mut to = TcpStream::connect(&target).await.unwrap();
                tokio::spawn(
                    async move { tokio::io::copy_bidirectional(&mut from, &mut to).await },
                );
            }
        });
    };
    let (admitted, ()) = tokio::join!(admits(&address, APP), relaying);
    assert!(!admitted);
}
