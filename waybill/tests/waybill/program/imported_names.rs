//! A gRPC client with a namespace reaches imported topics and groups, and no others outside it.

use serde_json::json;
use waybill_ops::access::authorization;
use waybill_protocol::grpc::v2::{self, Code};

use crate::support::client::{Grpc, announce_topic, received, resource, seconds, signed};
use crate::support::process::{Dir, Standalone};

const DATE: &str = "20270101T000000Z";

/// Starts a server that has imported the topics `orders` and `shadowed`, and the group `billing`.
fn imported(dir: &Dir) -> Standalone {
    let topic = json!({"perm": 6, "readQueueNums": 1, "writeQueueNums": 1});
    let topics = json!({"topicConfigTable": {"orders": topic, "shadowed": topic}});
    dir.file("topics.json", &topics.to_string());
    dir.file("subscriptionGroup.json", r#"{"subscriptionGroupTable": {"billing": {}}}"#);
    let server = Standalone::start(dir.path(), &[]);
    server.admin(&["import", &dir.path().display().to_string()]).ok();
    server
}

/// Returns a request of the user `team` in a namespace.
fn request<Q>(namespace: &str, message: Q) -> tonic::Request<Q> {
    let mut request = signed("client", message);
    let signature = authorization("team", "key", DATE);
    for (name, value) in
        [("x-mq-namespace", namespace), ("x-mq-date-time", DATE), ("authorization", &signature)]
    {
        request.metadata_mut().insert(name, value.parse().expect("a header value"));
    }
    request
}

async fn connect(server: &Standalone) -> Grpc {
    Grpc::connect(format!("http://{}", server.endpoint)).await.expect("a connection")
}

async fn send(server: &Standalone, namespace: &str, topic: &str) -> Code {
    let system =
        v2::SystemProperties { message_id: format!("of-{namespace}"), ..Default::default() };
    let message = v2::Message {
        topic: resource(topic),
        system_properties: Some(system),
        body: "body".into(),
        ..Default::default()
    };
    let send = request(namespace, v2::SendMessageRequest { messages: vec![message] });
    let answer = connect(server).await.send_message(send).await.expect("an answer");
    answer.into_inner().status.unwrap_or_default().code()
}

#[tokio::test]
async fn only_an_imported_name_serves_other_namespaces() {
    let dir = Dir::new();
    let server = imported(&dir);
    for line in ["topic create plain", "topic create staging%shadowed", "queue create videos"] {
        server.admin(&line.split(' ').collect::<Vec<_>>()).ok();
    }
    for (topic, reached) in [
        ("orders", "orders"),
        ("shadowed", "staging%shadowed"),
        ("plain", "staging%plain"),
        ("videos", "staging%videos"),
    ] {
        assert_eq!(send(&server, "staging", topic).await, Code::Ok);
        for name in [topic.to_owned(), format!("staging%{topic}")] {
            let stored = server.admin(&["message", "peek", "--topic", &name]).out;
            assert_eq!(stored.contains("of-staging"), name == reached, "{name}: {stored}");
        }
    }

    let receive = v2::ReceiveMessageRequest {
        group: resource("billing"),
        message_queue: Some(v2::MessageQueue { topic: resource("orders"), ..Default::default() }),
        batch_size: 1,
        invisible_duration: seconds(60),
        long_polling_timeout: seconds(5),
        ..Default::default()
    };
    let mut grpc = connect(&server).await;
    let kind = v2::ClientType::SimpleConsumer;
    let _telemetry = announce_topic(&mut grpc, "client", "billing", "orders", kind).await;
    assert_eq!(received(grpc, request("prod", receive)).await.len(), 1);
    let leases = server.admin(&["lease", "list", "--output", "json"]).json();
    assert_eq!(
        [&leases["leases"][0]["group"], &leases["leases"][0]["topic"]],
        ["billing", "orders"]
    );
}

#[tokio::test]
async fn the_permissions_of_a_namespace_do_not_cover_an_imported_topic() {
    let dir = Dir::new();
    imported(&dir).stop();
    let rights = "[{topic: 'staging%*', actions: [PUB]}, {topic: shadowed, actions: [PUB]}]";
    let users = format!("users: [{{accessKey: team, secretKey: key, permissions: {rights}}}]");
    let config = json!({
        "authenticationEnabled": true, "authorizationEnabled": true,
        "usersFilePath": dir.file("users.yaml", &users),
    });
    let config = dir.file("sidecar.json", &config.to_string()).display().to_string();
    let server = Standalone::start(dir.path(), &["--sidecar-config", &config]);
    assert_eq!(send(&server, "staging", "orders").await, Code::Forbidden);
    assert_eq!(send(&server, "staging", "shadowed").await, Code::Ok);
}
