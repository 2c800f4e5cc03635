//! A real broker and a real sidecar, with the files that the operator has made, keep teams apart.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio_util::sync::{CancellationToken, DropGuard};
use waybill_broker::BrokerConfig;
use waybill_operator::manifests::users::{CREDENTIALS_FILE, USERS_FILE};
use waybill_ops::access::remoting::Credentials;
use waybill_ops::clock::SystemClock;
use waybill_ops::config::Live;
use waybill_protocol::remoting::Command;
use waybill_protocol::remoting::codes::{request, response};
use waybill_sidecar::backend::{RemoteTransport, SigningTransport, Transport, remote_options};
use waybill_sidecar::config::Config;
use waybill_sidecar::{App, Listeners};

use super::{KEYS, Platform};
use crate::rig::TestBroker;

const PATIENCE: Duration = Duration::from_secs(60);

/// Writes an entry of one of the platform's Secrets to a file, and returns its path.
fn mount(platform: &Platform, folder: &Path, secret: &str, entry: &str) -> String {
    let path = folder.join(format!("{secret}-{entry}"));
    std::fs::write(&path, &platform.secret("default", secret)[entry]).unwrap();
    path.display().to_string()
}

async fn start_broker(platform: &Platform, folder: &Path) -> TestBroker {
    let map = platform.rig().api.get("configmaps", "main-broker").unwrap();
    let wanted: BrokerConfig =
        serde_json::from_str(map["data"]["broker.yaml"].as_str().unwrap()).unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    let broker = TestBroker::listening(listener, "main-broker-0", |config| {
        config.authentication_enabled = wanted.authentication_enabled;
        config.authorization_enabled = wanted.authorization_enabled;
        config.broker_cluster_name = wanted.broker_cluster_name;
        config.users_file_path = mount(platform, folder, "main-broker-access", USERS_FILE);
        config.broker_host = "127.0.0.1".to_owned();
        config.listen_port = port;
        config.disk_max_used_space_ratio = 100;
    });
    *platform.rig().addresses.lock() = vec![broker.address.clone()];
    broker
}

async fn start_proxy(platform: &Platform, folder: &Path) -> (SocketAddr, DropGuard) {
    platform.webhook.rig.reconcile().await;
    let mut config: Config = serde_yaml::from_str(&platform.webhook.rig.configuration()).unwrap();
    config.users_file_path = mount(platform, folder, "edge-proxy-users", USERS_FILE);
    let credentials = mount(platform, folder, "edge-proxy-users", CREDENTIALS_FILE);
    let stop = CancellationToken::new();
    let remote = Arc::new(RemoteTransport::new(remote_options(&config)));
    let transport = Arc::new(SigningTransport::new(remote, &credentials, stop.clone()).unwrap());
    let grpc = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let listeners = Listeners { grpc, admin: None };
    let clock = Arc::new(SystemClock::new());
    let app = App::build(Arc::new(Live::fixed(config)), transport, clock, listeners).await.unwrap();
    let address = app.grpc_address();
    tokio::spawn(app.run(stop.clone()));
    (address, stop.drop_guard())
}

/// Makes a call such as `GET queues/a`. Returns the status and the body.
async fn call(proxy: SocketAddr, login: &str, line: &str, body: &Value) -> (u16, Value) {
    let (method, path) = line.split_once(' ').unwrap();
    let body = if body.is_null() { String::new() } else { body.to_string() };
    let request = format!(
        "{method} /v1/{path} HTTP/1.1\r\nHost: {proxy}\r\nConnection: close\r\n\
         Authorization: Basic {}\r\nContent-Type: application/json\r\n\
         Content-Length: {}\r\n\r\n{body}",
        STANDARD.encode(login),
        body.len()
    );
    let mut stream = TcpStream::connect(proxy).await.unwrap();
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut answer = String::new();
    tokio::time::timeout(PATIENCE, stream.read_to_string(&mut answer)).await.unwrap().unwrap();
    let (head, body) = answer.split_once("\r\n\r\n").unwrap();
    (
        head.split(' ').nth(1).unwrap().parse().unwrap(),
        serde_json::from_str(body).unwrap_or_default(),
    )
}

/// Returns the calls with which a team sends, looks at, runs and manages its jobs.
fn calls(team: &str) -> [(String, Value); 8] {
    let queue = format!("{team}%25videos");
    let jobs = format!("topics/{queue}/groups/{queue}");
    [
        (format!("POST topics/{queue}/messages"), json!({ "body": team, "keys": ["one"] })),
        (format!("GET queues/{queue}"), Value::Null),
        (format!("GET {jobs}/jobs?state=waiting"), Value::Null),
        (format!("GET {jobs}/keys/one"), Value::Null),
        (format!("GET topics/{team}%25%25RESULT%25videos/messages?after=end"), Value::Null),
        (format!("GET queues/{queue}/schedules"), Value::Null),
        (format!("POST {jobs}/receive"), json!({ "waitMs": 10_000 })),
        (format!("POST {jobs}/keys/one/cancel"), json!({})),
    ]
}

#[tokio::test]
async fn the_keys_in_a_teams_namespace_open_its_own_jobs_and_no_others() {
    let platform = Platform::new().await;
    let folder = tempfile::tempdir().unwrap();
    let broker = start_broker(&platform, folder.path()).await;
    let (proxy, _running) = start_proxy(&platform, folder.path()).await;
    let key = |team: &str| platform.secret(team, KEYS)["WAYBILL_SECRET_KEY"].clone();
    for team in ["red", "blue"] {
        platform.assert_applied(team, json!({})).await;
        for (line, body) in calls(team) {
            let (status, answer) =
                call(proxy, &format!("team.{team}:{}", key(team)), &line, &body).await;
            assert!((200..300).contains(&status), "{line}: {status} {answer}");
            assert!(
                !line.ends_with("receive") || answer["messages"][0]["body"] == team,
                "{answer}"
            );
        }
    }

    let login = format!("team.red:{}", key("red"));
    let through_own_group = "POST topics/blue%25videos/groups/red%25videos/receive".to_owned();
    for (line, body) in calls("blue").into_iter().chain([(through_own_group, json!({}))]) {
        let (status, answer) = call(proxy, &login, &line, &body).await;
        assert_eq!(status, 403, "{line}: {answer}");
    }

    // Whatever the namespace holds, under every name that the broker knows.
    let transport = RemoteTransport::new(remote_options(&Config::default()));
    let ask = async |user: &str, key: &str| {
        let mut command = Command::request(request::GET_MAX_OFFSET);
        command.ext.set("topic", "blue%videos");
        command.ext.set("queueId", "0");
        Credentials::new(user, key).sign(&mut command);
        transport.call(&broker.address, command, PATIENCE).await.unwrap().code
    };
    assert_eq!(ask("team.blue", &key("blue")).await, response::SUCCESS);
    let super_key = platform.secret("default", "main-broker-access")["secretKey"].clone();
    let readable = platform.readable("red");
    assert!(readable.contains(&key("red")));
    for value in readable {
        assert!(!value.contains(&key("blue")) && !value.contains(&super_key));
        for user in ["team.red", "team.blue", "waybill:cluster"] {
            assert_eq!(ask(user, &value).await, response::NO_PERMISSION, "{user}");
        }
    }
}
