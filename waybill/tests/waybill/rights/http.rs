//! One row per HTTP call in the OpenAPI document, with the users that it rejects.

use std::io::{Read, Write};

use base64::prelude::{BASE64_STANDARD, Engine as _};
use serde_json::{Value, json};

use super::audit::lines;
use super::rig::{Guarded, USERS};

const RECEIVE: &str = "POST /v1/topics/t/groups/g/receive";

/// The calls that a read-only user may make, beside those with GET.
const READS: [&str; 2] = ["getStatuses", "openQueue"];
/// The calls that write an audit line.
const ACTIONS: &str = "cancel cancelByKey retryJobs runJobs redriveJobs dismissJobs cancelJobs \
    openQueue updateQueue putSchedule deleteSchedule pauseSchedule resumeSchedule runSchedule \
    createQueue configureQueue pauseQueue resumeQueue moveQueue deleteQueue";

/// Makes a call such as `GET /path`, with `name:secret`.
pub(super) fn call(rig: &Guarded, credentials: &str, line: &str, body: &Value) -> Value {
    let (basic, body) = (BASE64_STANDARD.encode(credentials), body.to_string());
    let headers = format!("Authorization: Basic {basic}\r\nContent-Length: {}", body.len());
    let mut socket = std::net::TcpStream::connect(&rig.waybill.endpoint).unwrap();
    socket.write_all(format!("{line} HTTP/1.0\r\n{headers}\r\n\r\n{body}").as_bytes()).unwrap();
    let mut answer = String::new();
    socket.read_to_string(&mut answer).unwrap();
    let body = answer.split_once("\r\n\r\n").expect("a head").1;
    let body = body.trim_start_matches("id: end\nevent: end\ndata: ");
    serde_json::from_str(body.trim_start_matches("event: ready\ndata: ")).expect("JSON")
}

/// Sends a job with a key, and leases it.
pub(super) fn running_job(rig: &Guarded, key: &str) -> Value {
    call(rig, "root:s", "POST /v1/topics/t/messages", &json!({ "body": "x", "keys": [key] }));
    loop {
        let job = call(rig, "root:s", RECEIVE, &json!({}))["messages"][0].take();
        assert!(job.is_object());
        if job["keys"][0] == key {
            return job;
        }
    }
}

/// Returns a valid body of a call, and the users who may not make it.
fn row(name: &str, handle: &str) -> (Value, &'static str) {
    let (senders, consumers) = ("no-topic no-pub", "no-topic no-sub no-group");
    let lacking_queue = "no-topic no-pub no-sub no-group no-letters";
    let lacking_manage = "no-topic no-pub no-sub no-group no-letters no-admin";
    let extension = json!({ "receiptHandle": handle, "invisibleMs": 600_000 });
    match name {
        "openQueue" => (json!({}), "no-topic"),
        // The queue `t` would have the group `t`.
        "describeQueue" | "updateQueue" | "listSchedules" | "getSchedule" => {
            (json!({}), lacking_queue)
        }
        "createQueue" | "configureQueue" | "pauseQueue" | "resumeQueue" | "deleteQueue" => {
            (json!({}), lacking_manage)
        }
        "moveQueue" => (json!({ "home": "auto" }), lacking_manage),
        // These leave out what the user may not see.
        "listQueues" | "overview" => (json!({}), ""),
        "findTopic" => (json!({}), "no-topic"),
        "declareSchedules" => (json!({ "schedules": [] }), lacking_queue),
        "putSchedule" => (json!({ "cron": "0 0 1 1 *" }), senders),
        "deleteSchedule" | "pauseSchedule" | "resumeSchedule" | "runSchedule" => {
            (json!({}), senders)
        }
        "getStatuses" => (json!({ "ids": ["none"] }), "no-topic"),
        "read" => (json!({}), "no-topic no-sub"),
        "followJob" => (json!({}), "no-topic"),
        "readOutput" => (json!({}), "no-topic no-group"),
        "writeOutput" => (json!({ "from": 0, "text": "x" }), consumers),
        "writeOutputBatch" => {
            (json!({ "entries": [{ "receiptHandle": handle, "from": 0, "text": "x" }] }), consumers)
        }
        "listJobs" | "countJobs" => (json!({}), consumers),
        "redriveJobs" | "dismissJobs" => {
            (json!({ "id": "none" }), "no-topic no-sub no-group no-letters")
        }
        "retryJobs" | "cancelJobs" => (json!({ "id": "none" }), consumers),
        "runJobs" => (json!({ "id": "none" }), "no-topic no-sub no-group no-pub"),
        "recall" => (json!({ "recallHandle": handle }), senders),
        "openapi" => (json!({}), ""),
        "send" | "sendRaw" => (json!({ "body": "x" }), senders),
        "sendBatch" => (json!({ "messages": [{ "body": "x" }] }), senders),
        "receive" => (json!({ "waitMs": 0 }), consumers),
        "ack" | "nack" | "join" | "cancel" | "cancelByKey" => (json!({}), consumers),
        "ackBatch" | "nackBatch" => {
            (json!({ "entries": [{ "receiptHandle": handle }] }), consumers)
        }
        "extend" => (extension, consumers),
        "extendBatch" => (json!({ "entries": [extension] }), consumers),
        "openSession" => (json!({ "session": "a@1", "forMs": 1_000 }), "no-group"),
        "closeSession" => (json!({}), "no-group"),
        // The queue `g` has the group `g`, and a topic that only some users may see.
        "openQueuesSession" => {
            (json!({ "session": "a@1", "queues": ["g"], "forMs": 1_000 }), "no-group")
        }
        "closeQueuesSession" => (json!({ "queues": ["g"] }), "no-group"),
        "receiveFromQueues" => {
            (json!({ "queues": ["g"], "waitMs": 0 }), "no-topic no-pub no-sub no-group no-letters")
        }
        "status" | "statusByKey" => (json!({}), "no-topic"),
        _ => panic!("the call {name} has no row"),
    }
}

#[tokio::test]
async fn every_call_rejects_exactly_the_users_who_lack_its_right() {
    let rig = Guarded::start().await.with_topic("t");
    let document = call(&rig, "", "GET /v1/openapi.json", &json!({}));
    let calls = document["paths"].as_object().unwrap().iter().flat_map(|(path, methods)| {
        methods.as_object().unwrap().iter().map(move |call| (path, call))
    });
    for (path, (method, operation)) in calls {
        let name = operation["operationId"].as_str().unwrap();
        // The name of the call stands for an unknown user.
        for user in USERS.map(|(user, _)| user).into_iter().chain(["watcher", name]) {
            let key = format!("{name}-{user}");
            let job = running_job(&rig, &key);
            let [id, handle] = ["messageId", "receiptHandle"].map(|it| job[it].as_str().unwrap());
            let mut line = format!("{} {path}", method.to_uppercase());
            for (part, value) in [
                ("topic", "t"),
                ("queue", "t"),
                ("group", "g"),
                ("id", id),
                ("key", &key),
                ("handle", handle),
                ("name", "nightly"),
                ("session", "a@1"),
            ] {
                line = line.replace(&format!("{{{part}}}"), value);
            }
            let mut handle = handle.to_owned();
            match name {
                "read" => line += "?after=end",
                "listJobs" => line += "?state=failed",
                // The stream closes at the end of the job.
                "followJob" => {
                    _ = call(&rig, "root:s", &format!("POST /v1/leases/{handle}/ack"), &json!({}))
                }
                "recall" => {
                    let delayed = json!({ "body": "x", "delayMs": 3_600_000 });
                    let sent = call(&rig, "root:s", "POST /v1/topics/t/messages", &delayed);
                    handle = sent["recallHandle"].as_str().expect("a handle").to_owned();
                }
                _ => {}
            }
            let (body, rejected) = row(name, &handle);
            let logged = lines(&rig.waybill).len();
            let answer = call(&rig, &format!("{user}:s"), &line, &body);
            let audit = lines(&rig.waybill).split_off(logged);
            let is_action = ACTIONS.split(' ').any(|action| action == name);
            assert_eq!(audit.len(), usize::from(is_action && user != name), "{key}");
            for line in audit {
                let who = format!(r#"user="{user}" from="127.0.0.1" via="http" action="{name}""#);
                assert!(line.contains(&who), "{line}");
                assert_eq!(line.contains("\"refused\""), answer["error"]["code"] == "FORBIDDEN");
            }
            let expected = if user == name && name != "openapi" {
                Some("UNAUTHORIZED")
            } else if user == "watcher" {
                (method != "get" && !READS.contains(&name)).then_some("FORBIDDEN")
            } else {
                rejected.split(' ').any(|it| it == user).then_some("FORBIDDEN")
            };
            let expected = expected.or(name.ends_with("Queue").then_some("NOT_A_JOB_QUEUE"));
            let expected = match name {
                "receiveFromQueues" => expected.or(Some("TOPIC_NOT_FOUND")),
                _ if name.contains("Schedule") => expected.or(Some("TOPIC_NOT_FOUND")),
                // Only the job of a job queue can have children.
                "join" => expected.or(Some("BAD_REQUEST")),
                _ => expected,
            };
            let entry = answer.pointer("/results/0").unwrap_or(&answer);
            assert_eq!(entry["error"]["code"].as_str(), expected, "{key}: {answer}");
            if name.starts_with("status") && expected.is_none() {
                assert_eq!(answer["worker"].is_null(), user == "no-group", "{key}: {answer}");
            }
        }
    }
}

#[tokio::test]
async fn guesses_of_a_secret_key_are_slowed_down() {
    let rig = Guarded::start().await;
    let code = |credentials| {
        call(&rig, credentials, RECEIVE, &json!({ "waitMs": 0 }))["error"]["code"].take()
    };
    assert_eq!(code("root/other:s"), "UNAUTHORIZED");
    assert!((0..20).any(|_| code("root:wrong") == "TOO_MANY_REQUESTS"));
    assert_eq!(code("no-admin:s"), Value::Null);
}

#[tokio::test]
async fn messages_pass_between_http_and_remoting() {
    let rig = Guarded::start().await.with_topic("own");
    rig.send(&rig.ports[1], "root", "").await;
    assert_eq!(call(&rig, "root:s", RECEIVE, &json!({}))["messages"][0]["body"], "body");
    // Sends rotate over the queues, and the pull reads the first.
    for _ in 0..32 {
        call(&rig, "root:s", "POST /v1/topics/own/messages", &json!({ "bodyBase64": "/wA=" }));
    }
    assert_eq!(rig.pull("g", "own").await[0].body, [0xff, 0][..]);
}

#[tokio::test]
async fn only_a_new_job_queue_and_its_first_settings_need_every_permission() {
    let rig = Guarded::start().await;
    let open = |user: &str| call(&rig, &format!("{user}:s"), "PUT /v1/queues/t", &json!({}));
    let limited = ["no-pub", "no-sub", "no-group"];
    for user in limited {
        assert_eq!(open(user)["error"]["code"], "FORBIDDEN", "{user}");
    }
    assert_eq!(open("watcher")["error"]["code"], "FORBIDDEN");
    assert_eq!(open("no-admin")["created"], true);
    for user in limited {
        assert_eq!(open(user)["created"], false, "{user}");
    }
    assert_eq!(lines(&rig.waybill).iter().filter(|line| line.contains("\"ok\"")).count(), 1);
    let state = |user: &str| {
        let answer = call(&rig, &format!("{user}:s"), "PUT /v1/queues/t", &json!({ "retries": 0 }));
        answer["settings"]["retries"].clone()
    };
    for user in limited.into_iter().chain(["watcher"]) {
        assert_eq!(state(user), 5, "{user}");
    }
    assert_eq!(state("no-admin"), 0);
}
